//! Backups beside transactions or a log: the first teller reads cluster snapshots, and checks that each is of one
//! instant.
//!
//! Without a log, each operation appends a unique word to some keys. So a snapshot shows which operations it contains.
//! With tiny pages the keys are lists, and are read in pieces too.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::ready;

use bytes::Bytes;
use quorate_checker::history::Outcome as Ended;
use quorate_protocol::api::collection::{Command, End, Kind, Outline};
use quorate_protocol::api::snapshot::{Query, Selection, SnapshotId, SnapshotReply, SnapshotRequest, Sums};
use quorate_protocol::paxos::{Expect, Function};
use quorate_protocol::transaction::bulk::Bulk;
use quorate_protocol::transaction::log::{self, Unreadable};
use quorate_protocol::transaction::votes::{Part, Update};
use quorate_protocol::{Body, Level, Tick};
use quorate_ring::NodeId;

use super::log::{EFFECTS, POSITION, TAIL};
use super::{Teller, Wish, accounts, text};
use crate::call::{Reply, Request};
use crate::judge::Violation;
use crate::message::Key;
use crate::options::Traffic;

/// How often the last backup may fail in a healthy cluster. Some of the nodes that the backup tries may be gone.
const TRIES: usize = 60;

type Values = BTreeMap<Key, Vec<Bytes>>;

/// One transaction that appends a word to several keys.
#[derive(Debug)]
struct Append {
    word: String,
    keys: Vec<Key>,
    time: (Tick, Tick),
    ended: Ended,
}

/// The backups of a run, and the transactions beside them.
#[derive(Debug, Default)]
pub(crate) struct Backups {
    appends: Vec<Append>,
    /// The backups that were made, each with the tick at which it began.
    made: Vec<(Tick, Values)>,
    /// The values that a later backup assumes for a key with a given fingerprint.
    by_print: BTreeMap<u64, Vec<Bytes>>,
    violations: Vec<Violation>,
    has_last: bool,
}

impl Teller {
    pub(super) async fn append(&self) {
        let mut keys: Vec<Key> = Key::of_clients(&self.options).collect();
        self.draw(|random| random.shuffle(&mut keys));
        keys.truncate(self.draw(|random| random.pick(&[1, 1, 2, 2, 3])));
        let (call, word) = (self.now(), format!("<{}>", text(&self.value())));
        let function = if self.options.core.awkward.tiny_pages {
            Function::Edit(vec![Command::Push(End::Back, vec![word.clone().into()])])
        } else {
            Function::Append(word.clone().into())
        };
        let part = Part { expect: None, update: Some(Update::Modify(function)) };
        let mut parts: Vec<_> = keys.iter().map(|key| (*key, part.clone())).collect();
        let mut bulk = self.may_use_bulk().then(Bulk::default);
        if let Some(bulk) = bulk.as_mut().filter(|_| self.options.core.awkward.tiny_pages)
            && let Ok(Reply::LastChosen(Some((token, _, source)))) =
                self.send(None, |_| Request::LastChosen(keys[0].name())).await
        {
            // The list first becomes a copy of itself.
            parts[0].1.expect = Some(Expect::Token(token));
            bulk.copies.push((source.key.clone(), source));
        }
        let ended = accounts::ended(&self.commit_as(self.name(), &parts, bulk).await);
        self.books.borrow_mut().backups.appends.push(Append { word, keys, time: (call, self.now()), ended });
    }

    pub(super) async fn audit_backups(&self) {
        for _ in 0..TRIES {
            if self.back_up().await.is_some() {
                return self.books.borrow_mut().backups.has_last = true;
            }
        }
    }

    /// Makes a backup through any node.
    pub(super) async fn back_up(&self) -> Option<()> {
        let (via, id) = self.draw(|it| (it.between(1, self.options.nodes.into()), SnapshotId(it.below(1 << 62))));
        self.desk.borrow_mut().via = Some(NodeId(via));
        let (began, values) = (self.now(), self.read_snapshot(id).await);
        // Some clients die, and leave their snapshot behind.
        if values.is_some() && self.draw(|random| random.chance(800)) {
            self.call(id, SnapshotRequest::End).await;
        }
        self.desk.borrow_mut().via = None;
        let values = values?;
        if self.options.traffic == Traffic::Log {
            self.check_log(&values).await;
        }
        self.books.borrow_mut().backups.made.push((began, values));
        Some(())
    }

    async fn call(&self, id: SnapshotId, request: SnapshotRequest) -> Option<SnapshotReply> {
        let reply = self.wait(Wish::Answer(Request::Snapshot(id, request))).await?.ok()?;
        if let Reply::Snapshot(reply) = reply { Some(reply) } else { unreachable!("{reply:?} answers another call") }
    }

    async fn read_part(&self, id: SnapshotId, key: Key, query: Query) -> Option<SnapshotReply> {
        let read = |_| Request::Snapshot(id, SnapshotRequest::Read(key.stored().part(), query.clone()));
        if let Reply::Snapshot(reply) = self.send(None, read).await.ok()? { Some(reply) } else { None }
    }

    async fn read_snapshot(&self, id: SnapshotId) -> Option<Values> {
        let (level, hold_micros) = self.draw(|random| {
            (if random.chance(100) { Level::All } else { Level::Quorum }, random.pick(&[20_000, 250_000, 1_000_000]))
        });
        self.call(id, SnapshotRequest::Begin { level, hold_micros }).await?;
        let mut all = Values::new();
        for key in Key::of_clients(&self.options) {
            let page = self.read_part(id, key, Query::Page(Selection::After(None))).await?;
            let SnapshotReply::Page(mut page) = page else { unreachable!("{page:?} is no page") };
            let (print, bodies) = page.keys.pop().map(|it| (it.print, it.content)).unwrap_or_default();
            let values: Vec<Bytes> = match &bodies[..] {
                [list]
                    if Outline::is(list.media_type())
                        || (Kind::of(list.media_type()).is_some() && id.0.is_multiple_of(2)) =>
                {
                    vec![self.read_list(id, key).await?]
                }
                _ => bodies.iter().filter_map(Body::value).cloned().collect(),
            };
            // A part has one key, so the sum of its leaf is the fingerprint that a later backup compares.
            let sum = match self.read_part(id, key, Query::Sums(None)).await? {
                SnapshotReply::Sums(Sums::Leaves(leaves)) => leaves.first().and_then(|(_, sum)| *sum),
                _ => None,
            };
            let backups = &mut self.books.borrow_mut().backups;
            let is_stale = sum.and_then(|sum| backups.by_print.get(&sum)).is_some_and(|kept| *kept != values);
            if is_stale || sum.zip(print).is_some_and(|(sum, print)| sum != print) {
                let words = format!("the Merkle tree of a snapshot does not stand for its values of {key}");
                backups.violations.push(Violation::new("backup-misses-change", words));
            }
            backups.by_print.extend(print.map(|print| (print, values.clone())));
            all.insert(key, values);
        }
        Some(all)
    }

    /// Reads the value of a list from a snapshot, piece by piece.
    async fn read_list(&self, id: SnapshotId, key: Key) -> Option<Bytes> {
        let (mut value, mut next) = (Vec::new(), Some(None));
        while let Some(after) = next {
            let pieces = Selection::Pieces { key: key.name(), kind: Kind::List, after };
            let SnapshotReply::Page(page) = self.read_part(id, key, Query::Page(pieces)).await? else { return None };
            next = page.keys.last().filter(|_| page.more).map(|last| Some(last.key.clone()));
            value.extend(page.keys.iter().flat_map(|piece| &piece.content).filter_map(Body::value).flatten());
        }
        Some(value.into())
    }

    /// Checks that the log in a backup can be read to its end, and that the consumer's position fits the log and the
    /// effects.
    async fn check_log(&self, values: &Values) {
        let get =
            |key: Bytes, _| ready(Ok::<_, Infallible>(values.get(&Key::named(&key)).cloned().unwrap_or_default()));
        let (position, effects) = (joined(values, POSITION).parse().unwrap_or(0), joined(values, EFFECTS));
        let fits = effects.split_whitespace().map(str::to_owned).eq((0..position).map(|at: u64| at.to_string()));
        let mut from = 0;
        let words = loop {
            let Ok(read) = log::read(get, &TAIL.name(), (from, Level::One), self.options.core).await;
            match read {
                Ok(page) if !page.entries.is_empty() => from += page.entries.len() as u64,
                Ok(page) if fits && position <= page.end => return,
                Ok(page) => {
                    break format!("the log ends at {}, its consumer is at {position} after {effects}", page.end);
                }
                Err(Unreadable::Trimmed { first }) if first <= position => from = first,
                Err(why) => break why.to_string(),
            }
        };
        let violation = Violation::new("backup-torn", format_args!("in a backup {words}"));
        self.books.borrow_mut().backups.violations.push(violation);
    }
}

fn joined(values: &Values, key: Key) -> String {
    values.get(&key).into_iter().flatten().map(|value| text(value)).collect()
}

impl Backups {
    /// How the transactions have ended, and one success for each backup.
    pub(crate) fn endings(&self) -> impl Iterator<Item = Ended> {
        self.appends.iter().map(|append| append.ended).chain(self.made.iter().map(|_| Ended::Ok))
    }

    /// Checks the backups of the run. `is_whole` says that every key still has a majority of its replicas.
    pub(crate) fn judge(&self, is_whole: bool) -> Vec<Violation> {
        let stuck = (is_whole && !self.has_last).then(|| {
            Violation::new("liveness", format_args!("{TRIES} backups failed although nothing is wrong any more"))
        });
        let torn = self.made.iter().filter_map(|(began, values)| self.torn(*began, values));
        self.violations.iter().cloned().chain(torn).chain(stuck).collect()
    }

    fn torn(&self, began: Tick, values: &Values) -> Option<Violation> {
        let count = |it: &Append| it.keys.iter().map(|key| joined(values, *key).matches(&it.word).count()).sum();
        let counted: Vec<(&Append, usize)> = self.appends.iter().map(|it| (it, count(it))).collect();
        // The instant is not before the call of any transaction that the backup has.
        let earliest = counted.iter().filter(|(_, count)| *count > 0).map(|(it, _)| it.time.0).fold(began, Tick::max);
        counted.into_iter().find_map(|(Append { word, keys, time, ended }, count)| {
            let wrong = match ended {
                _ if count != 0 && count != keys.len() => "a part of",
                Ended::Ok if count == 0 && time.1 <= earliest => "nothing of the earlier",
                Ended::Fail if count > 0 && time.1 <= earliest => "the aborted",
                _ => return None,
            };
            Some(Violation::new("backup-torn", format_args!("the backup of {began:?} has {wrong} transaction {word}")))
        })
    }
}
