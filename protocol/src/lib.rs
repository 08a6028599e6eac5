//! What a replica, a coordinator and a client decide, without clock, network or disk.
//!
//! Everything here is a pure core: the same state, tick and input give the same effects, under tokio, under virtual
//! time and inside a model checker. Two shapes cover it all:
//!
//! - *operation machines* (`step(now, input, out)`): [`quorum::write`], [`quorum::read`], [`client`];
//! - *replica transitions* (`apply(record, ..) -> reply`): [`replica`].
//!
//! Read in this order: [`version::context`] and [`version::siblings`] (what a key holds), [`quorum::level`] and [`quorum::size`] (who must take part),
//! [`replica`] (what one node does), [`quorum`] (what a coordinator does), [`client`] (what a client does),
//! [`api::failure`] (what everybody may conclude), [`membership::incarnation`] and [`membership::identity`] (whether a node is the one that its peers
//! know), [`membership::generation`] (how a rebuilt node repeats no number), [`membership::protocol_version`] (what two releases share).
//! [`options`] and [`defect`] say how tests make the cores awkward or wrong.

pub mod admission;
pub mod api;
pub mod bounded;
pub mod client;
mod compat;
pub mod defect;
pub mod ids;
pub mod limits;
pub mod machine;
pub mod membership;
pub mod notes;
pub mod options;
pub mod paxos;
pub mod quorum;
pub mod replica;
pub mod transaction;
pub mod version;

pub use api::bucket::{BucketName, BucketProperties};
pub use api::failure::Outcome;
pub use api::media_type::MediaType;
pub use defect::Defect;
pub use ids::{Attempt, BootId, BucketId, ClientId, KeyEpoch, OpId, OpIdTextError, Tick};
pub use membership::protocol_version::ProtocolVersion;
pub use options::{Awkward, Options};
pub use quorum::level::{Access, InvalidLevel, Level};
pub use replica::record::KeyRecord;
pub use version::context::{Actor, Context, Dot};
pub use version::sealed::SealedContext;
pub use version::siblings::{Body, Siblings, Version};
