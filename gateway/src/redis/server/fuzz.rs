//! Fuzzing: feeds arbitrary bytes to all of this gateway that needs no node. The fuzz target and a test call it.

use bytes::BytesMut;
use quorate_client::Body;

use crate::redis::commands::table::{self, Run};
use crate::redis::engine::{Cell, Workspace};
use crate::redis::resp::{Malformed, Parsed, Parser, Reply, glob};

/// Reads commands from the bytes and runs them in memory, also all on one key. Returns the number of commands.
///
/// # Panics
/// On a bug: if the parsed commands depend on the pieces in which the bytes arrive, or a command that fails has
/// written.
#[doc(hidden)]
pub fn run_any_commands(bytes: &[u8]) -> usize {
    let whole = parse(bytes, usize::MAX);
    assert_eq!(whole, parse(bytes, 1 + bytes.len() % 7));
    let (mut cell, mut count) = (Cell::new(Body::Tombstone, 1_700_000_000_000), 0);
    let mut space = Workspace::default();
    for parsed in whole {
        let Ok(Parsed::Command(words)) = parsed else { continue };
        let Ok((command, args)) = table::find(words) else { continue };
        if let [pattern, text, ..] = &args[..] {
            assert!(!glob::matches(pattern, text) || text.starts_with(glob::prefix(pattern)));
        }
        if !command.is_script() && space.run(command, &args).is_err() && space.check().is_err() {
            space = Workspace::default();
        }
        cell.was_written = false;
        let answer = match command.run {
            Run::Keys(on_keys) => on_keys.apply(&args, |_, args| (on_keys.step)(&mut cell, args)),
            Run::Plain(plain) => plain(&args),
            _ => continue,
        };
        assert!(answer.is_ok() || !cell.was_written);
        answer.unwrap_or_else(Reply::Error).encode(count % 2 == 0, &mut BytesMut::new());
        count += 1;
    }
    count
}

fn parse(bytes: &[u8], at_a_time: usize) -> Vec<Result<Parsed, Malformed>> {
    let (mut parser, mut input, mut all) = (Parser::default(), BytesMut::new(), Vec::new());
    for piece in bytes.chunks(at_a_time) {
        input.extend_from_slice(piece);
        while let Some(parsed) = parser.next(&mut input).transpose() {
            all.push(parsed);
            if let Some(Err(_)) = all.last() {
                return all;
            }
        }
    }
    all
}
