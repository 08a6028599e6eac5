//! The checks of a run's history: every promise of the levels in the history is tested by a checker that knows nothing
//! of the store.

mod blind;
mod chain;
pub(crate) mod expiry;
mod lock;

use std::collections::BTreeSet;
use std::fmt;

use quorate_checker::history::{Action, History, KeyId, LISTS_OVERWRITTEN, Nanos, Operation, Outcome};
use quorate_checker::promises::{self, Facts};
use quorate_checker::{finding, once};
use serde::Serialize;

use crate::collection::Collection;
use crate::options::{Options, Traffic, Workload};
use crate::recorder::Recorder;

/// A promise that a run broke.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Violation {
    /// The kind of violation, in words joined by hyphens.
    pub kind: &'static str,
    /// A description of the violation, in one sentence.
    pub words: String,
    /// The operations that prove the violation, as indices into the history.
    pub operations: Vec<usize>,
}

/// The kinds of violation that a history alone does not show. Either the error is in neither an answer nor a replica's
/// final state, or values must be read as sets and counters to see it.
const BEYOND_HISTORY: [&str; 71] = [
    "retry-left-sibling",
    "feed-skipped",
    "feed-went-back",
    "feed-missed",
    "feed-reset",
    "bound-broken",
    "never-local",
    "retry-replaced-successor",
    "stamp-wrong",
    "applied-out-of-order",
    "page-missing",
    "pages-leaked",
    "pages-wrong",
    "query-wrong",
    "list-out-of-order",
    "expiry-wrong",
    "local-write-exposed",
    "stored-outside-regions",
    "backup-torn",
    "backup-misses-change",
    "wrong-time",
    "not-recovered",
    "moved-to-unreached",
    "version-too-new",
    "replaced-directory",
    "founded-twice",
    "ready-too-early",
    "not-upgraded",
    "context-write-hidden",
    "blind-puts-conflict",
    "liveness",
    "collection-wrong",
    "command-not-once",
    "not-served",
    "scan",
    "scan-stuck",
    "scan-out-of-order",
    "scan-invented",
    "key-not-scanned",
    "hints-left",
    "handoff-incomplete",
    "not-healed",
    "not-moved",
    "unavailable",
    "not-replaced",
    "healed-wrongly",
    "layouts-diverge",
    "not-purged",
    "tree-wrong",
    "invariant-broken",
    "counter",
    "element-missing",
    "applied-twice",
    "undecided",
    "acknowledged-write-not-seen",
    "expired-value-shown",
    "late-holder-wrote",
    "holder-refused",
    "watch-missed",
    "not-atomic",
    "not-serializable",
    "value-not-written",
    "version-written-twice",
    "eventual-write-lost",
    "uncommitted-value-shown",
    "context-too-small",
    "key-held",
    "log-has-a-gap",
    "logs-differ",
    "log-out-of-order",
    "not-consumed-once",
];

impl Violation {
    /// Creates a violation that no single operation proves.
    pub(crate) fn new(kind: &'static str, words: impl fmt::Display) -> Self {
        Self { kind, words: format!("{kind}: {words}"), operations: Vec::new() }
    }

    /// Returns whether the violation can be found from the run's history alone.
    pub fn is_in_history(&self) -> bool {
        !BEYOND_HISTORY.contains(&self.kind) && !crate::census::KINDS.contains(&self.kind)
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.words)
    }
}

/// The findings of the checkers.
#[derive(Debug, Default)]
pub(crate) struct Judged {
    pub(crate) violations: Vec<Violation>,
    /// The number of keys that were promised to be linearizable, and for which the checker reached a verdict.
    pub(crate) decided: u64,
    /// The number of keys for which the linearizability checker reached no verdict.
    pub(crate) undecided: u64,
    /// The facts about the run that a checker needs.
    pub(crate) facts: Facts,
}

/// Checks a history. From `quiet` on, all faults were healed and all repairs done.
pub(crate) fn judge(options: &Options, recorder: &mut Recorder, quiet: Nanos) -> Judged {
    recorder.find_repeated();
    let expired = expiry::judge(recorder);
    recorder.history.header.insert(LISTS_OVERWRITTEN.to_owned(), true.into());
    let facts = Facts {
        replicas: Some(options.replicas),
        quiet: Some(quiet),
        vanished: recorder.lost.clone(),
        disks_lost: recorder.disks_lost,
        repeated: Some(recorder.repeated.clone()),
        unsynced: unsynced(options),
        cluster_version: (options.traffic == Traffic::Upgrade)
            .then_some(quorate_protocol::ProtocolVersion::OLDEST)
            .or(options.version)
            .map(|it| it.0.into()),
        beyond: Vec::new(),
        upgraded: recorder.upgraded.values().max().map(|at| recorder.nanos(*at)),
        forgotten_retries: recorder.unsure.clone(),
        sightings: recorder.sightings(),
    };
    let history = &recorder.history;
    recorder.lost = facts.allowing(history, |allow| {
        let excused = |index: &usize| (allow.vanished)(*index);
        recorder.lost.iter().copied().filter(excused).collect()
    });
    let recorder = &*recorder;
    let history = &recorder.history;
    let findings = broken_promises(recorder, &facts).into_iter();
    let mut judged = chain::judge(recorder);
    judged.violations.extend(findings.chain(collections(options, recorder)).map(|finding| told(history, finding)));
    judged.violations.extend(counters(options, recorder));
    judged.violations.extend(expired);
    judged.violations.extend(blind::judge(recorder, &facts));
    judged.violations.extend(lock::judge(recorder));
    judged.violations.extend(chain::unseen(recorder, &facts));
    judged.violations.extend(chain::not_in_session(recorder));
    Judged { facts, ..judged }
}

/// Returns the broken promises of the levels.
///
/// Which levels overlap depends on the number of copies: a read at `quorum` sees a write at `one` with two copies, but
/// not with three. So once a key has got a further copy, a promise is broken only if it is broken with both numbers.
fn broken_promises(recorder: &Recorder, facts: &Facts) -> Vec<finding::Violation> {
    let history = &recorder.history;
    let by = |facts| Vec::from_iter(promises::judge(history, facts).into_iter().flat_map(|judged| judged.violations));
    let mut findings = by(facts);
    if let Some(added) = recorder.copy_added.filter(|_| !findings.is_empty()) {
        let one_more = Facts { replicas: facts.replicas.map(|replicas| replicas + 1), ..facts.clone() };
        let with_one_more = by(&one_more);
        let is_earlier = |index: &usize| history.operations[*index].end.unwrap_or(0) < recorder.nanos(added);
        findings.retain(|finding| {
            finding.operations.iter().all(is_earlier)
                || with_one_more.iter().any(|other| (other.kind, other.key) == (finding.kind, finding.key))
        });
    }
    findings
}

/// Keys whose weak writes are acknowledged before they are synced.
fn unsynced(options: &Options) -> BTreeSet<String> {
    let keys = options.keys.iter().enumerate().filter(|(_, key)| !key.syncs_weak);
    keys.map(|(number, _)| format!("k{number}")).collect()
}

fn told(history: &History, finding: finding::Violation) -> Violation {
    Violation { kind: finding.kind, words: finding.in_words(history), operations: finding.operations }
}

/// Returns the merged final values of a key's replicas, or `None` if the key has no replicas.
fn held(history: &History, key: KeyId) -> Option<Collection> {
    let states = history.finals.iter().filter(|state| state.key == key);
    let values = states.map(|state| state.versions.iter().filter_map(|version| version.value));
    values
        .map(|values| {
            values
                .map(|value| Collection::of(history.names.value_text(value)))
                .fold(Collection::default(), Collection::merge)
        })
        .reduce(Collection::merge)
}

/// The keys of a workload that the history has.
fn keys_of(options: &Options, history: &History, workload: Workload) -> Vec<KeyId> {
    let is_of = |key: &KeyId| {
        let number = history.names.key_text(*key).strip_prefix('k').and_then(|number| number.parse::<usize>().ok());
        number.and_then(|number| options.keys.get(number)).is_some_and(|key| key.workload == workload)
    };
    (0..history.names.key_count()).map(|number| KeyId(u32::try_from(number).expect("few keys"))).filter(is_of).collect()
}

/// Sets hold every element whose addition was acknowledged, and none whose addition failed.
fn collections(options: &Options, recorder: &Recorder) -> Vec<finding::Violation> {
    let history = &recorder.history;
    let mut violations = Vec::new();
    for key in keys_of(options, history, Workload::Set) {
        let Some(end) = held(history, key) else { continue };
        let added: Vec<Option<String>> =
            history.operations.iter().map(|operation| added(history, key, operation)).collect();
        let end: Vec<String> = end.elements.iter().map(|(client, number)| format!("c{client}.{number}")).collect();
        let end: Vec<&str> = end.iter().map(String::as_str).collect();
        let element = |index: usize| added[index].as_deref();
        let lost = |violation: &finding::Violation| {
            violation.kind == "element-missing" && violation.operations.iter().all(|add| recorder.lost.contains(add))
        };
        violations
            .extend(once::set(history, key, element, &end).violations.into_iter().filter(|violation| !lost(violation)));
    }
    violations
}

/// Returns the set element that a write added: the last of the elements that belong to the write's client.
fn added(history: &History, key: KeyId, operation: &Operation) -> Option<String> {
    let Action::Write { value } = operation.action else { return None };
    if operation.key != key {
        return None;
    }
    let client = u8::try_from(operation.process).ok()?;
    let own = Collection::of(history.names.value_text(value)).elements.into_iter().filter(|(who, _)| *who == client);
    own.max().map(|(client, number)| format!("c{client}.{number}"))
}

/// Checks that every client's part of a counter ends between the acknowledged increments and those plus the increments
/// of unknown outcome.
fn counters(options: &Options, recorder: &Recorder) -> Vec<Violation> {
    let history = &recorder.history;
    let mut violations = Vec::new();
    for key in keys_of(options, history, Workload::Counter) {
        let Some(end) = held(history, key) else { continue };
        for client in 1..=options.clients + 1 {
            let adds = history.operations.iter().enumerate().filter(|(_, operation)| {
                operation.key == key
                    && operation.process == u64::from(client)
                    && matches!(operation.action, Action::Write { .. })
            });
            // An increment that was lost with a disk may be missing, as if its outcome were unknown.
            let outcome = |index, outcome| if recorder.lost.contains(&index) { Outcome::Unknown } else { outcome };
            let outcomes: Vec<Outcome> = adds.map(|(index, operation)| outcome(index, operation.outcome)).collect();
            let count = |outcome| outcomes.iter().filter(|of| **of == outcome).count() as u64;
            let (least, most) = (count(Outcome::Ok), count(Outcome::Ok) + count(Outcome::Unknown));
            let found = end.counts.get(&client).copied().unwrap_or(0);
            if !(least..=most).contains(&found) {
                let key = history.names.key_text(key);
                let words = format!(
                    "key {key}: c{client} counts {found}, but {least} of its increments were acknowledged and at most \
                     {most} can have been applied"
                );
                violations.push(Violation::new("counter", words));
            }
        }
    }
    violations
}
