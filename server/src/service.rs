//! The services of `quorate_rpc`, as this node provides them.

mod admin;
mod calls;
mod guard;
mod kv;
mod peer;
mod unsent;

pub(crate) use admin::AdminService;
pub(crate) use calls::serve_calls;
pub(crate) use kv::KvService;
pub(crate) use peer::PeerService;
pub(crate) use unsent::Unsent;
