//! Collections: hashes, sets, sorted sets and lists, as clients see them.
//!
//! A client changes a collection by a [`Command`]. It reads a part by a [`query`], or all as one value whose media type
//! names the [`Kind`]. Such a value can be written too. One that would be too long is shown as an [`Outline`].
//! How replicas store and merge them is in [`siblings`](crate::version::siblings).
//!
//! The value is a row of [netstrings](https://cr.yp.to/proto/netstrings.txt): `4:milk,1:2,` is a hash with one field.

mod command;
mod outline;
pub mod query;
pub mod stream;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use self::command::{Command, Counter, End, Only};
pub use self::outline::Outline;
use crate::api::media_type::MediaType;
use crate::version::siblings::Body;

/// The bytes that each entry adds to a collection's size, beside the entry's own bytes.
pub const ENTRY_BYTES: usize = 16;

const MEDIA_TYPE: &str = "application/vnd.quorate.";

/// The kind of a collection: hash, set, sorted set or list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Kind {
    /// Fields with values, in the order of the fields.
    Hash,
    /// A set: members, in their order.
    Set,
    /// Members with scores, the lowest first.
    SortedSet,
    /// A list: values, first to last.
    List,
}

impl Kind {
    /// All kinds of collections.
    pub const ALL: [Self; 4] = [Self::Hash, Self::Set, Self::SortedSet, Self::List];

    /// Returns the name that Redis uses for this kind.
    #[must_use]
    pub fn name(self) -> &'static str {
        ["hash", "set", "zset", "list"][self as usize]
    }

    /// The kind that a media type names.
    #[must_use]
    pub fn of(media_type: Option<&MediaType>) -> Option<Self> {
        let name = media_type?.as_str().strip_prefix(MEDIA_TYPE)?;
        Self::ALL.into_iter().find(|kind| kind.name() == name)
    }

    /// How many words an entry has.
    #[must_use]
    pub fn width(self) -> usize {
        if matches!(self, Self::Hash | Self::SortedSet) { 2 } else { 1 }
    }

    /// Whether these words are entries of this kind.
    fn takes(self, words: &[Bytes]) -> bool {
        let has_scores = || words.chunks(2).all(|entry| score(&entry[1]).is_some());
        words.len().is_multiple_of(self.width()) && (self != Self::SortedSet || has_scores())
    }
}

/// The whole content of a collection.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Collection {
    /// The kind of the collection.
    pub kind: Kind,
    /// The collection's entries, one after the other. An entry is a field and its value, a member, a member and its
    /// score, or a value.
    pub words: Vec<Bytes>,
}

impl Collection {
    /// Reads the value that [`Collection::value`] has made.
    #[must_use]
    pub fn read(kind: Kind, value: &Bytes) -> Option<Self> {
        let (mut words, mut rest) = (Vec::new(), &value[..]);
        while !rest.is_empty() {
            let (length, behind) = rest.split_at(rest.iter().take(10).position(|byte| *byte == b':')?);
            let length = usize::try_from(crate::paxos::state::number(length).ok()?).ok()?;
            let (word, behind) = behind[1..].split_at_checked(length)?;
            words.push(value.slice_ref(word));
            rest = behind.strip_prefix(b",")?;
        }
        kind.takes(&words).then_some(Self { kind, words })
    }

    /// Parses `body` as a collection. Returns `None` if the body is not a collection.
    #[must_use]
    pub fn of(body: &Body) -> Option<Self> {
        Self::read(Kind::of(body.media_type())?, body.value()?)
    }

    /// Encodes the whole collection as one value.
    #[must_use]
    pub fn value(&self) -> Bytes {
        let mut value = Vec::with_capacity(self.bytes());
        for word in &self.words {
            value.extend_from_slice(itoa::Buffer::new().format(word.len()).as_bytes());
            value.push(b':');
            value.extend_from_slice(word);
            value.push(b',');
        }
        value.into()
    }

    /// The body that a read shows, and that a write uses to replace the whole key.
    #[must_use]
    pub fn body(&self) -> Body {
        Body::Value(self.value()).typed(MediaType::try_from(format!("{MEDIA_TYPE}{}", self.kind.name())).ok())
    }

    /// Returns the collection's entries, each of [`Kind::width`] words.
    pub fn entries(&self) -> std::slice::Chunks<'_, Bytes> {
        self.words.chunks(self.kind.width())
    }

    /// The entry of a field or member.
    #[must_use]
    pub fn find(&self, name: &[u8]) -> Option<&[Bytes]> {
        self.entries().find(|entry| entry[0] == name)
    }

    /// Returns the collection's size in bytes, as the size limit counts it.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let bytes = |entry: &[Bytes]| match (self.kind, entry) {
            (Kind::SortedSet, [member, text]) => member.len() + score(text).map_or(0, |it| score_text(it).len()),
            _ => entry.iter().map(Bytes::len).sum(),
        };
        self.entries().map(|entry| bytes(entry) + ENTRY_BYTES).sum()
    }
}

/// Parses a score.
#[must_use]
pub fn score(text: &[u8]) -> Option<f64> {
    // Minus zero is zero.
    std::str::from_utf8(text).ok()?.parse().ok().filter(|score: &f64| !score.is_nan()).map(|score| score + 0.0)
}

/// The shortest text of a score.
#[must_use]
pub fn score_text(score: f64) -> Bytes {
    let text = format!("{:?}", score + 0.0);
    Bytes::copy_from_slice(text.strip_suffix(".0").unwrap_or(&text).as_bytes())
}

/// Returns the indexes from `first` to `last` among `count` entries. Negative indexes count from the end.
#[must_use]
pub fn span(first: i64, last: i64, count: usize) -> std::ops::Range<usize> {
    let count = count as i64;
    let from_start = |index: i64| if index < 0 { count + index } else { index };
    let end = from_start(last).saturating_add(1).clamp(0, count);
    from_start(first).clamp(0, end) as usize..end as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_collection_is_read_back_whatever_its_bytes() {
        let words = [&b"3:a,"[..], b"", b"\xff", b","].map(Bytes::from_static).to_vec();
        let hash = Collection { kind: Kind::Hash, words };
        assert_eq!(hash.value(), &b"4:3:a,,0:,1:\xff,1:,,"[..]);
        assert_eq!(Collection::of(&hash.body()), Some(hash));
    }

    #[test]
    fn what_is_no_collection_is_not_read() {
        for text in ["1:a,", "1:a,1:b", "1:a,2:b,", "1:a,-1:,", "01:a,1:1,", "a", ":", "1:a,3:nan,", "1:a,1:b,"] {
            assert_eq!(Collection::read(Kind::SortedSet, &Bytes::from(text)), None, "{text}");
        }
    }
}
