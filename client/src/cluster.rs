//! The types of the calls that operators make, such as [`Client::status_of`](crate::Client::status_of) and
//! [`Client::change_layout`](crate::Client::change_layout).
//!
//! These types describe the cluster's own state, and grow with the protocol. So end a `match` on one of these enums
//! with `_`, and a pattern of one of these structs with `..`.

pub use quorate_protocol::ProtocolVersion;
pub use quorate_protocol::admission::quota::{Payer, Quota, Rates, Usage};
pub use quorate_protocol::admission::users::{AccessChange, AccessRefusal, Digest, Grant, User, UserName};
pub use quorate_protocol::api::message::NotChanged;
pub use quorate_protocol::membership::layout::{
    BucketRefusal, BucketSpec, Buckets, Clear, ClearRefusal, Contact, DiskState, FeedChange, Group, Layout,
    LayoutChange, LayoutRefusal, MemberChange, MemberRefusal, Membership, Rebuild, RebuildRefusal, RegionChange,
    RegionRefusal, Regions, Site, UpgradeBlocker, View,
};
pub use quorate_protocol::membership::protocol_version::Versions;
pub use quorate_ring::{Copies, Headroom, Member, Partitions, Ring, RingSpec, Weight, Zone};
pub use quorate_rpc::activity::{Activity, ShownKey, SlowRequest};
pub use quorate_rpc::kv::{Act, Diagnostics, LayoutRequest, LinkReport, Local, MoveProgress, PeerStatus, PeerTrouble};
pub use quorate_rpc::net::Network;
pub use quorate_rpc::proof::Proof;
