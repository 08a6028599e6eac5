//! The wire format: commands, replies and errors, and the numbers and patterns in them.

mod backlog;
mod error;
pub(crate) mod float;
pub(crate) mod glob;
mod output;
mod parser;
mod reply;

pub(crate) use self::backlog::Backlog;
pub(crate) use self::error::{Error, NO_INTEGER, SHUTTING_DOWN, SIBLINGS, SYNTAX, TOO_LONG, is_inapplicable};
pub(crate) use self::output::{Output, Rest};
pub(crate) use self::parser::{COMMAND_BYTES_MAX, Malformed, Parsed, Parser, WORD_BYTES};
pub(crate) use self::reply::{Answer, OK, REPLY_BYTES_MAX, Reply, at_least, integer, option, shown};
