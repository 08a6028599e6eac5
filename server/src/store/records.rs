//! Records: their encoding, their locks, and reading them in key order.

pub(crate) mod bloom;
pub(crate) mod encoding;
pub(crate) mod range;
pub(crate) mod scan;
pub(crate) mod stripes;
