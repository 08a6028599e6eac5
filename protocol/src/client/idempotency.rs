//! Idempotency keys: a caller's own text, such as an order number, names a write.
//!
//! **Promise.** The same text with the same request gives the same operation id, in any process. So the key's
//! [deduplication table](crate::paxos::dedup) applies the write once, for as long as the table remembers it. The same
//! text with another value names another write.
//!
//! A transaction cannot be named this way: one of its keys could remember the id after another has forgotten the id,
//! and only a part would be applied again. A transaction writes a [receipt](receipt_key) instead.

use std::time::Duration;

use bytes::Bytes;

use crate::admission::users::UserName;
use crate::{ClientId, OpId};

/// The request slot and the sequence number of every named linearizable write.
const SLOT_AND_SEQUENCE: (u16, u64) = (0, 1);

/// The keys of receipts begin so.
pub const RECEIPT_PREFIX: &[u8] = b"idempotency:";

/// The value of a receipt.
pub const RECEIPT_VALUE: &[u8] = b"applied";

/// How long a receipt stays.
pub const RECEIPT_TTL: Duration = Duration::from_secs(24 * 60 * 60);

/// The id of the linearizable write that `text` names. `content` is what the write brings: its value, or its [`words`].
#[must_use]
pub fn named<'a>(
    text: &[u8],
    content: impl IntoIterator<Item = &'a [u8]>,
    user: Option<&UserName>,
    now_ms: u64,
) -> OpId {
    let digest = blake3::derive_key("quorate idempotency key v1", text);
    let digest = content.into_iter().fold(digest, |digest, part| blake3::keyed_hash(&digest, part).into());
    let client = ClientId(u128::from_be_bytes(*digest.first_chunk().expect("a digest has 32 bytes")));
    let (lane, seq) = SLOT_AND_SEQUENCE;
    OpId { client: user.map_or(client, |user| user.client(client)), lane, seq, issued_ms: now_ms }
}

/// The content of a command with these words, such as `INCRBY sold 1`.
#[must_use]
pub fn words<W: AsRef<[u8]>>(words: impl IntoIterator<Item = W>) -> Bytes {
    words.into_iter().flat_map(|word| *blake3::hash(word.as_ref()).as_bytes()).collect()
}

/// Whether an operation with this slot and sequence number can be a named one. A client's very first can look so too.
#[must_use]
pub fn may_be_named(slot: u16, sequence: u64) -> bool {
    (slot, sequence) == SLOT_AND_SEQUENCE
}

/// Returns the receipt's key: the key that a transaction with this idempotency key writes, and that a repeat of the
/// transaction finds.
#[must_use]
pub fn receipt_key(text: &[u8]) -> Bytes {
    [RECEIPT_PREFIX, text].concat().into()
}
