//! Range scan: the state machine for one page of a bucket's keys over all partitions, forwards or backwards.
//!
//! **Promise.** A page shows each key as a read of that key at the same level does. The page holds every key of its
//! range that existed throughout, each once, in order; a key that is written or deleted meanwhile may or may not
//! appear. Pages are read one after the other: they are not a snapshot.
//!
//! ```text
//!   partitions   p0    p1    p2   ..        n1 answers for p0, p1: a d e f ..       complete up to f
//!   asked        n1 n2 n1 n3 n2 n3          n2 answers for p0, p2: a b d ..         complete up to d
//!                                           the page:              a b d            ends where the shortest does
//! ```
//!
//! **Rules.**
//! - *Upon start*: for each partition, choose as many replicas as the level needs. Ask each node once, for all its
//!   chosen partitions. It answers with its first keys of the range in all of them.
//! - *Upon a failure or a refusal*: ask another replica for those partitions. If there are not enough, fail.
//! - *Upon a slow node*: hedge by asking further replicas.
//! - *Upon enough responses for every partition*: merge them up to where the shortest ends. That node's further keys
//!   are not known yet.
//! - *Upon a key on which all responses agree*: show it. A read would find the same.
//! - *Upon any other key*, and upon every key at `linearizable`: read it. That repairs what is stale.
//! - *In a scan that `finishes`*, as for a backup: merge the responses for a key, and repair nothing. Read the key at
//!   `linearizable` only if a replica has an undecided state. So the scan misses no linearizable write.
//! - *In a [listing](super::listing)*: show deleted keys too, and leave out those that its transaction holds.
//! - *Upon the deadline*: answer with what is known from the beginning of the range on.
//!
//! The cursor is the last key of a page. Nodes keep no state between pages, so a scan survives their restarts.
//!
//! **Missing.** A scan takes no account of sessions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use quorate_protocol::api::failure::{Failure, Outcome, Reason, Receipt, ReplicaReport, ReplicaStatus};
use quorate_protocol::api::range::Order;
use quorate_protocol::machine::Timer;
use quorate_protocol::quorum::size::ReadQuorum;
use quorate_protocol::replica::Refusal;
use quorate_protocol::replica::record::{PartitionRecord, Role};
use quorate_protocol::{Defect, InvalidLevel, KeyRecord, Level, Options, ScopedLevel, Siblings, Tick};
use quorate_ring::{NodeId, PartitionId, PreferenceList, RingEpoch};
use serde::{Deserialize, Serialize};

use crate::coordinator::request::Response;

/// A scan waits this many times longer than a read before it hedges: a node reads many partitions.
pub const HEDGE_FACTOR: u64 = 4;

/// Most keys of one page.
pub const KEYS_MAX: u32 = 4_096;

/// The size at which a page ends, in bytes of keys and versions. The key that reaches this size is the page's last.
pub const PAGE_BYTES: usize = 1 << 20;

/// Keys of a page that are read at a time.
pub(crate) const READS_MAX: usize = 64;

/// A request's time is divided by this number to give the time that is left for the reply to reach the client.
const REPLY_TIME_DIVISOR: u64 = 8;

/// One replica's copy of a key, as a scan sees it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct HeldKey {
    /// The partition that the key belongs to.
    pub partition: PartitionId,
    /// The key.
    pub key: Bytes,
    /// The key's versions, without their values if only keys are wanted.
    pub siblings: Siblings,
    /// Whether one of the versions is a value.
    pub has_value: bool,
    /// Whether the replica knows the outcome of its last accepted Paxos state, and of any transaction that writes the
    /// key. False if it holds a collection that has expired, or hidden values.
    pub is_decided: bool,
}

impl HeldKey {
    /// Builds a replica's copy of a key from what its record shows at the time `now_ms`.
    #[must_use]
    pub fn new(partition: PartitionId, key: Bytes, mut record: KeyRecord, with_values: bool, now_ms: u64) -> Self {
        // Another replica may know a later expiry for the same entries. Merged with this expired version, it would lose
        // the entries.
        let is_in_doubt = !record.eventual.is_plain() && record.eventual.has_expired(now_ms);
        record.eventual.expire(now_ms);
        let is_in_doubt = is_in_doubt || record.eventual.is_hidden();
        let accepted = record.paxos.accepted.as_ref();
        let is_decided = accepted.is_none_or(|it| it.ballot == record.paxos.decided && !it.state.votes.has_writer());
        let has_value = record.eventual.has_value();
        let siblings = if with_values { record.eventual } else { record.eventual.outline() };
        Self { partition, key, siblings, has_value, is_decided: is_decided && !is_in_doubt }
    }

    /// Returns the approximate size of the key and its versions, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        // The coordinator loads a paged collection if it fits into a value.
        let paged = self.siblings.is_paged().then(|| self.siblings.collection_bytes().min(PAGE_BYTES));
        self.key.len() + self.siblings.bytes() + paged.unwrap_or(0)
    }
}

/// A node's answer for some partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct HeldPage {
    /// The first keys of the range in all of these partitions, in the range's order. Deleted keys are included.
    pub keys: Vec<HeldKey>,
    /// The last key that the page covers; `None` if it covers the whole range.
    pub until: Option<Bytes>,
    /// The partitions for which the replica does not answer, each with the reason.
    pub refused: Vec<(PartitionId, Refusal)>,
}

/// How full a page is. Deleted and expired keys do not count toward the client's limit: a small limit would then take a
/// round trip for each of them.
#[derive(Clone, Copy, Debug, Default)]
pub struct Fill {
    keys: u32,
    with_value: u32,
    bytes: usize,
}

impl Fill {
    fn add(&mut self, has_value: bool, bytes: usize) {
        *self =
            Self { keys: self.keys + 1, with_value: self.with_value + u32::from(has_value), bytes: self.bytes + bytes };
    }

    fn is_full(self, keys_max: u32) -> bool {
        self.with_value >= keys_max || self.keys >= KEYS_MAX || self.bytes >= PAGE_BYTES
    }
}

impl HeldPage {
    /// Adds the next key. Returns false if the page ends with this key.
    pub fn push(&mut self, key: HeldKey, fill: &mut Fill, keys_max: u32) -> bool {
        fill.add(key.has_value, key.bytes());
        self.keys.push(key);
        !fill.is_full(keys_max)
    }

    /// Notes that more keys may follow the last one.
    pub fn cut(&mut self) {
        self.until = self.keys.last().map(|last| last.key.clone());
    }

    /// Refuses a partition, and drops its keys from the page.
    pub fn refuse(&mut self, partition: PartitionId, why: Refusal) {
        self.keys.retain(|key| key.partition != partition);
        self.refused.push((partition, why));
    }

    /// Merges two pages of different partitions, and keeps the first keys.
    #[must_use]
    pub fn joined(mut self, other: Self, keys_max: u32, order: Order) -> Self {
        self.refused.extend(other.refused);
        let until = [self.until, other.until].into_iter().flatten().min_by(|a, b| order.of(a, b));
        let mut keys = self.keys;
        keys.extend(other.keys);
        keys.retain(|key| until.as_ref().is_none_or(|until| order.of(&key.key, until).is_le()));
        keys.sort_by(|a, b| order.of(&a.key, &b.key));
        let (mut joined, mut fill) = (Self { keys: Vec::new(), until, refused: self.refused }, Fill::default());
        let mut keys = keys.into_iter().peekable();
        while let Some(key) = keys.next() {
            if !joined.push(key, &mut fill, keys_max) {
                if keys.peek().is_some() {
                    joined.cut();
                }
                break;
            }
        }
        joined
    }
}

/// Checks that a replica may list a partition for a coordinator at `epoch`.
///
/// # Errors
/// The replica does not own the partition at that epoch, or is repairing the partition.
pub fn may_list(partition: &PartitionRecord, epoch: RingEpoch) -> Result<(), Refusal> {
    match partition.role {
        Role::Home | Role::Leaving if epoch < partition.since || epoch > partition.epoch => {
            Err(Refusal::OtherEpoch { here: partition.epoch })
        }
        // A coordinator at such an epoch knows of the move, and asks a former replica only for what it alone may hold.
        Role::Home | Role::Leaving => Ok(()),
        Role::Refilling => Err(Refusal::Damaged),
        Role::Stranger => Err(Refusal::Stranger),
    }
}

/// Whether a scan failed because keys have moved. The node is about to learn the new layout.
#[must_use]
pub fn has_moved(failure: &Failure) -> bool {
    let is_past = |status: &ReplicaStatus| {
        matches!(status, ReplicaStatus::Refused(Refusal::Stranger | Refusal::OtherEpoch { .. }))
    };
    failure.replicas.iter().any(|report| is_past(&report.status))
}

/// Everything a coordinator needs to know before it begins a page.
#[derive(Clone, Debug)]
pub struct ScanPlan {
    /// This node.
    pub me: NodeId,
    /// The level at which each key is read.
    pub level: ScopedLevel,
    /// Whether the scan finishes undecided keys, and so finds every linearizable write that was acknowledged.
    pub finishes: bool,
    /// The keys that the scan leaves out, if the scan is for a listing.
    pub listing_skips: Option<Arc<BTreeSet<Bytes>>>,
    /// The ring epoch that this node acts under.
    pub epoch: RingEpoch,
    /// The replicas of each partition to scan.
    pub homes: BTreeMap<PartitionId, PreferenceList>,
    /// All replicas, in the order in which to ask them.
    pub preferred: Vec<NodeId>,
    /// The replicas that cannot be reached.
    pub down: BTreeSet<NodeId>,
    /// The order of the keys.
    pub order: Order,
    /// Most keys of the page.
    pub keys_max: u32,
    /// How long to wait for a node before asking a further one, in microseconds.
    pub hedge_after: u64,
    /// The latest time at which to answer.
    pub deadline: Tick,
    /// Planted bugs, and unusual but legal behaviour.
    pub options: Options,
}

/// An input of a scan.
#[derive(Clone, Debug)]
pub enum ScanInput {
    /// Begins the scan. This input is given once, first.
    Start,
    /// The response to the peer request with this index.
    Held(usize, Result<HeldPage, ReplicaStatus>),
    /// The result of a read of a key.
    Read(Bytes, Result<Found, Failure>),
    /// A timer fired.
    Timer(Timer),
}

/// An effect of a scan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScanEffect {
    /// Ask a node, which may be this one, for its first keys in these partitions.
    Ask {
        /// The index of this peer request.
        question: usize,
        /// The node to ask.
        to: NodeId,
        /// The partitions whose keys are requested.
        partitions: Vec<PartitionId>,
    },
    /// Read a key at the level.
    Read(Bytes),
    /// Wake the scan at this tick.
    SetTimer(Timer, Tick),
    /// Answer the request. This effect is given once, last.
    Finish(Result<ScanPage, Failure>),
}

/// The contents of a key that a scan has found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// The key's versions, without their values if only keys were wanted.
    pub siblings: Siblings,
    /// Whether one of the versions is a value.
    pub has_value: bool,
    /// See [`Siblings::is_hidden`].
    pub is_hidden: bool,
    /// The key's token, if the level has tokens.
    pub state: Option<quorate_protocol::paxos::Token>,
}

impl Found {
    /// Takes the contents of a key from the response to a read.
    ///
    /// # Panics
    /// If the response is not that of a read.
    #[must_use]
    pub fn by(read: Response) -> Self {
        let (siblings, state) = match read {
            Response::Read(answer) => (answer.siblings, None),
            Response::State { state, .. } => (state.siblings.clone(), Some(state.token())),
            Response::Written(_) | Response::Decided(_) => unreachable!("a read finds something"),
        };
        Self::new(siblings, state)
    }

    /// Builds the contents of a key from its versions and its token.
    #[must_use]
    pub fn new(siblings: Siblings, state: Option<quorate_protocol::paxos::Token>) -> Self {
        Self { has_value: siblings.has_value(), is_hidden: siblings.is_hidden(), siblings, state }
    }
}

/// One page of a scan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScanPage {
    /// The keys that have a value, in the order of the scan, and the keys that could not be read.
    pub keys: Vec<(Bytes, Result<Found, Failure>)>,
    /// Behind which key the next page begins; `None` if there is none.
    pub next: Option<Bytes>,
    /// The level that the scan reached, and what each replica did.
    pub receipt: Receipt,
}

impl ScanPage {
    /// Ends the page at the key `end`, unless the page ends earlier.
    #[must_use]
    pub fn up_to(mut self, end: Option<Bytes>, order: Order) -> Self {
        if let Some(end) = end.filter(|end| self.next.as_ref().is_none_or(|next| order.of(end, next).is_lt())) {
            self.keys.retain(|(key, _)| order.of(key, &end).is_le());
            self.next = Some(end);
        }
        self
    }
}

/// The state of the request to one replica of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Progress {
    Asked,
    /// The scan has hedged with another replica. The slow replica may still answer.
    Slow,
    Answered,
    Failed(ReplicaStatus),
}

#[derive(Debug)]
struct Part {
    quorum: ReadQuorum,
    replicas: BTreeMap<NodeId, Progress>,
}

impl Part {
    fn is_met(&self, counts: impl Fn(Option<&Progress>) -> bool) -> bool {
        self.quorum.needed().is_met(self.quorum.homes(), |node| counts(self.replicas.get(&node)))
    }

    fn answered(&self) -> usize {
        self.replicas.values().filter(|progress| **progress == Progress::Answered).count()
    }
}

#[derive(Debug)]
struct PeerRequest {
    to: NodeId,
    partitions: Vec<PartitionId>,
    answer: Option<HeldPage>,
}

/// Keys with their contents, as far as the contents are known.
type Keys = Vec<(Bytes, Option<Result<Found, Failure>>)>;

/// The state machine of one page of a scan.
#[derive(Debug)]
pub struct Scan {
    plan: ScanPlan,
    began: Tick,
    parts: BTreeMap<PartitionId, Part>,
    requests: Vec<PeerRequest>,
    reports: BTreeMap<NodeId, ReplicaReport>,
    /// The page, once the responses are merged. A key has `None` until its read ends.
    keys: Option<Keys>,
    next: Option<Bytes>,
    /// The index of the next key that may need a read.
    begun: usize,
    reading: usize,
    is_over: bool,
}

type Out = Vec<ScanEffect>;

impl Scan {
    /// Prepares a page that begins at `now`.
    ///
    /// # Errors
    /// Keys cannot be read at the level.
    pub fn new(plan: ScanPlan, now: Tick) -> Result<Self, InvalidLevel> {
        let part = |(partition, homes): (&PartitionId, &PreferenceList)| {
            let quorum = ReadQuorum::of(plan.level, homes.clone(), plan.epoch, plan.options)?;
            let down = homes.iter().filter(|replica| plan.down.contains(replica));
            let replicas = down.map(|node| (node, Progress::Failed(ReplicaStatus::Down))).collect();
            Ok((*partition, Part { quorum, replicas }))
        };
        let parts = plan.homes.iter().map(part).collect::<Result<_, _>>()?;
        Ok(Self {
            plan,
            began: now,
            parts,
            requests: Vec::new(),
            reports: BTreeMap::new(),
            keys: None,
            next: None,
            begun: 0,
            reading: 0,
            is_over: false,
        })
    }

    /// Advances the scan by one input. Inputs that come late or twice do no harm.
    pub fn step(&mut self, now: Tick, input: ScanInput, out: &mut Out) {
        if self.is_over {
            return;
        }
        match input {
            ScanInput::Start => self.start(now, out),
            ScanInput::Held(question, answer) if self.keys.is_none() => self.on_response(now, question, answer, out),
            ScanInput::Held(..) => {}
            ScanInput::Read(key, found) => self.on_read(now, &key, found, out),
            ScanInput::Timer(Timer::Hedge) if self.keys.is_none() => self.hedge(out),
            ScanInput::Timer(Timer::Deadline) => self.deadline(now, out),
            ScanInput::Timer(_) => {}
        }
    }

    fn start(&mut self, now: Tick, out: &mut Out) {
        let left = self.plan.deadline.since(now);
        out.push(ScanEffect::SetTimer(Timer::Deadline, now.after(left - left / REPLY_TIME_DIVISOR)));
        out.push(ScanEffect::SetTimer(Timer::Hedge, now.after(self.plan.hedge_after)));
        self.ask(self.parts.keys().copied().collect(), out);
        if self.parts.is_empty() {
            self.merge(now, out);
        }
    }

    /// Asks as many further replicas of these partitions as the level needs. Fails if there are too few.
    fn ask(&mut self, partitions: Vec<PartitionId>, out: &mut Out) {
        let mut next: BTreeMap<NodeId, Vec<PartitionId>> = BTreeMap::new();
        for partition in partitions {
            let part = self.parts.get_mut(&partition).expect("only partitions that matter are asked for");
            let is_expected = |of: Option<&Progress>| matches!(of, Some(Progress::Asked | Progress::Answered));
            let is_free = |part: &Part, node| part.quorum.homes().contains(node) && !part.replicas.contains_key(&node);
            while !part.is_met(is_expected)
                && let Some(node) = self.plan.preferred.iter().copied().find(|node| is_free(part, *node))
            {
                part.replicas.insert(node, Progress::Asked);
                next.entry(node).or_default().push(partition);
            }
            if !part.is_met(|of| !matches!(of, Some(Progress::Failed(_)))) {
                let failure = self.failure(partition, false);
                return self.finish(Err(failure), out);
            }
        }
        for (to, partitions) in next {
            let question = self.requests.len();
            self.reports
                .entry(to)
                .or_insert_with(|| ReplicaReport { status: ReplicaStatus::Waiting, ..ReplicaReport::not_asked(to) });
            self.requests.push(PeerRequest { to, partitions: partitions.clone(), answer: None });
            out.push(ScanEffect::Ask { question, to, partitions });
        }
    }

    fn on_response(&mut self, now: Tick, question: usize, answer: Result<HeldPage, ReplicaStatus>, out: &mut Out) {
        let Some(PeerRequest { to, partitions, answer: None }) = self.requests.get(question) else { return };
        let (to, partitions) = (*to, partitions.clone());
        let (mut failed, status) = match &answer {
            Ok(page) => {
                let refused =
                    page.refused.iter().map(|(partition, why)| (*partition, ReplicaStatus::Refused(why.clone())));
                (refused.collect::<BTreeMap<_, _>>(), ReplicaStatus::Answered)
            }
            Err(status) => (partitions.iter().map(|partition| (*partition, status.clone())).collect(), status.clone()),
        };
        if let Some(report) = self.reports.get_mut(&to) {
            (report.status, report.micros) = (status, now.since(self.began));
        }
        let mut again = Vec::new();
        for partition in partitions {
            let progress = failed.remove(&partition).map_or(Progress::Answered, Progress::Failed);
            if progress != Progress::Answered {
                again.push(partition);
            }
            self.parts.get_mut(&partition).and_then(|part| part.replicas.insert(to, progress));
        }
        self.requests[question].answer = Some(answer.unwrap_or_default());
        self.ask(again, out);
        let is_answered = |of: Option<&Progress>| of == Some(&Progress::Answered);
        if !self.is_over && self.parts.values().all(|part| part.is_met(is_answered)) {
            self.merge(now, out);
        }
    }

    /// Asks further replicas beside those that have not answered yet.
    fn hedge(&mut self, out: &mut Out) {
        let mut slow = Vec::new();
        for (partition, part) in &mut self.parts {
            let waiting = part.replicas.values_mut().filter(|progress| **progress == Progress::Asked);
            if waiting.map(|progress| *progress = Progress::Slow).count() > 0 {
                slow.push(*partition);
            }
        }
        self.ask(slow, out);
    }

    /// Merges the responses up to where the shortest ends, and begins to read the keys on which they differ.
    fn merge(&mut self, now: Tick, out: &mut Out) {
        let answers = self.requests.iter_mut().filter_map(|question| question.answer.take());
        let (mut ends, mut held) = (Vec::new(), BTreeMap::<Bytes, Vec<HeldKey>>::new());
        for answer in answers {
            ends.extend(answer.until);
            for key in answer.keys {
                held.entry(key.key.clone()).or_default().push(key);
            }
        }
        let order = self.plan.order;
        let shortest = ends.iter().min_by(|a, b| order.of(a, b));
        let all_cover = |end: &&Bytes| Some(*end) == shortest || self.plan.options.has(Defect::PagesUnitedTooFar);
        self.next = ends.iter().filter(all_cover).max_by(|a, b| order.of(a, b)).cloned();
        let (mut keys, mut fill) = (Vec::new(), Fill::default());
        while let Some((key, held)) = order.pop(&mut held) {
            if self.next.as_ref().is_some_and(|end| order.of(&key, end).is_gt()) {
                break;
            }
            if fill.is_full(self.plan.keys_max) {
                self.next = keys.last().map(|(last, _): &(Bytes, _)| last.clone());
                break;
            }
            if self.plan.listing_skips.as_ref().is_some_and(|skipped| skipped.contains(&key)) {
                continue;
            }
            let has_value = held.iter().any(|held| held.has_value);
            let found = self.agreed(held);
            if found.as_ref().is_none_or(|found| self.shows(found)) {
                fill.add(has_value, key.len() + found.as_ref().map_or(0, |found| found.siblings.bytes()));
                keys.push((key, found.map(Ok)));
            }
        }
        self.keys = Some(keys);
        self.read_on(now, out);
    }

    fn shows(&self, found: &Found) -> bool {
        found.has_value || self.plan.listing_skips.is_some()
    }

    /// Returns what a read of the key would find, if the replicas' responses are enough to know that.
    fn agreed(&self, mut held: Vec<HeldKey>) -> Option<Found> {
        let first = held.pop()?;
        if self.plan.finishes && self.plan.level != Level::Linearizable {
            let is_decided = first.is_decided && held.iter().all(|other| other.is_decided);
            let siblings = held.iter().fold(first.siblings, |all, other| all.merged(&other.siblings));
            return is_decided.then(|| Found::new(siblings, None));
        }
        let answered = self.parts.get(&first.partition).map_or(0, Part::answered);
        let is_same = |other: &HeldKey| other.is_decided && other.siblings == first.siblings;
        let is_agreed = first.is_decided && held.len() + 1 == answered && held.iter().all(is_same);
        let is_disputed = !is_agreed && !self.plan.options.has(Defect::DisagreementNotRead);
        let is_read = self.plan.level == Level::Linearizable || is_disputed;
        (!is_read).then_some(Found {
            siblings: first.siblings,
            has_value: first.has_value,
            is_hidden: false,
            state: None,
        })
    }

    fn read_on(&mut self, now: Tick, out: &mut Out) {
        let keys = self.keys.as_deref().unwrap_or_default();
        while self.reading < READS_MAX
            && let Some((key, found)) = keys.get(self.begun)
        {
            self.begun += 1;
            if found.is_none() {
                self.reading += 1;
                out.push(ScanEffect::Read(key.clone()));
            }
        }
        if self.reading == 0 {
            self.answer(now, out);
        }
    }

    fn on_read(&mut self, now: Tick, key: &Bytes, found: Result<Found, Failure>, out: &mut Out) {
        let Some(keys) = &mut self.keys else { return };
        let Ok(index) = keys.binary_search_by(|(other, _)| self.plan.order.of(other, key)) else { return };
        if keys[index].1.is_none() {
            keys[index].1 = Some(found);
            self.reading -= 1;
            self.read_on(now, out);
        }
    }

    /// Answers with the keys up to the first that is not known yet.
    fn deadline(&mut self, now: Tick, out: &mut Out) {
        let is_answered = |of: Option<&Progress>| of == Some(&Progress::Answered);
        let Some(keys) = &mut self.keys else {
            let late = self.parts.iter().find(|(_, part)| !part.is_met(is_answered)).map(|(partition, _)| *partition);
            let failure = late.map(|partition| self.failure(partition, true));
            return self.finish(Err(failure.unwrap_or_else(|| Failure::refused(Reason::Overloaded))), out);
        };
        let known = keys.iter().position(|(_, found)| found.is_none()).unwrap_or(keys.len());
        if known < keys.len() {
            keys.truncate(known);
            self.next = keys.last().map(|(last, _)| last.clone());
        }
        if self.next.is_none() && known == 0 {
            let failure = Failure::refused(Reason::TimedOut { needed: 1, answered: 0 });
            return self.finish(Err(failure), out);
        }
        self.answer(now, out);
    }

    fn answer(&mut self, now: Tick, out: &mut Out) {
        let keys = self.keys.take().unwrap_or_default().into_iter();
        let is_shown = |found: &Result<Found, Failure>| found.as_ref().map_or(true, |found| self.shows(found));
        let mut keys: Vec<_> =
            keys.filter_map(|(key, found)| found.filter(is_shown).map(|found| (key, found))).collect();
        // A read may have found a value that no replica had listed.
        if keys.len() > self.plan.keys_max as usize {
            keys.truncate(self.plan.keys_max as usize);
            self.next = keys.last().map(|(last, _)| last.clone());
        }
        let receipt = Receipt {
            level: self.plan.level.base(),
            coordinator: self.plan.me,
            epoch: self.plan.epoch,
            needed: self.parts.values().map(|part| part.quorum.needed().count()).max().unwrap_or(0),
            replicas: std::mem::take(&mut self.reports).into_values().collect(),
            versions: 1,
            micros: now.since(self.began),
            hint_only: false,
            rounds: 0,
        };
        let next = self.next.take();
        self.finish(Ok(ScanPage { keys, next, receipt }), out);
    }

    fn finish(&mut self, answer: Result<ScanPage, Failure>, out: &mut Out) {
        self.is_over = true;
        out.push(ScanEffect::Finish(answer));
    }

    /// Why too few replicas of a partition have answered.
    fn failure(&self, partition: PartitionId, is_late: bool) -> Failure {
        let part = &self.parts[&partition];
        let needed = part.quorum.needed().count();
        let answered = u8::try_from(part.answered()).unwrap_or(u8::MAX);
        let reason = if is_late {
            Reason::TimedOut { needed, answered }
        } else if self.requests.is_empty() {
            let alive = part.quorum.needed().shown_count(part.quorum.homes(), |it| !self.plan.down.contains(&it));
            Reason::Unreachable { needed, alive: u8::try_from(alive).unwrap_or(u8::MAX) }
        } else {
            Reason::Unavailable { needed, answered }
        };
        let report = |node| {
            let status = match part.replicas.get(&node) {
                None => ReplicaStatus::NotAsked,
                Some(Progress::Answered) => ReplicaStatus::Answered,
                Some(Progress::Failed(status)) => status.clone(),
                Some(Progress::Asked | Progress::Slow) if self.requests.is_empty() => ReplicaStatus::NotAsked,
                Some(Progress::Asked | Progress::Slow) if is_late => ReplicaStatus::TimedOut,
                Some(Progress::Asked | Progress::Slow) => ReplicaStatus::Waiting,
            };
            let micros = self.reports.get(&node).map_or(0, |report| report.micros);
            ReplicaReport { status, micros, ..ReplicaReport::not_asked(node) }
        };
        Failure { reason, outcome: Outcome::NotApplied, replicas: part.quorum.homes().iter().map(report).collect() }
    }
}

#[cfg(test)]
mod tests;
