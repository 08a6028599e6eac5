//! `put` and `del`.

use std::io::{self, Read};
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use quorate_client::{Context, KeyText, Token, Write, Written};
use quorate_protocol::Access;
use quorate_protocol::api::failure::ReplicaStatus;
use quorate_protocol::limits::VALUE_BYTES_MAX;

use super::{Prepared, Repeat, Target, unsent};
use crate::args::globals::{Globals, Output};
use crate::error::CliError;
use crate::error::exit::Exit;
use crate::output;
use crate::output::json::{ChangeFields, nodes};
use crate::output::text::{InvalidInput, checked_value, from_base64};

/// Store a value.
///
/// Without --context the value replaces all that was acknowledged before at quorum or above. At one, any and rXwY it
/// replaces only what the coordinating replica or the session has seen.
#[derive(Clone, Debug, Args)]
pub(crate) struct Put {
    #[command(flatten)]
    target: Target,

    /// The value: at most 1 MiB, as text; `-` reads it from stdin, byte for byte.
    #[arg(allow_negative_numbers = true)]
    value: String,

    /// The value, or what stdin says, is base64.
    #[arg(long)]
    value_base64: bool,

    /// Expire the value after this time, such as 30s or 2days: the key is then as if it had been deleted.
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    ttl: Option<Duration>,

    #[command(flatten)]
    options: WriteOptions,
}

/// Delete a key.
///
/// Without --context it deletes all that was acknowledged before at quorum or above. At one, any and rXwY it deletes
/// only what the coordinating replica or the session has seen.
#[derive(Clone, Debug, Args)]
pub(crate) struct Del {
    #[command(flatten)]
    target: Target,

    #[command(flatten)]
    options: WriteOptions,
}

/// What a write replaces, and whether it goes on with an earlier one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
pub(crate) struct WriteOptions {
    /// Replace exactly the values that an earlier read or write of this key saw. Give the context that it returned.
    #[arg(long, value_name = "CONTEXT", conflicts_with = "concurrent")]
    pub(crate) context: Option<Context>,

    /// Replace nothing: every other value stays as a sibling, as in Dynamo.
    #[arg(long)]
    pub(crate) concurrent: bool,

    /// Do nothing if the key was written with a greater fencing token: for what runs under `quorate lock`, which gives
    /// it as $QUORATE_FENCE. The write is linearizable.
    #[arg(long, value_name = "TOKEN", conflicts_with_all = ["context", "concurrent", "level"])]
    pub(crate) fence: Option<Token>,

    #[command(flatten)]
    pub(crate) repeat: Repeat,

    /// How long a value is there; of a put.
    #[arg(skip)]
    pub(crate) ttl: Option<Duration>,
}

impl WriteOptions {
    pub(crate) fn applied_to(&self, mut write: Write) -> Write {
        if let Some(context) = &self.context {
            write = write.context(context);
        }
        if self.concurrent {
            write = write.concurrent();
        }
        if let Some(ttl) = self.ttl {
            write = write.ttl(ttl);
        }
        if let Some(fence) = self.fence {
            write = write.fence(fence);
        }
        let Repeat { op_id, idempotency_key } = &self.repeat;
        op_id.iter().copied().fold(idempotency_key.iter().fold(write, Write::idempotency_key), Write::op_id)
    }
}

/// Runs `put`.
pub(crate) async fn put(command: Put, globals: &Globals) -> Result<Exit, CliError> {
    let value = command.value().map_err(CliError::usage)?;
    let prepared = command.target.prepare(globals, unsent(command.options.repeat.op_id)).await?;
    let options = WriteOptions { ttl: command.ttl, ..command.options };
    let put = options.applied_to(prepared.bucket.put(&prepared.key, value));
    let written = prepared.answer("put", Access::Write, put.await, Written::receipt)?;
    prepared.end("stored", print(&prepared, "stored", &written, globals.output), Exit::Ok).await
}

/// Runs `del`.
pub(crate) async fn del(command: &Del, globals: &Globals) -> Result<Exit, CliError> {
    let prepared = command.target.prepare(globals, unsent(command.options.repeat.op_id)).await?;
    let delete = command.options.applied_to(prepared.bucket.delete(&prepared.key));
    let written = prepared.answer("del", Access::Write, delete.await, Written::receipt)?;
    prepared.end("deleted", print(&prepared, "deleted", &written, globals.output), Exit::Ok).await
}

impl Put {
    fn value(&self) -> Result<Bytes, InvalidInput> {
        let given = if self.value == "-" {
            read_value(io::stdin().lock(), self.value_base64)?
        } else {
            Bytes::from(self.value.clone())
        };
        if !self.value_base64 {
            return checked_value(given);
        }
        let text = String::from_utf8_lossy(&given); // what is not UTF-8 is not base64 either
        checked_value(from_base64("value", text.trim_end())?)
    }
}

/// Reads a value, which may be written in base64, to its end. A value that is too long is counted but not kept in
/// memory; an endless input is given up.
fn read_value(input: impl Read, is_base64: bool) -> Result<Bytes, InvalidInput> {
    const COUNTED_BYTES_MAX: usize = 1 << 26;
    // Four characters for three bytes, and line breaks.
    let bytes_max = if is_base64 { VALUE_BYTES_MAX * 3 / 2 } else { VALUE_BYTES_MAX };
    let (mut value, mut input) = (Vec::new(), input.take(COUNTED_BYTES_MAX as u64));
    let read = input.by_ref().take(bytes_max as u64 + 1).read_to_end(&mut value);
    let read =
        read.and_then(|_bytes| if value.len() > bytes_max { io::copy(&mut input, &mut io::sink()) } else { Ok(0) });
    let more = usize::try_from(read.map_err(|source| InvalidInput::Stdin { source })?).unwrap_or(COUNTED_BYTES_MAX);
    match value.len() + more {
        bytes if bytes <= bytes_max => Ok(value.into()),
        COUNTED_BYTES_MAX => Err(InvalidInput::ValueNotCounted),
        _ if is_base64 => Err(InvalidInput::ValueNotCounted),
        bytes => crate::output::text::check_value_length(bytes).map(|()| value.into()),
    }
}

fn print(prepared: &Prepared, done: &str, written: &Written, output: Output) -> Result<(), CliError> {
    match output {
        Output::Json => output::print_json(&ChangeFields::written(prepared.bucket.name(), &prepared.key, written)),
        Output::Table => output::print(format_args!("{done} {}{}", KeyText(&prepared.key), where_it_is(written))),
        Output::Raw => Ok(()),
    }
}

/// Describes which nodes had the write when it was acknowledged.
fn where_it_is(written: &Written) -> String {
    let receipt = written.receipt();
    if receipt.hint_only {
        return format!(" at {}, as a hint only: no home replica has it yet", receipt.level);
    }
    let holders =
        receipt.replicas.iter().filter(|report| report.status == ReplicaStatus::Answered).map(|report| report.node);
    format!(" at {} on {}", written.level(), nodes(holders).join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stdin_is_read_byte_for_byte_and_not_without_end() {
        assert_eq!(read_value(&b"a\n\xff"[..], false).expect("short"), &b"a\n\xff"[..]);
        let endless = read_value(io::repeat(0), false).expect_err("too much");
        assert!(matches!(endless, InvalidInput::ValueNotCounted));
    }

    /// The error for 3,000,000 bytes once reported 1,572,865: the number that had been read so far.
    #[test]
    fn a_value_that_is_too_long_is_counted_to_its_end() {
        let refused = read_value(io::repeat(0).take(3_000_000), false).expect_err("too much");
        assert_eq!(refused.to_string(), "the value has 3000000 bytes; at most 1048576 are allowed");
        assert_eq!(read_value(io::repeat(b'A').take(1_400_000), true).expect("a megabyte in base64").len(), 1_400_000);
        assert!(read_value(io::repeat(b'A').take(3_000_000), true).is_err());
    }
}
