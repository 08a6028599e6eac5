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
//!   chosen partitions. It answers with its first keys of the range in all of them, up to its
//!   [share](Limit::share) of the page.
//! - *Upon a failure or a refusal*: ask another replica for those partitions. If there are not enough, fail.
//! - *Upon a slow node*: hedge by asking further replicas.
//! - *Upon enough responses for every partition*: merge them up to where the shortest ends. That node's further keys
//!   are not known yet.
//! - *Upon a page that would be less than half full*, as when many keys have one tag: first ask the nodes with short
//!   responses to go on. If one of them fails or is slow, the page stays short.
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
use quorate_protocol::{Defect, InvalidLevel, Level, Options, Siblings, Tick};
use quorate_ring::{NodeId, PartitionId, PreferenceList, RingEpoch};

use super::held::{Fill, HeldKey, HeldPage, Limit};
use crate::coordinator::request::Response;

/// A scan waits this many times longer than a read before it hedges: a node reads many partitions.
pub const HEDGE_FACTOR: u64 = 4;

/// How often one page asks nodes to go on behind their answers.
const CONTINUATIONS_MAX: u8 = 2;

/// Keys of a page that are read at a time.
pub(crate) const READS_MAX: usize = 64;

/// A request's time is divided by this number to give the time that is left for the reply to reach the client.
const REPLY_TIME_DIVISOR: u64 = 8;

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
    pub level: Level,
    /// Whether the scan finishes undecided keys, and so finds every linearizable write that was acknowledged.
    pub finishes: bool,
    /// The keys that the scan leaves out, if the scan is for a listing.
    pub listing_skips: Option<Arc<BTreeSet<Bytes>>>,
    /// The ring epoch that this node acts under.
    pub epoch: RingEpoch,
    /// The partitions to scan, by their replicas. No list of partitions is empty.
    pub homes: Vec<(PreferenceList, Vec<PartitionId>)>,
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
        /// The node's share of the page.
        limit: Limit,
        /// The key behind which the node goes on, if it has answered before.
        behind: Option<Bytes>,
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
    /// The key's versions, without their values if only keys were wanted. The set may be empty if only digests were.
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

/// Partitions that have the same replicas, and have fared alike. A small cluster has few such groups.
#[derive(Clone, Debug)]
struct Part {
    partitions: Vec<PartitionId>,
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
    /// By the first of their partitions.
    parts: BTreeMap<PartitionId, Part>,
    requests: Vec<PeerRequest>,
    /// The open requests to go on, each with the request whose answer it extends.
    continuing: BTreeMap<usize, usize>,
    continuations: u8,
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
    pub fn new(mut plan: ScanPlan, now: Tick) -> Result<Self, InvalidLevel> {
        let homes = std::mem::take(&mut plan.homes);
        let part = |(homes, partitions): (PreferenceList, Vec<PartitionId>)| {
            let down = homes.iter().filter(|replica| plan.down.contains(replica));
            let replicas = down.map(|node| (node, Progress::Failed(ReplicaStatus::Down))).collect();
            let quorum = ReadQuorum::of(plan.level, homes, plan.epoch, plan.options)?;
            Ok((partitions[0], Part { partitions, quorum, replicas }))
        };
        let parts = homes.into_iter().map(part).collect::<Result<_, _>>()?;
        Ok(Self {
            plan,
            began: now,
            parts,
            requests: Vec::new(),
            continuing: BTreeMap::new(),
            continuations: 0,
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
        let is_continuing = !self.continuing.is_empty();
        match input {
            ScanInput::Start => self.start(now, out),
            ScanInput::Held(question, answer) if is_continuing => self.on_continuation(now, question, answer, out),
            ScanInput::Timer(Timer::Hedge) if is_continuing => {}
            ScanInput::Timer(Timer::Retry) if is_continuing => self.merge(now, out),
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

    /// Asks as many further replicas of these parts as the level needs. Fails if there are too few.
    fn ask(&mut self, parts: Vec<PartitionId>, out: &mut Out) {
        let mut next: BTreeMap<NodeId, Vec<PartitionId>> = BTreeMap::new();
        for first in parts {
            let part = self.parts.get_mut(&first).expect("only parts that matter are asked for");
            let is_expected = |of: Option<&Progress>| matches!(of, Some(Progress::Asked | Progress::Answered));
            let is_free = |part: &Part, node| part.quorum.homes().contains(node) && !part.replicas.contains_key(&node);
            while !part.is_met(is_expected)
                && let Some(node) = self.plan.preferred.iter().copied().find(|node| is_free(part, *node))
            {
                part.replicas.insert(node, Progress::Asked);
                next.entry(node).or_default().extend(&part.partitions);
            }
            if !part.is_met(|of| !matches!(of, Some(Progress::Failed(_)))) {
                let failure = self.failure(first, false);
                return self.finish(Err(failure), out);
            }
        }
        let all = if next.is_empty() { 0 } else { self.parts.values().map(|part| part.partitions.len()).sum() };
        for (to, partitions) in next {
            self.reports
                .entry(to)
                .or_insert_with(|| ReplicaReport { status: ReplicaStatus::Waiting, ..ReplicaReport::not_asked(to) });
            self.request(to, (partitions, all), None, out);
        }
    }

    /// Asks a node for its share of the page: that of `partitions` among `all`. Returns the index of the request.
    fn request(
        &mut self,
        to: NodeId,
        (partitions, all): (Vec<PartitionId>, usize),
        behind: Option<Bytes>,
        out: &mut Out,
    ) -> usize {
        let (question, limit) = (self.requests.len(), Limit::of_page(self.plan.keys_max).share(partitions.len(), all));
        self.requests.push(PeerRequest { to, partitions: partitions.clone(), answer: None });
        out.push(ScanEffect::Ask { question, to, partitions, limit, behind });
        question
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
        if answer.is_ok() && !failed.is_empty() {
            self.split();
        }
        let mut again = Vec::new();
        for partition in partitions {
            let Some(part) = self.parts.get_mut(&partition) else { continue };
            let progress = failed.remove(&partition).map_or(Progress::Answered, Progress::Failed);
            if progress != Progress::Answered {
                again.push(partition);
            }
            part.replicas.insert(to, progress);
        }
        self.requests[question].answer = Some(answer.unwrap_or_default());
        self.ask(again, out);
        let is_answered = |of: Option<&Progress>| of == Some(&Progress::Answered);
        if !self.is_over && self.parts.values().all(|part| part.is_met(is_answered)) {
            self.continue_or_merge(now, out);
        }
    }

    /// Makes each partition a part of its own, because a node has refused only some partitions.
    fn split(&mut self) {
        for mut part in std::mem::take(&mut self.parts).into_values() {
            let partitions = std::mem::take(&mut part.partitions);
            self.parts.extend(partitions.into_iter().map(|it| (it, Part { partitions: vec![it], ..part.clone() })));
        }
    }

    /// Asks the nodes with short responses to go on, if the page would be less than half full. Merges otherwise.
    fn continue_or_merge(&mut self, now: Tick, out: &mut Out) {
        let end_of = |(index, request): (usize, &PeerRequest)| Some((request.answer.as_ref()?.until.clone()?, index));
        let mut ends = Vec::from_iter(self.requests.iter().enumerate().filter_map(end_of));
        ends.sort_by(|a, b| self.plan.order.of(&a.0, &b.0));
        if self.continuations == CONTINUATIONS_MAX || ends.first().is_none_or(|(end, _)| self.percent_up_to(end) >= 50)
        {
            return self.merge(now, out);
        }
        ends.truncate(ends.partition_point(|(end, _)| self.percent_up_to(end) < 100));
        let copies: usize = ends.iter().map(|(_, index)| self.requests[*index].partitions.len()).sum();
        let all = copies / usize::from(self.needed()).max(1);
        for (end, index) in ends {
            let PeerRequest { to, partitions, .. } = &self.requests[index];
            let question = self.request(*to, (partitions.clone(), all), Some(end), out);
            self.continuing.insert(question, index);
        }
        self.continuations += 1;
        let patience = self.plan.hedge_after.min(self.plan.deadline.since(now) / 4);
        out.push(ScanEffect::SetTimer(Timer::Retry, now.after(patience)));
    }

    /// Estimates how full the page would be if it ended with the key `end`.
    fn percent_up_to(&self, end: &Bytes) -> usize {
        let mut fill = Fill::default();
        for answer in self.requests.iter().filter_map(|request| request.answer.as_ref()) {
            let within = answer.keys.iter().take_while(|held| self.plan.order.of(&held.key, end).is_le());
            within.for_each(|held| fill.add(held.has_value, held.bytes()));
        }
        fill.percent(Limit::of_page(self.plan.keys_max)) / usize::from(self.needed()).max(1)
    }

    fn on_continuation(&mut self, now: Tick, question: usize, answer: Result<HeldPage, ReplicaStatus>, out: &mut Out) {
        let Some(index) = self.continuing.remove(&question) else { return };
        let first = self.requests[index].answer.as_mut().expect("only an answer is continued");
        match answer {
            Ok(more) if more.refused == first.refused => {
                first.keys.extend(more.keys);
                first.until = more.until;
            }
            _ => self.continuations = CONTINUATIONS_MAX,
        }
        if self.continuing.is_empty() {
            self.continue_or_merge(now, out);
        }
    }

    /// The most replicas of a partition that the level needs.
    fn needed(&self) -> u8 {
        self.parts.values().map(|part| part.quorum.needed().count()).max().unwrap_or(0)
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
        self.continuing.clear();
        let answers = self.requests.iter_mut().filter_map(|question| question.answer.take());
        let (mut ends, mut copies) = (Vec::new(), Vec::new());
        for answer in answers {
            ends.extend(answer.until);
            copies.extend(answer.keys);
        }
        let order = self.plan.order;
        // Each answer is sorted, so this sort merges them.
        copies.sort_by(|a, b| order.of(&a.key, &b.key));
        let shortest = ends.iter().min_by(|a, b| order.of(a, b));
        let all_cover = |end: &&Bytes| Some(*end) == shortest || self.plan.options.has(Defect::PagesUnitedTooFar);
        self.next = ends.iter().filter(all_cover).max_by(|a, b| order.of(a, b)).cloned();
        let (mut keys, mut fill, answered) = (Vec::new(), Fill::default(), self.answered_by_partition());
        let no_versions = Siblings::empty();
        for held in copies.chunk_by(|a, b| a.key == b.key) {
            let key = &held[0].key;
            if self.next.as_ref().is_some_and(|end| order.of(key, end).is_gt()) {
                break;
            }
            if fill.is_full(Limit::of_page(self.plan.keys_max)) {
                self.next = keys.last().map(|(last, _): &(Bytes, _)| last.clone());
                break;
            }
            if self.plan.listing_skips.as_ref().is_some_and(|skipped| skipped.contains(key)) {
                continue;
            }
            let has_value = held.iter().any(|held| held.has_value);
            let found = self.agreed(held, &answered, &no_versions);
            if found.as_ref().is_none_or(|found| self.shows(found)) {
                fill.add(has_value, key.len() + found.as_ref().map_or(0, |found| found.siblings.bytes()));
                keys.push((key.clone(), found.map(Ok)));
            }
        }
        self.keys = Some(keys);
        self.read_on(now, out);
    }

    /// Returns how many replicas have answered for each partition, by the partition's number.
    fn answered_by_partition(&self) -> Vec<usize> {
        let mut answered = Vec::new();
        for part in self.parts.values() {
            let count = part.answered();
            for number in part.partitions.iter().map(|it| usize::from(it.0)) {
                answered.resize(answered.len().max(number + 1), 0);
                answered[number] = count;
            }
        }
        answered
    }

    fn shows(&self, found: &Found) -> bool {
        found.has_value || self.plan.listing_skips.is_some()
    }

    /// Returns what a read of the key would find, if the replicas' responses are enough to know that.
    fn agreed(&self, held: &[HeldKey], answered: &[usize], no_versions: &Siblings) -> Option<Found> {
        let (first, held) = held.split_last()?;
        let siblings = first.versions.siblings().unwrap_or(no_versions).clone();
        if self.plan.finishes && self.plan.level != Level::Linearizable {
            let is_decided = first.is_decided && held.iter().all(|other| other.is_decided);
            let siblings = held.iter().filter_map(|other| other.versions.siblings()).fold(siblings, Siblings::merged);
            // A replica may have left out an expired value that overwrites this one.
            let may_be_overwritten = siblings.has_blind_value() && held.iter().any(|it| it.versions != first.versions);
            return (is_decided && !may_be_overwritten).then(|| Found::new(siblings, None));
        }
        let answered = answered.get(usize::from(first.partition.0)).copied().unwrap_or(0);
        let is_same = |other: &HeldKey| other.is_decided && other.versions == first.versions;
        let is_agreed = first.is_decided && held.len() + 1 == answered && held.iter().all(is_same);
        let is_disputed = !is_agreed && !self.plan.options.has(Defect::DisagreementNotRead);
        let is_read = self.plan.level == Level::Linearizable || is_disputed;
        (!is_read).then_some(Found { siblings, has_value: first.has_value, is_hidden: false, state: None })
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
        if !self.continuing.is_empty() {
            self.merge(now, out);
            return self.step(now, ScanInput::Timer(Timer::Deadline), out);
        }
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
            needed: self.needed(),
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
