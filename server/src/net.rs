//! Networking: the accept loop, the RPC services, the links to peers, HTTP probes and fault injection.

pub(crate) mod accept;
mod admin;
mod calls;
pub(crate) mod counted;
pub(crate) mod faults;
mod guard;
pub(crate) mod http;
mod kv;
pub(crate) mod links;
mod peer;
pub(crate) mod traps;
mod unsent;

pub(crate) use admin::AdminService;
pub(crate) use calls::serve_calls;
pub(crate) use kv::KvService;
pub(crate) use peer::PeerService;
pub(crate) use unsent::Unsent;
