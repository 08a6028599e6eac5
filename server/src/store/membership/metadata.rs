//! Node metadata on disk: stores how often the node has started, and which ids it has reserved.
//! [`quorate_node::replica::metadata`] has the rules.
//!
//! The record also has the data directory's random id (its *nonce*), which ties the database to the file `identity`.

use bytes::Bytes;
use quorate_node::replica::metadata::{Blocks, Metadata};
use quorate_protocol::BootId;
use quorate_protocol::membership::generation::Generation;
use quorate_protocol::membership::incarnation::{IncarnationId, Incarnations, Position, Run};
use quorate_protocol::membership::layout::Layout;
use rocksdb::WriteBatch;
use serde::{Deserialize, Serialize};

use super::incarnations;
use crate::store::directory::identity::Nonce;
use crate::store::engine::{Engine, LAYOUT_KEY, NODE_KEY};

/// The numbers of key epochs and of promises that are reserved at a time. At ten thousand new keys a second, a block of
/// epochs lasts six seconds. At ten thousand ballots a second, a block of promises lasts for minutes.
const BLOCKS: Blocks = Blocks { epochs: 65_536, promises: 1 << 20 };

/// The format that is written.
const FORMAT: u8 = 3;

/// The node record as it is stored: the number of its format, then the record in postcard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeRecord {
    /// The directory's nonce: ties the database to the identity file beside it.
    pub(crate) nonce: Nonce,
    pub(crate) own: quorate_node::replica::metadata::NodeRecord,
}

impl NodeRecord {
    /// The record of a directory that was never started.
    pub(crate) fn new(nonce: Nonce) -> Self {
        Self { nonce, own: quorate_node::replica::metadata::NodeRecord::default() }
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        postcard::from_bytes(bytes.strip_prefix(&[FORMAT])?).ok()
    }

    pub(crate) fn encode(&self) -> Bytes {
        quorate_protocol::encoding::encode(self, vec![FORMAT]).expect("a node record has no sequences").into()
    }

    /// The stored node record; `None` if it is absent or does not decode.
    pub(crate) fn load(engine: &Engine) -> Result<Option<Self>, rocksdb::Error> {
        Ok(engine.node_record()?.and_then(|bytes| Self::decode(&bytes)))
    }

    /// Writes the record and returns once it is synced.
    pub(crate) fn store(&self, engine: &Engine) -> Result<(), rocksdb::Error> {
        self.store_with(None, engine)
    }

    /// Writes the record in one batch with a layout, and returns once the batch is synced.
    pub(crate) fn store_with(&self, layout: Option<&Layout>, engine: &Engine) -> Result<(), rocksdb::Error> {
        let mut changes = WriteBatch::default();
        changes.put_cf(&engine.meta(), NODE_KEY, self.encode());
        if let Some(layout) = layout {
            changes.put_cf(&engine.meta(), LAYOUT_KEY, postcard::to_vec(layout).expect("a layout can be written"));
        }
        engine.write(changes)
    }
}

/// The position that a node reports to its peers if its database is at `written`. It exceeds all earlier generations.
pub(crate) fn position(boot: BootId, written: Position) -> Position {
    Position(Generation::of_boot(boot).position_base().0 + written.0)
}

/// Begins a new incarnation after `last`, the previous process's record. Adds it to `history`, and syncs both.
pub(crate) fn start(
    last: &NodeRecord,
    history: &mut Incarnations,
    engine: &Engine,
) -> Result<Metadata, rocksdb::Error> {
    let metadata = Metadata::start(&last.own, BLOCKS);
    let own = metadata.record().clone();
    let mut changes = WriteBatch::default();
    let run = Run { id: IncarnationId(rand::random()), began_at: position(own.boot, engine.position()) };
    incarnations::begin(history, own.boot, run, engine, &mut changes);
    changes.put_cf(&engine.meta(), NODE_KEY, NodeRecord { nonce: last.nonce, own }.encode());
    engine.write(changes)?;
    Ok(metadata)
}

#[cfg(test)]
mod tests {
    use quorate_protocol::KeyEpoch;

    use super::*;

    /// Returns the record of node 2 in its fifth boot, which has promised up to 300.
    fn sample() -> NodeRecord {
        let frozen = [1, 0, 1, 0x81, 0x80, 0x04, 0xac, 0x02, 0, 1, 0xac, 0x02, 2, 5];
        NodeRecord { nonce: Nonce(0x0102), own: postcard::from_bytes(&frozen).expect("a record") }
    }

    /// Existing disks hold these bytes. A change needs a new format, and this format must stay readable.
    #[test]
    fn the_bytes_of_format_3_are_frozen() {
        let frozen = [3, 0x82, 0x02, 1, 0, 1, 0x81, 0x80, 0x04, 0xac, 0x02, 0, 1, 0xac, 0x02, 2, 5];
        let own = sample().own;
        assert_eq!(
            (own.boot.0, own.clean_shutdown, own.epoch_floor, own.epochs_reserved),
            (1, false, KeyEpoch(1), KeyEpoch(65_537))
        );
        assert_eq!((own.vouched, own.promise_ceiling.counter, own.promise_ceiling.node.0), (false, 300, 2));
        assert_eq!(sample().encode(), frozen.as_slice());
        assert_eq!(NodeRecord::decode(&frozen), Some(sample()));
        assert_eq!(NodeRecord::decode(&[4, 0x82, 0x02, 1, 0, 1, 1, 0, 0]), None, "another format");
        assert_eq!(NodeRecord::decode(&frozen[..frozen.len() - 1]), None, "cut short");
    }
}
