//! The replication protocols: what a replica, a coordinator and a client decide, without clock, network or disk.
//!
//! Everything here is a pure core: the same state, tick and input give the same effects, under tokio, under virtual
//! time and inside a model checker. Two shapes cover it all:
//!
//! - *operation machines* (`step(now, input, out)`, see [`machine`]): in [`quorum`], [`paxos`] and [`client`];
//! - *replica transitions* (`apply(record, ..) -> reply`): [`replica`].
//!
//! Read in this order:
//!
//! - [`version`] and [`replica`]: what a key holds, and how one node changes it;
//! - [`pages`]: the trees of large collections;
//! - [`quorum`], [`paxos`] and [`transaction`]: eventual, linearizable and multi-key operations;
//! - [`api`] and [`client`]: requests, failures and retries;
//! - [`membership`] and [`admission`]: layouts and the identity of nodes; users and quotas;
//! - [`options`] and [`defect`]: how tests force rare paths and plant bugs.

pub mod admission;
pub mod api;
pub mod bounded;
pub mod client;
pub mod defect;
pub mod encoding;
pub mod ids;
pub mod limits;
pub mod machine;
pub mod membership;
pub mod notes;
pub mod options;
pub mod pages;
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
