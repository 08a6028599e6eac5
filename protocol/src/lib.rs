//! What a replica, a coordinator and a client decide, without clock, network or disk.
//!
//! Everything here is a pure core: the same state, tick and input give the same effects, under tokio, under virtual
//! time and inside a model checker. Two shapes cover it all:
//!
//! - *operation machines* (`step(now, input, out)`): [`eventual::write`], [`eventual::read`], [`session`];
//! - *replica transitions* (`apply(record, ..) -> reply`): [`replica`].
//!
//! Read in this order: [`context`] and [`siblings`] (what a key holds), [`level`] and [`quorum`] (who must take part),
//! [`replica`] (what one node does), [`eventual`] (what a coordinator does), [`session`] (what a client does),
//! [`outcome`] (what everybody may conclude), [`runs`] and [`vouching`] (whether a node is the one that its peers
//! know), [`generation`] (how a rebuilt node repeats no number), [`protocol_version`] (what two releases share).
//! [`options`] and [`defect`] say how tests make the cores awkward or wrong.

pub mod bounded;
pub mod bucket;
pub mod chain;
pub mod collection;
mod compat;
pub mod context;
pub mod defect;
pub mod eventual;
pub mod far_clock;
pub mod generation;
pub mod hlc;
pub mod ids;
pub mod level;
pub mod limits;
pub mod log;
pub mod machine;
pub mod media_type;
pub mod notes;
pub mod options;
pub mod outcome;
pub mod protocol_version;
pub mod quorum;
pub mod record;
pub mod replica;
pub mod runs;
pub mod sealed;
pub mod session;
pub mod siblings;
mod sorted;
pub mod tally;
pub mod validate;
pub mod vouching;

pub use bucket::{BucketName, BucketProperties};
pub use context::{Actor, Context, Dot};
pub use defect::Defect;
pub use ids::{Attempt, BootId, BucketId, ClientId, KeyEpoch, OpId, OpIdTextError, Tick};
pub use level::{Access, InvalidLevel, Level};
pub use media_type::MediaType;
pub use options::{Awkward, Options};
pub use outcome::Outcome;
pub use protocol_version::ProtocolVersion;
pub use record::KeyRecord;
pub use sealed::SealedContext;
pub use siblings::{Body, Siblings, Version};
