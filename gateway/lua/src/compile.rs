//! Compilation of source text. Bytecode is never loaded: Lua does not verify it.
//!
//! Lua calls no hook while it compiles, and a long chain of `or` or `elseif` takes quadratic time. So the compiler gets
//! the text in pieces, and no further piece once its time is over.

use std::time::{Duration, Instant};

use mlua::{Error, Function, Lua, Result};

use crate::TEXT_BYTES_MAX;

/// The name of every chunk.
pub(crate) const SOURCE: &str = "@user_script";

const TIME_MAX: Duration = Duration::from_secs(2);
const PIECE_BYTES: usize = 1_024;

/// Compiles source text into a function. The caller has to give the function its environment.
pub(crate) fn compile(lua: &Lua, text: &[u8]) -> Result<Function> {
    let refuse = |message: &str| Err(Error::SyntaxError { message: message.into(), incomplete_input: false });
    if text.len() > TEXT_BYTES_MAX {
        return refuse("a script has at most 1 MiB");
    }
    // Lua tells bytecode by this byte alone.
    if text.starts_with(b"\x1b") {
        return refuse("user_script:1: unexpected symbol near 'char(27)'");
    }
    let (begun, mut pieces, mut is_late) = (Instant::now(), text.chunks(PIECE_BYTES), false);
    let compiled: (Option<Function>, Option<mlua::Value>) = lua.scope(|scope| {
        let read = scope.create_function_mut(|lua, ()| {
            is_late = begun.elapsed() > TIME_MAX && text.len() > PIECE_BYTES;
            pieces.next().filter(|_| !is_late).map(|piece| lua.create_string(piece)).transpose()
        })?;
        // As an argument, the name is safe from the collector (CVE-2025-49844). Scripts have other globals.
        lua.globals().raw_get::<Function>("load")?.call((read, SOURCE))
    })?;
    match compiled {
        _ if is_late => refuse("a script compiles for at most 2 s: shorten its chains of and, or and elseif"),
        (Some(function), _) => Ok(function),
        (None, Some(mlua::Value::String(message))) if message != "not enough memory" => {
            refuse(&message.to_string_lossy())
        }
        (None, _) => Err(Error::MemoryError("not enough memory".to_owned())),
    }
}
