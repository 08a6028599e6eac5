//! Admission control: which callers, connections and requests a node takes on.

pub mod auth;
pub mod connections;
pub(crate) mod large_requests;
pub mod memory;
pub mod quota;
