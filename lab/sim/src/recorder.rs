//! The recorder of a run's history, as the clients see it. It adds one fact that only a simulator knows: the values
//! that each write covered.

mod chain;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_anti_entropy::tombstones::Purged;
use quorate_checker::dots::Sighting;
use quorate_checker::history::{
    Action, Detail, FinalState, FinalVersion, History, KeyId, Operation, Outcome, Seen, ValueId, WordId,
};
use quorate_protocol::paxos::{Change, Function, Token};
use quorate_protocol::version::hlc::Hlc;
use quorate_protocol::{Attempt, Body, Context, Dot, Level, OpId, Siblings, Tick};
use quorate_ring::NodeId;

use crate::driver::MintRecord;
use crate::judge::Violation;
use crate::message::Key;

/// Index of an operation in the history.
pub(crate) type Index = usize;

/// A dot that was given out.
#[derive(Clone, Debug)]
pub(crate) struct Given {
    pub(crate) dot: Dot,
    /// The value that the dot stands for; `None` is a tombstone.
    value: Option<ValueId>,
    /// The operation to which the dot was given.
    pub(crate) index: Option<Index>,
    /// The values that the dot's write replaces, if that is an eventual write.
    pub(crate) covers: Option<Box<[ValueId]>>,
    /// The dots that the write replaces, if it is an eventual write.
    context: Context,
    hlc: Hlc,
}

/// Records operations and dots.
#[derive(Debug, Default)]
pub(crate) struct Recorder {
    /// The tick at which the history's clock stood at 0.
    pub(crate) origin: Tick,
    pub(crate) history: History,
    by_op: BTreeMap<OpId, Index>,
    /// Every dot given out, by key.
    pub(crate) dots: BTreeMap<Key, Vec<Given>>,
    levels: BTreeMap<(Level, bool), WordId>,
    /// Operations whose every copy went with a lost disk.
    pub(crate) lost: BTreeSet<Index>,
    /// Disks that were lost or damaged.
    pub(crate) disks_lost: u32,
    /// The operations that were given more than one dot, because a retry found no trace of the first attempt.
    pub(crate) repeated: BTreeSet<Index>,
    /// The tick at which each node began to act by a finalised upgrade.
    pub(crate) upgraded: BTreeMap<NodeId, Tick>,
    /// The first tick at which somebody asked for one more copy of some key.
    pub(crate) copy_added: Option<Tick>,
    /// Retries of blind writes whose earlier attempts no majority remembered.
    pub(crate) unsure: BTreeSet<Index>,
    /// A change that has ended as unknown, and one that the same client has begun afterwards.
    pub(crate) in_order: Vec<(Key, OpId, OpId)>,
    /// The increments. Each amounts to a compare-and-set, whose values are known only when the increment is answered.
    increments: BTreeMap<Index, (Key, OpId)>,
    /// The operations that are a compare-and-set by version.
    by_version: BTreeSet<Index>,
    /// The eventual writes that have a context, or ask to stay beside all others.
    pub(crate) not_blind: BTreeSet<Index>,
    /// The reads that have found several live values, each with the values that its reply had.
    pub(crate) chosen: Vec<(Index, Vec<ValueId>)>,
    /// The contexts of the answers to reads and to linearizable changes.
    pub(crate) answered: Vec<(Index, Context)>,
    /// Linearizable changes that are missing in their session afterwards, each with its dot.
    pub(crate) not_in_session: Vec<(Index, Dot)>,
    /// The operations that set a value's expiry, each with the expiry time, or `None` if the value is not to expire.
    pub(crate) expiries: Vec<(Index, Option<u64>)>,
    /// Changes that came with a fencing token.
    pub(crate) guarded: BTreeMap<Index, Guarded>,
    /// The deleted keys that some replica has purged. Answers need not have seen the writes to those keys.
    pub(crate) purged: Purged,
}

/// A change that came with a fencing token.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Guarded {
    pub(crate) fence: Token,
    /// The key's version right after the write, if the write was applied.
    pub(crate) version: Option<Token>,
    /// A greater token had come before.
    pub(crate) is_refused: bool,
}

/// The description of an operation at its beginning.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Begun<'a> {
    pub(crate) client: u8,
    pub(crate) key: Key,
    pub(crate) level: Level,
    pub(crate) session: bool,
    /// The operation's id and the data that it writes. `None` for a read.
    pub(crate) put: Option<(OpId, Put<'a>)>,
    /// For a write with a context: the values shown by the answer from which the context came.
    pub(crate) shown: Option<&'a [Bytes]>,
    pub(crate) has_context: bool,
}

/// The data that an operation writes.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Put<'a> {
    Eventual(&'a Body),
    /// A linearizable change, and the values that a compare-and-set's expectation stands for.
    Chain(&'a Change, &'a [Bytes]),
}

impl Put<'_> {
    /// Returns the value's new expiry time, if this write sets one.
    fn expiry(&self) -> Option<Option<u64>> {
        match *self {
            Self::Eventual(body) => body.expires_ms().map(Some),
            Self::Chain(change, _) => match change.without_fence() {
                Change::Write(body) | Change::Cas { body, .. } => body.expires_ms().map(Some),
                Change::Modify(Function::Expire(at_ms)) => Some(*at_ms),
                _ => None,
            },
        }
    }
}

impl Recorder {
    pub(crate) fn key(&mut self, key: Key) -> KeyId {
        self.history.names.key(&key.to_string())
    }

    fn value(&mut self, value: &Bytes) -> ValueId {
        let text = std::str::from_utf8(value).expect("clients write text");
        self.history.names.value(text)
    }

    /// Returns the history's action for a put or delete.
    fn written(&mut self, body: &Body) -> Action {
        body.value().map_or(Action::Delete, |value| Action::Write { value: self.value(value) })
    }

    fn level(&mut self, level: Level, session: bool) -> WordId {
        if let Some(word) = self.levels.get(&(level, session)) {
            return *word;
        }
        let word = self.history.names.word(&format!("{level}{}", if session { "+session" } else { "" }));
        self.levels.insert((level, session), word);
        word
    }

    /// Records the call of an operation. Until the operation ends, its outcome is unknown.
    pub(crate) fn begin(&mut self, now: Tick, begun: Begun<'_>) -> Index {
        let index = self.history.operations.len();
        let key = self.key(begun.key);
        let level = self.level(begun.level, begun.session);
        let action = match begun.put {
            None => Action::Read { seen: None },
            Some((_, Put::Eventual(body))) => self.written(body),
            Some((op, Put::Chain(change, expected))) => self.action(index, begun.key, op, change, expected),
        };
        if let Some((_, put)) = begun.put {
            self.expiries.extend(put.expiry().map(|at_ms| (index, at_ms)));
            if let Put::Chain(Change::Fenced { fence, .. }, _) = put {
                self.guarded.insert(index, Guarded { fence: *fence, version: None, is_refused: false });
            }
        }
        let shown = begun.shown.map(|shown| {
            let mut shown: Vec<ValueId> = shown.iter().map(|value| self.value(value)).collect();
            shown.sort_unstable();
            shown.into()
        });
        let detail = begun.put.map(|(op, put)| {
            self.by_op.insert(op, index);
            let op_id = Some(self.history.names.word(&op.to_string()));
            let covers = matches!(put, Put::Eventual(_)).then(Box::default);
            Box::new(Detail {
                op_id,
                covers,
                shown,
                context: begun.has_context && begun.shown.is_none(),
                attempts: Some(0),
                ..Detail::default()
            })
        });
        self.history.operations.push(Operation {
            process: u64::from(begun.client),
            key,
            action,
            call: self.nanos(now),
            end: None,
            outcome: Outcome::Unknown,
            level: Some(level),
            detail,
        });
        index
    }

    /// A node whose disk counts as lost has taken a write.
    pub(crate) fn may_vanish(&mut self, op: &OpId) {
        self.lost.extend(self.by_op.get(op));
    }

    /// Allows the weak reads of a key that are under way to miss any write. The reads still keep the promises of their
    /// sessions.
    pub(crate) fn read_rolled_back(&mut self, key: Key) {
        let key = self.key(key);
        for ((_, session), word) in self.levels.clone().into_iter().filter(|((it, _), _)| !it.is_strict()) {
            let weakest = self.level(Level::Any, session);
            let open = self.history.operations.iter_mut().filter(|it| it.key == key && it.end.is_none());
            open.filter(|it| it.level == Some(word) && matches!(it.action, Action::Read { .. }))
                .for_each(|read| read.level = Some(weakest));
        }
    }

    /// An operation was sent once more as a retry.
    pub(crate) fn retried(&mut self, index: Index, attempt: Attempt) {
        if let Some(detail) = &mut self.history.operations[index].detail {
            detail.attempts = detail.attempts.max(Some(attempt.0));
        }
    }

    /// An operation that was not applied is sent under another name.
    pub(crate) fn renamed(&mut self, index: Index, op: OpId) {
        self.by_op.insert(op, index);
        if let Some((_, name)) = self.increments.get_mut(&index) {
            *name = op;
        }
        let op_id = self.history.names.word(&op.to_string());
        if let Some(detail) = &mut self.history.operations[index].detail {
            detail.op_id = Some(op_id);
        }
    }

    /// Records the end of an operation.
    pub(crate) fn end(&mut self, now: Tick, index: Index, outcome: Outcome) {
        let end = (outcome != Outcome::Unknown).then(|| self.nanos(now));
        let operation = &mut self.history.operations[index];
        operation.outcome = outcome;
        operation.end = end;
        let is_cas = matches!(operation.action, Action::Cas { .. });
        if let (true, Some(detail)) = (is_cas && outcome == Outcome::Fail, &mut operation.detail) {
            detail.refused = true;
        }
    }

    /// Takes an operation out of its client's session, by giving the operation its own process in the history.
    pub(crate) fn without_session(&mut self, index: Index) {
        self.history.operations[index].process = 100_000 + index as u64;
    }

    pub(super) fn seen(&mut self, values: &[Bytes]) -> Seen {
        let mut values: Vec<ValueId> = values.iter().map(|value| self.value(value)).collect();
        values.sort_unstable();
        values.dedup();
        match values.as_slice() {
            [] => Seen::Absent,
            [one] => Seen::One(*one),
            _ => Seen::Many(values.into()),
        }
    }

    /// Records that a write got a dot. The write replaces the versions that its context covers.
    pub(crate) fn minted(&mut self, minted: &MintRecord) {
        let value = minted.body.value().map(|value| self.value(value));
        let index = minted.op.and_then(|op| self.by_op.get(&op).copied());
        let dots = self.dots.entry(minted.key).or_default();
        let replaced = dots.iter().filter(|given| given.dot != minted.dot && minted.covers.covers(given.dot));
        let mut covered: Vec<ValueId> = replaced.filter_map(|given| given.value).collect();
        covered.sort_unstable();
        covered.dedup();
        // A write that found its own first attempt does not count as replacing its own value.
        covered.retain(|covered| Some(*covered) != value);
        dots.push(Given {
            dot: minted.dot,
            value,
            index,
            covers: Some(covered.clone().into()),
            context: minted.covers.clone(),
            hlc: minted.hlc,
        });
        let Some(detail) = index.and_then(|index| self.history.operations[index].detail.as_mut()) else { return };
        let mut all = detail.covers.take().unwrap_or_default().into_vec();
        all.extend(covered);
        all.sort_unstable();
        all.dedup();
        detail.covers = Some(all.into());
        let dot = self.history.names.word(&minted.dot.to_string());
        if !detail.dots.contains(&dot) {
            detail.dots = detail.dots.iter().copied().chain([dot]).collect();
        }
    }

    /// Records which of several live values the reply to a read had.
    pub(crate) fn chose(&mut self, index: Index, values: &[Bytes]) {
        let values = values.iter().map(|value| self.value(value)).collect();
        self.chosen.push((index, values));
    }

    /// Returns the values of the blind puts that a blind put's value overwrites without having replaced them.
    pub(crate) fn overwritten_by(&self, value: ValueId) -> BTreeSet<ValueId> {
        let is_blind = |value: ValueId| {
            let put = self.history.operations.iter().position(|it| it.action == Action::Write { value });
            put.is_some_and(|index| !self.not_blind.contains(&index))
        };
        let mut older = BTreeSet::new();
        for dots in self.dots.values() {
            for newer in dots.iter().filter(|it| it.value == Some(value)) {
                let stays = |it: &&Given| (it.hlc, it.dot) < (newer.hlc, newer.dot) && !newer.context.covers(it.dot);
                older.extend(dots.iter().filter(stays).filter_map(|it| it.value));
            }
        }
        older.retain(|it| *it != value && is_blind(*it) && is_blind(value));
        older
    }

    pub(crate) fn retried_unsure(&mut self, op: &OpId) {
        self.unsure.extend(self.by_op.get(op));
    }

    /// Records that a retry has found the dots of its `earlier` attempts. If no attempt was applied, a concurrent blind
    /// write has covered those dots as unused. That is as if the blind write had replaced this write at once.
    pub(crate) fn wrote_back(&mut self, key: Key, op: &OpId, earlier: &[Dot]) {
        let (Some(&index), Some(&dot)) = (self.by_op.get(op), earlier.first()) else { return };
        let (dots, operations) = (self.dots.entry(key).or_default(), &mut self.history.operations);
        if dots.iter().any(|given| given.index == Some(index)) {
            return;
        }
        let (value, word) = (operations[index].action.written(), self.history.names.word(&dot.to_string()));
        operations[index].detail.iter_mut().for_each(|detail| detail.dots = [word].into());
        for given in dots.iter_mut().filter(|given| given.context.covers(dot)) {
            let detail = given.index.and_then(|index| operations[index].detail.as_mut());
            for covers in given.covers.iter_mut().chain(detail.and_then(|it| it.covers.as_mut())) {
                *covers = BTreeSet::from_iter(covers.iter().copied().chain(value)).into_iter().collect();
            }
        }
        dots.push(Given {
            dot,
            value,
            index: Some(index),
            covers: Some([].into()),
            context: Context::empty(),
            hlc: Hlc(0),
        });
    }

    /// An announced retry that has replaced a write which had seen an earlier attempt. Unlike the checker, this tells
    /// the attempts of a write apart.
    pub(crate) fn replaced_successor(&self) -> Option<Violation> {
        let mut all =
            self.dots.iter().flat_map(|(key, dots)| (0..dots.len()).map(move |at| (key, &dots[..at], &dots[at])));
        all.find_map(|(key, before, retry)| {
            let index = retry.index.filter(|_| retry.dot.is_announced());
            let first = before.iter().position(|it| index.is_some() && it.index == index)?;
            let (own, mut replaced): (Vec<_>, Vec<_>) = before[first..].iter().partition(|it| it.index == index);
            replaced.retain(|it| retry.context.covers(it.dot));
            // An attempt may be covered unseen, through its own retry.
            let is_last =
                |one: &Given| replaced.iter().rfind(|it| it.index == one.index).is_some_and(|it| it.dot == one.dot);
            let successor =
                replaced.iter().find(|it| own.iter().any(|own| it.context.covers(own.dot)) && is_last(it))?;
            let words = format!("key {key}: the retry {} has replaced {}, which had seen it", retry.dot, successor.dot);
            Some(Violation::new("retry-replaced-successor", words))
        })
    }

    /// Finds the operations that were given more than one dot.
    pub(crate) fn find_repeated(&mut self) {
        let dots = |operation: &Operation| operation.detail.as_ref().map_or(0, |detail| detail.dots.len());
        let operations = self.history.operations.iter().enumerate();
        self.repeated = operations.filter(|(_, operation)| dots(operation) > 1).map(|(index, _)| index).collect();
    }

    /// Returns the dots that were given to no operation of the history, each with its value.
    pub(crate) fn sightings(&mut self) -> Vec<Sighting> {
        let mut sightings = Vec::new();
        for (key, dots) in &self.dots {
            let key = self.history.names.key(&key.to_string());
            for given in dots.iter().filter(|given| given.index.is_none()) {
                let dot = self.history.names.word(&given.dot.to_string());
                sightings.push(Sighting { key, dot, value: given.value, operation: None });
            }
        }
        sightings
    }

    /// Takes a key out of the history. Its operations keep their indices, as reads that have failed.
    pub(crate) fn forget(&mut self, key: Key) {
        self.dots.remove(&key);
        let key = self.key(key);
        let History { operations, finals, .. } = &mut self.history;
        for it in operations.iter_mut().filter(|operation| operation.key == key) {
            (it.action, it.outcome, it.detail) = (Action::Read { seen: None }, Outcome::Fail, None);
            it.end.get_or_insert(it.call);
        }
        finals.retain(|state| state.key != key);
        self.not_in_session.retain(|(index, _)| operations[*index].key != key);
        self.lost.retain(|index| operations[*index].key != key);
    }

    /// Records a replica's final state of a key.
    pub(crate) fn hold(&mut self, replica: &str, key: Key, siblings: &Siblings) {
        let versions = siblings
            .live()
            .map(|(dot, version)| {
                let value = version.value().map(|value| self.value(value));
                FinalVersion { dot: self.history.names.word(&dot.to_string()), value }
            })
            .collect();
        let digest = self.history.names.word(&format!("{}", siblings.context()));
        let state = FinalState {
            replica: self.history.names.word(replica),
            key: self.key(key),
            versions,
            digest: Some(digest),
        };
        self.history.finals.push(state);
    }

    pub(crate) fn nanos(&self, now: Tick) -> u64 {
        now.since(self.origin) * 1_000
    }
}
