//! Records: their [`encoding`], and reads in key order ([`scan`], [`range`]).

pub(crate) mod encoding;
pub(crate) mod pages;
pub(crate) mod range;
pub(crate) mod scan;
