//! `quorate._native`: the Rust client for the Python package in `python/quorate/`.
//!
//! Each operation is a `Call`, which a thread or an event loop waits for. The package has the names, defaults and
//! documentation that users see; `_native.pyi` there has the types of this module.

mod arguments;
mod bucket;
mod call;
mod collection;
mod connection;
mod error;
mod feed;
mod lease;
mod process;
mod results;
mod runtime;
mod stream;
mod transaction;

#[pyo3::pymodule(gil_used = true)]
mod _native {
    #[pymodule_export]
    use crate::arguments::{Session, Token, check_level, encoded};
    #[pymodule_export]
    use crate::bucket::Bucket;
    #[pymodule_export]
    use crate::call::{Call, Completions};
    #[pymodule_export]
    use crate::feed::{FeedEvent, FeedPage};
    #[pymodule_export]
    use crate::lease::{Lease, Leases};
    #[pymodule_export]
    use crate::results::{Committed, Read, Written};
    #[pymodule_export]
    use crate::runtime::finish_releases;
    #[pymodule_export]
    use crate::stream::Stream;
    #[pymodule_export]
    use crate::transaction::{Change, Transaction};
}
