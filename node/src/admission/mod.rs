//! Admission control: which callers, connections and requests a node takes on.

pub mod auth;
pub mod connections;
pub mod in_flight;
pub mod large_requests;
pub mod memory;
pub mod quota;
