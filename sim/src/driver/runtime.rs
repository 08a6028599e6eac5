//! What the [tasks](quorate_node::task) of a simulated node see of virtual time, the network and the disk.

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use futures::channel::oneshot;
use quorate_anti_entropy::tombstones::{PartId, Purged};
use quorate_anti_entropy::{Found, Hint, MerkleTrees};
use quorate_node::coordinator::NoAnswer;
use quorate_node::coordinator::request::{Good, Request};
use quorate_node::env::{Event, Page, Runtime, Storage, Walk};
use quorate_node::message::{Answer, Question, RangeRequest};
use quorate_node::reconfiguration::layout::{LearnError, put_in_force};
use quorate_node::replica::Served;
use quorate_node::replica::host::WriteSeq;
use quorate_node::replica::records::{Keeping, Records};
use quorate_node::service::scan::page::{HeldKey, HeldPage};
use quorate_node::task::Tasks;
use quorate_protocol::api::failure::Failure;
use quorate_protocol::membership::incarnation::IncarnationId;
use quorate_protocol::membership::layout::{Layout, possible};
use quorate_protocol::membership::protocol_version::Versions;
use quorate_protocol::notes::Mark;
use quorate_protocol::replica::key::{StorageKey, StoredPart};
use quorate_protocol::replica::record::PartitionRecord;
use quorate_protocol::replica::{Refusal, ReplicaRequest};
use quorate_protocol::{Actor, BucketId, KeyRecord, Options, ProtocolVersion, Tick};
use quorate_ring::{NodeId, PlacementError, PreferenceList, Ring, RingEpoch};

use super::executor::Handle;
use super::host::DiskHost;
use super::{Action, Alarm, Asked, Env, Node, Waiter};
use crate::disk::{Change, NodeRecord};
use crate::message::{Address, Key, Payload, Ticket};

/// A task waits for a channel whose other end dies with it.
pub(super) const SAME_PROCESS: &str = "the process answers its own tasks";

impl Runtime for Handle {
    type Storage = Self;

    fn me(&self) -> NodeId {
        self.me
    }

    fn options(&self) -> Options {
        self.options.core
    }

    fn tasks(&self) -> &Tasks {
        &self.tasks
    }

    fn storage(&self) -> &Self {
        self
    }

    fn report(&self, event: Event<'_>) {
        self.with(|_, env| match event {
            Event::Mark(mark) => env.actions.push(Action::Mark(mark)),
            Event::Switched(layout) => env.actions.push(Action::Layout(Arc::clone(layout))),
            Event::Taken(from) => env.actions.push(Action::Taken(from)),
            Event::Purged(key, purge, is_gone) => {
                let has_chain = purge.deleted.each_actor().any(|actor| matches!(actor, Actor::Chain(_)));
                env.actions.extend(is_gone.then_some(Action::Mark(Mark::KeyPurged)));
                env.actions.extend((is_gone && has_chain).then_some(Action::Mark(Mark::ChainPurged)));
                env.actions.push(Action::Purged(Key::of(key), purge.deleted.clone()));
            }
            Event::Pulled(..) | Event::Compared(..) | Event::HintsRemoved(..) | Event::Finished | Event::Settling => {}
        });
    }

    fn now(&self) -> Tick {
        self.with(|_, env| env.now)
    }

    fn now_ms(&self) -> u64 {
        self.with(|node, env| node.now_ms(env))
    }

    fn latest_ms(&self) -> u64 {
        self.with(|node, env| node.latest_ms(env))
    }

    fn earliest_ms(&self) -> u64 {
        self.with(|node, env| node.earliest_ms(env))
    }

    fn sleep_until(&self, at: Tick) -> impl Future<Output = ()> {
        let mut is_set = false;
        poll_fn(move |context| {
            self.with(|_, env| {
                if env.now < at && !std::mem::replace(&mut is_set, true) {
                    env.actions.push(Action::Alarm(at, Alarm::Task(context.waker().clone())));
                }
                if env.now < at { Poll::Pending } else { Poll::Ready(()) }
            })
        })
    }

    async fn give_way(&self) {}

    fn serves(&self) -> Result<(), Refusal> {
        self.with(|node, _| node.refusal().map_or(Ok(()), Err))
    }

    fn is_accepted_by(&self, nodes: &PreferenceList) -> bool {
        let others = nodes.iter().filter(|node| *node != self.me);
        self.with(|node, _| node.process.vouching.as_ref().is_some_and(|vouching| vouching.is_accepted_by(others)))
    }

    fn peers(&self) -> Vec<NodeId> {
        self.with(|node, env| node.others(&node.layout, env.options).into_iter().collect())
    }

    fn is_up(&self, other: NodeId) -> bool {
        self.with(|node, _| node.is_up(other))
    }

    fn preferred(&self, nodes: BTreeSet<NodeId>) -> Vec<NodeId> {
        self.with(|node, env| node.preferred(env, nodes.into_iter().collect()))
    }

    fn is_made_up(&self, peer: NodeId) -> bool {
        self.with(|node, _| node.process.peers[&peer].contact.is_made_up())
    }

    fn compared(&self, peer: NodeId, began: Tick) {
        self.with(|node, _| node.process.peers.value_mut(&peer).map(|peer| peer.contact.compared(began)));
    }

    fn stopping(&self, peer: NodeId, run: IncarnationId) {
        self.with(|node, _| node.process.peers.value_mut(&peer).map(|peer| peer.contact.stopping(run)));
    }

    fn version_with(&self, other: NodeId) -> Option<ProtocolVersion> {
        self.with(|node, _| {
            let theirs = node.process.peers.get(&other).map_or(node.binary(), |peer| peer.binary);
            node.is_up(other).then(|| theirs.min(node.binary()))
        })
    }

    fn versions(&self) -> Versions {
        self.with(|node, _| Versions { binary: node.binary(), directory: node.disk.durable().node.version })
    }

    async fn mark_directory(&self, version: ProtocolVersion) -> Result<(), Refusal> {
        self.write(|node| Change::Node(NodeRecord { version, ..node.disk.current().node.clone() }))?;
        self.sync().await
    }

    fn news_of(&self, peer: NodeId) -> impl Future<Output = ()> {
        self.news[&peer].raised()
    }

    async fn ask(&self, peer: NodeId, question: Question, micros: u64) -> Result<Answer, NoAnswer> {
        // A script has nodes compare right after a heal, without a wait for the next heartbeat.
        if !self.is_up(peer) && !self.options.is_scripted {
            return Err(NoAnswer::NobodyThere);
        }
        let (answer, answered) = oneshot::channel();
        self.with(|node, env| {
            node.process.questions += 1;
            let (ticket, until) = (
                Ticket { boot: node.identity().boot, number: node.process.questions, is_awaited: true },
                env.now.after(micros),
            );
            node.process.asked.push(Asked { ticket, peer, until, answer });
            // Longer waits end with a heartbeat.
            env.actions.extend((micros < super::HEARTBEAT_MICROS).then_some(Action::Alarm(until, Alarm::Question)));
            node.send(env, Address::Node(peer), Payload::Question(ticket, question));
        });
        answered.await.expect(SAME_PROCESS)
    }

    fn layout(&self) -> Arc<Layout> {
        self.with(|node, _| Arc::clone(&node.layout))
    }

    fn epoch(&self) -> RingEpoch {
        self.with(|node, _| node.process.acts_by.min(node.epoch()))
    }

    fn ring(&self, layout: &Layout) -> Option<Arc<Ring>> {
        self.options.has_ring.then(|| possible(layout.ring()).ok().map(Arc::new))?
    }

    fn locate(&self, _: BucketId, key: &[u8]) -> StorageKey {
        Key::named(key).stored()
    }

    fn partition(&self, part: StoredPart) -> Option<PartitionRecord> {
        Some(self.with(|node, env| node.partition(env, Key::in_part(part))))
    }

    /// Nothing that holds it has to wait here.
    fn pin_layout(&self) -> impl Sized {}

    fn check_layout(&self, _: &Layout) -> Result<(), PlacementError> {
        Ok(())
    }

    async fn learn(&self, layout: Arc<Layout>) -> Result<(), LearnError> {
        Box::pin(put_in_force(self, layout)).await
    }

    async fn switch(&self, layout: &Arc<Layout>, dropping: &[StoredPart]) {
        self.with(|node, _| (node.layout, node.process.dropping) = (Arc::clone(layout), dropping.to_vec()));
    }

    fn meet_members(&self) {
        self.with(|node, env| {
            let others = node.layout.others(node.id);
            node.change_vouching(env, |vouching| vouching.members(others));
        });
    }

    fn move_operations(&self) {
        self.with(|node, env| node.coordinate(env, |coordinator, driver| coordinator.moved(driver)));
    }

    fn announce_layout(&self) {
        self.with(|node, _| node.process.acts_by = node.layout.epoch());
    }

    fn wake_followers(&self) {
        self.with(Node::homes_have_moved);
    }

    fn serve(&self, _: BucketId, key: &[u8], request: &ReplicaRequest, is_hint: bool) -> Served {
        self.with(|node, env| node.serve(env, Key::named(key), request, is_hint))
    }

    async fn coordinate(&self, Request { key, level, deadline, what }: Request<StorageKey>) -> Result<Good, Failure> {
        let request = Request { key: Key::of(&key), level, deadline, what };
        self.with(|node, env| node.begin(env, request, false)).await.expect(SAME_PROCESS)
    }

    async fn walk<T: Send + 'static>(
        &self,
        walk: Walk,
        mut pick: impl FnMut(&[u8], KeyRecord) -> Option<(T, usize)> + Send + 'static,
    ) -> Result<Page<T>, Refusal> {
        let (key, stored) = (Key::in_part(walk.part), Key::in_part(walk.part).stored());
        let record = self.with(|node, _| node.disk.durable().records.get(&key).cloned());
        let record = record.filter(|record| !record.is_empty() && walk.wants(stored.key()));
        let entries = record.and_then(|record| pick(stored.key(), record)).map(|(entry, _)| entry);
        Ok(Page { entries: entries.into_iter().collect(), more: false })
    }

    async fn range(&self, request: RangeRequest) -> Result<HeldPage, Refusal> {
        let (mut page, mut bytes, (first, _)) = (HeldPage::default(), 0, request.range.bounds());
        let is_wanted = |key: Key| request.partitions.contains(&key.partition()) && key.stored().key() >= &first[..];
        self.with(|node, env| {
            let records = node.disk.durable().records.range(..Key::REGISTER);
            let mut records = records.filter(|(key, _)| is_wanted(**key)).peekable();
            while let Some((key, record)) = records.next() {
                let (name, now_ms) = (Bytes::copy_from_slice(key.stored().key()), node.earliest_ms(env));
                let held = HeldKey::new(key.partition(), name, record.clone(), request.with_values, now_ms);
                if !page.push(held, &mut bytes, request.keys_max) && records.peek().is_some() {
                    return page.cut();
                }
            }
        });
        Ok(page)
    }

    async fn count(&self, part: StoredPart) {
        self.with(|node, _| node.disk.current().count(Key::in_part(part), &mut node.process.trees));
    }

    async fn drop_parts(&self, parts: &[StoredPart]) -> Result<(), Refusal> {
        for key in parts.iter().map(|part| Key::in_part(*part)) {
            let (stored, options) = (key.stored(), self.options.core);
            let (held, _) = self.with_record(&stored, |records, host| {
                records.change(host, &stored, Keeping::OnDisk, options, |record, _| std::mem::take(record))
            })?;
            if held != KeyRecord::default() {
                self.with(|_, env| env.actions.push(Action::Dropped(key)));
            }
        }
        self.sync().await
    }

    async fn reclaim(&self) {}
}

impl Handle {
    fn write(&self, change: impl FnOnce(&mut Node) -> Change) -> Result<(), Refusal> {
        self.with(|node: &mut Node, env: &mut Env<'_>| {
            let change = node.disk.takes_writes().then(|| change(node)).ok_or(Refusal::DiskFull)?;
            node.write(env, change);
            Ok(())
        })
    }
}

impl Storage for Handle {
    type Error = Refusal;
    type Host<'a> = DiskHost<'a>;

    fn with_record<T>(
        &self,
        _: &StorageKey,
        work: impl FnOnce(&mut Records, &mut DiskHost<'_>) -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        self.with(|node, env| node.with_records(env, work))
    }

    fn with_trees<T>(&self, look: impl FnOnce(&MerkleTrees) -> T) -> T {
        self.with(|node, _| look(&node.process.trees))
    }

    fn with_purged<T>(&self, look: impl FnOnce(&Purged) -> T) -> T {
        self.with(|node, _| look(&node.disk.current().purged))
    }

    fn change_purged(&self, change: impl FnOnce(&mut Purged) -> BTreeSet<PartId>) -> Result<(), Refusal> {
        self.write(|node| {
            let mut purged = Box::new(node.disk.current().purged.clone());
            change(&mut purged);
            Change::Purged(purged)
        })
    }

    fn write_layout(&self, layout: &Arc<Layout>) -> Result<(), Refusal> {
        self.write(|node| Change::Node(NodeRecord { layout: Arc::clone(layout), ..node.disk.current().node.clone() }))
    }

    fn expect_promises(&self, epoch: RingEpoch) {
        self.with(|node, env| node.with_records(env, |_, host| host.expect_promises(epoch)));
    }

    fn hint_targets(&self) -> Vec<NodeId> {
        let has_hints =
            |node: &Node, peer| node.disk.current().hints.range((peer, 0)..=(peer, u64::MAX)).next().is_some();
        self.with(|node, _| self.news.keys().copied().filter(|peer| has_hints(node, *peer)).collect())
    }

    fn load_hints(&self, target: NodeId, after: u64, count_max: usize) -> Vec<(u64, Found)> {
        self.with(|node, _| {
            let kept = node.disk.durable().hints.range((target, after + 1)..=(target, u64::MAX)).take(count_max);
            kept.map(|((_, seq), hint)| (*seq, Found::Hint(hint.clone()))).collect()
        })
    }

    fn write_hint(&self, target: NodeId, hint: &Hint) -> Result<WriteSeq, Refusal> {
        self.with(|node, _| node.disk.takes_hint(hint)).then_some(()).ok_or(Refusal::DiskFull)?;
        self.write(|node| Change::Hint(target, node.disk.number_hint(), hint.clone()))?;
        Ok(self.last_write())
    }

    fn remove_hint(&self, target: NodeId, seq: u64) -> Result<(), Refusal> {
        self.write(|_| Change::HintGone(target, seq))
    }

    fn is_part_damaged(&self, _: StoredPart) -> bool {
        false
    }

    fn last_write(&self) -> WriteSeq {
        self.with(|node, _| node.disk.queue().last())
    }

    async fn durable(&self, seq: WriteSeq) -> Result<(), Refusal> {
        let (tell, told) = oneshot::channel();
        self.with(|node, env| node.when_durable(env, seq, Waiter::Task(tell)));
        told.await.expect(SAME_PROCESS).map_err(|_full| Refusal::DiskFull)
    }
}
