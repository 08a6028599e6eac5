//! A client that scans all keys again and again while others write, nodes fail and keys move; and the checks of its
//! scans.
//!
//! **Promise.** A scan continues after its last key, at another node if necessary, until it reaches the end. The
//! checker of scans knows nothing of pages: it compares the scan's results with the history of the writes.
//!
//! Each key of a run has a partition of its own. So some scans find their keys by counting each partition.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_checker::history::{Action, History, Nanos, Operation, Outcome};
use quorate_checker::level::Promise;
use quorate_protocol::api::message::{ScanReply, ScanRequest};
use quorate_protocol::api::range::{Order, Range, RangeEnd};
use quorate_protocol::{Level, Tick};

use crate::call::{Request, values};
use crate::judge::Violation;
use crate::message::{BUCKET, Key};
use crate::options::Options;
use crate::random::Random;
use crate::recorder::{Index, Recorder};

/// Scans that go on at a time.
pub(crate) const SCANNERS: usize = 2;

/// Longest pause between two scans, in microseconds.
const PAUSE_MICROS_MAX: u64 = 500_000;

/// A scan, from its first request to its last page.
#[derive(Clone, Debug)]
pub(crate) struct Scanned {
    pub(crate) level: Level,
    with_values: bool,
    keys_max: u32,
    /// The keys whose partitions are yet to be counted, the next one last. Empty if the scan reads pages.
    uncounted: Vec<Key>,
    began: Tick,
    ended: Option<Tick>,
    end: RangeEnd,
    /// The keys that the end leaves out.
    beyond: Vec<Key>,
    /// The last key that the scan has returned so far.
    after: Option<Bytes>,
    found: Vec<(Key, Option<Vec<Bytes>>)>,
}

/// A client that scans.
#[derive(Debug)]
pub(crate) struct Scanner {
    random: Random,
    levels: Vec<Level>,
    keys: Vec<Key>,
    /// A counter that numbers the scanner's requests.
    asked: u64,
    scan: Option<Scanned>,
}

impl Scanner {
    /// Creates a scanner. The scanner also scans at `linearizable` if all keys are changed by consensus.
    pub(crate) fn new(random: Random, options: &Options) -> Self {
        let mut levels = vec![Level::One, Level::Quorum, Level::Quorum, Level::Quorum];
        if Key::of_clients(options).all(|key| options.is_linearizable(key)) {
            levels.extend([Level::Linearizable; 4]);
        }
        Self { random, levels, keys: Key::of_clients(options).collect(), asked: 0, scan: None }
    }

    /// Returns whether an alarm or an answer belongs to the scanner's last request.
    pub(crate) fn is_waiting(&self, asked: u64) -> bool {
        self.asked == asked
    }

    /// Marks the last request as answered, so that a second copy of the answer is ignored. Returns the number that the
    /// scanner's next alarm carries.
    pub(crate) fn answered(&mut self) -> u64 {
        self.asked += 1;
        self.asked
    }

    /// Returns whether the scanner is in the middle of a scan.
    pub(crate) fn is_at_work(&self) -> bool {
        self.scan.is_some()
    }

    /// Returns the scanner's next request, and the number of that request.
    pub(crate) fn ask(&mut self, now: Tick, micros_left: u64) -> (Request, u64) {
        let (random, levels) = (&mut self.random, &self.levels);
        // The time stands in for a draw.
        let order = if now.0 % 2 == 1 { Order::Descending } else { Order::Ascending };
        let before = self.keys.get(now.0 as usize / 2 % (3 * self.keys.len() + 1));
        let scan = self.scan.get_or_insert_with(|| {
            let (level, with_values, keys_max) =
                (random.pick(levels), random.chance(700), random.pick(&[1, 2, 3, 100]));
            let counts = !with_values && before.is_none() && order == Order::Ascending;
            Scanned {
                level,
                with_values,
                keys_max,
                uncounted: self.keys.iter().rev().copied().filter(|_| counts).collect(),
                began: now,
                ended: None,
                end: RangeEnd { before: before.map(|key| key.name()), order },
                beyond: self.keys.iter().copied().filter(|key| before.is_some_and(|end| key >= end)).collect(),
                after: None,
                found: Vec::new(),
            }
        });
        self.asked += 1;
        let mut range = Range { end: scan.end.clone(), ..Range::default() };
        scan.after.iter().for_each(|last| range.resume(last.clone()));
        let request = ScanRequest {
            bucket: BUCKET,
            range,
            partition: scan.uncounted.last().map(|key| key.partition()),
            further_partitions: 0,
            with_values: scan.with_values,
            keys_max: scan.keys_max,
            level: Some(scan.level),
            finishes: false,
            micros_left,
            shows_newest: false,
        };
        (if scan.uncounted.is_empty() { Request::Scan(request) } else { Request::Count(request) }, self.asked)
    }

    /// Draws one of some nodes.
    pub(crate) fn pick<T: Copy>(&mut self, of: &[T]) -> T {
        self.random.pick(of)
    }

    /// Draws the length of the pause before the next scan.
    pub(crate) fn pause(&mut self) -> u64 {
        self.random.below(PAUSE_MICROS_MAX)
    }

    /// Adds a page to the current scan. Returns the scan if the page was its last.
    pub(crate) fn take(&mut self, now: Tick, page: ScanReply) -> Option<Scanned> {
        let scan = self.scan.as_mut()?;
        scan.found.extend(
            page.keys.into_iter().map(|it| (Key::named(&it.key), it.found.ok().map(|it| values(&it.siblings)))),
        );
        scan.after = page.next;
        if scan.after.is_some() {
            return None;
        }
        scan.ended = Some(now);
        self.scan.take()
    }

    /// Adds the count of a partition to the current scan. Returns the scan if that partition was its last.
    pub(crate) fn take_count(&mut self, now: Tick, keys: u64) -> Option<Scanned> {
        let scan = self.scan.as_mut()?;
        let key = scan.uncounted.pop()?;
        scan.found.extend(std::iter::repeat_n((key, None), keys.min(2) as usize));
        scan.ended = scan.uncounted.is_empty().then_some(now);
        self.scan.take_if(|scan| scan.ended.is_some())
    }
}

/// Every key that was there all along is found once, in order, with a value that somebody has written.
pub(crate) fn judge(recorder: &Recorder, scans: &[Scanned]) -> Vec<Violation> {
    let by_key = by_key(&recorder.history);
    scans.iter().flat_map(|scan| judge_one(recorder, &by_key, scan)).collect()
}

type ByKey<'a> = BTreeMap<&'a str, Vec<(Index, &'a Operation)>>;

fn by_key(history: &History) -> ByKey<'_> {
    let mut by_key = ByKey::new();
    for (index, operation) in history.operations.iter().enumerate() {
        by_key.entry(history.names.key_text(operation.key)).or_default().push((index, operation));
    }
    by_key
}

fn judge_one(recorder: &Recorder, by_key: &ByKey<'_>, scan: &Scanned) -> Vec<Violation> {
    let nanos = |tick: Tick| tick.since(recorder.origin) * 1_000;
    let (began, ended) = (nanos(scan.began), nanos(scan.ended.unwrap_or(scan.began)));
    let which = format!("the scan at {} from {}ms to {}ms", scan.level, began / 1_000_000, ended / 1_000_000);
    let mut violations = Vec::new();
    let is_within = |name: &[u8]| scan.end.before.as_deref().is_none_or(|end| name < end);
    let names = Vec::from_iter(scan.found.iter().map(|(key, _)| key.name()));
    if !names.is_sorted_by(|a, b| scan.end.order.of(a, b).is_lt()) || !names.iter().all(|name| is_within(name)) {
        let found: Vec<String> = scan.found.iter().map(|(key, _)| key.to_string()).collect();
        violations.push(Violation::new("scan-out-of-order", format!("{which} found {}", found.join(" "))));
    }
    for (key, operations) in by_key {
        let found = scan.found.iter().find(|(found, _)| found.to_string() == *key);
        match found {
            Some((_, Some(values))) => {
                let history = &recorder.history;
                let is_written = |value: &&Bytes| {
                    let text = std::str::from_utf8(value).unwrap_or_default();
                    let puts = operations.iter().filter(|(_, operation)| operation.call <= ended);
                    let mut written = puts.filter_map(|(_, operation)| operation.action.written());
                    written.any(|written| history.names.value_text(written) == text)
                };
                if let Some(value) = values.iter().find(|value| !is_written(value)) {
                    let words = format!("{which} found {key} with {}, which nobody had written", value.escape_ascii());
                    violations.push(Violation::new("scan-invented", words));
                }
            }
            // The key exists, but was only counted, or could not be read.
            Some((_, None)) => {}
            None if scan.beyond.iter().any(|it| it.to_string() == *key) => {}
            None => {
                if let Some(put) = was_there(recorder, operations, scan.level, (began, ended)) {
                    let words = format!("{which} did not find {key}, although #{put} was acknowledged before it");
                    violations.push(Violation { operations: vec![put], ..Violation::new("key-not-scanned", words) });
                }
            }
        }
    }
    violations
}

/// Returns a write that proves that the key had a value during the whole scan. Returns `None` if some delete may have
/// taken effect after that write began.
fn was_there(
    recorder: &Recorder,
    operations: &[(Index, &Operation)],
    scanned_at: Level,
    (began, ended): (Nanos, Nanos),
) -> Option<Index> {
    let promise = Promise::of_level(&scanned_at.to_string());
    if promise == Promise::Weak {
        return None;
    }
    let is_put = |(index, operation): &&(Index, &Operation)| {
        let is_seen = Promise::of(&recorder.history, operation) != Promise::Weak;
        let is_done = operation.outcome == Outcome::Ok && operation.end.is_some_and(|end| end < began);
        matches!(operation.action, Action::Write { .. }) && is_seen && is_done && !recorder.lost.contains(index)
    };
    // The history records as a read what a change did to the number or the value that the change found.
    let may_delete = |operation: &Operation| match operation.action {
        Action::Delete => true,
        Action::Read { .. } => operation.detail.is_some(),
        Action::Write { .. } | Action::Cas { .. } => false,
    };
    let (index, put) = operations.iter().filter(is_put).max_by_key(|(_, operation)| operation.call)?;
    let is_between = |operation: &Operation| {
        operation.outcome != Outcome::Fail && operation.call <= ended && operation.end.is_none_or(|end| end >= put.call)
    };
    let is_deleted = operations.iter().any(|(_, operation)| may_delete(operation) && is_between(operation));
    (!is_deleted).then_some(*index)
}
