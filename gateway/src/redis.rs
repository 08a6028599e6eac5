//! Redis gateway: RESP2 and RESP3.
//!
//! **Promise.** A command of the table answers as Redis does, byte for byte, unless its row says otherwise. A command
//! that only reads, only writes, or merges runs at the connection's level. Any other command that reads and then writes
//! is linearizable.
//!
//! Each folder imports only the folders before it in this list: [`resp`], [`engine`], [`commands`], [`server`].
//!
//! Sources: the Redis protocol specification and command reference. `tests/e2e/` compares with a real server.

mod commands;
mod engine;
pub(crate) mod resp;
mod server;

pub(crate) use commands::call::{Call, command_of, edit_of, preview};
pub use commands::call::{CallError, Said, call, is_collection_command};
pub use commands::data::streams::{stream_entry, stream_head};
pub(crate) use engine::Gateway;
pub use resp::glob::matches as glob_matches;
pub use server::fuzz::run_any_commands;
pub(crate) use server::serve;
