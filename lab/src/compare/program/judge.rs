//! Judges the [recording](quorate_protocol::api::recording) of a program's run, for each group of keys.
//!
//! - A read is *stale* if it lacks a write that was acknowledged before the read began. A read that finds no value
//!   after a delete or an expiry is fresh: it has the right answer. The reads of the Redis gateway for a command such
//!   as `BLPOP` count too, because they decide its result.
//! - A linearizable change is *exposed* if it depends on the key's state, and follows a write that one replica has
//!   acknowledged. The worst case then chooses a majority without that replica, so the change misses the write.
//! - A scan counts as one read of each group whose written keys it covers.
//! - A write is *risky* if it overwrites a key without a condition, within [`RISK_MICROS`] after its client has read
//!   the key. It *loses an update* if it also undoes an acknowledged write that this read had lacked.
//!
//! Each Redis connection is a client. All other callers count as one client, because their libraries spread the
//! requests of one thread over connections and nodes.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_checker::measure::numbers::quantiles;
use quorate_protocol::api::recording::{Line, Made, Overwrite, Page, Recorded, State, Timing};
use quorate_protocol::paxos::Token;
use quorate_protocol::transaction::receipt::is_receipt;
use quorate_protocol::{BucketId, Context, Level};
use quorate_ring::PartitionId;
use serde::Serialize;

/// The longest time from a read to a write that may have been computed from that read.
const RISK_MICROS: u64 = 2_000_000;

/// How many of a key's latest writes a read is compared with. A read that has those has almost surely the others.
const WRITES_MAX: usize = 1_000;

/// What the requests of one group of keys have met at one level.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Findings {
    /// The reads that were answered.
    pub reads: u64,
    /// The reads that missed an acknowledged write.
    pub stale: u64,
    /// The reads that found several values.
    pub siblings: u64,
    /// The writes that were acknowledged.
    pub writes: u64,
    /// The writes whose result depended on the key's state, such as `INCR`.
    pub changes: u64,
    /// The levels of the reads and writes, in the order of their first use.
    pub levels: Vec<Level>,
    /// The linearizable changes that missed a weak write.
    pub exposed: u64,
    /// The writes without a condition that followed a read of their key.
    pub risky: u64,
    /// The risky writes that undid a write which their read had lacked.
    pub lost_updates: u64,
    /// The attempts that have failed. A client may have retried them with success.
    pub failures: u64,
    /// The median time of a read or write at its coordinator.
    pub latency_micros: Option<u64>,
    /// The first stale read of a single key.
    pub example: Option<StaleRead>,
    #[serde(skip)]
    latencies: Vec<u64>,
}

impl Findings {
    fn note(&mut self, timing: Timing) {
        self.latencies.push(timing.latency_micros);
        self.note_level(timing.level);
    }

    fn note_level(&mut self, level: Level) {
        if !self.levels.contains(&level) {
            self.levels.push(level);
        }
    }
}

/// A stale read, and the first write that it missed. Times are microseconds since the write began.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct StaleRead {
    /// The key, as text.
    pub key: String,
    /// The level of the write.
    pub write_level: Level,
    /// When the write was acknowledged.
    pub acknowledged: u64,
    /// The level of the read.
    pub read_level: Level,
    /// When the read began.
    pub called: u64,
    /// When the read was answered.
    pub answered: u64,
    /// Whether the read found an older value, and not an absent key.
    pub found_value: bool,
}

/// The findings of each group, by its name.
pub type Groups = BTreeMap<String, Findings>;

/// A Redis connection by its port, or all other callers.
type Client = Option<u16>;

#[derive(Debug)]
struct Read {
    call: u64,
    end: u64,
    state: State,
}

#[derive(Debug)]
struct Write {
    call: u64,
    end: u64,
    level: Level,
    /// `None` if the run has ended before a transaction's state was written.
    state: Option<State>,
    overwrite: Option<Overwrite>,
}

/// What has happened to one key so far.
#[derive(Debug, Default)]
struct Key {
    group: String,
    partition: Option<PartitionId>,
    /// The acknowledged writes since the last purge, in the order of their answers.
    writes: Vec<Write>,
    /// The Redis commands whose requests are still to come, each with the time of its arrival.
    read_commands: Vec<(u64, u16)>,
    write_commands: Vec<(u64, u16, Option<Overwrite>)>,
    /// The reads of each client that no write of that client has followed yet.
    open_reads: BTreeMap<Client, Vec<Read>>,
}

/// Judges a run. `group_of` names the group of a bucket's key.
pub fn judge(mut lines: Vec<Line>, group_of: impl Fn(&str, &[u8]) -> String) -> Groups {
    lines.retain(|line| !is_receipt(&line.key));
    lines.sort_by_key(|line| line.at_micros);
    let mut chosen = BTreeMap::new();
    for line in &lines {
        if let Recorded::Chosen(token, state) = &line.event {
            chosen.entry((line.keyspace, line.key.clone(), *token)).or_insert_with(|| state.clone());
        }
    }
    let (mut keys, mut groups) = (BTreeMap::<(BucketId, Bytes), Key>::new(), Groups::new());
    for Line { at_micros: end, bucket, keyspace, key: name, event } in lines {
        if let Recorded::Scan(timing, page) = &event {
            judge_scan((&keys, keyspace), (end, timing), page, &mut groups);
            continue;
        }
        let new = || Key { group: group_of(&bucket, &name), ..Key::default() };
        let key = keys.entry((keyspace, name.clone())).or_insert_with(new);
        match event {
            Recorded::ReadCommand(connection) => key.read_commands.push((end, connection)),
            Recorded::WriteCommand(connection, overwrite) => key.write_commands.push((end, connection, overwrite)),
            Recorded::Read(timing, state, values) => {
                let read = Read { call: end.saturating_sub(timing.micros), end, state };
                key.read(&name, read, (timing, values), &mut groups);
            }
            Recorded::Write(timing @ Timing { level, micros, .. }, partition, made, overwrite) => {
                key.partition = Some(partition);
                let state = state_of(made, (keyspace, &name), &chosen);
                let findings = groups.entry(key.group.clone()).or_default();
                findings.note(timing);
                key.write(Write { call: end.saturating_sub(micros), end, level, state, overwrite }, findings);
            }
            Recorded::Failure => groups.entry(key.group.clone()).or_default().failures += 1,
            Recorded::Purge => key.writes.clear(),
            Recorded::Chosen(..) | Recorded::Scan(..) => {}
        }
    }
    for findings in groups.values_mut() {
        findings.latency_micros = quantiles(&mut std::mem::take(&mut findings.latencies)).p50;
    }
    groups
}

/// The state that a write has left.
fn state_of(
    made: Made,
    (keyspace, key): (BucketId, &Bytes),
    chosen: &BTreeMap<(BucketId, Bytes, Token), State>,
) -> Option<State> {
    match made {
        Made::State(state) => Some(state),
        Made::Token(token) => chosen.get(&(keyspace, key.clone(), token)).cloned(),
    }
}

impl Key {
    fn read(&mut self, name: &[u8], read: Read, (timing, values): (Timing, usize), groups: &mut Groups) {
        self.forget_old(read.call);
        let client = self.read_commands.pop().map(|(_, connection)| connection);
        let findings = groups.entry(self.group.clone()).or_default();
        findings.reads += 1;
        findings.siblings += u64::from(values > 1);
        findings.note(timing);
        if let Some(write) = self.missed(read.call, &read).next() {
            findings.stale += 1;
            findings.example.get_or_insert_with(|| StaleRead {
                key: String::from_utf8_lossy(name).into_owned(),
                write_level: write.level,
                acknowledged: write.end - write.call,
                read_level: timing.level,
                called: read.call - write.call,
                answered: read.end - write.call,
                found_value: read.state.has_value_at(read.end) == Some(true),
            });
        }
        // The program cannot compute a write from what the gateway has read for a command.
        if client.is_some() || self.write_commands.is_empty() {
            self.open_reads.entry(client).or_default().push(read);
        }
    }

    fn write(&mut self, mut write: Write, findings: &mut Findings) {
        self.forget_old(write.call);
        let mut client = None;
        if let Some((_, connection, overwrite)) = self.write_commands.pop() {
            (client, write.overwrite) = (Some(connection), overwrite);
        }
        findings.writes += 1;
        let is_fragile = |last: &Write| {
            matches!(last.level, Level::Any | Level::One | Level::Counts { w: 1, .. })
                && last.end + RISK_MICROS > write.call
        };
        let depends = write.level == Level::Linearizable && write.overwrite.is_none();
        findings.changes += u64::from(depends);
        findings.exposed += u64::from(depends && self.written_before(write.call).last().is_some_and(is_fragile));
        let open = self.open_reads.entry(client).or_default();
        let read = open.iter().rposition(|read| read.end <= write.call).map(|position| open.remove(position));
        // A read that overlapped that one is of another thread, whose write may be still to come.
        open.retain(|other| read.as_ref().is_none_or(|read| other.end > read.call));
        if let (Some(read), Some(overwrite)) = (read, &write.overwrite) {
            let is_undone = |other: &Write| overwrite.undoes(other.overwrite.as_ref());
            findings.risky += 1;
            findings.lost_updates += u64::from(self.missed(write.end + 1, &read).any(is_undone));
        }
        self.writes.push(write);
    }

    /// Forgets the commands and reads that are too old to belong to a request that began at `call`.
    fn forget_old(&mut self, call: u64) {
        let is_recent = |at: u64| at + RISK_MICROS >= call;
        self.read_commands.retain(|(at, _)| is_recent(*at));
        self.write_commands.retain(|(at, ..)| is_recent(*at));
        self.open_reads.retain(|_, reads| {
            reads.drain(..reads.partition_point(|read| !is_recent(read.end)));
            !reads.is_empty()
        });
    }

    /// The latest writes that were acknowledged before a time, oldest first.
    fn written_before(&self, time: u64) -> &[Write] {
        let count = self.writes.partition_point(|write| write.end < time);
        &self.writes[count.saturating_sub(WRITES_MAX)..count]
    }

    /// The writes before a time that a read lacks, oldest first.
    fn missed<'a>(&'a self, time: u64, read: &'a Read) -> impl Iterator<Item = &'a Write> {
        let (writes, found) = (self.written_before(time), &read.state);
        let is_right = found.has_value_at(read.end) == Some(false) && has_value_after(writes, read.end) == Some(false);
        let lacks = |state: &State| !found.context.includes(&state.context);
        writes.iter().filter(move |write| !is_right && write.state.as_ref().is_some_and(lacks))
    }

    /// Whether a scan from `call` to `end` has missed a write. `listed` is the key's context, if the scan has the key.
    fn is_missed_by_scan(&self, (call, end): (u64, u64), listed: Option<&Context>) -> bool {
        let before = self.written_before(call);
        let is_quiet = self.writes.last().is_none_or(|last| last.end < call);
        match listed {
            Some(context) if !context.is_empty() => {
                let state = State { context: context.clone(), has_value: Some(true), expires_ms: None };
                self.missed(call, &Read { call, end, state }).next().is_some()
            }
            Some(_) => is_quiet && has_value_after(before, call) == Some(false),
            None => is_quiet && has_value_after(before, end) == Some(true),
        }
    }
}

/// Whether a key has a value at a time after these writes, if that is certain. Of two that overlap, either may win.
fn has_value_after(writes: &[Write], time: u64) -> Option<bool> {
    let (last, earlier) = writes.split_last()?;
    let has_value = |write: &Write| write.state.as_ref()?.has_value_at(time);
    let mut overlapping = earlier.iter().rev().take_while(|write| write.end >= last.call);
    has_value(last).filter(|last| overlapping.all(|write| has_value(write) == Some(*last)))
}

fn judge_scan(
    (keys, keyspace): (&BTreeMap<(BucketId, Bytes), Key>, BucketId),
    (end, timing): (u64, &Timing),
    page: &Page,
    groups: &mut Groups,
) {
    let listed = BTreeMap::from_iter(page.keys.iter().map(|(key, context)| (key, context)));
    // A write that is not acknowledged yet could explain a difference, so a strict level gets the benefit of the doubt.
    let may_be_stale = !timing.level.is_strict() || timing.level.is_local() || timing.level.bound().is_some();
    let covered = keys
        .range((keyspace, Bytes::copy_from_slice(&page.from))..)
        .take_while(|((of, name), _)| *of == keyspace && page.until.as_ref().is_none_or(|until| name[..] < until[..]))
        .filter(|(_, key)| key.partition.is_some_and(|partition| page.partitions.contains(&partition)));
    let mut is_stale = BTreeMap::<&str, bool>::new();
    for ((_, name), key) in covered {
        let is_missed = key.is_missed_by_scan((end.saturating_sub(timing.micros), end), listed.get(name).copied());
        *is_stale.entry(&key.group).or_default() |= may_be_stale && is_missed;
    }
    for (group, is_stale) in is_stale {
        let findings = groups.entry(group.to_owned()).or_default();
        findings.reads += 1;
        findings.note_level(timing.level);
        findings.stale += u64::from(is_stale);
    }
}
