//! The wire contract: how a connection begins, how messages are framed and encoded, and which calls there are.
//!
//! **Promise.** Bytes that are not this protocol, an unknown version of it, or another cluster are refused with a typed
//! answer before anything else is read. After that both sides speak one of three services:
//!
//! | class of connection | service | who calls |
//! |---|---|---|
//! | `Client` | [`kv::KeyValue`] | clients |
//! | `Peer`, `Bulk` | `quorate_server::wire::Peer` | other nodes; bulk traffic has a connection of its own |
//! | `Admin` | [`admin::Admin`] | tests and demonstrations, where the node allows it |
//! | `Operator` | [`kv::KeyValue`], status and metrics only | whoever looks after the cluster |
//!
//! ```text
//! hello -> | "QRTE" | version u16 | length u16 | Hello, postcard      |
//!       <- | "QRTE" | version u16 | length u16 | HelloReply, postcard |  nodes may exchange more, see [`hello`]
//! then     | length u32 | tarpc message, postcard | ...
//! ```
//!
//! In a cluster with certificates all of that is inside [`tls`], and a caller must [log in](login).
//!
//! postcard is positional: methods and variants are added at the end only, and a new field is a new variant. Each says
//! since which [version](quorate_protocol::membership::protocol_version) a connection may carry it. Golden tests hold
//! the bytes, and those of a release never change.

pub mod activity;
pub mod admin;
pub mod codec;
pub mod delay;
pub mod frame;
pub mod hello;
pub mod kv;
pub mod link;
pub mod login;
pub mod net;
pub mod proof;
pub mod shared_flush;
#[cfg(feature = "tls")]
pub mod tls;
pub mod tls_trouble;
pub mod trace;
pub mod transport;

pub use tarpc;
