//! The workload of collections and counters. Each key keeps its type, and has few fields, so that changes collide.

mod judge;
mod query;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::future::LocalBoxFuture;
use quorate_checker::history::Outcome as Ended;
use quorate_protocol::api::collection::{Command, Counter, End, Kind};
use quorate_protocol::api::message::{Edit, WriteContext, WriteRequest};
use quorate_protocol::paxos::{Expect, Function, Token};
use quorate_protocol::transaction::bulk::Bulk;
use quorate_protocol::transaction::votes::{Part, Update};
use quorate_protocol::version::sealed::SealedContext;
use quorate_protocol::{Body, Context, Dot, Level, OpId, Siblings, Tick};
use quorate_ring::NodeId;

use self::query::Queried;
use super::accounts::ended;
use super::{Teller, Wish};
use crate::call::{Reply, Request};
use crate::driver::{MintRecord, WALL_BEGIN_MS};
use crate::message::Key;
use crate::random::Random;

/// How often the last look may fail in a healthy cluster.
const TRIES: usize = 6;

/// Most names of a long collection.
const NAMES: u64 = 30;

/// The operation that a client asks for.
#[derive(Clone, Debug)]
enum Does {
    Command(Command),
    /// A put or delete of the key.
    Write(Body),
}

/// An operation that a script makes a transaction client run at `one`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Scripted {
    Command(Command),
    Delete,
    ReadAndDelete,
}

#[derive(Debug)]
struct Asked {
    key: Key,
    op: OpId,
    level: Level,
    does: Does,
    time: (Tick, Tick),
    ended: Ended,
    /// The dot under which the operation was acknowledged, at a level below `linearizable`.
    dot: Option<Dot>,
    /// The upgrade may not have been finalised. Until then a quorum may miss a linearizable write.
    may_be_old: bool,
}

/// The observer that has seen a state of a key.
#[derive(Clone, Copy, Debug)]
enum Seer {
    Replica(NodeId),
    /// A read at this level, which began then.
    Read(Level, Tick),
    /// The last read, once all was healed.
    Audit,
}

#[derive(Debug)]
struct Sighting {
    key: Key,
    by: Seer,
    at: Tick,
    held: Siblings,
}

/// The record of the transaction clients' operations on collections, and of their outcomes.
#[derive(Debug, Default)]
pub(crate) struct Typed {
    asked: Vec<Asked>,
    sightings: Vec<Sighting>,
    queried: Vec<Queried>,
    pub(crate) minted: Vec<MintRecord>,
    /// The purges of deleted keys' records, each with its time and the purged dots.
    pub(crate) purged: Vec<(Tick, Context)>,
    /// Keys that could not be read at last.
    unread: Vec<Key>,
    /// The context that the last write of each key has returned.
    contexts: BTreeMap<Key, SealedContext>,
}

impl Typed {
    pub(crate) fn held(&mut self, node: NodeId, key: Key, held: Siblings, at: Tick) {
        self.sightings.push(Sighting { key, by: Seer::Replica(node), at, held });
    }

    pub(crate) fn endings(&self) -> impl Iterator<Item = Ended> {
        self.asked.iter().map(|asked| asked.ended)
    }
}

impl Teller {
    pub(super) async fn use_types(&self) {
        let key = Key(self.draw(|random| random.below(self.options.keys.len() as u64)) as u8);
        let mut of_key = self.options.random_of("type", key.0.into());
        let kinds =
            [None, None, Some(Kind::Hash), Some(Kind::Hash), Some(Kind::Set), Some(Kind::SortedSet), Some(Kind::List)];
        let is_long = self.options.traffic.has_long_collections(self.options.seed);
        let kind = if is_long { Some(of_key.pick(&Kind::ALL)) } else { of_key.pick(&kinds) };
        let levels = &self.options.keys[usize::from(key.0)].levels;
        let (weak, linearizable) = (of_key.pick(&[0, 500, 1_000]), of_key.pick(&[0, 100, 400]));
        let expires = self.options.traffic.expires_collections(self.options.seed);
        // Counts in pages race with deletes there.
        let counts = is_long && !expires && kind == Some(Kind::Hash) && of_key.chance(500);
        // In a key that repeats, the same pages of the score index come and go.
        let repeats = !expires && kind == Some(Kind::SortedSet) && of_key.chance(400);
        // Deletes have the contexts of answers there. Sets have no counts, of which a context could cover a part.
        let reuses_contexts = is_long && !expires && kind == Some(Kind::Set) && of_key.chance(600);
        let (kind, weak, linearizable) = match self.options.traffic.only_counts(self.options.seed) {
            true => (None, 1_000, 0),
            false if counts => (kind, 1_000, 0),
            false if reuses_contexts => (kind, weak.max(800), linearizable / 8),
            false if expires => (kind, weak, linearizable.max(100)),
            false => (kind, weak, linearizable),
        };
        let level = |levels: &[Level]| {
            self.draw(|random| match (random.chance(linearizable), random.chance(weak)) {
                (true, _) => Level::Linearizable,
                (_, true) => Level::One,
                _ => random.pick(levels),
            })
        };
        if reuses_contexts && self.draw(|random| random.chance(400)) {
            return self.delete_seen(key, level(&levels.writes)).await;
        }
        if self.draw(|random| random.chance(200)) {
            let level = level(&levels.reads);
            self.look(key, level, Seer::Read(level, self.now())).await;
            return;
        }
        let long = kind.filter(|_| is_long);
        if let Some(kind) = long
            && self.draw(|random| random.chance(120))
        {
            return self.query(key, kind, level(&levels.reads)).await;
        }
        // No other client writes this number, and no sum of counts comes near it.
        let (teller, count) = (u64::from(self.number), self.books.borrow().left);
        let value = (u64::from(count) * 10 + teller) * 1_000_000;
        let (now_ms, names) = (WALL_BEGIN_MS + self.now().0 / 1_000, of_key.pick(&[4, 12, NAMES]));
        let does = self.draw(|random| match long {
            Some(_) if expires && random.chance(150) => {
                Does::Command(Command::Expire(random.chance(800).then(|| now_ms + random.below(1_500))))
            }
            Some(_) if counts && random.chance(150) => Does::Write(Body::Tombstone),
            Some(_) if counts && random.chance(500) => Does::Command(Command::Add(Counter::Field("n".into()), 1)),
            Some(kind) if repeats => Does::Command(drawn_long(random, kind, 7, 0)),
            Some(kind) if random.chance(600) => Does::Command(drawn_long(random, kind, names, value)),
            _ => drawn(random, kind, value.to_string().into()),
        });
        let merges = !matches!(&does, Does::Command(command) if !command.merges());
        self.change(key, if merges { level(&levels.writes) } else { Level::Linearizable }, does, WriteContext::Blind)
            .await;
    }

    pub(crate) fn perform(self, key: Key, edit: Scripted) -> LocalBoxFuture<'static, ()> {
        Box::pin(async move {
            let (does, seen) = match edit {
                Scripted::Command(command) => (Does::Command(command), None),
                Scripted::Delete => (Does::Write(Body::Tombstone), None),
                Scripted::ReadAndDelete => (Does::Write(Body::Tombstone), self.context_at_one(key).await),
            };
            self.change(key, Level::One, does, seen.map_or(WriteContext::Blind, WriteContext::Seen)).await;
        })
    }

    async fn context_at_one(&self, key: Key) -> Option<SealedContext> {
        let request = |_| Request::read(key, Level::One, None, self.options.client.deadline_micros);
        if let Ok(Reply::Read(read, _)) = self.send(None, request).await { Some(read.context) } else { None }
    }

    /// Deletes with the context of the last write, or with that of a replica that has missed a command.
    async fn delete_seen(&self, key: Key, level: Level) {
        let mut seen = self.books.borrow().types.contexts.get(&key).cloned();
        if self.draw(|random| random.chance(750)) {
            seen = self.context_at_one(key).await.filter(SealedContext::is_partial);
        }
        if let Some(seen) = seen.filter(|_| level != Level::Linearizable) {
            self.change(key, level, Does::Write(Body::Tombstone), WriteContext::Seen(seen)).await;
        }
    }

    async fn change(&self, key: Key, level: Level, does: Does, seen: WriteContext) {
        let (op, call) = (self.name(), self.now());
        let write = |attempt, body| self.mutation(key, op, attempt).write(level, body, seen.clone());
        let request = |attempt| match does.clone() {
            Does::Write(body) => Request::Write(write(attempt, body)),
            Does::Command(command) => {
                let edit = Edit { command, age_ms: self.now().since(call) / 1_000 };
                Request::Write(WriteRequest { edit: Some(Box::new(edit)), ..write(attempt, Body::Tombstone) })
            }
        };
        let (traffic, seed) = (self.options.traffic, self.options.seed);
        let may_commit = level == Level::Linearizable && traffic.has_long_collections(seed);
        let ending = match &does {
            Does::Command(command) if may_commit && self.draw(|random| random.chance(200)) => {
                let bulk = self.may_use_bulk().then(Bulk::default);
                let commands = if bulk.is_some() { by_entry(command) } else { vec![command.clone()] };
                let update = Update::Modify(Function::Edit(commands));
                let token = if bulk.is_some() { self.old_token(key).await } else { None };
                let own = Part { expect: token.map(Expect::Token), update: Some(update) };
                let part = |other| (other, if other == key { own.clone() } else { Part::default() });
                self.commit_as(op, &Vec::from_iter(Key::of_clients(&self.options).map(part)), bulk).await
            }
            _ => self.send(Some(op), request).await,
        };
        let written = if let Ok(Reply::Write(written)) = &ending { Some(written) } else { None };
        self.books.borrow_mut().types.contexts.extend(written.map(|it| (key, it.context.clone())));
        let dot = written.and_then(|it| it.dot);
        let (time, ended, may_be_old) = ((call, self.now()), ended(&ending), traffic.has_upgrade(seed));
        self.books.borrow_mut().types.asked.push(Asked { key, op, level, does, time, ended, dot, may_be_old });
    }

    /// Returns, in some of the calls, the token of a version that may have expired since it was read.
    async fn old_token(&self, key: Key) -> Option<Token> {
        let pause = self.draw(|random| random.chance(400).then(|| random.below(800_000)))?;
        let (_, token, _) = self.get(key, Level::Linearizable).await.ok()?;
        self.wait(Wish::Pause(pause)).await;
        Some(token)
    }

    async fn look(&self, key: Key, level: Level, by: Seer) -> bool {
        let Ok((.., held)) = self.get(key, level).await else { return false };
        self.books.borrow_mut().types.sightings.push(Sighting { key, by, at: self.now(), held });
        true
    }

    pub(super) async fn audit_types(&self) {
        'keys: for key in Key::of_clients(&self.options) {
            for _ in 0..TRIES {
                if self.look(key, Level::Linearizable, Seer::Audit).await {
                    continue 'keys;
                }
                self.wait(Wish::Pause(1_000_000)).await;
            }
            self.books.borrow_mut().types.unread.push(key);
        }
    }
}

/// The latest time that a node may go by at a tick, in milliseconds since 1970. Clocks drift a little.
fn latest_ms(at: Tick) -> u64 {
    WALL_BEGIN_MS + at.0 / 1_000 + 50
}

/// Commands with the same effect, which a bulk transaction stages one by one.
fn by_entry(command: &Command) -> Vec<Command> {
    match command.clone() {
        Command::Push(end, values) => values.into_iter().map(|value| Command::Push(end, vec![value])).collect(),
        Command::Put { kind, words, only, counts_changed } => words
            .chunks(kind.width())
            .map(|entry| Command::Put { kind, words: entry.to_vec(), only, counts_changed })
            .collect(),
        other => vec![other],
    }
}

/// Returns a random one of the first `names` member names.
fn name(random: &mut Random, names: u64) -> Bytes {
    format!("m{}", random.below(names)).into()
}

/// Draws a command that changes several entries.
fn drawn_long(random: &mut Random, kind: Kind, names: u64, value: u64) -> Command {
    let (count, end) = (random.between(1, names / 5 + 1), random.pick(&[End::Front, End::Back]));
    let names = BTreeSet::from_iter((0..count).map(|_| name(random, names))).into_iter();
    let values = (value..).map(|value| Bytes::from(value.to_string()));
    match (kind, random.below(100)) {
        (Kind::List, 18..25) => {
            // Each pair of indexes names an end of the list, so the command removes something, as the trims do.
            let indexes = random.pick(&[["0", "2"], ["-1", "1"], ["5", "0"], ["-3", "-1"], ["0", "-1"]]);
            Command::Remove { kind, names: indexes.map(Bytes::from).into() }
        }
        (Kind::List, 0..18) => {
            // Each trim removes something. The checker could not tell a trim that removes nothing from the change
            // before it.
            let (first, last) = random.pick(&[(1, -1), (0, -2), (2, -3), (1, 6), (-9, -2)]);
            Command::Trim(first, last)
        }
        (Kind::List, 25..30) => Command::Pop { kind, end, count, seed: 0 },
        (Kind::List, _) => Command::Push(end, values.take(count.min(4) as usize).collect()),
        (Kind::Set | Kind::SortedSet, 0..5) => Command::Pop { kind, end, count, seed: value },
        (Kind::Hash, 0..15) => Command::Add(Counter::Field("n".into()), random.between(1, 999).cast_signed()),
        (_, 0..35) => Command::Remove { kind, names: names.collect() },
        (Kind::Set, _) => Command::put(kind, names.collect()),
        _ => Command::put(kind, names.zip(values).flat_map(<[Bytes; 2]>::from).collect()),
    }
}

/// A change of a key that is a collection of this kind, or a counter.
fn drawn(random: &mut Random, kind: Option<Kind>, value: Bytes) -> Does {
    let (by, share) = (random.between(1, 999).cast_signed() * random.pick(&[1, -1]), random.below(100));
    let names = random.pick(&[&["a"][..], &["a"], &["b"], &["c"], &["a", "b"], &["b", "c"]]);
    let names: Vec<Bytes> = names.iter().map(|name| Bytes::from(*name)).collect();
    let end = random.pick(&[End::Front, End::Back]);
    Does::Command(match (kind, share) {
        (None, 0..12) => return Does::Write(Body::Value(value)),
        (None, 12..30) | (_, 0..7) => return Does::Write(Body::Tombstone),
        (None, _) => Command::Add(Counter::Value, by),
        (Some(kind @ Kind::List), 7..35) => Command::Pop { kind, end, count: 1, seed: 0 },
        (Some(Kind::List), _) => Command::Push(end, vec![value]),
        // Only the field `n` is counted. `n` is never put: a put may be retried, and the effect of that on a count is
        // undefined.
        (Some(Kind::Hash), 7..22) => Command::Add(Counter::Field("n".into()), by),
        (Some(Kind::SortedSet), 7..22) => Command::Add(Counter::Score("n".into()), by),
        (Some(kind), 22..30) => Command::Remove { kind, names: vec!["n".into(), names[0].clone()] },
        (Some(kind), 30..55) => Command::Remove { kind, names },
        (Some(kind @ Kind::Set), _) => Command::put(kind, names),
        (Some(kind), _) => Command::put(kind, names.into_iter().flat_map(|name| [name, value.clone()]).collect()),
    })
}
