//! What each command does. Begin at the [`table`].

mod about;
pub(crate) mod call;
mod cluster;
pub(crate) mod data;
pub(crate) mod dispatch;
mod extension;
mod flush;
mod pubsub;
mod recording;
mod scan;
mod scripts;
pub(crate) mod session;
pub(crate) mod slowlog;
pub(crate) mod table;
mod transaction;
