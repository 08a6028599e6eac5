//! Script sandbox: Lua 5.1 with the libraries, conversions and error texts of Redis 7.0. It knows no store.
//!
//! **Promise.** A script reaches the world only through its [`Host`]. It leaves nothing for the next script. It ends
//! soon after its [`Monitor`] says so, or when it needs more than [`MEMORY_BYTES_MAX`].
//!
//! ```text
//!   script --> sandbox --+--> environment.lua: the globals; guards Lua's own functions
//!                        +--> redis, reply: commands, and their replies as Lua values
//!                        +--> json, msgpack, structs, bit, pattern: libraries, which count their steps in `run`
//! ```
//!
//! **Left out.** `getfenv`, `setfenv` and `newproxy`, which reach beyond one run; the debugger.
//!
//! Sources: the Lua 5.1 manual, and the Redis Lua API reference. `tests/e2e/` compares with a real server.

mod args;
mod bit;
mod compile;
mod fuzz;
mod json;
mod msgpack;
mod pattern;
mod redis;
mod reply;
mod run;
mod sandbox;
mod script;
mod structs;

pub use fuzz::parse_any_bytes;
pub use redis::Host;
pub use reply::Reply;
pub use run::{Monitor, Stop};
pub use sandbox::{Call, Sandbox};
pub use script::{InvalidScript, Script, sha1_hex};

/// Most memory of a sandbox, with its garbage.
pub const MEMORY_BYTES_MAX: usize = 64 << 20;

/// The longest text that is compiled. Nothing interrupts the compiler.
const TEXT_BYTES_MAX: usize = 1 << 20;

/// Most bytes of a reply, a command or an encoded value. They are built outside of Lua's memory.
const BUFFER_BYTES_MAX: usize = 32 << 20;

/// The deepest nesting of a value or a pattern. It bounds the stack.
const DEPTH_MAX: usize = 200;

/// Most results of a library function. mlua can refer to fewer than 8,000 values at a time.
const RESULTS_MAX: usize = 7_000;
