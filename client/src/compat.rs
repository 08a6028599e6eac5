//! Backward compatibility: the names of the first release, 24db7df, that the client has replaced since.
//!
//! **Promise.** A program that uses the old names compiles without a warning, and works. So the names are hidden from
//! the API documentation, and not deprecated: a warning would fail a build that denies warnings.
//!
//! `Reason::Fenced` is in the module `compat` of [`quorate_protocol`], because only the crate that defines a type can
//! add items to the type. `docs/internals/first-format.md` lists the changes that no alias can cover.

#[cfg(feature = "blocking")]
pub(crate) mod blocking;

use bytes::Bytes;
use quorate_protocol::BucketProperties;
use quorate_protocol::api::failure::Reason;

use crate::error::{Error, Verb};
use crate::kv::get::Read;
use crate::kv::scan::Scan;

/// The scan that [`Bucket::keys`](crate::Bucket::keys) returns.
pub type Keys = Scan<Bytes>;

/// The earlier name of [`BucketProperties`].
pub type BucketInfo = BucketProperties;

/// The highest number that [`Scan::concurrency`] used to heed.
pub const SCAN_CONCURRENCY_MAX: usize = 1_024;

impl Scan<Read> {
    /// Has no effect. It limited the reads in flight when a scan read each key by itself. Now a page brings its values,
    /// so a scan has one request in flight, which is within every limit. [`Scan::page_keys`] sets how much that reads.
    #[doc(hidden)]
    pub fn concurrency(self, _reads: usize) -> Self {
        self
    }
}

impl Error {
    /// Whether the error is [`Reason::Behind`]: no reachable replica has seen everything that the session has seen.
    #[doc(hidden)]
    pub fn is_session_behind(&self) -> bool {
        self.reason() == Some(&Reason::Behind)
    }
}

impl Verb {
    /// The earlier name of [`Verb::Scan`].
    #[doc(hidden)]
    #[expect(non_upper_case_globals, reason = "it stands in for a variant")]
    pub const List: Self = Self::Scan;
}
