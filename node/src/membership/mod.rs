//! Membership: this node's view of the cluster. [`reconfiguration`](crate::reconfiguration) changes it.
//!
//! [`placement`] locates keys, [`peers`] has a [`failure_detector`] for each member, and [`clock`] tells the time of
//! day. [`identity`] and [`readiness`] say whether this node serves and is ready. `stalls` notices a silent peer
//! sooner than the failure detector, and [`impairment`] a slow or half connected one. [`distance`] has the round trips
//! to far peers, and [`lag`] says how far this node is behind other regions. `trust` limits for how long a node that
//! is cut off goes by its list of users.

pub(crate) mod absence;
pub mod clock;
pub mod distance;
pub mod failure_detector;
pub mod identity;
pub mod impairment;
pub mod lag;
pub mod peers;
pub mod placement;
pub mod readiness;
pub(crate) mod stalls;
pub(crate) mod trust;
