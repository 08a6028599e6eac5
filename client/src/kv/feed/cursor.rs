//! The cursor of a change feed. Its text form is `feed1.`, followed by the fields and their checksum in base64url.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use quorate_protocol::api::feed::{Freshness, Progress, Share};
use quorate_ring::PartitionId;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::kv::context::{from_text, to_text};

const TITLE: &str = "feed1.";

/// How far a consumer has read a change feed. Store its text, and parse that to go on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cursor {
    pub(super) source: Source,
    pub(super) progress: Progress,
    /// The last field, which releases before 0.1.3 neither write nor read.
    pub(super) freshness: Freshness,
}

/// Identifies the keys that a cursor follows. The order of the fields is a stored format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Source {
    pub(super) cluster: String,
    pub(super) partitions: usize,
    pub(super) bucket: String,
    pub(super) prefix: Bytes,
    pub(super) share: Share,
}

/// Why a change feed cannot be read. Trying again does not help.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FeedProblem {
    /// The feed is off.
    #[error("bucket {bucket} has no change feed; `quorate bucket set {bucket} --feed 24h` turns it on")]
    Off {
        /// The name of the bucket.
        bucket: String,
    },
    /// The text is no cursor, or was changed or cut.
    #[error("the cursor is damaged, or is none; without a cursor the feed lists all keys again")]
    Damaged,
    /// The cursor is of another cluster, bucket, prefix or share.
    #[error("the cursor belongs to {its}, not to {wanted}; without a cursor the feed lists all keys again")]
    Foreign {
        /// A description of the feed to which the cursor belongs.
        its: String,
        /// A description of the feed that was requested.
        wanted: String,
    },
}

impl Cursor {
    /// Returns the partitions in which the consumer has a position. Any other partition begins with a reset.
    pub fn begun(&self) -> impl Iterator<Item = PartitionId> {
        self.progress.partitions.iter().filter(|it| !it.positions.is_empty()).map(|it| it.partition)
    }
}

impl Source {
    pub(super) fn check(&self, wanted: &Self) -> Result<(), FeedProblem> {
        let words = |Self { cluster, partitions, bucket, prefix, share }: &Self| {
            [
                format!("cluster {cluster}"),
                format!("a cluster of {partitions} partitions"),
                format!("bucket {bucket}"),
                format!("prefix \"{}\"", prefix.escape_ascii()),
                format!("share {share}"),
            ]
        };
        let differing = words(self).into_iter().zip(words(wanted)).find(|(its, wanted)| its != wanted);
        differing.map_or(Ok(()), |(its, wanted)| Err(FeedProblem::Foreign { its, wanted }))
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = postcard::to_vec(&(&self.source, &self.progress)).expect("numbers and bytes can be encoded");
        if self.freshness != Freshness::default() {
            bytes = quorate_protocol::encoding::encode(&self.freshness, bytes).expect("numbers can be encoded");
        }
        bytes.extend(xxh3_64(&bytes).to_be_bytes());
        write!(f, "{TITLE}{}", to_text(&bytes))
    }
}

impl FromStr for Cursor {
    type Err = FeedProblem;

    fn from_str(text: &str) -> Result<Self, FeedProblem> {
        let bytes = text.trim().strip_prefix(TITLE).and_then(|text| from_text(text).ok()).unwrap_or_default();
        let whole = bytes.split_last_chunk().filter(|(fields, sum)| xxh3_64(fields).to_be_bytes() == **sum);
        let ((source, progress), rest) =
            whole.and_then(|(fields, _)| postcard::take_from_bytes(fields).ok()).ok_or(FeedProblem::Damaged)?;
        Ok(Self { source, progress, freshness: postcard::from_bytes(rest).unwrap_or_default() })
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::BootId;
    use quorate_protocol::api::feed::{LogPosition, PartitionProgress};
    use quorate_protocol::membership::incarnation::{IncarnationId, Position, Sighting};
    use quorate_ring::{NodeId, PartitionId};

    use super::*;

    /// A cursor in text form. Consumers store cursors, so every later release must read this one.
    const STORED: &str = "feed1.AWMIAWIBcAABBQEBAQIDBAEBawABAgYHY6rmo64ZLXM";

    #[test]
    fn a_stored_cursor_is_read_and_no_changed_or_cut_one() {
        let mut partition = PartitionProgress { listing: Some("k".into()), ..PartitionProgress::new(PartitionId(1)) };
        partition.advance(NodeId(2), LogPosition { boot: BootId(3), write: 4 });
        let source =
            Source { cluster: "c".into(), partitions: 8, bucket: "b".into(), prefix: "p".into(), share: Share::ALL };
        let directories = vec![(NodeId(2), Sighting { run: IncarnationId(6), position: Position(7) })];
        let progress = Progress { feed: 5, partitions: vec![partition], directories };
        let cursor = Cursor { source, progress, freshness: Freshness::default() };
        let dated = Cursor { freshness: Freshness { at_ms: 9, older: vec![(PartitionId(1), 8)] }, ..cursor.clone() };
        assert_eq!(dated.to_string().parse(), Ok(dated));
        assert_eq!((cursor.to_string().as_str(), format!("{STORED}\r\n").parse()), (STORED, Ok(cursor)));
        for at in 0..STORED.len() {
            let changed = [&STORED[..at], if &STORED[at..=at] == "A" { "B" } else { "A" }, &STORED[at + 1..]].concat();
            assert!(STORED[..at].parse::<Cursor>().is_err() && changed.parse::<Cursor>().is_err(), "{changed}");
        }
    }
}
