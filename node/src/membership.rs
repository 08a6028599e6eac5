//! Membership: this node's view of the cluster. [`reconfiguration`](crate::reconfiguration) changes it.

pub mod clock;
pub mod failure_detector;
pub mod identity;
pub mod peers;
pub mod placement;
pub mod readiness;
