//! What a client does next: the workloads of the keys.

use std::fmt;

use bytes::Bytes;
use quorate_protocol::api::message::WriteContext;
use quorate_protocol::paxos::state::{Expect, Function};
use quorate_protocol::paxos::{Change, Token};
use quorate_protocol::{Body, Level, OpId, SealedContext};

use super::Client;
use crate::collection::Collection;
use crate::message::Key;
use crate::options::{KeyOptions, MIXED_OPERATIONS, Options, Traffic, Workload};
use crate::recorder::Index;

/// Reads of 1000 of a key without eventual writes that are at a weaker level all the same.
const WEAK_READS_PERMILLE: u32 = 150;

/// How many of every 1000 operations go to the key whose turn it is.
const IN_TURN_PERMILLE: u32 = 800;

/// The lock that guards the other keys. A client takes the lock by changing this key.
pub(super) const LOCK: Key = Key(0);

/// One operation that a client intends to run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Intent {
    pub(crate) key: Key,
    pub(crate) level: Level,
    pub(crate) what: Doing,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Doing {
    Read,
    Write {
        body: Body,
        seen: WriteContext,
    },
    /// A linearizable change; `expected` are the values that a compare-and-set's expectation stands for.
    Change {
        change: Change,
        expected: Vec<Bytes>,
    },
    /// Resolve an operation of unknown outcome: unless it was applied already, it never will be.
    Settle(Unsettled),
}

/// A change whose outcome is not known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Unsettled {
    pub(super) key: Key,
    pub(super) op: OpId,
    pub(super) index: Index,
    /// Whether the client resolves the operation. Otherwise the client only asks for the outcome.
    pub(super) settle: bool,
}

/// A client's knowledge of a key: the state that the client last read or wrote.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Known {
    pub(super) context: Option<SealedContext>,
    pub(super) values: Vec<Bytes>,
    /// The version, if the level had versions.
    pub(super) token: Option<Token>,
}

impl Client {
    /// Draws the next operation of the workload.
    pub(crate) fn draw(&mut self, options: &Options, done: u32) -> Intent {
        if let (true, Some(unsettled)) = (std::mem::take(&mut self.settles), self.unknown) {
            let unsettled = Unsettled { settle: !done.is_multiple_of(4), ..unsettled };
            return Intent { key: unsettled.key, level: Level::Linearizable, what: Doing::Settle(unsettled) };
        }
        let key = match self.update {
            Some(key) => key,
            None => self.some_key(options, done),
        };
        let of_key = &options.keys[usize::from(key.0)];
        let updates = self.update.take().is_some();
        let what = self.doing(key, of_key, updates);
        self.settles_first = !options.seed.wrapping_add(self.id.into()).is_multiple_of(2);
        if let (Doing::Change { .. }, Some(op)) = (&what, self.unknown_writes.to_settle(&key)) {
            let unsettled = *self.noted.iter().find(|it| it.op == op).expect("it was noted");
            return Intent { key, level: Level::Linearizable, what: Doing::Settle(unsettled) };
        }
        let weak = match of_key.workload {
            Workload::Chain | Workload::Increment => WEAK_READS_PERMILLE,
            Workload::Mixed => 400,
            Workload::Register | Workload::Resolved | Workload::Siblings | Workload::Set | Workload::Counter => 1_000,
        };
        let level = match what {
            Doing::Change { .. } | Doing::Settle(_) => Level::Linearizable,
            Doing::Read if !updates && !self.random.chance(weak) => Level::Linearizable,
            Doing::Read => self.random.pick(&of_key.levels.reads),
            Doing::Write { .. } => self.random.pick(&of_key.levels.writes),
        };
        let what = if options.traffic == Traffic::Lock { self.guarded(key, what) } else { what };
        let local = options.has_regions().then(|| Level::LocalQuorumIn(options.region(self.id.into())));
        let scope = local.map(|local| self.random.pick(&[local, local, local, Level::EachQuorum, Level::Quorum]));
        Intent { key, level: scope.map_or(level, |scope| level.refined(scope)), what }
    }

    /// Picks a key at random. Among keys whose operations a linearizability search checks, prefers the key whose turn
    /// it is, because few operations on a key show little unless they overlap.
    fn some_key(&mut self, options: &Options, done: u32) -> Key {
        let (count, any) = (options.keys.len(), self.random.index(options.keys.len()));
        let in_turn = usize::try_from(done / MIXED_OPERATIONS).map_or(any, |turn| turn.min(count - 1));
        let number =
            if options.traffic == Traffic::Mixed && self.random.chance(IN_TURN_PERMILLE) { in_turn } else { any };
        Key(u8::try_from(number).expect("few keys"))
    }

    fn doing(&mut self, key: Key, options: &KeyOptions, updates: bool) -> Doing {
        match options.workload {
            Workload::Register => match self.random.below(10) {
                0..=3 => Doing::Read,
                4..=6 => self.put(WriteContext::Blind),
                7..=8 => {
                    let seen = self.last_seen(key);
                    self.put(seen)
                }
                _ => self.delete(key),
            },
            Workload::Resolved if updates => {
                let seen = self.last_seen(key);
                if self.random.chance(150) { Doing::Write { body: Body::Tombstone, seen } } else { self.put(seen) }
            }
            Workload::Siblings => match self.random.below(10) {
                0..=3 => Doing::Read,
                4..=7 => self.put(WriteContext::Concurrent),
                _ => {
                    let seen = self.last_seen(key);
                    self.put(seen)
                }
            },
            Workload::Set | Workload::Counter if updates => self.add(key, options.workload),
            Workload::Resolved | Workload::Set | Workload::Counter => {
                self.update = self.random.chance(600).then_some(key);
                Doing::Read
            }
            Workload::Chain => self.chain(key),
            Workload::Mixed => match self.random.below(10) {
                0 => self.put(WriteContext::Blind),
                1 => self.put(WriteContext::Concurrent),
                2 => {
                    let seen = self.last_seen(key);
                    self.put(seen)
                }
                3 if self.random.chance(300) => self.delete(key),
                _ => self.chain(key),
            },
            Workload::Increment => match self.random.below(10) {
                0..=2 => Doing::Read,
                3..=7 => change(Change::Modify(Function::Increment(1)), Vec::new()),
                _ => self.count_on(key),
            },
        }
    }

    /// A linearizable operation on a register.
    fn chain(&mut self, key: Key) -> Doing {
        match self.random.below(12) {
            0..=3 => Doing::Read,
            4..=5 => {
                let value = self.value();
                change(Change::Write(Body::Value(value)), Vec::new())
            }
            6 => change(Change::Write(Body::Tombstone), Vec::new()),
            _ => self.cas(key),
        }
    }

    /// Builds a compare-and-set by version, by value or by absence, from what this client knows of the key. That
    /// knowledge may be stale.
    fn cas(&mut self, key: Key) -> Doing {
        let body = Body::Value(self.value());
        let known = self.read.get(&key).cloned().unwrap_or_default();
        let (expect, expected) = match (self.random.below(10), known.token, known.values.as_slice()) {
            (0..=5, Some(token), _) => (Expect::Token(token), known.values),
            (0..=7, _, [value]) => (Expect::Value(value.clone()), known.values),
            _ => (Expect::Absent, Vec::new()),
        };
        change(Change::Cas { expect, body }, expected)
    }

    /// An increment by compare-and-set.
    fn count_on(&mut self, key: Key) -> Doing {
        let known = self.read.get(&key).cloned().unwrap_or_default();
        let number = |value: &Bytes| std::str::from_utf8(value).ok().and_then(|text| text.parse::<i64>().ok());
        let next = |count: i64| Body::Value(Bytes::from((count + 1).to_string()));
        let (expect, body) = match (known.token, known.values.as_slice()) {
            (_, []) => (Expect::Absent, next(0)),
            (Some(token), [value]) if self.random.chance(500) => {
                (Expect::Token(token), next(number(value).unwrap_or(0)))
            }
            (_, [value, ..]) => (Expect::Value(value.clone()), next(number(value).unwrap_or(0))),
        };
        change(Change::Cas { expect, body }, known.values)
    }

    /// Returns the context of the client's last read or write of a key, or an empty context if there was none.
    pub(crate) fn last_seen(&self, key: Key) -> WriteContext {
        self.read.get(&key).and_then(|known| known.context.clone()).map_or(WriteContext::Concurrent, WriteContext::Seen)
    }

    /// Returns the values of a key that the client last read or wrote.
    pub(crate) fn last_values(&self, key: Key) -> Vec<Bytes> {
        self.read.get(&key).map(|known| known.values.clone()).unwrap_or_default()
    }

    /// Returns the version of a key that the client last read or wrote, with the values of that version.
    pub(crate) fn last_version(&self, key: Key) -> Option<(Token, Vec<Bytes>)> {
        let known = self.read.get(&key)?;
        Some((known.token?, known.values.clone()))
    }

    /// Returns the last change whose outcome the client does not know.
    pub(crate) fn last_unknown(&self) -> Option<Unsettled> {
        self.unknown
    }

    fn put(&mut self, seen: WriteContext) -> Doing {
        let body = Body::Value(self.value());
        Doing::Write { body, seen }
    }

    fn delete(&mut self, key: Key) -> Doing {
        Doing::Write {
            body: Body::Tombstone,
            seen: if self.random.chance(500) { WriteContext::Blind } else { self.last_seen(key) },
        }
    }

    /// A value that nobody writes again.
    pub(crate) fn value(&mut self) -> Bytes {
        self.written += 1;
        Bytes::from(format!("c{}.{}", self.id, self.written))
    }

    /// Merges the values that were read, adds one element or count, and returns the write that replaces those values.
    fn add(&mut self, key: Key, workload: Workload) -> Doing {
        let known = self.read.get(&key).cloned().unwrap_or_default();
        let mut merged = Collection::merged(&known.values);
        self.written += 1;
        if workload == Workload::Counter {
            merged.count(self.id, self.written);
        } else {
            merged.add(self.id, self.written);
        }
        let seen = self.last_seen(key);
        Doing::Write { body: Body::Value(merged.to_value()), seen }
    }

    /// Builds a write to a key that was just read. The write replaces the values read and, in a set or counter, keeps
    /// all their content.
    pub(crate) fn update(&mut self, key: Key, workload: Workload) -> Intent {
        let what = match workload {
            Workload::Set | Workload::Counter => self.add(key, workload),
            Workload::Register | Workload::Resolved | Workload::Siblings => {
                let seen = self.last_seen(key);
                self.put(seen)
            }
            Workload::Increment => change(Change::Modify(Function::Increment(1)), Vec::new()),
            Workload::Chain | Workload::Mixed => {
                let body = Body::Value(self.value());
                let (token, expected) = self.last_version(key).unwrap_or_default();
                change(Change::Cas { expect: Expect::Token(token), body }, expected)
            }
        };
        let level = if workload.is_linearizable() { Level::Linearizable } else { Level::Quorum };
        Intent { key, level, what }
    }

    /// Makes some of the client's puts expire, soon or a little later. Now and then it sets an expiry on the existing
    /// value instead.
    pub(super) fn let_expire(&mut self, intent: &mut Intent, options: &Options, now_ms: u64) {
        let is_written_by_paxos = options.keys[usize::from(intent.key.0)].workload == Workload::Chain;
        let at_ms = now_ms + self.random.pick(&[1, 300, 1_500, 5_000]);
        match &mut intent.what {
            Doing::Write { body, .. }
            | Doing::Change { change: Change::Write(body) | Change::Cas { body, .. }, .. }
                if self.random.chance(600) =>
            {
                if let Some(value) = body.value() {
                    *body = Body::Expiring { value: value.clone(), at_ms };
                }
            }
            // A change of the expiry puts the value anew. Beside an eventual write that replaces the value, both would
            // stay.
            what @ Doing::Read
                if intent.level == Level::Linearizable && is_written_by_paxos && self.random.chance(200) =>
            {
                let at_ms = self.random.chance(700).then_some(at_ms);
                *what = change(Change::Modify(Function::Expire(at_ms)), Vec::new());
            }
            _ => {}
        }
    }

    /// Fences a change with the last version of the lock that this client knows. The client may have lost the lock
    /// since.
    fn guarded(&self, key: Key, what: Doing) -> Doing {
        match what {
            Doing::Change { change, expected } if key != LOCK => {
                let fence = self.read.get(&LOCK).and_then(|known| known.token).unwrap_or_default();
                Doing::Change { change: Change::Fenced { fence, change: Box::new(change) }, expected }
            }
            what => what,
        }
    }

    /// A change of a key that needs to have seen nothing.
    pub(crate) fn overwrite(&mut self, key: Key, workload: Workload) -> Intent {
        let to = if workload == Workload::Increment {
            Change::Modify(Function::Increment(1))
        } else {
            Change::Write(Body::Value(self.value()))
        };
        Intent { key, level: Level::Linearizable, what: change(to, Vec::new()) }
    }
}

fn change(change: Change, expected: Vec<Bytes>) -> Doing {
    Doing::Change { change, expected }
}

/// How an operation ended, as its client sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ended {
    Succeeded,
    /// A compare-and-set's expectation did not hold.
    Conflicted,
    /// A read got no answer.
    Unanswered,
    /// A write failed.
    Failed(quorate_protocol::Outcome),
}

impl fmt::Display for Ended {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Succeeded => f.write_str("is answered"),
            Self::Conflicted => f.write_str("is answered: conflict"),
            Self::Unanswered => f.write_str("gives up"),
            Self::Failed(outcome) => write!(f, "gives up: {outcome}"),
        }
    }
}
