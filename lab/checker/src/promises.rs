//! The promises of each level beyond linearizability, and the checks of those promises.
//!
//! The checks, each with the histories or operations to which it applies, and what it demands. A read *meets* a write
//! if the read must show that write or a successor.
//!
//! - `dots`: operations say which versions they became, or there are final states. No dot names two versions.
//! - `overlap`: a read and a write are at levels whose counts add up to more than N; reads at `quorum` and `all` never
//!   go back.
//! - `regions`: reads and writes at `local_quorum@R` meet each other, and those at `each_quorum` and `all`.
//! - `bound`: reads at `within:T` meet the strict and linearizable writes that were acknowledged more than T before.
//! - `causal-order`: reads at strict levels. Each has seen the writes of its key that happened before it.
//! - `sessions`: reads at a level with `+session`: read-your-writes, monotonic reads.
//! - `siblings`: any level below `linearizable`, or final states. No value is invented, lost or resurrected.
//! - `causality`: writes below `linearizable` say what they covered. No write replaced its own successor, or a value
//!   that its client was not shown.
//! - `durability`, `convergence`: the history has final states of replicas, or reads after `quiet`.
//! - `twins`: there are final states, and the header says which writes were `repeated`. No other write is stored twice.
//! - `replacement`: reads at strict levels. Once a blind write has returned, no read shows a value that was
//!   acknowledged before that write.
//! - `session-order`: blind writes at a level with `+session`. Each replaces what its session had seen.
//! - `counters`: keys changed by linearizable cas from number to number alone. None counts an increment twice, or not
//!   at all.
//! - `tokens`: linearizable operations report tokens. The tokens only grow.
//!
//! **Rules**
//!
//! - *Upon a level that Quorate does not have*: the level promises nothing here.
//! - *Upon `linearizable`*: its reads meet what `quorum` and `all` acknowledged. Reads at `quorum` and `all` meet its
//!   writes, unless the cluster was of version 18. Other reads may lag: replicas learn afterwards what was chosen.
//! - *Upon `rXwY` without knowing N*: the level promises nothing either. `one`, `quorum` and `all` promise the same for
//!   every N from 3 on.
//! - *Upon `any`*: a hint counts as a copy, and answers no read.
//! - *Upon a write below `quorum` to an `unsynced` key*: the write was acknowledged from memory, so it promises no
//!   copy.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::dots::Sighting;
use crate::finding::{Allowances, Judgement, Violation};
use crate::history::{History, Nanos, Operation, Outcome};
use crate::level::{Access, Promise, bound, copies, is_count, region, split_session};
use crate::sessions::{self, Guarantee};
use crate::{causal_order, causality, convergence, dots, durability, once, overlap, replacement, siblings, tokens};

/// Most home replicas that the overlap check can count.
pub const REPLICAS_MAX: u8 = 62;
/// The number of replicas, N, that is assumed if none is given: see the module's rules.
const REPLICAS_ASSUMED: u8 = 3;
/// The first cluster version that promises [`replacement`].
const REPLACEMENT_VERSION_MIN: u64 = 20;

/// The facts in a history's header that a checker cannot find out itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Facts {
    /// The number of home replicas of each key; `None` if unknown.
    pub replicas: Option<u8>,
    /// The time from which all faults were healed and all repairs done.
    pub quiet: Option<Nanos>,
    /// Writes of which every copy went with a lost disk or memory, as positions in the history.
    pub vanished: BTreeSet<usize>,
    /// The number of disks that were lost. A write that was acknowledged by more copies cannot have vanished, whatever
    /// `vanished` says.
    pub disks_lost: u32,
    /// The positions of the writes that may have been applied more than once; `None` if unknown.
    pub repeated: Option<BTreeSet<usize>>,
    /// Keys whose writes below `quorum` are acknowledged before they are synced.
    pub unsynced: BTreeSet<String>,
    /// The lowest cluster version during the history. If it is not given, the newest version is assumed.
    pub cluster_version: Option<u64>,
    /// The time from which every node worked at cluster version 20 or later. It matters only if `cluster_version` is
    /// lower.
    pub upgraded: Option<Nanos>,
    /// Retried writes whose earlier attempts no majority may have remembered, after restarts or moves, as positions.
    pub forgotten_retries: BTreeSet<usize>,
    /// The names of the violations that the recorder found and that no history shows.
    pub beyond: Vec<String>,
    /// Sightings of versions that no operation of the history reports as its own. No header lists these versions.
    pub sightings: Vec<Sighting>,
}

impl Default for Facts {
    /// Returns the facts of a history whose header says nothing.
    fn default() -> Self {
        Self {
            replicas: None,
            quiet: None,
            vanished: BTreeSet::new(),
            disks_lost: 1,
            repeated: None,
            unsynced: BTreeSet::new(),
            cluster_version: None,
            upgraded: None,
            forgotten_retries: BTreeSet::new(),
            beyond: Vec::new(),
            sightings: Vec::new(),
        }
    }
}

impl Facts {
    /// Reads the facts from a history's header. `replicas` (at most [`REPLICAS_MAX`]) overrules the header.
    pub fn of(history: &History, replicas: Option<u8>) -> Self {
        let number = |name: &str| history.header.get(name).and_then(Value::as_u64);
        let list = |name: &str| history.header.get(name).and_then(Value::as_array);
        let positions = |name: &str| -> Option<BTreeSet<usize>> {
            Some(list(name)?.iter().filter_map(|at| at.as_u64().and_then(|at| usize::try_from(at).ok())).collect())
        };
        let texts = |name: &str| list(name).into_iter().flatten().filter_map(Value::as_str).map(str::to_owned);
        let is_retried = |at: &usize| history.operations[*at].detail.as_ref().is_some_and(|it| it.attempts > Some(0));
        let said = number("replicas").and_then(|replicas| u8::try_from(replicas).ok());
        Self {
            replicas: replicas.or(said).filter(|replicas| (1..=REPLICAS_MAX).contains(replicas)),
            quiet: number("quiet"),
            vanished: positions("vanished").unwrap_or_default(),
            disks_lost: number("disks_lost").map_or(1, |disks| u32::try_from(disks).unwrap_or(u32::MAX)),
            repeated: positions("repeated"),
            unsynced: texts("unsynced").collect(),
            cluster_version: number("cluster_version"),
            upgraded: number("upgraded"),
            forgotten_retries: match history.header.get("forgotten_retries").and_then(Value::as_str) {
                Some("all") => (0..history.operations.len()).filter(is_retried).collect(),
                _ => positions("forgotten_retries").unwrap_or_default(),
            },
            beyond: texts("beyond").collect(),
            sightings: Vec::new(),
        }
    }

    /// Returns the facts as members of a history's header, which [`Facts::of`] reads back.
    pub fn header(&self) -> BTreeMap<&'static str, Value> {
        let texts = |texts: &mut dyn Iterator<Item = &String>| -> Option<Value> {
            let texts: Vec<Value> = texts.map(|text| text.as_str().into()).collect();
            (!texts.is_empty()).then(|| texts.into())
        };
        let forgotten = &self.forgotten_retries;
        let members = [
            ("replicas", self.replicas.map(Value::from)),
            ("quiet", self.quiet.map(Value::from)),
            ("vanished", Some(self.vanished.iter().copied().collect())),
            ("disks_lost", Some(self.disks_lost.into())),
            ("repeated", self.repeated.as_ref().map(|repeated| repeated.iter().copied().collect())),
            ("unsynced", texts(&mut self.unsynced.iter())),
            ("cluster_version", self.cluster_version.map(Value::from)),
            ("upgraded", self.upgraded.map(Value::from)),
            ("forgotten_retries", (!forgotten.is_empty()).then(|| forgotten.iter().copied().collect())),
            ("beyond", texts(&mut self.beyond.iter())),
        ];
        members.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
    }

    /// Calls `judge` with the allowances: which writes may have vanished, and which may have been applied twice.
    pub fn allowing<T>(&self, history: &History, judge: impl FnOnce(&Allowances<'_>) -> T) -> T {
        // A level that promised more copies than disks were lost is not excused.
        let may_vanish = |at: &&usize| {
            history.operations.get(**at).is_some_and(|operation| {
                operation.outcome != Outcome::Ok || self.copies(history, operation) <= self.disks_lost
            })
        };
        let excused: BTreeSet<&usize> = self.vanished.iter().filter(may_vanish).collect();
        let vanished = |at: usize| excused.contains(&at);
        let repeated = |at: usize| self.repeated.as_ref().is_some_and(|repeated| repeated.contains(&at));
        judge(&Allowances { vanished: &vanished, repeated: &repeated })
    }

    /// Whether reads at `quorum` and `all` must see linearizable writes.
    pub fn strict_reads_see_chosen(&self) -> bool {
        self.cluster_version.is_none_or(|version| version >= 19)
    }

    /// Whether the cluster promised [`replacement`] to a write that was called at this time.
    pub fn writes_replace_at(&self, call: Nanos) -> bool {
        self.cluster_version.is_none_or(|version| version >= REPLACEMENT_VERSION_MIN)
            || self.upgraded.is_some_and(|upgraded| upgraded < call)
    }

    /// Whether every acknowledged retry of a strict write supersedes its earlier attempts, also one with a context.
    pub fn all_retries_supersede(&self) -> bool {
        self.cluster_version.is_none_or(|version| version >= 22)
    }

    /// Returns the overlap promise of an operation: what eventual and linearizable operations owe each other by their
    /// levels.
    fn promise(&self, history: &History, operation: &Operation) -> overlap::Promise {
        let reads = Access::of(operation) == Access::Read;
        match Promise::of(history, operation) {
            Promise::Linearizable if !reads => {
                overlap::Promise { chosen: self.strict_reads_see_chosen(), ..overlap::Promise::default() }
            }
            promise => overlap::Promise {
                copies: self.copies(history, operation),
                monotonic: reads && promise == Promise::Strict,
                chosen: false,
            },
        }
    }

    /// Returns the number of replicas that an operation's answer vouches for, or 0 if that is unknown.
    fn copies(&self, history: &History, operation: &Operation) -> u32 {
        let access = Access::of(operation);
        let is_weak = Promise::of(history, operation) == Promise::Weak;
        if is_weak && access == Access::Write && self.unsynced.contains(history.names.key_text(operation.key)) {
            return 0;
        }
        match level(history, operation).filter(|(level, _)| self.replicas.is_some() || !is_count(level)) {
            Some((level, _)) => copies(level, access, self.replicas.unwrap_or(REPLICAS_ASSUMED)).map_or(0, u32::from),
            None => 0,
        }
    }
}

/// The result of one check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Judged {
    /// The name of the check.
    pub name: &'static str,
    /// The number of cases that were checked. Each check defines what a case is.
    pub judged: u64,
    /// The violations of the promise.
    pub violations: Vec<Violation>,
}

impl Judged {
    fn new(name: &'static str, Judgement { judged, violations }: Judgement) -> Self {
        Self { name, judged, violations }
    }
}

/// Checks what levels promise besides linearizability. Returns the results of the checks that apply, in order.
pub fn judge(history: &History, facts: &Facts) -> Vec<Judged> {
    let mut checks = Vec::new();
    let weak = history.operations.iter().any(|operation| Promise::of(history, operation) != Promise::Linearizable);
    let ends_known = !history.finals.is_empty();
    checks.extend(where_said("dots", dots::check(history, facts.sightings.iter().copied())));
    facts.allowing(history, |allow| {
        if weak {
            let promise = |_: usize, operation: &Operation| facts.promise(history, operation);
            let replicas = u32::from(facts.replicas.unwrap_or(REPLICAS_ASSUMED));
            checks.push(Judged::new("overlap", overlap::check(history, replicas, &promise, allow)));
            checks.extend(where_said("regions", of_regions(history, allow)));
            checks.extend(where_said("bound", of_bounds(history, allow)));
            checks.extend(of_sessions(history, allow));
            checks.push(Judged::new("causality", causality::check(history)));
        }
        if weak || ends_known || facts.quiet.is_some() {
            checks.push(Judged::new("siblings", siblings::check(history, facts.quiet, allow)));
        }
        if ends_known || facts.quiet.is_some() {
            checks.push(Judged::new("durability", durability::check(history, facts.quiet, allow)));
        }
        if ends_known {
            checks.push(Judged::new("convergence", convergence::check(history)));
        }
        if ends_known && facts.repeated.is_some() {
            checks.push(Judged::new("twins", once::twins(history, allow.repeated)));
        }
        if weak {
            checks.extend(where_said("replacement", replacement::check(history, facts, allow)));
            checks.extend(where_said("session-order", replacement::check_sessions(history, facts, allow)));
            let is_strict =
                |it: &Operation| Promise::of(history, it) == Promise::Strict || facts.promise(history, it).chosen;
            checks.extend(where_said("causal-order", causal_order::check(history, &is_strict, allow)));
        }
    });
    checks.extend(where_said("counters", once::counters(history)));
    checks.extend(where_said("tokens", tokens::check(history)));
    checks
}

/// Returns the result of a check that needs facts which only some histories record, or `None` if the check had no case.
fn where_said(name: &'static str, judgement: Judgement) -> Option<Judged> {
    (judgement.judged > 0).then(|| Judged::new(name, judgement))
}

/// Returns an operation's level as the history spells it, and whether the operation belongs to a session.
fn level<'a>(history: &'a History, operation: &Operation) -> Option<(&'a str, bool)> {
    Some(split_session(history.names.word_text(operation.level?)))
}

/// Checks the promise of local quorums. A local majority need not meet a majority of all replicas, so each region is
/// checked by itself, as if it had one copy.
fn of_regions(history: &History, allow: &Allowances<'_>) -> Judgement {
    let mut all = Judgement::default();
    for local in BTreeSet::from_iter(history.operations.iter().filter_map(|it| region(level(history, it)?.0))) {
        let meets = |(level, _)| matches!(level, "each_quorum" | "all") || region(level) == Some(local);
        let promise = |_: usize, operation: &Operation| overlap::Promise {
            copies: level(history, operation).is_some_and(meets).into(),
            ..overlap::Promise::default()
        };
        let Judgement { judged, violations } = overlap::check(history, 1, &promise, allow);
        all.judged += judged;
        all.violations.extend(violations);
    }
    all
}

fn of_bounds(history: &History, allow: &Allowances<'_>) -> Judgement {
    let (mut all, bound_of) = (Judgement::default(), |operation: &Operation| bound(level(history, operation)?.0));
    for bound in BTreeSet::from_iter(history.operations.iter().filter_map(bound_of)) {
        let promise = |_: usize, it: &Operation| {
            let [meets, chosen] = match Access::of(it) {
                Access::Read => [bound_of(it) == Some(bound); 2],
                Access::Write => {
                    [Promise::Strict, Promise::Linearizable].map(|promise| promise == Promise::of(history, it))
                }
            };
            overlap::Promise { copies: meets.into(), monotonic: false, chosen }
        };
        let Judgement { judged, violations } = overlap::check_within(history, (1, bound), &promise, allow);
        all.judged += judged;
        all.violations.extend(violations);
    }
    all
}

/// Checks the promises that sessions make at any level. Returns `None` if the history has no session.
fn of_sessions(history: &History, allow: &Allowances<'_>) -> Option<Judged> {
    let promised = |guarantee: Guarantee| matches!(guarantee, Guarantee::ReadYourWrites | Guarantee::MonotonicReads);
    let in_session = |index: usize| level(history, &history.operations[index]).is_some_and(|(_, session)| session);
    if !(0..history.operations.len()).any(in_session) {
        return None;
    }
    let report = sessions::check_reads(history, allow, &in_session);
    let judged =
        report.by_level.iter().filter(|((guarantee, _), _)| promised(*guarantee)).map(|(_, rate)| rate.judged).sum();
    let kinds = [Guarantee::ReadYourWrites, Guarantee::MonotonicReads].map(Guarantee::kind);
    let violations = report.violations.into_iter().filter(|violation| kinds.contains(&violation.kind)).collect();
    Some(Judged { name: "sessions", judged, violations })
}
