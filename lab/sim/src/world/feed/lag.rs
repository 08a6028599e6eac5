//! The last phase of the workload `staleness`: clients read at a replica that misses writes, but still reaches one
//! peer. Random faults seldom produce that state.

use quorate_node::repair::sync;
use quorate_protocol::Level;
use quorate_ring::{NodeId, PreferenceList};

use super::{World, bound};
use crate::fault::{Episode, Fault};
use crate::message::Key;

const KEY: Key = Key(1);

/// An episode in which a full disk has no reserve.
const EPISODE: Episode = Episode(u32::MAX - 1);

impl World {
    /// Reads at a replica that misses writes. The `Ledger` checks the reads.
    pub(super) fn read_at_a_lagging_replica(&mut self) {
        let mut random = self.options.random_of("lag", 0);
        let mut homes = self.placed(KEY).homes.as_slice().to_vec();
        random.shuffle(&mut homes);
        let (&[reader, peer, writer], true) = (homes.as_slice(), self.away().is_empty()) else { return };
        let spare = self.up().find(|node| !homes.contains(node) && !self.options.has_ring);
        if let Some(spare) = spare.filter(|_| random.chance(500)) {
            // The reader cannot store the layouts in which the key moves away. The new majority then lacks the reader's
            // peer.
            self.inflict(EPISODE, &Fault::DiskFull(reader, true));
            let (layout, to) = (self.layout(), PreferenceList::new(vec![peer, writer, spare]).expect("they differ"));
            if let Some(next) = layout.after(|next| next.begin(KEY.group(layout), &to)) {
                self.with_node(writer, |node, _| node.want(next));
            }
            self.run_until(self.now.after(8_000_000));
            [writer, spare].into_iter().for_each(|other| self.separate(peer, other));
        } else {
            self.separate(reader, writer);
            let (node, micros) = (random.pick(&[reader, writer]), random.pick(&[20_000, 100_000]));
            self.inflict(EPISODE, &Fault::Slow { node, micros });
        }
        for _ in 0..100 {
            self.with_feed(|run, world| {
                match random.below(16) {
                    0 => run.write(world, writer, KEY, Level::Quorum),
                    1 => run.write(world, writer, KEY, Level::Linearizable),
                    2 | 3 => world.spawn(reader, async |node| sync::start_with_all(node)),
                    _ => {}
                }
                bound::read(world, &run.ledger, reader, KEY, "within:1s");
            });
            self.run_until(self.now.after(50_000));
        }
    }

    /// Cuts the link between two nodes for the rest of the run.
    pub(crate) fn separate(&mut self, one: NodeId, other: NodeId) {
        for (from, to) in [(one, other), (other, one)] {
            self.inflict(EPISODE, &Fault::Cut { from, to });
        }
    }
}
