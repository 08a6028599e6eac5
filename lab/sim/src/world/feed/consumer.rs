//! A feed consumer that keeps a copy of the bucket. The consumer sometimes sleeps, or dies before it has saved its
//! cursor.
//!
//! No replaced value may return to the consumer's copy, and the copy must end equal to the bucket. After each page,
//! every position of the cursor is checked against that replica's disk, because a later write would hide a skipped
//! change.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use bytes::Bytes;
use quorate_anti_entropy::change_log::{self, Extent};
use quorate_node::service;
use quorate_protocol::api::feed::{
    FeedItem, FeedReply, FeedRequest, Freshness, PAGE_KEYS, PartitionProgress, Progress,
};
use quorate_protocol::membership::incarnation::{IncarnationId, Position, Sighting};
use quorate_protocol::{BucketId, Context, Level, Siblings, Tick};
use quorate_ring::{NodeId, PartitionId};

use super::bound::Ledger;
use super::{DEADLINE_MICROS, FeedRun, World, open};
use crate::call::values;
use crate::judge::Violation;
use crate::message::{BUCKET, Key};
use crate::options::Options;
use crate::random::Random;

#[derive(Debug, Default)]
pub(super) struct Consumer {
    progress: Progress,
    /// The answer to the last request, once it has come.
    answer: Rc<RefCell<Option<Option<FeedReply>>>>,
    /// The time of the consumer's next request.
    due: Tick,
    /// The time of the consumer's last request.
    asked: Tick,
    /// The only node that the consumer asks, if it is restricted to one.
    via: Option<NodeId>,
    is_up_to_date: bool,
    copy: BTreeMap<Key, Row>,
    /// All dots that the consumer was shown of each key in each keyspace.
    seen: BTreeMap<Key, Context>,
}

#[derive(Debug, Default)]
struct Row {
    values: BTreeSet<Bytes>,
    /// Whether the row has not been listed since the last reset.
    is_marked: bool,
    replaced: BTreeSet<Bytes>,
}

fn key_in(partition: PartitionId) -> Key {
    Key::in_part((BUCKET, partition))
}

fn keyspace_of(world: &World, feed: u64) -> BucketId {
    let mut feeds = world.layouts.values().flat_map(|layout| layout.feeds());
    feeds.find(|(_, it)| it.id == feed).expect("a layout has the feed").0
}

/// The values of the blind puts that `context` covers, and that no node has replaced. A read with that context lacks
/// such a value only if a newer put overwrites it, and the value shows again if a write replaces only the newer put.
fn unreplaced_puts(world: &World, stored: Key, context: &Context) -> BTreeSet<Bytes> {
    let all = world.nodes.values().fold(Siblings::empty(), |all, node| all.merged(&node.view(stored).eventual));
    let puts = all.live().filter(|(dot, version)| version.is_blind && context.covers(*dot));
    puts.filter_map(|(_, version)| version.value().cloned()).collect()
}

impl Consumer {
    pub(super) fn new(options: &Options) -> Self {
        let partitions = Key::of_clients(options).map(|key| PartitionProgress::new(key.partition())).collect();
        Self { progress: Progress { partitions, ..Progress::default() }, ..Self::default() }
    }

    /// Applies the page that has arrived, and asks a node for the next page. The consumer has faults while there is
    /// `chaos`.
    pub(super) fn step(
        &mut self,
        world: &mut World,
        ledger: &RefCell<Ledger>,
        node: NodeId,
        mut chaos: Option<&mut Random>,
    ) {
        let mut happens = |permille| chaos.as_mut().is_some_and(|random| random.chance(permille));
        if let Some(answer) = self.answer.take() {
            self.due = world.now.after(if happens(10) { 4_000_000 } else { 0 });
            if let Some(page) = answer {
                let (feed, is_up_to_date) = (page.progress.feed, page.is_up_to_date);
                let broken = self.take(world, page, !happens(100));
                for key in Key::of_clients(&world.options).filter(|_| is_up_to_date) {
                    let keyspace = keyspace_of(world, feed);
                    let seen = self.seen.get(&key.within(keyspace)).cloned().unwrap_or_default();
                    ledger.borrow_mut().note_page(key, (seen, keyspace), self.asked);
                }
                world.census.violations.extend(broken.filter(|_| world.census.violations.is_empty()));
            }
        }
        if world.now >= self.due {
            (self.asked, self.due, self.answer) = (world.now, world.now.after(DEADLINE_MICROS), Rc::default());
            let request = FeedRequest {
                bucket: BUCKET,
                prefix: Bytes::new(),
                progress: self.progress.clone(),
                from_now: false,
                keys_max: if happens(300) { 1 } else { PAGE_KEYS },
                micros_left: if happens(500) { DEADLINE_MICROS / 10 } else { DEADLINE_MICROS },
            };
            let answer = Rc::clone(&self.answer);
            world.spawn(self.via.unwrap_or(node), async move |node| {
                let page = service::feed::page(node, request, &Freshness::default()).await;
                answer.replace(Some(page.ok().flatten().map(|(page, _)| page)));
            });
        }
    }

    fn take(&mut self, world: &mut World, page: FeedReply, saves_cursor: bool) -> Option<Violation> {
        let keyspace = keyspace_of(world, page.progress.feed);
        for (partition, item) in page.events {
            let (key, stored) = (key_in(partition), key_in(partition).within(keyspace));
            let (row, seen) = (self.copy.entry(key).or_default(), self.seen.entry(stored).or_default());
            let mut overwritten = BTreeSet::new();
            let values = match item {
                FeedItem::Reset => {
                    row.is_marked = true;
                    continue;
                }
                FeedItem::TooLarge(_) => unreachable!("the values of this workload are small"),
                FeedItem::Listed if !row.is_marked => continue,
                FeedItem::Listed => {
                    // A listing does not say which delete it has seen.
                    world.nodes.values().for_each(|node| seen.merge(node.view(stored).eventual.context()));
                    BTreeSet::new()
                }
                FeedItem::Key(_, read) => {
                    let context = open(key, &read.context).0;
                    seen.merge(&context);
                    let values = BTreeSet::from_iter(values(&read.siblings));
                    if !values.is_empty() {
                        overwritten = unreplaced_puts(world, stored, &context);
                    }
                    values
                }
            };
            world.trace.say(world.now, format_args!("the consumer has {values:?} of {key}, and has seen {seen}"));
            if let Some(value) = values.intersection(&row.replaced).next() {
                return Some(Violation::new("feed-went-back", format!("{key} holds {value:?} again")));
            }
            row.replaced.extend(&(&row.values - &values) - &overwritten);
            (row.values, row.is_marked) = (values, false);
        }
        if !saves_cursor {
            return None;
        }
        if self.progress != page.progress {
            world.trace.say(world.now, format_args!("the consumer saves {:?}", page.progress));
        }
        (self.progress, self.is_up_to_date) = (page.progress, page.is_up_to_date);
        self.progress.partitions.iter().filter(|it| it.is_following()).find_map(|it| self.skipped(world, keyspace, it))
    }

    /// Finds a change that a replica holds, and that the replica's log would no longer deliver to the consumer.
    fn skipped(&self, world: &World, keyspace: BucketId, progress: &PartitionProgress) -> Option<Violation> {
        let (part, key) = ((keyspace, progress.partition), key_in(progress.partition));
        let (seen, away) = (&self.seen[&key.within(keyspace)], world.away());
        // A refused copy of a disk repeats the positions of the lost log, and nobody reads the copy's log.
        progress.positions.iter().filter(|(replica, _)| !away.contains(replica)).find_map(|(replica, position)| {
            let disk = world.nodes[replica].disk.durable();
            let header = disk.index.range(change_log::header(part)).map(|(row, value)| (row.clone(), value.clone()));
            let (feed, extent) = Extent::read(part, &Vec::from_iter(header))?;
            let is_usable =
                [feed, disk.node.layout.feed(BUCKET)?.id] == [self.progress.feed; 2] && *position >= extent.start;
            let is_at_end = disk.index.range(change_log::above(part, *position)).next().is_none();
            let held = world.recorder.purged.left_in(disk.records.get(&key.within(keyspace))?.eventual.context());
            (is_usable && is_at_end && !seen.includes(&held)).then(|| {
                let words = format!("the cursor is past {held} of {key} at {replica}; the consumer has seen {seen}");
                Violation::new("feed-skipped", words)
            })
        })
    }

    /// Finds a key whose copy at the consumer differs from a replica that the copy should equal.
    fn missed(&self, world: &World, keys: &[Key], cut_off: Option<NodeId>) -> Option<Violation> {
        let (keyspace, away) = (world.layout().keyspace(BUCKET)?, world.away());
        keys.iter().find_map(|key| {
            let copy = self.copy.get(key).map(|row| row.values.clone()).unwrap_or_default();
            world.placed(*key).homes.iter().filter(|it| !away.contains(it) && Some(*it) != cut_off).find_map(
                |replica| {
                    let held = world.nodes[&replica].view(key.within(keyspace)).eventual;
                    let held =
                        BTreeSet::from_iter(held.visible().into_iter().filter_map(|(_, it)| it.value().cloned()));
                    let words = format!("the consumer stays at {copy:?} of {key}, and {replica} holds {held:?}");
                    (held != copy || (cut_off.is_none() && !self.is_up_to_date))
                        .then(|| Violation::new("feed-missed", words))
                },
            )
        })
    }
}

impl World {
    /// The copy comes to equal the bucket.
    pub(super) fn judge_copy(&mut self) -> Option<Violation> {
        self.until_equal(&Vec::from_iter(Key::of_clients(&self.options)), None)
    }

    fn until_equal(&mut self, keys: &[Key], cut_off: Option<NodeId>) -> Option<Violation> {
        let end = self.now.after(40_000_000);
        loop {
            let missed = self.with_feed(|run, world| run.consumer.missed(world, keys, cut_off))?;
            if self.now >= end {
                return Some(missed);
            }
            self.run_until(self.now.after(500_000));
        }
    }

    /// Checks that, once all replicas have learnt a linearizable write, no page claims to be up to date without that
    /// write.
    pub(super) fn judge_learnt(&mut self) -> Option<Violation> {
        let (key, end) = (Key(1), self.now.after(DEADLINE_MICROS));
        let homes = self.away().is_empty().then(|| self.placed(key).homes.clone())?;
        let (node, stored) = (homes.as_slice()[0], key.within(self.layout().keyspace(BUCKET)?));
        let views = |world: &Self| Vec::from_iter(homes.iter().map(|it| world.nodes[&it].view(stored).eventual));
        let before = views(self);
        self.with_feed(|run, world| run.write(world, node, key, Level::Linearizable));
        while self.now < end && views(self).iter().any(|it| before.contains(it)) {
            self.run_until(self.now.after(10_000));
        }
        let learnt = Some(views(self)).filter(|all| all.iter().all(|it| *it == all[0]))?;
        self.with_feed(|FeedRun { consumer, .. }, world| {
            (consumer.due, consumer.answer, consumer.is_up_to_date) = (world.now, Rc::default(), false);
        });
        while self.now < end && views(self) == learnt {
            if self.with_feed(|run, _| run.consumer.is_up_to_date) {
                return self.with_feed(|run, world| run.consumer.missed(world, &[key], None));
            }
            self.run_until(self.now.after(10_000));
            self.with_feed(|run, world| run.consumer.step(world, &run.ledger, node, None));
        }
        None
    }

    /// The cursor gets a position at every replica. The next write arrives though the followed one is cut off.
    pub(super) fn judge_failover(&mut self) -> Option<Violation> {
        let (key, away) = (Key(0), self.away());
        let homes = Some(self.placed(key).homes.clone()).filter(|it| it.len() >= 3 && away.is_empty())?;
        let positions = |world: &mut Self| {
            world.with_feed(|run, _| {
                let mut partitions = run.consumer.progress.partitions.iter();
                partitions.find(|it| it.partition == key.partition()).expect("it follows all").positions.clone()
            })
        };
        let has_checkpoints = (0..10).any(|_| {
            self.run_until(self.now.after(DEADLINE_MICROS));
            positions(self).len() == homes.len()
        });
        if !has_checkpoints {
            return Some(Violation::new(
                "feed-reset",
                format!("the cursor lacks a replica of {key}, and may need a reset"),
            ));
        }
        let followed = positions(self)[0].0;
        let others = Vec::from_iter(homes.iter().filter(|it| *it != followed));
        others.iter().for_each(|other| self.separate(followed, *other));
        let via = self.up().find(|node| !homes.contains(*node)).unwrap_or(others[0]);
        self.with_feed(|run, world| {
            run.consumer.via = Some(via);
            run.write(world, others[0], key, Level::Quorum);
        });
        self.run_until(self.now.after(DEADLINE_MICROS));
        self.until_equal(&[key], Some(followed)).or_else(|| self.judge_expiry(others[0], key))
    }

    /// The consumer hears that a value has expired, although a replica is cut off and no purge can happen.
    fn judge_expiry(&mut self, node: NodeId, key: Key) -> Option<Violation> {
        let value = self.with_feed(|run, world| run.write_expiring(world, node, key, 5_000));
        let mut until = |holds: bool| {
            (0..100).any(|_| {
                self.run_until(self.now.after(200_000));
                self.with_feed(|run, _| run.consumer.copy.get(&key).is_some_and(|row| row.values.contains(&value)))
                    == holds
            })
        };
        (until(true) && !until(false))
            .then(|| Violation::new("feed-missed", format!("the consumer keeps {value:?}, which has expired")))
    }

    /// A cursor that remembers more of a member than the member holds is reset, although another node is asked.
    pub(super) fn judge_rollback(&mut self) -> Option<Violation> {
        let is_member = |node: &NodeId| self.layout().members().contains_key(node);
        let [node, member] = Vec::from_iter(self.up().filter(is_member).take(2)).try_into().ok()?;
        let mut progress = self.with_feed(|run, _| run.consumer.progress.clone());
        progress.directories = vec![(member, Sighting { run: IncarnationId(u64::MAX), position: Position(u64::MAX) })];
        let request = FeedRequest {
            bucket: BUCKET,
            prefix: Bytes::new(),
            progress,
            from_now: false,
            keys_max: 1,
            micros_left: DEADLINE_MICROS,
        };
        let is_unnoticed = Rc::new(Cell::new(false));
        let verdict = Rc::clone(&is_unnoticed);
        self.spawn(node, async move |node| {
            let Ok(Some((FeedReply { progress, .. }, _))) =
                service::feed::page(node, request, &Freshness::default()).await
            else {
                return;
            };
            let asks_again = progress.directories.iter().any(|(_, seen)| seen.position == Position(u64::MAX));
            verdict.set(!asks_again && progress.partitions.iter().any(PartitionProgress::is_following));
        });
        self.run_until(self.now.after(DEADLINE_MICROS));
        is_unnoticed
            .get()
            .then(|| Violation::new("feed-skipped", format!("{node} does not notice a rollback of {member}")))
    }
}
