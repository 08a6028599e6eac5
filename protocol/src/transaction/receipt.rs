//! Receipts: the hidden keys that say which idempotency keys have been used, and what their writes have answered.
//!
//! **Promise.** A write with an idempotency key is a transaction that also creates its receipt, and expects the receipt
//! to be absent. So the write is applied once for as long as the receipt lives, whatever else happens to its key.
//!
//! ```text
//!   | PREFIX | tag of the slot, 2 bytes | } | owner, 16 bytes | digest of the written key, 16 bytes |
//! ```
//!
//! The *owner* follows from the user and the text of the idempotency key. The tag puts the receipt into the partition
//! of the written key. The receipt of a transaction of the caller belongs to no single key, and lacks the digest.
//!
//! **Rules.**
//! - *Upon a transaction whose receipt [awaits an answer](Answer::Awaited)*: the written key votes first. The receipt
//!   then votes on a value that has the key's result. A vote never changes, so each attempt makes the same value.
//! - A receipt is an ordinary key to Paxos, expiry, repair, moves and backups.
//! - Scans, feeds, watches and counts of keys leave receipts out. Only a scan with [`PREFIX`] lists them.
//! - A user needs no right for its own receipts.
//!
//! Sources: Lee et al., *RIFL* (SOSP'15) §3, completion records; IETF draft *The Idempotency-Key HTTP Header Field*.

use std::time::Duration;

use bytes::Bytes;
use quorate_ring::slot_of;
use serde::{Deserialize, Serialize};

use super::votes::{KeyName, Part, Update};
use crate::api::range::{Order, Range};
use crate::limits::VALUE_BYTES_MAX;
use crate::paxos::state::{Inapplicable, Token};
use crate::{Body, ClientId, Dot, SealedContext};

/// The names of receipts begin so. No text does.
pub const PREFIX: &[u8] = b"\xffquorate receipt{";

/// How long a receipt stays.
pub const TTL: Duration = Duration::from_hours(24);

/// The most bytes of a receipt that a client makes. Only the result that a node adds can be longer.
pub const GIVEN_BYTES_MAX: usize = 512;

/// The bytes between the prefix and the owner: the tag, and its closing brace.
const TAG_BYTES: usize = 3;

/// A digest that tells the content of one write from that of another.
pub type Content = [u8; 16];

/// The value of a receipt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stored {
    /// What the write has changed. For a refused write, the digest also covers its expectation and its fencing token.
    pub content: Content,
    /// What a repeat is told.
    pub answer: Answer,
}

/// The answer that a receipt keeps.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// Only in a request: the coordinator puts the answer of the transaction's other key here.
    Awaited,
    /// A linearizable write of one key was applied.
    Applied {
        /// The key's version right after the write.
        token: Token,
        /// The result of the write's function.
        result: Option<Bytes>,
    },
    /// A write was applied, but its result does not fit into a value.
    TooLong,
    /// A transaction of the caller was committed.
    Committed,
    /// A write with a context was acknowledged.
    Written {
        /// The dot of its version.
        dot: Option<Dot>,
        /// The context of its answer.
        context: SealedContext,
    },
    /// The write's expectation did not hold at this version.
    Conflict(Token),
    /// The write's function did not apply.
    Inapplicable(Inapplicable),
    /// The write was settled as never to be applied.
    Settled,
    /// A strict write with a context may have been sent, but not before this time, in milliseconds since 1970.
    Begun(u64),
}

impl Stored {
    /// Decodes the value of a receipt. `None` for a claim, which has neither content nor answer.
    #[must_use]
    pub fn of(value: &[u8]) -> Option<Self> {
        postcard::from_bytes(value).ok()
    }

    /// Encodes the receipt as a value.
    #[must_use]
    pub fn value(&self) -> Bytes {
        postcard::to_vec(self).expect("numbers and bytes can be encoded").into()
    }

    /// Whether the write was refused for what its key held, or has no answer yet. Another write may then take the
    /// idempotency key.
    #[must_use]
    pub fn is_refusal(&self) -> bool {
        matches!(self.answer, Answer::Conflict(_) | Answer::Inapplicable(_) | Answer::Begun(_))
    }
}

/// Returns the name of the receipt of a write of `key`, or of a transaction.
#[must_use]
pub fn name(owner: ClientId, key: Option<&[u8]>) -> Bytes {
    let (owner, digest) = (owner.0.to_be_bytes(), key.map(blake3::hash));
    let digest = digest.as_ref().map_or(&[][..], |digest| &digest.as_bytes()[..size_of::<Content>()]);
    [PREFIX, &slot_of(key.unwrap_or(&owner)).tag(), b"}", &owner, digest].concat().into()
}

/// Whether a key is a receipt.
#[must_use]
#[inline]
pub fn is_receipt(key: &[u8]) -> bool {
    key.starts_with(PREFIX)
}

/// Returns the owner in the name of a receipt.
#[must_use]
pub fn owner(key: &[u8]) -> Option<ClientId> {
    let (owner, digest) = key.strip_prefix(PREFIX)?.get(TAG_BYTES..)?.split_first_chunk()?;
    (digest.len() <= size_of::<Content>()).then(|| ClientId(u128::from_be_bytes(*owner)))
}

/// Splits a range that runs across the receipts into the parts beside them, in the order of the scan. `None` if the
/// range has no receipts, or asks for them by its prefix.
#[must_use]
pub fn ranges_around(range: &Range) -> Option<[Range; 2]> {
    if !PREFIX.starts_with(&range.prefix) || is_receipt(&range.prefix) {
        return None;
    }
    let (first, last) = (Bytes::from_static(PREFIX), Bytes::from([PREFIX, &[u8::MAX; TAG_BYTES]].concat()));
    let (mut below, mut above) = (range.clone(), range.clone());
    below.end.before = below.end.before.into_iter().chain([first]).min();
    above.after = above.after.max(Some(last));
    Some(if range.end.order == Order::Ascending { [below, above] } else { [above, below] })
}

/// The receipt of a write of one key, which lacks that key's answer.
#[derive(Clone, Copy, Debug)]
pub struct Awaiting<'a> {
    /// The index of the receipt among the two keys of the transaction.
    pub index: usize,
    part: &'a Part,
    body: &'a Body,
    content: Content,
}

impl<'a> Awaiting<'a> {
    /// Finds such a receipt in a transaction.
    #[must_use]
    pub fn among(keys: &[KeyName], parts: &'a [Part]) -> Option<Self> {
        let index = keys.iter().position(|name| is_receipt(&name.key)).filter(|_| keys.len() == 2)?;
        let part = &parts[index];
        let Some(Update::Write(body)) = &part.update else { return None };
        let Stored { content, answer } = Stored::of(body.value()?)?;
        (answer == Answer::Awaited).then_some(Self { index, part, body, content })
    }

    /// Returns the receipt's part with the answer of the written key.
    #[must_use]
    pub fn answered(self, token: Token, result: Option<Bytes>) -> Part {
        let with = |answer| Stored { content: self.content, answer }.value();
        let whole = Some(with(Answer::Applied { token, result })).filter(|value| value.len() <= VALUE_BYTES_MAX);
        let body = self.body.holding(whole.unwrap_or_else(|| with(Answer::TooLong)));
        Part { expect: self.part.expect.clone(), update: Some(Update::Write(body)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::BucketId;

    const OWNER: ClientId = ClientId(7);

    #[test]
    fn a_receipt_lies_in_the_slot_of_its_key_and_names_its_owner() {
        for key in [&b"sold"[..], b"{shop}sold", b"}{", &[0xff; 1024]] {
            let receipt = name(OWNER, Some(key));
            assert_eq!((slot_of(&receipt), owner(&receipt)), (slot_of(key), Some(OWNER)));
        }
        assert_ne!(name(OWNER, Some(b"{shop}sold")), name(OWNER, Some(b"{shop}paid")));
        assert_eq!((owner(&name(OWNER, None)), owner(b"sold"), owner(PREFIX)), (Some(OWNER), None, None));
    }

    #[test]
    fn the_ranges_around_the_receipts_have_every_other_key() {
        let has = |range: &Range, key: &[u8]| {
            let (first, end) = range.bounds();
            first[..] <= *key && end.is_none_or(|end| *key < end[..])
        };
        let around = ranges_around(&Range::default()).expect("it has all keys");
        let count = |key: &[u8]| around.iter().filter(|range| has(range, key)).count();
        assert_eq!([&b"a"[..], b"\xff", b"\xffquorate receipt|", &[0xff; 1024]].map(count), [1; 4]);
        assert!((0..1_000).all(|owner| count(&name(ClientId(owner), None)) == 0));
        for prefix in [&b"a"[..], PREFIX] {
            assert_eq!(ranges_around(&Range { prefix: Bytes::from_static(prefix), ..Range::default() }), None);
        }
    }

    #[test]
    fn a_receipt_takes_the_answer_of_its_key_if_that_fits_and_keeps_its_expiry() {
        let keys = [name(OWNER, Some(b"k")), "k".into()].map(|key| KeyName { bucket: BucketId(1), key });
        let stored = |answer| Body::until(Stored { content: [1; 16], answer }.value(), Some(9));
        let part = |answer| Part { expect: None, update: Some(Update::Write(stored(answer))) };
        let (parts, token) = ([part(Answer::Awaited), Part::default()], Token::default());
        let awaiting = Awaiting::among(&keys, &parts).expect("it awaits an answer");
        let result = Some(Bytes::from("5"));
        assert_eq!(awaiting.answered(token, result.clone()), part(Answer::Applied { token, result }));
        assert_eq!(awaiting.answered(token, Some(vec![0; VALUE_BYTES_MAX].into())), part(Answer::TooLong));
        assert!(Awaiting::among(&keys, &[part(Answer::Committed), Part::default()]).is_none());
    }
}
