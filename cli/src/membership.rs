//! Membership commands: founding, nodes, regions, buckets, the ring, status and upgrades.

pub(crate) mod bucket;
pub(crate) mod init;
pub(crate) mod layout;
pub(crate) mod node;
pub(crate) mod region;
pub(crate) mod ring;
pub(crate) mod status;
pub(crate) mod upgrade;
