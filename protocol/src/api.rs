//! The client API: requests, replies and failures, and the checks that a request must pass.

pub mod bucket;
pub mod collection;
pub mod failure;
pub mod media_type;
pub mod message;
pub mod outcome;
pub mod range;
pub mod validate;
