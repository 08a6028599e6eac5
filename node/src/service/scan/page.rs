//! Scanning: the next page of a bucket's keys, in byte order over all partitions.
//!
//! **Promise.** A page shows each key as a read of it at the level does. It holds every key of its range that was there
//! all along, each once, in order; one that is written or deleted meanwhile may be on it or not. Pages are read one
//! after the other: they are no snapshot.
//!
//! ```text
//!   partitions   p0    p1    p2   ..        n1 answers for p0, p1: a d e f ..       complete up to f
//!   asked        n1 n2 n1 n3 n2 n3          n2 answers for p0, p2: a b d ..         complete up to d
//!                                           the page:              a b d            ends where the shortest does
//! ```
//!
//! **Rules.**
//! - *Upon start*: for each partition, choose as many home replicas as the level needs. Ask each node once, for all
//!   partitions for which it was chosen. It answers with its first keys of the range in all of them.
//! - *Upon a failure or a refusal*: ask another home replica for those partitions. If there are not enough, fail.
//! - *Upon a slow node*: ask further ones as well.
//! - *Upon enough answers for every partition*: unite them up to where the shortest ends. Beyond that, its node is not
//!   known yet.
//! - *Upon a key of which all that were asked hold the same*: show that. A read would find it, too.
//! - *Upon any other key*, and upon every key at `linearizable`: read it. That repairs what is stale.
//! - *In a scan that finishes*, as a backup does: unite what those asked hold of a key, and repair nothing. Read the
//!   key at `linearizable` only if one of them has an undecided state. So it misses no linearizable write either.
//! - *Upon the deadline*: answer with what is known from the beginning of the range on.
//!
//! The cursor is the last key of a page. No node remembers a scan, so it survives them all.
//!
//! **Missing.** A scan takes no account of sessions.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_protocol::api::failure::{Failure, Outcome, Reason, Receipt, ReplicaReport, ReplicaStatus};
use quorate_protocol::machine::Timer;
use quorate_protocol::quorum::size::ReadQuorum;
use quorate_protocol::replica::Refusal;
use quorate_protocol::replica::record::{PartitionRecord, Role};
use quorate_protocol::{Defect, InvalidLevel, KeyRecord, Level, Options, Siblings, Tick};
use quorate_ring::{NodeId, PartitionId, PreferenceList, RingEpoch};
use serde::{Deserialize, Serialize};

use crate::coordinator::request::Response;

/// How many times longer than for a key a node is waited for: it looks into each of its partitions.
pub const PATIENCE: u64 = 4;

/// Most keys of one page.
pub const KEYS_MAX: u32 = 4_096;

/// A page ends with the key that makes it this long, in bytes of keys and versions.
pub const PAGE_BYTES: usize = 1 << 20;

/// Keys of a page that are read at a time.
const READS_MAX: usize = 64;

/// Of so many parts of the time, one is left for the answer's way to the client.
const WAY_BACK: u64 = 8;

/// What a replica holds of a key.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct HeldKey {
    /// The partition that the key belongs to.
    pub partition: PartitionId,
    /// The key.
    pub key: Bytes,
    /// Its versions, without their values if only keys are wanted.
    pub siblings: Siblings,
    /// Whether one of them is a value.
    pub has_value: bool,
    /// Whether the replica knows what became of the last state that it has accepted in the key's chain, and of a
    /// transaction that is to change the key. Not so if it holds a collection that has expired.
    pub is_decided: bool,
}

impl HeldKey {
    /// What a record shows at this time.
    #[must_use]
    pub fn new(partition: PartitionId, key: Bytes, mut record: KeyRecord, with_values: bool, now_ms: u64) -> Self {
        // Another replica may know a later date for the same entries. Merged with this, it would lose them.
        let is_in_doubt = !record.eventual.is_plain() && record.eventual.has_expired(now_ms);
        record.eventual.expire(now_ms);
        let accepted = record.paxos.accepted.as_ref();
        let is_decided = accepted.is_none_or(|it| it.ballot == record.paxos.decided && !it.state.votes.has_writer());
        let has_value = record.eventual.has_value();
        let siblings = if with_values { record.eventual } else { record.eventual.outline() };
        Self { partition, key, siblings, has_value, is_decided: is_decided && !is_in_doubt }
    }

    /// Roughly how many bytes it takes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.key.len() + self.siblings.bytes()
    }
}

/// A node's answer for some partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct HeldPage {
    /// The first keys of the range in all of these partitions, in byte order. Deleted ones are among them.
    pub keys: Vec<HeldKey>,
    /// Up to which key that is all; `None` if it is all there is.
    pub until: Option<Bytes>,
    /// The partitions for which it does not answer.
    pub refused: Vec<(PartitionId, Refusal)>,
}

impl HeldPage {
    /// Adds the next key. False if the page ends with it.
    pub fn push(&mut self, key: HeldKey, bytes: &mut usize, keys_max: u32) -> bool {
        *bytes += key.bytes();
        self.keys.push(key);
        self.keys.len() < keys_max as usize && *bytes < PAGE_BYTES
    }

    /// There may be more keys behind its last one.
    pub fn cut(&mut self) {
        self.until = self.keys.last().map(|last| last.key.clone());
    }

    /// Does not answer for a partition after all.
    pub fn refuse(&mut self, partition: PartitionId, why: Refusal) {
        self.keys.retain(|key| key.partition != partition);
        self.refused.push((partition, why));
    }

    /// The first keys of both, which are of different partitions.
    #[must_use]
    pub fn joined(mut self, other: Self, keys_max: u32) -> Self {
        self.refused.extend(other.refused);
        let until = [self.until, other.until].into_iter().flatten().min();
        let mut keys = self.keys;
        keys.extend(other.keys);
        keys.retain(|key| until.as_ref().is_none_or(|until| key.key <= *until));
        keys.sort_by(|a, b| a.key.cmp(&b.key));
        let (mut joined, mut bytes) = (Self { keys: Vec::new(), until, refused: self.refused }, 0);
        let mut keys = keys.into_iter().peekable();
        while let Some(key) = keys.next() {
            if !joined.push(key, &mut bytes, keys_max) {
                if keys.peek().is_some() {
                    joined.cut();
                }
                break;
            }
        }
        joined
    }
}

/// Whether a replica may say what it holds of a partition to somebody who acts at `epoch`.
///
/// # Errors
/// Why not.
pub fn may_list(partition: &PartitionRecord, epoch: RingEpoch) -> Result<(), Refusal> {
    match partition.role {
        Role::Home if epoch < partition.since || epoch > partition.epoch => {
            Err(Refusal::OtherEpoch { here: partition.epoch })
        }
        Role::Home => Ok(()),
        Role::Refilling => Err(Refusal::Damaged),
        // What was written since is elsewhere.
        Role::Leaving | Role::Stranger => Err(Refusal::Stranger),
    }
}

/// Whether a scan failed because keys live elsewhere by now: the node is about to hear where.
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
    /// How each key is read.
    pub level: Level,
    /// Whether it finishes undecided keys, and so finds every linearizable write that was acknowledged.
    pub finishes: bool,
    /// The ring epoch that this node acts under.
    pub epoch: RingEpoch,
    /// The home replicas of each partition that matters.
    pub homes: BTreeMap<PartitionId, PreferenceList>,
    /// All of them, in the order in which to ask them.
    pub preferred: Vec<NodeId>,
    /// Those that cannot be reached.
    pub down: BTreeSet<NodeId>,
    /// Most keys of the page.
    pub keys_max: u32,
    /// How long to wait for a node before asking a further one, in microseconds.
    pub hedge_after: u64,
    /// When to answer at the latest.
    pub deadline: Tick,
    /// How to behave.
    pub options: Options,
}

/// What a scan is told.
#[derive(Clone, Debug)]
pub enum ScanInput {
    /// Begin. Given once, first.
    Start,
    /// What came of a question.
    Held(usize, Result<HeldPage, ReplicaStatus>),
    /// What a read of a key found.
    Read(Bytes, Result<Found, Failure>),
    /// A timer fired.
    Timer(Timer),
}

/// What a scan wants done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScanEffect {
    /// Ask a node, which may be this one, for its first keys in these partitions.
    Ask {
        /// Which question this is.
        question: usize,
        /// Whom.
        to: NodeId,
        /// Where.
        partitions: Vec<PartitionId>,
    },
    /// Read a key at the level.
    Read(Bytes),
    /// Wake it at this tick.
    SetTimer(Timer, Tick),
    /// Answer. Given once, last.
    Finish(Result<ScanPage, Failure>),
}

/// What a key holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// Its versions, without their values if only keys were wanted.
    pub siblings: Siblings,
    /// Whether one of them is a value.
    pub has_value: bool,
    /// Its version, if the level has versions.
    pub state: Option<quorate_protocol::paxos::Token>,
}

impl Found {
    /// What a read found.
    ///
    /// # Panics
    /// If it was no read.
    #[must_use]
    pub fn by(read: Response) -> Self {
        let (siblings, state) = match read {
            Response::Read(answer) => (answer.siblings, None),
            Response::State { state, .. } => (state.siblings.clone(), Some(state.token())),
            Response::Written(_) | Response::Decided(_) => unreachable!("a read finds something"),
        };
        Self { has_value: siblings.has_value(), siblings, state }
    }
}

/// A page.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScanPage {
    /// The keys that have a value, in byte order, and those that could not be read.
    pub keys: Vec<(Bytes, Result<Found, Failure>)>,
    /// Behind which key the next page begins; `None` if there is none.
    pub next: Option<Bytes>,
    /// What was reached.
    pub receipt: Receipt,
}

/// What became of a home replica's part in one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Standing {
    Asked,
    /// Somebody else was asked because it is slow. It may still answer.
    Slow,
    Answered,
    Failed(ReplicaStatus),
}

#[derive(Debug)]
struct Part {
    quorum: ReadQuorum,
    replicas: BTreeMap<NodeId, Standing>,
}

impl Part {
    fn is_met(&self, counts: impl Fn(Option<&Standing>) -> bool) -> bool {
        self.quorum.needed().is_met(self.quorum.homes(), |node| counts(self.replicas.get(&node)))
    }

    fn answered(&self) -> usize {
        self.replicas.values().filter(|standing| **standing == Standing::Answered).count()
    }
}

#[derive(Debug)]
struct Question {
    to: NodeId,
    partitions: Vec<PartitionId>,
    answer: Option<HeldPage>,
}

/// Keys with what they hold, as far as that is known.
type Keys = Vec<(Bytes, Option<Result<Found, Failure>>)>;

/// One page under way.
#[derive(Debug)]
pub struct Scan {
    plan: ScanPlan,
    began: Tick,
    parts: BTreeMap<PartitionId, Part>,
    questions: Vec<Question>,
    reports: BTreeMap<NodeId, ReplicaReport>,
    /// The page, once the answers are united: what is not read yet has nothing.
    keys: Option<Keys>,
    next: Option<Bytes>,
    /// Keys from the first on whose reads have begun, if they need one.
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
            let down = homes.iter().filter(|home| plan.down.contains(home));
            let replicas = down.map(|node| (node, Standing::Failed(ReplicaStatus::Down))).collect();
            Ok((*partition, Part { quorum, replicas }))
        };
        let parts = plan.homes.iter().map(part).collect::<Result<_, _>>()?;
        Ok(Self {
            plan,
            began: now,
            parts,
            questions: Vec::new(),
            reports: BTreeMap::new(),
            keys: None,
            next: None,
            begun: 0,
            reading: 0,
            is_over: false,
        })
    }

    /// Advances it by one input. Those that come late or twice do no harm.
    pub fn step(&mut self, now: Tick, input: ScanInput, out: &mut Out) {
        if self.is_over {
            return;
        }
        match input {
            ScanInput::Start => self.start(now, out),
            ScanInput::Held(question, answer) if self.keys.is_none() => self.hear(now, question, answer, out),
            ScanInput::Held(..) => {}
            ScanInput::Read(key, found) => self.has_read(now, &key, found, out),
            ScanInput::Timer(Timer::Hedge) if self.keys.is_none() => self.hedge(out),
            ScanInput::Timer(Timer::Deadline) => self.deadline(now, out),
            ScanInput::Timer(_) => {}
        }
    }

    fn start(&mut self, now: Tick, out: &mut Out) {
        let left = self.plan.deadline.since(now);
        out.push(ScanEffect::SetTimer(Timer::Deadline, now.after(left - left / WAY_BACK)));
        out.push(ScanEffect::SetTimer(Timer::Hedge, now.after(self.plan.hedge_after)));
        self.ask(self.parts.keys().copied().collect(), out);
        if self.parts.is_empty() {
            self.unite(now, out);
        }
    }

    /// Asks as many further home replicas of these partitions as their level needs. Fails if there are too few.
    fn ask(&mut self, partitions: Vec<PartitionId>, out: &mut Out) {
        let mut next: BTreeMap<NodeId, Vec<PartitionId>> = BTreeMap::new();
        for partition in partitions {
            let part = self.parts.get_mut(&partition).expect("only partitions that matter are asked for");
            let is_expected = |of: Option<&Standing>| matches!(of, Some(Standing::Asked | Standing::Answered));
            let is_free = |part: &Part, node| part.quorum.homes().contains(node) && !part.replicas.contains_key(&node);
            while !part.is_met(is_expected)
                && let Some(node) = self.plan.preferred.iter().copied().find(|node| is_free(part, *node))
            {
                part.replicas.insert(node, Standing::Asked);
                next.entry(node).or_default().push(partition);
            }
            if !part.is_met(|of| !matches!(of, Some(Standing::Failed(_)))) {
                let failure = self.failure(partition, false);
                return self.finish(Err(failure), out);
            }
        }
        for (to, partitions) in next {
            let question = self.questions.len();
            self.reports
                .entry(to)
                .or_insert_with(|| ReplicaReport { status: ReplicaStatus::Waiting, ..ReplicaReport::not_asked(to) });
            self.questions.push(Question { to, partitions: partitions.clone(), answer: None });
            out.push(ScanEffect::Ask { question, to, partitions });
        }
    }

    fn hear(&mut self, now: Tick, question: usize, answer: Result<HeldPage, ReplicaStatus>, out: &mut Out) {
        let Some(Question { to, partitions, answer: None }) = self.questions.get(question) else { return };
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
            let standing = failed.remove(&partition).map_or(Standing::Answered, Standing::Failed);
            if standing != Standing::Answered {
                again.push(partition);
            }
            self.parts.get_mut(&partition).and_then(|part| part.replicas.insert(to, standing));
        }
        self.questions[question].answer = Some(answer.unwrap_or_default());
        self.ask(again, out);
        let is_answered = |of: Option<&Standing>| of == Some(&Standing::Answered);
        if !self.is_over && self.parts.values().all(|part| part.is_met(is_answered)) {
            self.unite(now, out);
        }
    }

    /// Asks others beside those that have not answered yet.
    fn hedge(&mut self, out: &mut Out) {
        let mut slow = Vec::new();
        for (partition, part) in &mut self.parts {
            let waiting = part.replicas.values_mut().filter(|standing| **standing == Standing::Asked);
            if waiting.map(|standing| *standing = Standing::Slow).count() > 0 {
                slow.push(*partition);
            }
        }
        self.ask(slow, out);
    }

    /// Unites the answers up to where the shortest ends, and begins to read what they do not agree on.
    fn unite(&mut self, now: Tick, out: &mut Out) {
        let answers = self.questions.iter_mut().filter_map(|question| question.answer.take());
        let (mut ends, mut held) = (Vec::new(), BTreeMap::<Bytes, Vec<HeldKey>>::new());
        for answer in answers {
            ends.extend(answer.until);
            for key in answer.keys {
                held.entry(key.key.clone()).or_default().push(key);
            }
        }
        let goes_too_far = self.plan.options.has(Defect::PagesUnitedTooFar);
        self.next = if goes_too_far { ends.into_iter().max() } else { ends.into_iter().min() };
        let (mut keys, mut bytes) = (Vec::new(), 0);
        for (key, held) in held {
            if self.next.as_ref().is_some_and(|end| key > *end) {
                break;
            }
            if keys.len() >= self.plan.keys_max as usize || bytes >= PAGE_BYTES {
                self.next = keys.last().map(|(last, _): &(Bytes, _)| last.clone());
                break;
            }
            let found = self.agreed(held);
            if found.as_ref().is_none_or(|found| found.has_value) {
                bytes += key.len() + found.as_ref().map_or(0, |found| found.siblings.bytes());
                keys.push((key, found.map(Ok)));
            }
        }
        self.keys = Some(keys);
        self.read_on(now, out);
    }

    /// What a read of the key finds for sure: what all who answered for its partition hold.
    fn agreed(&self, mut held: Vec<HeldKey>) -> Option<Found> {
        let first = held.pop()?;
        if self.plan.finishes && self.plan.level != Level::Linearizable {
            let is_decided = first.is_decided && held.iter().all(|other| other.is_decided);
            let siblings = held.iter().fold(first.siblings, |all, other| all.merged(&other.siblings));
            return is_decided.then(|| Found { has_value: siblings.has_value(), siblings, state: None });
        }
        let answered = self.parts.get(&first.partition).map_or(0, Part::answered);
        let is_same = |other: &HeldKey| other.is_decided && other.siblings == first.siblings;
        let is_agreed = first.is_decided && held.len() + 1 == answered && held.iter().all(is_same);
        let is_read = self.plan.level == Level::Linearizable
            || !(is_agreed || self.plan.options.has(Defect::DisagreementNotRead));
        (!is_read).then_some(Found { siblings: first.siblings, has_value: first.has_value, state: None })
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

    fn has_read(&mut self, now: Tick, key: &Bytes, found: Result<Found, Failure>, out: &mut Out) {
        let Some(keys) = &mut self.keys else { return };
        let Ok(place) = keys.binary_search_by(|(other, _)| other.cmp(key)) else { return };
        if keys[place].1.is_none() {
            keys[place].1 = Some(found);
            self.reading -= 1;
            self.read_on(now, out);
        }
    }

    /// Answers with the keys up to the first that is not known yet.
    fn deadline(&mut self, now: Tick, out: &mut Out) {
        let is_answered = |of: Option<&Standing>| of == Some(&Standing::Answered);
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
        let has_value = |found: &Result<Found, Failure>| found.as_ref().map_or(true, |found| found.has_value);
        let keys = keys.filter_map(|(key, found)| found.filter(has_value).map(|found| (key, found))).collect();
        let receipt = Receipt {
            level: self.plan.level,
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

    /// Why too few home replicas of a partition have answered.
    fn failure(&self, partition: PartitionId, is_late: bool) -> Failure {
        let part = &self.parts[&partition];
        let needed = part.quorum.needed().count();
        let answered = u8::try_from(part.answered()).unwrap_or(u8::MAX);
        let reason = if is_late {
            Reason::TimedOut { needed, answered }
        } else if self.questions.is_empty() {
            let alive = part.quorum.homes().iter().filter(|home| !self.plan.down.contains(home)).count();
            Reason::Unreachable { needed, alive: u8::try_from(alive).unwrap_or(u8::MAX) }
        } else {
            Reason::Unavailable { needed, answered }
        };
        let report = |node| {
            let status = match part.replicas.get(&node) {
                None => ReplicaStatus::NotAsked,
                Some(Standing::Answered) => ReplicaStatus::Answered,
                Some(Standing::Failed(status)) => status.clone(),
                Some(Standing::Asked | Standing::Slow) if self.questions.is_empty() => ReplicaStatus::NotAsked,
                Some(Standing::Asked | Standing::Slow) if is_late => ReplicaStatus::TimedOut,
                Some(Standing::Asked | Standing::Slow) => ReplicaStatus::Waiting,
            };
            let micros = self.reports.get(&node).map_or(0, |report| report.micros);
            ReplicaReport { status, micros, ..ReplicaReport::not_asked(node) }
        };
        Failure { reason, outcome: Outcome::NotApplied, replicas: part.quorum.homes().iter().map(report).collect() }
    }
}

#[cfg(test)]
mod tests;
