//! Records: their [`encoding`], a [`bloom`] filter, and reads in key order ([`scan`], [`range`]).

pub(crate) mod bloom;
pub(crate) mod encoding;
pub(crate) mod range;
pub(crate) mod scan;
