//! Idempotency keys: a caller names a write by its own text, such as an order number, so that a repeat of the write is
//! not applied.
//!
//! The cluster records each used text in a hidden key, the *receipt*. This module derives the ids for that from the
//! text.
//!
//! **Promise.** The same text of the same user gives the same [`owner`] in any process, and so the same
//! [receipt](crate::transaction::receipt).
//!
//! A cluster below version 22 has no hidden receipts. There the text and the content of a write give an
//! [operation id](named), which the key's [deduplication table](crate::paxos::dedup) remembers for some minutes, and a
//! transaction writes a [visible receipt](visible_receipt). A write with a hidden receipt still looks for both.

use bytes::Bytes;

use crate::admission::users::UserName;
use crate::transaction::receipt::Content;
use crate::{ClientId, OpId};

/// The request slot and the sequence number of every named linearizable write.
const SLOT_AND_SEQUENCE: (u16, u64) = (0, 1);

/// The bits that mark a sequence number as that of a [write with a receipt](of_receipt). No client counts so far.
const RECEIPT_MARK: u64 = 0xffff << 48;

/// The keys of visible receipts begin so.
pub const VISIBLE_PREFIX: &[u8] = b"idempotency:";

/// The value of a receipt that says only that its text was used.
pub const CLAIMED: &[u8] = b"applied";

/// Returns the owner of the receipts that `text` names.
#[must_use]
pub fn owner(text: &[u8], user: Option<&UserName>) -> ClientId {
    client(blake3::derive_key("quorate receipt v1", text), user)
}

/// Returns the operation id that errors give for a write with a receipt. No key stores this id: it leads a retry, or a
/// question about the outcome, to the receipt. Its sequence number has some bits of the content.
#[must_use]
pub fn of_receipt(owner: ClientId, content: &Content, now_ms: u64) -> OpId {
    let bits = u64::from_be_bytes(*content.first_chunk().expect("a digest has 16 bytes"));
    OpId { client: owner, lane: 0, seq: RECEIPT_MARK | bits, issued_ms: now_ms }
}

/// Whether an operation id comes from [`of_receipt`].
#[must_use]
pub fn has_receipt(op: &OpId) -> bool {
    op.lane == 0 && op.seq & RECEIPT_MARK == RECEIPT_MARK
}

/// The id that `text` gives a linearizable write without a receipt. `content` is what the write brings: its value, or
/// its [`words`].
#[must_use]
pub fn named<'a>(
    text: &[u8],
    content: impl IntoIterator<Item = &'a [u8]>,
    user: Option<&UserName>,
    now_ms: u64,
) -> OpId {
    let digest = blake3::derive_key("quorate idempotency key v1", text);
    let digest = content.into_iter().fold(digest, |digest, part| blake3::keyed_hash(&digest, part).into());
    let (lane, seq) = SLOT_AND_SEQUENCE;
    OpId { client: client(digest, user), lane, seq, issued_ms: now_ms }
}

fn client(digest: [u8; 32], user: Option<&UserName>) -> ClientId {
    let client = ClientId(u128::from_be_bytes(*digest.first_chunk().expect("a digest has 32 bytes")));
    user.map_or(client, |user| user.client(client))
}

/// The content of a command with these words, such as `INCRBY sold 1`.
#[must_use]
pub fn words<W: AsRef<[u8]>>(words: impl IntoIterator<Item = W>) -> Bytes {
    words.into_iter().flat_map(|word| *blake3::hash(word.as_ref()).as_bytes()).collect()
}

/// Returns the digest of a write that these words describe.
#[must_use]
pub fn content<W: AsRef<[u8]>>(described: impl IntoIterator<Item = W>) -> Content {
    *blake3::hash(&words(described)).as_bytes().first_chunk().expect("a digest has 32 bytes")
}

/// Whether an operation with this slot and sequence number can be a named one. A client's very first can look so too.
#[must_use]
pub fn may_be_named(slot: u16, sequence: u64) -> bool {
    (slot, sequence) == SLOT_AND_SEQUENCE
}

/// Returns the ordinary key that a transaction with this idempotency key writes below cluster version 22.
#[must_use]
pub fn visible_receipt(text: &[u8]) -> Bytes {
    [VISIBLE_PREFIX, text].concat().into()
}
