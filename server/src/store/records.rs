//! Records: their [`encoding`] and large [`values`], reads that miss the caches ([`fetch`]), and reads in key order
//! ([`scan`], [`range`]).

pub(crate) mod encoding;
pub(crate) mod fetch;
pub(crate) mod names;
pub(crate) mod pages;
pub(crate) mod range;
pub(crate) mod scan;
pub(crate) mod values;
