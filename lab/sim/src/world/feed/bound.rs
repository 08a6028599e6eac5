//! The checker of bounded staleness.
//!
//! Each read claims to include all writes that were acknowledged before some time, and is checked against that claim.
//! The claim is stricter than the read's bound. A page of the feed that is up to date claims the time of its request.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use quorate_anti_entropy::tombstones::Purged;
use quorate_node::service;
use quorate_protocol::api::staleness::Staleness;
use quorate_protocol::paxos::Token;
use quorate_protocol::{BucketId, Context, Level, Tick};
use quorate_ring::NodeId;

use super::{DEADLINE_MICROS, World, open};
use crate::call::Request;
use crate::driver::SimNode;
use crate::judge::Violation;
use crate::message::Key;

/// The state that an acknowledged write obliges later reads to have seen.
#[derive(Debug)]
pub(super) enum Owed {
    Seen(Context),
    /// The whole state with this version. A transaction's state is chosen after the acknowledgement.
    Version(Token),
}

#[derive(Debug)]
struct Read {
    key: Key,
    found: (Context, BucketId),
    /// The read claims to include all writes that were acknowledged before this time.
    as_of: Tick,
    /// The node that answered, and how. `None` for a page of the feed.
    how: Option<(NodeId, Staleness)>,
}

/// The record of the answers that clients got.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// Writes that were acknowledged, at any level.
    pub(super) written: u64,
    owed: Vec<(Tick, (Key, BucketId), Owed)>,
    reads: Vec<Read>,
}

impl Ledger {
    pub(super) fn owe(&mut self, node: &SimNode, key: (Key, BucketId), owed: Owed) {
        self.owed.push((node.env.true_time(), key, owed));
    }

    /// Notes what a consumer has seen of a key after a page that was up to date.
    pub(super) fn note_page(&mut self, key: Key, found: (Context, BucketId), as_of: Tick) {
        self.reads.push(Read { key, found, as_of, how: None });
    }

    /// How the reads were answered, from an index on.
    fn answers(&self, from: usize) -> impl Iterator<Item = Staleness> {
        self.reads[from..].iter().filter_map(|read| read.how.map(|(_, how)| how))
    }

    pub(super) fn judge(&self, purged: &Purged, chosen: &BTreeMap<(Key, Token), Context>) -> Option<Violation> {
        self.owed.iter().find_map(|(at, (key, keyspace), owed)| {
            let stored = key.within(*keyspace);
            let owed = purged.left_in(match owed {
                Owed::Seen(seen) => seen,
                Owed::Version(token) => chosen.range((stored, *token)..).next().filter(|(it, _)| it.0 == stored)?.1,
            });
            let misses =
                |(seen, its): &(Context, BucketId)| its < keyspace || (its == keyspace && !seen.includes(&owed));
            let Read { found: (seen, _), as_of, how, .. } =
                self.reads.iter().find(|read| read.key == *key && read.as_of > *at && misses(&read.found))?;
            let words = format!("{seen} of {key} as of {}us; {owed} was acknowledged at {}us", as_of.0, at.0);
            Some(match how {
                Some((node, how)) => Violation::new("bound-broken", format!("{node} ({how}) shows {words}")),
                None => Violation::new("feed-missed", format!("a page is up to date with {words}")),
            })
        })
    }
}

pub(super) fn read(world: &mut World, ledger: &Rc<RefCell<Ledger>>, at: NodeId, key: Key, level: &str) {
    let (level, ledger, begun) = (level.parse::<Level>().expect("a level"), Rc::clone(ledger), world.now);
    let Request::Read(request) = Request::read(key, level, None, DEADLINE_MICROS) else { unreachable!("it is a read") };
    world.spawn(at, async move |node| {
        let Ok(reply) = service::read(node, request).await else { return };
        let (how, bound) = reply.staleness.zip(level.bound()).expect("the level has a bound");
        let behind = if let Staleness::Local { behind_micros } = how { behind_micros.min(bound.micros()) } else { 0 };
        let as_of = Tick(begun.0.saturating_sub(behind));
        ledger.borrow_mut().reads.push(Read { key, found: open(key, &reply.context), as_of, how: Some((at, how)) });
    });
}

impl World {
    /// Checks that, once all faults are healed, a replica answers alone for longer than a Merkle sync could prove.
    pub(super) fn judge_local_reads(&mut self) -> Option<Violation> {
        let (ledger, key) = (self.with_feed(|run, _| Rc::clone(&run.ledger)), Key(0));
        let (replica, mut in_a_row) = (self.up().find(|node| self.placed(key).is_intact(*node))?, 0);
        for _ in 0..60 {
            let before = ledger.borrow().reads.len();
            read(self, &ledger, replica, key, "within:2s");
            self.run_until(self.now.after(500_000));
            let is_local = ledger.borrow().answers(before).any(|how| how.behind_ms().is_some());
            in_a_row = if is_local { in_a_row + 1 } else { 0 };
            if in_a_row == 10 {
                return None;
            }
        }
        Some(Violation::new("never-local", format!("reads of {key} at {replica} keep falling back to quorum")))
    }

    /// A key that is changed without a pause is not too undecided for a long bound.
    pub(super) fn judge_busy_key(&mut self) -> Option<Violation> {
        let (ledger, key) = (self.with_feed(|run, _| Rc::clone(&run.ledger)), Key(1));
        let replicas = Vec::from_iter(self.up().filter(|node| self.placed(key).is_intact(*node)));
        let (&[reader, writer, ..], begun) = (replicas.as_slice(), ledger.borrow().reads.len()) else { return None };
        for step in 0..60 {
            read(self, &ledger, reader, Key(0), "within:400ms");
            self.with_feed(|run, world| (step >= 20).then(|| run.write(world, writer, key, Level::Linearizable)));
            self.run_until(self.now.after(50_000));
        }
        let was_local = ledger.borrow().answers(begun).take(10).all(|how| how.behind_ms().is_some());
        let before = ledger.borrow().reads.len();
        read(self, &ledger, reader, key, "within:1h");
        self.run_until(self.now.after(DEADLINE_MICROS));
        let mut reads = ledger.borrow().reads[before..]
            .iter()
            .filter(|it| it.key == key)
            .filter_map(|it| it.how)
            .collect::<Vec<_>>();
        (was_local && reads.pop() == Some((reader, Staleness::Undecided))).then(|| {
            Violation::new("never-local", format!("{reader} cannot bound {key}, which is changed often, by an hour"))
        })
    }
}
