//! The workload of a run with a log, and the checks of its results.
//!
//! The first key is the log's tail. The second key is the position of a consumer. To the third key the consumer appends
//! the position of each entry that it processes. The other keys are chunks.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_checker::history::Outcome as Ended;
use quorate_protocol::api::message::{ChangeReply, Changed, CommitReply};
use quorate_protocol::paxos::{Change, Function};
use quorate_protocol::transaction::log;
use quorate_protocol::transaction::log::{LogChange, Page, Unreadable};
use quorate_protocol::transaction::votes::{Part, Update};
use quorate_protocol::{Level, Outcome, Tick};

use super::{Teller, Wish, text};
use crate::call::Reply;
use crate::judge::Violation;
use crate::message::{CHUNK_ENTRIES, FIRST_CHUNK, Key};

pub(super) const TAIL: Key = Key(0);
pub(super) const POSITION: Key = Key(1);
pub(super) const EFFECTS: Key = Key(2);

/// How often the last look may fail in a healthy cluster.
const TRIES: usize = 6;

#[derive(Debug)]
struct Push {
    entry: Bytes,
    time: (Tick, Tick),
    ended: Ended,
    position: Option<u64>,
}

/// The record of the transaction clients' operations on the log.
#[derive(Debug, Default)]
pub(crate) struct Logged {
    /// The number of entries that were sent.
    sent: u64,
    pushes: Vec<Push>,
    /// The entries that reads have shown, each with its position.
    shown: Vec<(u64, Bytes)>,
    /// The highest position before which somebody has asked to trim.
    trimmed: u64,
    violations: Vec<Violation>,
    /// The end of the log, if the whole log was read at the end of the run.
    end: Option<u64>,
}

fn number(bytes: &[u8]) -> u64 {
    text(bytes).parse().expect("it is a position")
}

impl Teller {
    pub(super) async fn use_log(&self) {
        let sent = self.books.borrow().log.sent;
        let has_room = sent < CHUNK_ENTRIES * (self.options.keys.len() as u64).saturating_sub(FIRST_CHUNK.into());
        let levels = [Level::One, Level::Quorum, Level::Linearizable];
        let (from, level) = self.draw(|random| (random.below(sent + 1), random.pick(&levels)));
        match self.draw(|random| random.below(20)) {
            _ if self.options.keys.len() <= usize::from(FIRST_CHUNK) => {}
            0..9 if has_room => self.push().await,
            0..14 => _ = self.read_log(from, level).await,
            14..19 => _ = self.consume().await,
            _ => self.trim().await,
        }
    }

    async fn change_log(&self, change: LogChange) -> Result<Option<u64>, Outcome> {
        match self.propose(TAIL, self.name(), &Change::Modify(Function::Log(change))).await? {
            Reply::Change(ChangeReply { changed: Changed::Applied { result }, .. }) => {
                Ok(result.as_deref().map(number))
            }
            reply => unreachable!("{reply:?} answers no change"),
        }
    }

    /// Pushes an entry to the log, by itself or in a transaction.
    async fn push(&self) {
        let (call, entry) = (self.now(), self.value());
        self.books.borrow_mut().log.sent += 1;
        let push = LogChange::Push(vec![entry.clone()]);
        let pushed = if self.draw(|random| random.chance(750)) {
            self.change_log(push).await
        } else {
            let part = Part { expect: None, update: Some(Update::Modify(Function::Log(push))) };
            match self.commit(self.name(), &[(TAIL, part), (EFFECTS, Part::default())]).await {
                Ok(Reply::Commit(CommitReply::Committed(keys))) => {
                    Ok(keys[0].as_ref().and_then(|key| key.result.as_deref().map(number)))
                }
                Ok(Reply::Commit(CommitReply::Aborted(_))) => Err(Outcome::NotApplied),
                Ok(_) => Err(Outcome::Unknown),
                Err(outcome) => Err(outcome),
            }
        };
        let ended = match pushed {
            Ok(_) => Ended::Ok,
            Err(Outcome::NotApplied) => Ended::Fail,
            Err(Outcome::Unknown) => Ended::Unknown,
        };
        let push = Push { entry, time: (call, self.now()), ended, position: pushed.ok().flatten() };
        self.books.borrow_mut().log.pushes.push(push);
    }

    async fn read_log(&self, from: u64, level: Level) -> Option<Result<Page, Unreadable>> {
        let get = |key: Bytes, level| async move { self.get(Key::named(&key), level).await.map(|(values, ..)| values) };
        let last_pushed = self.books.borrow().log.pushes.iter().filter_map(|push| push.position).max();
        let read = log::read(get, &TAIL.name(), (from, level), self.options.core).await.ok()?;
        let logged = &mut self.books.borrow_mut().log;
        match &read {
            Ok(page) if level.is_strict() && Some(page.end) <= last_pushed => {
                let words = format!("entry {} was pushed, and a later read at {level} ends before it", page.end);
                logged.violations.push(Violation::new("acknowledged-write-not-seen", words));
            }
            Ok(page) => logged.shown.extend((from..).zip(page.entries.clone())),
            Err(Unreadable::Trimmed { first }) if *first <= logged.trimmed => {}
            Err(why) => logged.violations.push(Violation::new("log-has-a-gap", format_args!("from {from} on: {why}"))),
        }
        Some(read)
    }

    async fn consume(&self) -> Option<()> {
        let (position, token, _) = self.get(POSITION, Level::Linearizable).await.ok()?;
        let position = position.first().map_or(0, |position| number(position));
        self.read_log(position, Level::One).await?.ok()?.entries.first()?;
        let effect = Update::Modify(Function::Append(format!("{position} ").into()));
        let moved = log::consumed(token, position + 1, self.options.core);
        let parts = [(POSITION, moved), (EFFECTS, Part { expect: None, update: Some(effect) })];
        let committed = self.commit(self.name(), &parts).await;
        matches!(committed, Ok(Reply::Commit(CommitReply::Committed(_)))).then_some(())
    }

    /// Trims the entries that the consumer has processed from the log.
    async fn trim(&self) {
        let Ok((position, ..)) = self.get(POSITION, Level::One).await else { return };
        let before = position.first().map_or(0, |position| number(position));
        let trimmed = self.books.borrow().log.trimmed.max(before);
        self.books.borrow_mut().log.trimmed = trimmed;
        let _ = self.change_log(LogChange::Trim(before)).await;
    }

    pub(super) async fn audit_log(&self) {
        for _ in 0..TRIES {
            let has_log = self.options.keys.len() > usize::from(FIRST_CHUNK);
            if let Some(end) = if has_log { self.look_at_all().await } else { Some(0) } {
                return self.books.borrow_mut().log.end = Some(end);
            }
            self.wait(Wish::Pause(1_000_000)).await;
        }
    }

    async fn look_at_all(&self) -> Option<u64> {
        let mut from = 0;
        let end = loop {
            match self.read_log(from, Level::Linearizable).await? {
                Ok(page) if page.entries.is_empty() => break page.end,
                Ok(page) => from += page.entries.len() as u64,
                Err(Unreadable::Trimmed { first }) => from = first,
                Err(_) => from += 1,
            }
        };
        let shown = async |key| Some(self.get(key, Level::Linearizable).await.ok()?.0.pop().unwrap_or_default());
        let (position, effects) = (shown(POSITION).await?, text(&shown(EFFECTS).await?));
        let position = if position.is_empty() { 0 } else { number(&position) };
        if !effects.split_whitespace().map(str::to_owned).eq((0..position).map(|at| at.to_string())) {
            let words = format!("the consumer is at {position}, and has processed {effects}");
            self.books.borrow_mut().log.violations.push(Violation::new("not-consumed-once", words));
        }
        Some(end)
    }
}

impl Logged {
    /// How the pushes have ended.
    pub(crate) fn endings(&self) -> impl Iterator<Item = Ended> {
        self.pushes.iter().map(|push| push.ended)
    }

    /// Checks the log's pushes and reads. `is_whole` says that every key still has a majority of its replicas.
    pub(crate) fn judge(&self, is_whole: bool) -> Vec<Violation> {
        let mut violations = self.violations.clone();
        let mut blame = |kind, words: String| violations.push(Violation::new(kind, words));
        let placed = || self.pushes.iter().filter_map(|push| Some((push.position?, push)));
        let (mut entries, mut positions) = (BTreeMap::new(), BTreeMap::new());
        for (at, entry) in
            placed().map(|(at, push)| (at, &push.entry)).chain(self.shown.iter().map(|(at, it)| (*at, it)))
        {
            let (other, elsewhere) = (*entries.entry(at).or_insert(entry), *positions.entry(entry).or_insert(at));
            if other != entry || elsewhere != at {
                blame("logs-differ", format!("{} is at {at} and {elsewhere}; at {at} is {}", text(entry), text(other)));
            }
        }
        for push in self.pushes.iter().filter(|push| push.ended == Ended::Fail && positions.contains_key(&push.entry)) {
            blame("logs-differ", format!("{} is in the log, and its push was not applied", text(&push.entry)));
        }
        for (at, push) in placed() {
            if let Some((earlier, _)) = placed().find(|(other, later)| push.time.1 < later.time.0 && *other < at) {
                blame("log-out-of-order", format!("{earlier} was given out after {at}"));
            }
            if self.end.is_some_and(|end| end <= at) {
                blame("log-has-a-gap", format!("the log ends before {at}"));
            }
        }
        if is_whole && self.end.is_none() {
            blame("liveness", format!("the log could not be read in {TRIES} tries although nothing is wrong any more"));
        }
        violations
    }
}
