//! Key-value operations: reads, writes, compare-and-set, scans and watches.

pub(crate) mod batch;
#[cfg(feature = "internal")]
mod call;
pub(crate) mod change;
pub(crate) mod context;
pub(crate) mod fate;
pub(crate) mod feed;
pub(crate) mod get;
pub(crate) mod json;
pub(crate) mod key_text;
#[cfg(feature = "internal")]
mod local;
mod pin;
pub(crate) mod query;
pub(crate) mod resolver;
pub(crate) mod scan;
pub(crate) mod token;
pub(crate) mod value;
pub(crate) mod watch;
pub(crate) mod write;
