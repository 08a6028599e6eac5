//! Histories as text: one JSON object per line.
//!
//! [`read()`] and [`write()`] are inverse up to the order of members. The reader is lenient about what it does not need
//! and strict about what it needs: unknown members are ignored, a known member of another type is refused, and so is a
//! line that lacks what its operation needs. Nothing is guessed. An error names the line, the member, what was expected
//! and what was found.
//!
//! **Lines.** Blank lines are skipped. One member decides the kind of a line:
//!
//! - `header`: what the run was, an object of anything (at most one: two runs have two clocks, their lines do not mix).
//! - `replica`: what one replica held for one key at the end (any).
//! - neither: an operation (any, in any order).
//!
//! **An operation.**
//!
//! - `process`: whole number. Required.
//! - `op`: `read`, `write`, `delete`, `cas`. Required.
//! - `key`: text. Required.
//! - `value`: text; for a read also null (absent) or a list (siblings; none or one of them mean the same as null and a
//!   text). Required for a write, a cas, a read that is `ok`.
//! - `expect`: as the value of a read: all that had to be live. Required for a cas.
//! - `observed`: as the value of a read: all that was live. Optional; a cas that failed and lacks it says only that the
//!   value was not `expect`.
//! - `call`: nanoseconds of the recorder's clock. Required.
//! - `due`: the same: when it was to begin. Optional.
//! - `return`: the same, not before `call`; null or left out if unknown. Required unless unknown.
//! - `outcome`: `ok`, `fail`, `unknown`. Required.
//! - `level`, `op_id`, `node`, `token`: text. Optional.
//! - `asked`, `stale`: lists of text. Optional.
//! - `covers`: list of text: the values that a put's context covered. Optional.
//! - `shown`: list of text: the values that the answer had shown whose context a put was made with; none if it was to
//!   replace nothing. Optional; a blind put has none.
//! - `context`: true: a write without `shown` was made with a context, so it is not blind. Optional.
//! - `attempts`: whole number: how often it was sent again because an earlier sending might have been applied.
//!   Optional.
//! - `dots`: list of text: the versions that a put became, several if more than one try was applied. Optional.
//! - `refused`: true: a cas failed, and not because another value was there: nobody looked, or it was by token and only
//!   the version had changed. Optional.
//! - `update`: true: its client decided on this write by its last read of the key. Optional; where no operation of a
//!   history says it, any write after an own read may be one.
//!
//! A cas by token gives as `expect` the values that were read with the token. A function that the server applies (an
//! increment, an append) is recorded as the cas that it amounted to. `token` is the version that resulted, or was read;
//! numbers joined by dots can be compared ([`crate::tokens`]). `shown` is of use only together with `covers`
//! ([`crate::causality`]).
//!
//! **A replica's final state.** `replica`, `key`, `versions` (a list of objects with `dot` and `value`, null for a
//! tombstone), and `digest` if there is one.

mod error;
mod line;
mod parse;
mod write;

pub use self::error::{Problem, ReadError};
pub use self::parse::{Reader, read};
pub use self::write::write;
pub use self::write::{OperationLine, Values, write_line};
