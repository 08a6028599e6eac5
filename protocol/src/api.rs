//! Client API: requests, replies and failures, buckets and collections, and the checks that a request must pass.

pub mod bucket;
pub mod collection;
pub mod failure;
pub mod feed;
pub mod media_type;
pub mod message;
pub mod outcome;
pub mod range;
pub mod recording;
pub mod since;
pub mod snapshot;
pub mod staleness;
pub mod validate;
