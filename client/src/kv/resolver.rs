//! Resolvers: how reads make one value of siblings.
//!
//! A resolver changes only what a program sees. The siblings stay in the store until a write replaces them.

use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use bytes::Bytes;
use quorate_rpc::kv::Sibling;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::kv::value::IntoBytes;

/// Makes one value of at least two siblings, or gives up.
type Resolve = dyn Fn(Vec<Bytes>) -> Option<Bytes> + Send + Sync;

/// A rule that makes one value of the siblings that concurrent writes have left. Set the resolver once, on a client or
/// a bucket.
///
/// ```no_run
/// # async fn example(kv: quorate_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// use quorate_client::Resolver;
///
/// let sessions = kv.bucket("sessions").resolver(Resolver::newest());
/// let session = sessions.get("kim").await?.single()?; // no conflict, also after two concurrent puts
/// # Ok(())
/// # }
/// ```
pub struct Resolver(AssertUnwindSafe<Arc<Resolve>>);

impl Resolver {
    /// Takes the sibling that was written last, by the nodes' clocks. The other writes are not seen.
    #[must_use]
    pub fn newest() -> Self {
        Self::new(|mut values| values.pop())
    }

    /// Returns a resolver that merges the values with `merge`. The function gets at least two values, oldest first.
    /// Clocks decide that order, so prefer a function that does not depend on it, such as a union or a maximum.
    pub fn merge<V: IntoBytes>(merge: impl Fn(Vec<Bytes>) -> V + Send + Sync + 'static) -> Self {
        Self::new(move |values| Some(merge(values).into_bytes()))
    }

    /// Builds a resolver for JSON values, like [`merge`](Self::merge). The siblings stay a conflict unless all of them
    /// decode as `T`.
    pub fn merge_json<T: Serialize + DeserializeOwned>(merge: impl Fn(Vec<T>) -> T + Send + Sync + 'static) -> Self {
        Self::new(move |values| {
            let values = values.iter().map(|value| serde_json::from_slice(value).ok()).collect::<Option<_>>()?;
            serde_json::to_vec(&merge(values)).ok().map(Bytes::from)
        })
    }

    fn new(resolve: impl Fn(Vec<Bytes>) -> Option<Bytes> + Send + Sync + 'static) -> Self {
        Self(AssertUnwindSafe(Arc::new(resolve)))
    }

    pub(crate) fn resolve(&self, siblings: &[Sibling]) -> Option<Bytes> {
        (self.0.0)(siblings.iter().map(|it| it.value.clone()).collect())
    }

    /// Whether `values` are several, and resolve to `expected`.
    pub(crate) fn gives(&self, values: &[Bytes], expected: &Bytes) -> bool {
        values.len() > 1 && (self.0.0)(values.to_vec()).as_ref() == Some(expected)
    }
}

impl Clone for Resolver {
    fn clone(&self) -> Self {
        Self(AssertUnwindSafe(Arc::clone(&self.0.0)))
    }
}

impl fmt::Debug for Resolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Resolver")
    }
}
