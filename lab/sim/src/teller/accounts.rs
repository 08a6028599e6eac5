//! The workload of a run of transactions, and the checks of its results.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_checker::history::Outcome as Ended;
use quorate_checker::transactions::{self, Access, Transaction};
use quorate_protocol::api::message::{CommitReply, KeyReply, OutcomeReply, WriteContext};
use quorate_protocol::paxos::{Change, Expect, Function, PaxosState, Token};
use quorate_protocol::transaction::bulk::Bulk;
use quorate_protocol::transaction::listing::KeyRange;
use quorate_protocol::transaction::votes::{KeyName, Part, Update};
use quorate_protocol::version::context::{Actor, Context, Dot};
use quorate_protocol::{Attempt, Body, Level, OpId, Outcome, Tick};

use super::fences::LOCK;
use super::{Ending, Teller, Wish, text};
use crate::call::{Reply, Request, ShortId, values};
use crate::census::Census;
use crate::judge::Violation;
use crate::message::{BUCKET, Key};
use crate::options::Workload;

/// How often the last transaction may fail in a healthy cluster.
const TRIES: usize = 6;

/// The result of reading a key: the key, its version and its values.
type Read = (Key, Token, Vec<Bytes>);

/// A transaction or a linearizable operation.
#[derive(Debug)]
struct Entry {
    teller: u8,
    id: Option<OpId>,
    time: (Tick, Tick),
    ended: Ended,
    reads: Vec<Read>,
    updates: Vec<(Key, Update)>,
}

/// The record of the transaction clients' operations on accounts.
#[derive(Debug, Default)]
pub(crate) struct Accounts {
    entries: Vec<Entry>,
    /// Eventual writes, and when each was acknowledged.
    eventual: Vec<(Key, Bytes, Option<Tick>)>,
    /// The values that eventual reads have shown.
    shown: Vec<(Key, Bytes)>,
    /// The reads at `quorum`: the key, when each read began, and the context that it saw.
    quorum_reads: Vec<(Key, Tick, Context)>,
    /// The linearizable reads whose context did not cover the version that the read showed.
    uncovered: Vec<(Key, Token)>,
    /// The time at which each key's Paxos register first ended. From then on, a read that finds no version proves
    /// little.
    ended: BTreeMap<Key, Tick>,
    /// Keys that have had a version.
    written: BTreeSet<Key>,
    /// The final state of all keys, if they could be read and written at the end.
    last: Option<Vec<Read>>,
}

impl Teller {
    pub(super) async fn use_accounts(&self) {
        if self.options.has_fences()
            && self.draw(|random| random.chance(600))
            && let Some((_, token, _)) = self.read(LOCK).await
        {
            self.desk.borrow_mut().fence = token;
        }
        let mut keys: Vec<Key> = Key::of_clients(&self.options).collect();
        let (kind, count) = self.draw(|random| {
            random.shuffle(&mut keys);
            (random.below(20), random.pick(&[1, 2, 2, 2, 3, 3, 4]))
        });
        keys.truncate(count);
        let get = |key: &Key| (*key, Part::default());
        let blind = |key: &Key| (*key, Part { expect: None, update: self.blind_update(*key) });
        match kind {
            0..6 => _ = self.transact(keys.iter().map(blind).collect(), Vec::new(), None).await,
            6..9 if self.may_use_bulk() => _ = self.list_and_write(keys[0]).await,
            6..12 => _ = self.read_and_write(&keys, 600).await,
            12..15 => _ = self.transact(keys.iter().map(get).collect(), Vec::new(), None).await,
            15 | 16 => _ = self.read(keys[0]).await,
            _ => self.alone(keys[0]).await,
        }
        if self.draw(|random| random.chance(150)) {
            self.read_eventually(keys[0], Level::Quorum).await;
        }
    }

    pub(super) async fn audit_accounts(&self) {
        self.desk.borrow_mut().fence = self.books.borrow().fences.greatest();
        let keys: Vec<Key> = Key::of_clients(&self.options).collect();
        for _ in 0..TRIES {
            if let Some(last) = self.read_and_write(&keys, 1_000).await {
                return self.books.borrow_mut().accounts.last = Some(last);
            }
            self.wait(Wish::Pause(1_000_000)).await;
        }
    }

    fn workload(&self, key: Key) -> Workload {
        self.options.keys[usize::from(key.0)].workload
    }

    /// Draws a blind update of a key, if any. A key that takes eventual writes is replaced only after a read, so that
    /// the checker can tell whether an eventual write was lost.
    fn blind_update(&self, key: Key) -> Option<Update> {
        match (self.workload(key), self.draw(|random| random.below(10))) {
            (Workload::Mixed, _) | (_, 0) => None,
            (Workload::Increment, _) => Some(Update::Modify(Function::Increment(1))),
            (_, 1 | 2) => Some(Update::Write(Body::Tombstone)),
            _ => Some(Update::Write(Body::Value(self.value()))),
        }
    }

    async fn read(&self, key: Key) -> Option<Read> {
        let call = self.now();
        let (values, token, siblings) = self.get(key, Level::Linearizable).await.ok()?;
        if token.seq > 0 && !siblings.context().covers(Dot { actor: Actor::Chain(token.inc), n: token.seq }) {
            self.books.borrow_mut().accounts.uncovered.push((key, token));
        }
        let read = (key, token, values);
        self.note(call, None, Ended::Ok, vec![read.clone()], Vec::new());
        Some(read)
    }

    /// Reads a key from a node's own replica, as a gateway does. The read may find any version that the key has had
    /// since the run began.
    async fn read_locally(&self, key: Key) -> Option<Read> {
        let Ok(Reply::LastChosen(Some((token, found, _)))) = self.send(None, |_| Request::LastChosen(key.name())).await
        else {
            return self.read(key).await;
        };
        let read = (key, token, values(&found));
        self.note(Tick(0), None, Ended::Ok, vec![read.clone()], Vec::new());
        Some(read)
    }

    /// Reads `keys`, and then changes about `permille` in 1,000 of them, provided that none has changed since. Returns
    /// the reads if the transaction is committed.
    async fn read_and_write(&self, keys: &[Key], permille: u32) -> Option<Vec<Read>> {
        let (mut reads, mut parts) = (Vec::new(), Vec::new());
        for key in keys {
            let is_local = permille < 1_000 && self.options.random_of("local reads", 0).chance(250);
            let read = if is_local { self.read_locally(*key).await } else { self.read(*key).await }?;
            let update = self.draw(|random| random.chance(permille)).then(|| match self.workload(*key) {
                Workload::Increment => Update::Modify(Function::Increment(1)),
                _ => Update::Write(Body::Value(self.value())),
            });
            parts.push((*key, Part { expect: Some(Expect::Token(read.1)), update }));
            reads.push(read);
        }
        let writes = parts.iter().filter(|(_, part)| part.update.is_some()).count();
        let bulk = ((1..parts.len()).contains(&writes) && self.may_use_bulk()).then(|| {
            let only_read = parts.iter().zip(&reads).filter(|((_, part), _)| part.update.is_none());
            let reads =
                only_read.map(|((key, _), read)| (KeyName { bucket: BUCKET, key: key.name() }, read.1)).collect();
            parts.retain(|(_, part)| part.update.is_some());
            Bulk { reads, ..Bulk::default() }
        });
        self.transact(parts, reads.clone(), bulk).await.then_some(reads)
    }

    /// Reads all keys and writes one. Only a listing checks that the others have not changed.
    async fn list_and_write(&self, key: Key) -> Option<bool> {
        let part = Part { expect: None, update: Some(self.blind_update(key)?) };
        let partitions = BTreeSet::from_iter(Key::of_clients(&self.options).map(Key::partition)).into_iter().collect();
        let range = KeyRange { bucket: BUCKET, partitions, prefix: Bytes::new() };
        let Reply::List(listing) = self.send(None, |_| Request::List(range.clone())).await.ok()? else { return None };
        let mut reads = Vec::new();
        for other in Key::of_clients(&self.options).filter(|other| *other != key) {
            // A listing allows a deleted key to be deleted again. A counter never is.
            let is_checked = |(.., values): &Read| !values.is_empty() || self.workload(other) == Workload::Increment;
            reads.extend(self.read(other).await.filter(is_checked));
        }
        Some(
            self.transact(vec![(key, part)], reads, Some(Bulk { listings: vec![listing.into()], ..Bulk::default() }))
                .await,
        )
    }

    /// Runs a transaction, and returns whether it is known to be committed.
    async fn transact(&self, parts: Vec<(Key, Part)>, mut reads: Vec<Read>, bulk: Option<Bulk>) -> bool {
        let (call, id) = (self.now(), self.name());
        let guard =
            |(key, part): (Key, Part)| (key, Part { update: part.update.map(|it| self.guard(id, key, it)), ..part });
        let sent = Vec::from_iter(parts.iter().cloned().map(guard));
        let ending = if bulk.is_some() { self.commit_as(id, &sent, bulk).await } else { self.commit(id, &sent).await };
        self.note_refusal(id, &sent, &ending);
        if let Ok(Reply::Commit(CommitReply::Committed(answers))) = &ending {
            for ((key, _), answer) in parts.iter().zip(answers) {
                if let Some(KeyReply { token, siblings: Some(siblings), .. }) = answer {
                    reads.push((*key, *token, values(siblings)));
                }
            }
        }
        let updates = parts.into_iter().filter_map(|(key, part)| Some((key, part.update?))).collect();
        self.note(call, Some(id), ended(&ending), reads, updates);
        ended(&ending) == Ended::Ok
    }

    /// An operation that is no transaction.
    async fn alone(&self, key: Key) {
        let (call, update) = (self.now(), self.blind_update(key));
        let Some(update) = update else { return self.eventually(key).await };
        let op = self.name();
        let ending = self.propose(key, op, &change(self.guard(op, key, update.clone()))).await;
        self.note(call, Some(op), ended(&ending), Vec::new(), vec![(key, update)]);
    }

    async fn eventually(&self, key: Key) {
        if self.workload(key) != Workload::Mixed || self.draw(|random| random.chance(250)) {
            return self.read_eventually(key, Level::One).await;
        }
        let value = self.value();
        let op = self.desk.borrow_mut().lanes.issue_eventual(0);
        let body = Body::Value(value.clone());
        let write = self.mutation(key, op, Attempt(0)).write(Level::Quorum, body, WriteContext::Concurrent);
        let is_acknowledged = matches!(self.wait(Wish::Answer(Request::Write(write))).await, Some(Ok(_)));
        self.books.borrow_mut().accounts.eventual.push((key, value, is_acknowledged.then(|| self.now())));
    }

    async fn read_eventually(&self, key: Key, level: Level) {
        let call = self.now();
        let Ok((values, _, siblings)) = self.get(key, level).await else { return };
        let accounts = &mut self.books.borrow_mut().accounts;
        accounts.shown.extend(values.into_iter().map(|value| (key, value)));
        accounts.quorum_reads.extend(level.is_strict().then(|| (key, call, siblings.context().clone())));
    }

    fn note(&self, call: Tick, id: Option<OpId>, ended: Ended, reads: Vec<Read>, updates: Vec<(Key, Update)>) {
        let entry = Entry { teller: self.number, id, time: (call, self.now()), ended, reads, updates };
        self.books.borrow_mut().accounts.entries.push(entry);
    }
}

/// Converts a transaction's update to the equivalent change outside a transaction.
fn change(update: Update) -> Change {
    match update {
        Update::Write(body) | Update::Blind(body) => Change::Write(body),
        Update::Modify(function) => Change::Modify(function),
        Update::Fenced { fence, update } => Change::Fenced { fence, change: Box::new(change(*update)) },
    }
}

pub(super) fn ended(ending: &Ending) -> Ended {
    match ending {
        Ok(Reply::Commit(CommitReply::Aborted(_)) | Reply::Outcome(OutcomeReply::NotApplied(_)))
        | Err(Outcome::NotApplied) => Ended::Fail,
        Ok(Reply::Outcome(OutcomeReply::Unknown(_))) | Err(Outcome::Unknown) => Ended::Unknown,
        Ok(_) => Ended::Ok,
    }
}

fn access(key: Key, token: Token, value: Option<String>) -> Access {
    let version = (token.seq > 0).then(|| token.to_string().try_into().expect("a token is numbers"));
    Access { key: key.to_string(), version, value }
}

impl Accounts {
    /// Notes that a state of a key is chosen. A state without a version shows that the key's Paxos register, if it had
    /// one, has ended: the end itself may never be chosen, but be extended at once.
    pub(crate) fn chosen(&mut self, key: Key, state: &PaxosState, now: Tick) {
        if state.seq > 0 {
            self.written.insert(key);
        } else if state.is_initial() || self.written.contains(&key) {
            self.ended.entry(key).or_insert(now);
        }
    }

    /// How the operations of tellers have ended.
    pub(crate) fn endings(&self) -> impl Iterator<Item = Ended> {
        self.entries.iter().map(|entry| entry.ended)
    }

    /// Checks the transactions of the run. `is_whole` says that every key still has a majority of its replicas.
    pub(crate) fn judge(&self, census: &Census, is_whole: bool) -> Vec<Violation> {
        let mut history: Vec<Transaction> = self.entries.iter().map(|entry| self.recorded(entry, census)).collect();
        let mut violations: Vec<Violation> =
            self.entries.iter().zip(&history).filter_map(|(entry, it)| all_or_none(entry, it, is_whole)).collect();
        violations.extend(self.eventual_kept(&history));
        violations.extend(self.quorum_reads.iter().filter_map(|read| self.missed_by(read, census)));
        violations.extend(self.uncovered.iter().map(|(key, token)| {
            let words = format!("{key} was read at {token}, and a write in that context would not replace it");
            Violation::new("context-too-small", words)
        }));
        history.extend(self.eventual.iter().map(|(key, ..)| {
            let writes = vec![access(*key, Token::default(), None)];
            Transaction { process: 0, call: 0, end: None, outcome: Ended::Unknown, reads: Vec::new(), writes }
        }));
        if let Err(found) = transactions::check(&history) {
            violations.push(Violation::new(found.kind, format_args!("{}\n{}", found.words, found.drawing)));
        }
        if is_whole && self.last.is_none() {
            let words = format!("a transaction over all keys failed {TRIES} times although nothing is wrong any more");
            violations.push(Violation::new("liveness", words));
        }
        violations
    }

    /// Checks that a read at `quorum` has seen every write acknowledged before the read, unless the key may have been
    /// purged.
    fn missed_by(&self, (key, call, seen): &(Key, Tick, Context), census: &Census) -> Option<Violation> {
        let is_owed = |entry: &&Entry| {
            let writes = entry.updates.iter().any(|(of, _)| of == key);
            writes && entry.ended == Ended::Ok && entry.time.1 < *call && !self.ended.contains_key(key)
        };
        let mut owed =
            self.entries.iter().filter(is_owed).filter_map(|it| Some(census.contained(*key, &it.id?)?.token));
        let token = owed.find(|token| !seen.covers(Dot { actor: Actor::Chain(token.inc), n: token.seq }))?;
        let words = format!("{key} was acknowledged at {token}, and a read at quorum missed that at {call:?}");
        Some(Violation::new("acknowledged-write-not-seen", words))
    }

    /// Converts an entry to a transaction of the history. The Paxos registers show which versions the transaction has
    /// written, even if its client never got the answer.
    fn recorded(&self, entry: &Entry, census: &Census) -> Transaction {
        let says_something =
            |(key, token, _): &&Read| token.seq > 0 || self.ended.get(key).is_none_or(|at| *at > entry.time.1);
        let read = |(key, token, values): &Read| {
            let mut values: Vec<String> = values.iter().map(|value| text(value)).collect();
            values.sort();
            access(*key, *token, (!values.is_empty()).then(|| values.join("+")))
        };
        let mut reads: Vec<Access> = entry.reads.iter().filter(says_something).map(read).collect();
        let mut writes = Vec::new();
        for (key, update) in &entry.updates {
            let Some(applied) = entry.id.and_then(|id| census.contained(*key, &id)) else { continue };
            let value = update.values().next().or(applied.result.as_ref()).map(|value| text(value));
            if let (Update::Modify(_), Some(sum)) = (update, &value) {
                let before = sum.parse::<i64>().expect("a sum is a number") - 1;
                let token = Token { seq: applied.token.seq - 1, ..applied.token };
                reads.push(access(*key, token, (before > 0).then(|| before.to_string())));
            }
            writes.push(access(*key, applied.token, value));
        }
        let (call, end) = (entry.time.0.0, Some(entry.time.1.0));
        Transaction { process: entry.teller.into(), call, end, outcome: entry.ended, reads, writes }
    }

    /// Checks that an eventual write stays until a transaction that has read the write replaces it. Until then, all
    /// transactions that begin after the write must see it. Eventual reads must show no value that was not committed.
    fn eventual_kept(&self, history: &[Transaction]) -> Vec<Violation> {
        let committed = || self.entries.iter().zip(history).filter(|(_, it)| it.is_committed());
        let was_replaced = |key: &Key, value: &Bytes, by: Tick| {
            let writes = |entry: &Entry| entry.time.0 <= by && entry.updates.iter().any(|(of, _)| of == key);
            let mut writers = committed().filter(|(entry, _)| writes(entry));
            writers.any(|(entry, _)| entry.reads.iter().any(|(of, _, values)| of == key && values.contains(value)))
        };
        let lost = self.eventual.iter().filter(|(key, value, acknowledged)| {
            acknowledged.is_some() && self.last.is_some() && !was_replaced(key, value, Tick(u64::MAX))
        });
        let missed = self.eventual.iter().filter_map(|(key, value, acknowledged)| {
            let is_later =
                |entry: &&Entry| entry.ended == Ended::Ok && acknowledged.is_some_and(|at| at < entry.time.0);
            let lacks = |entry: &Entry| entry.reads.iter().any(|(of, _, values)| of == key && !values.contains(value));
            let misses = |entry: &&Entry| lacks(entry) && !was_replaced(key, value, entry.time.1);
            let Entry { teller, time: (call, _), .. } = self.entries.iter().filter(is_later).find(misses)?;
            let words =
                format!("{} was written to {key} at quorum, and teller {teller} missed it at {call:?}", text(value));
            Some(Violation::new("eventual-write-lost", words))
        });
        let is_written = |(key, value): &&(Key, Bytes)| {
            let is_it = |write: &Access| write.key == key.to_string() && write.value == Some(text(value));
            self.eventual.iter().any(|(_, other, _)| other == value)
                || history.iter().flat_map(|it| &it.writes).any(is_it)
        };
        let undecided = self.shown.iter().filter(|shown| !is_written(shown)).map(|(key, value)| {
            Violation::new("uncommitted-value-shown", format_args!("{key} has shown {}", text(value)))
        });
        let lost = lost.map(|(key, value, _)| {
            let words = format!("{} was written to {key} at quorum, and is gone unread", text(value));
            Violation::new("eventual-write-lost", words)
        });
        lost.chain(missed).chain(undecided).collect()
    }
}

fn all_or_none(entry: &Entry, recorded: &Transaction, is_whole: bool) -> Option<Violation> {
    let (applied, all) = (recorded.writes.len(), entry.updates.len());
    let is_right = match entry.ended {
        Ended::Fail => applied == 0,
        Ended::Ok => applied == all || !is_whole,
        Ended::Unknown => applied == 0 || applied == all || !is_whole,
    };
    let id = ShortId(entry.id.filter(|_| !is_right)?);
    let words = format!("{id} has changed {applied} of its {all} keys, and its teller knows: {:?}", entry.ended);
    Some(Violation::new("not-atomic", words))
}
