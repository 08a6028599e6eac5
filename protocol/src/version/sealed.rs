//! Sealed contexts: the form in which clients hold a context. It is opaque, bound to one key, and authenticated.
//!
//! **Promise.** A context that [`ContextSeal::open`] accepts was given out by this cluster for this very bucket and
//! key. A forged or misapplied context would delete data, so it is refused instead.
//!
//! ```text
//! +---------+-----------------+----------------------+
//! | version | tag (16 bytes)  | context, postcard    |
//! +---------+-----------------+----------------------+
//! ```
//!
//! The tag is a keyed BLAKE3 over version, bucket, key and context, cut to 128 bits. Its key is derived from the
//! cluster's secret; a cluster without one derives it from its name, which guards against accidents only.
//!
//! If the bucket's keyspace differs from its number, four bytes with the keyspace follow the context, under the tag.
//! One more byte marks a [partial](SealedContext::is_partial) context.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ids::BucketId;
use crate::version::context::Context;

const VERSION: u8 = 1;
const PARTIAL: u8 = 0xff;
const TAG_BYTES: usize = 16;
const HEADER_BYTES: usize = 1 + TAG_BYTES;
/// A tag of zeros, and the two empty lists of a context.
const EMPTY: [u8; HEADER_BYTES + 2] = {
    let mut bytes = [0; HEADER_BYTES + 2];
    bytes[0] = VERSION;
    bytes
};
const KEY_DOMAIN: &str = "quorate 2026 context seal";

/// A context as a client holds it: opaque bytes, which are obtained from answers only.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SealedContext(bytes::Bytes);

impl SealedContext {
    /// Takes bytes that some earlier answer gave out. They are checked where they are used, not here.
    #[must_use]
    pub fn from_bytes(bytes: bytes::Bytes) -> Self {
        Self(bytes)
    }

    /// Returns the context that has seen nothing. It replaces nothing, so it needs no seal, and fits every key. Nodes
    /// take it from version 22 on.
    #[must_use]
    pub fn empty() -> Self {
        Self(bytes::Bytes::from_static(&EMPTY))
    }

    /// The bytes, to be kept or sent as they are.
    #[must_use]
    pub fn as_bytes(&self) -> &bytes::Bytes {
        &self.0
    }

    /// The context inside, unchecked: for traces and checkers. A node must use [`ContextSeal::open`].
    #[must_use]
    pub fn peek(&self) -> Option<Context> {
        postcard::from_bytes(self.0.get(HEADER_BYTES..)?).ok()
    }

    /// Whether the context may have the dot of a removal from a collection, without the dots that were removed. The
    /// seal is not checked.
    #[doc(hidden)]
    #[must_use]
    pub fn is_partial(&self) -> bool {
        let rest = || Some(postcard::take_from_bytes::<Context>(self.0.get(HEADER_BYTES..)?).ok()?.1);
        self.0.ends_with(&[PARTIAL]) && rest().is_some_and(|rest| rest.len() % 2 == 1)
    }
}

impl fmt::Debug for SealedContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SealedContext({} bytes)", self.0.len())
    }
}

/// The context is damaged, or was given out for another key, bucket or cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the context does not belong to this key in this cluster")]
pub struct InvalidContext;

/// The cluster's cryptographic key, which seals and opens contexts.
#[derive(Clone)]
pub struct ContextSeal {
    key: [u8; 32],
}

impl fmt::Debug for ContextSeal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ContextSeal")
    }
}

impl ContextSeal {
    /// Derives the key from the cluster's name and, if there is one, its secret.
    #[must_use]
    pub fn new(cluster: &str, secret: Option<&str>) -> Self {
        let mut hasher = blake3::Hasher::new_derive_key(KEY_DOMAIN);
        for part in [cluster.as_bytes(), secret.unwrap_or_default().as_bytes()] {
            hasher.update(&(part.len() as u64).to_be_bytes());
            hasher.update(part);
        }
        Self { key: *hasher.finalize().as_bytes() }
    }

    /// Seals what an answer about `key` has seen.
    #[must_use]
    pub fn seal(&self, bucket: BucketId, key: &[u8], context: &Context) -> SealedContext {
        self.seal_in((bucket, bucket), key, context, false)
    }

    /// Seals a context of `key`, in a bucket that may have been cleared and so has its own keyspace.
    #[must_use]
    pub fn seal_in(
        &self,
        (bucket, keyspace): (BucketId, BucketId),
        key: &[u8],
        context: &Context,
        is_partial: bool,
    ) -> SealedContext {
        let mut bytes = Vec::with_capacity(HEADER_BYTES + context.bytes());
        bytes.resize(HEADER_BYTES, 0);
        bytes[0] = VERSION;
        let mut bytes = crate::encoding::encode(context, bytes).expect("a context always encodes");
        if keyspace != bucket {
            bytes.extend(keyspace.0.to_be_bytes());
        }
        bytes.extend(is_partial.then_some(PARTIAL));
        let tag = self.tag(bucket, key, &bytes[HEADER_BYTES..]);
        bytes[1..HEADER_BYTES].copy_from_slice(&tag);
        SealedContext(bytes.into())
    }

    /// Opens a sealed context for use on `key`.
    ///
    /// # Errors
    /// [`InvalidContext`] unless this cluster sealed exactly these bytes for this bucket and key.
    pub fn open(&self, bucket: BucketId, key: &[u8], sealed: &SealedContext) -> Result<Context, InvalidContext> {
        self.open_with_keyspace(bucket, key, sealed).map(|(context, _)| context)
    }

    /// Opens a sealed context, and also returns the keyspace in which the context was sealed.
    ///
    /// # Errors
    /// The context was not sealed for this bucket and key, as for [`ContextSeal::open`].
    pub fn open_with_keyspace(
        &self,
        bucket: BucketId,
        key: &[u8],
        sealed: &SealedContext,
    ) -> Result<(Context, BucketId), InvalidContext> {
        let bytes = &sealed.0;
        if bytes.len() < HEADER_BYTES || bytes[0] != VERSION {
            return Err(InvalidContext);
        }
        let (header, payload) = bytes.split_at(HEADER_BYTES);
        let expected = self.tag(bucket, key, payload);
        // Constant-time: comparing blake3 hashes, not slices, leaks nothing about how much of the tag was right.
        let as_hash = |tag: &[u8]| blake3::Hash::from_bytes(std::array::from_fn(|at| tag[at % TAG_BYTES]));
        if as_hash(&header[1..]) != as_hash(&expected) {
            return Err(InvalidContext);
        }
        let (context, rest) = postcard::take_from_bytes(payload).ok().ok_or(InvalidContext)?;
        Ok((context, rest.first_chunk().map_or(bucket, |keyspace| BucketId(u32::from_be_bytes(*keyspace)))))
    }

    fn tag(&self, bucket: BucketId, key: &[u8], payload: &[u8]) -> [u8; TAG_BYTES] {
        // In one piece: a `Hasher` has two kilobytes.
        let input = [&[VERSION][..], &bucket.0.to_be_bytes(), &(key.len() as u64).to_be_bytes(), key, payload].concat();
        *blake3::keyed_hash(&self.key, &input).as_bytes().first_chunk().expect("a hash is longer than a tag")
    }
}

#[cfg(test)]
mod tests {
    use quorate_ring::NodeId;

    use super::*;
    use crate::ids::KeyEpoch;
    use crate::version::context::{Actor, Dot};

    fn context() -> Context {
        Context::empty().with(Dot { actor: Actor::Node { node: NodeId(1), epoch: KeyEpoch(4) }, n: 1 })
    }

    #[test]
    fn a_context_opens_only_for_its_own_key_bucket_and_cluster() {
        let seal = ContextSeal::new("shop", Some("secret"));
        let sealed = seal.seal(BucketId(0), b"cart:7", &context());
        assert_eq!(seal.open(BucketId(0), b"cart:7", &sealed), Ok(context()));
        assert_eq!(seal.open(BucketId(0), b"cart:8", &sealed), Err(InvalidContext));
        assert_eq!(seal.open(BucketId(1), b"cart:7", &sealed), Err(InvalidContext));
        assert_eq!(ContextSeal::new("shop", None).open(BucketId(0), b"cart:7", &sealed), Err(InvalidContext));
        assert_eq!(
            ContextSeal::new("shop2", Some("secret")).open(BucketId(0), b"cart:7", &sealed),
            Err(InvalidContext)
        );
    }

    #[test]
    fn every_flipped_bit_and_every_cut_is_refused() {
        let seal = ContextSeal::new("shop", None);
        let sealed = seal.seal(BucketId(0), b"k", &context());
        for bit in 0..sealed.0.len() * 8 {
            let mut bytes = sealed.0.to_vec();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(seal.open(BucketId(0), b"k", &SealedContext(bytes.into())), Err(InvalidContext), "bit {bit}");
        }
        for length in 0..sealed.0.len() {
            assert_eq!(seal.open(BucketId(0), b"k", &SealedContext(sealed.0.slice(..length))), Err(InvalidContext));
        }
    }
}
