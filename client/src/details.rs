//! The parts of errors and results that few programs need to name.
//!
//! For example, `Error::Failed` has a [`Failure`], and parsing a [`Level`](crate::Level) fails with [`InvalidLevel`].

pub use quorate_protocol::api::bucket::{Counts, InvalidBucket, InvalidBucketName};
pub use quorate_protocol::api::failure::{Excess, Failure, Limit, Sized};
pub use quorate_protocol::api::media_type::InvalidMediaType;
pub use quorate_protocol::client::op_ids::LanesExhausted;
pub use quorate_protocol::paxos::Ballot;
pub use quorate_protocol::replica::Refusal;
pub use quorate_protocol::replica::record::WriteMode;
pub use quorate_protocol::version::hlc::Hlc;
pub use quorate_protocol::version::siblings::Typed;
pub use quorate_protocol::{Access, Actor, BootId, BucketId, BucketName, InvalidLevel, KeyEpoch, SealedContext};
pub use quorate_ring::{PlacementError, RingEpoch, ZoneError};
pub use quorate_rpc::codec::CodecError;
pub use quorate_rpc::hello::{HelloError, HelloRefusal};
pub use quorate_rpc::login::LoginRefusal;
#[cfg(feature = "tls")]
pub use quorate_rpc::tls::{FileError, FileProblem};
pub use quorate_rpc::tls_trouble::TlsTrouble;
