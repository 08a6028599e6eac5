//! Networking: connections to nodes, their health, and the choice of a coordinator.

pub(crate) mod calls;
pub(crate) mod conditions;
pub(crate) mod health;
pub(crate) mod link;
pub(crate) mod routing;
pub(crate) mod topology;
