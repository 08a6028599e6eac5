//! Checks a level against its own promise, and against linearizability whatever the level promises.

use std::collections::BTreeMap;
use std::fmt;

use super::report::{Check, Grade, Keys, Linearizability, Promise, PromiseVerdict, Rate};
use super::{LevelName, Stale, Subject};
use crate::finding::{self, SeenText};
use crate::history::{Action, History, KeyId, Nanos, Operation};
use crate::level::{self, Access, copies};
use crate::promises::{self, Facts, Judged};
use crate::staleness::Staleness;
use crate::verdict::{self, Limits, Method, Overall, Report, Rule, Scope};

/// The maximum number of violations that are described in words.
const TOLD_MAX: usize = 5;

/// The results of all checks of one level.
pub(super) struct Judgement {
    /// The results for the level's promises other than linearizability.
    checks: Vec<Judged>,
    /// The result of the linearizability check of the operations that promised it.
    promised: Report,
    /// The linearizability check of all operations, whatever their levels.
    everything: Report,
    /// For each key that is not linearizable, a stale read if there is one: the read that missed the fewest writes, and
    /// among those the first. A stale read is the simplest proof. A key that was searched as a multi-value register is
    /// not linearizable if it has a stale read, whatever the search says: the search is milder with writes below
    /// `linearizable`, as their levels are.
    stale: BTreeMap<KeyId, Staleness>,
    /// As `stale`, for the keys that promised linearizability, among the operations that promised it.
    stale_promised: BTreeMap<KeyId, Staleness>,
}

/// A few operations that prove something.
#[derive(Clone, Copy)]
pub(super) enum Proof<'a> {
    Finding(&'a finding::Violation),
    Violation(&'a verdict::Violation),
    Stale(&'a Staleness),
}

/// Returns a level's grade, from the verdict on its promise and the reasons why the run was invalid.
pub(super) fn verdict(promise: PromiseVerdict, invalid: &[String]) -> Grade {
    match promise {
        PromiseVerdict::Violation => Grade::Violation,
        PromiseVerdict::Kept | PromiseVerdict::Undecided | PromiseVerdict::Empty if !invalid.is_empty() => {
            Grade::Invalid
        }
        PromiseVerdict::Undecided | PromiseVerdict::Empty => Grade::Undecided,
        PromiseVerdict::Kept => Grade::Kept,
    }
}

impl Judgement {
    pub(super) fn of(history: &History, facts: &Facts, subject: &Subject, stale: &Stale) -> Self {
        let check = |limits: &Limits, scope| verdict::check_with(history, limits, scope, &mut || true);
        // This is the same check as in `quorate check`: the two must not differ.
        let promised = check(&Limits::default(), Scope::Promises);
        let is_promised = |operation: &Operation| {
            operation.level.is_some() && level::Promise::of(history, operation) == level::Promise::Linearizable
        };
        let everything = if history.operations.iter().all(is_promised) {
            promised.clone()
        } else {
            check(&subject.limits, Scope::Everything)
        };
        let may_break = |key: &&verdict::KeyVerdict| {
            key.method == Method::MultiValueSearch || matches!(key.verdict, verdict::Verdict::Violation(_))
        };
        let open: Vec<KeyId> = everything.keys.iter().filter(may_break).map(|key| key.key).collect();
        let owed: Vec<KeyId> = promised.violations().map(|violation| violation.key).collect();
        let stale_at = |keys: &[KeyId], counts: &dyn Fn(&Staleness) -> bool| {
            let mut found: BTreeMap<KeyId, Staleness> = BTreeMap::new();
            for staleness in
                stale.values().filter(|staleness| keys.binary_search(&staleness.key).is_ok() && counts(staleness))
            {
                let rank = |staleness: &Staleness| (staleness.k, history.operations[staleness.read].call);
                let best = found.entry(staleness.key).or_insert(*staleness);
                if rank(staleness) < rank(best) {
                    *best = *staleness;
                }
            }
            found
        };
        let both_promised = |staleness: &Staleness| {
            let promised = |at: usize| is_promised(&history.operations[at]);
            promised(staleness.read) && staleness.first_missed.is_some_and(promised)
        };
        let stale = stale_at(&open, &|_| true);
        Self {
            checks: promises::judge(history, facts),
            stale_promised: stale_at(&owed, &both_promised),
            promised,
            everything,
            stale,
        }
    }

    pub(super) fn promise(&self, history: &History, facts: &Facts, level: &LevelName, replicas: u8) -> Promise {
        let violations = self.promised.violations();
        let findings = self.checks.iter().flat_map(|check| &check.violations);
        let words = violations.map(|violation| violation.told(history).in_words(history));
        let words = words.chain(findings.map(|finding| finding.in_words(history))).take(TOLD_MAX);
        let words = words
            .chain(facts.beyond.iter().map(|beyond| format!("no history shows it, but this was broken: {beyond}")));
        Promise {
            verdict: self.verdict(facts),
            promised: promised(level, replicas).into_iter().map(str::to_owned).collect(),
            checks: self.checks(),
            words: words.collect(),
        }
    }

    fn verdict(&self, facts: &Facts) -> PromiseVerdict {
        let broken = self.checks.iter().any(|check| !check.violations.is_empty());
        let judged = self.promised.operations() > 0 || self.checks.iter().any(|check| check.judged > 0);
        match self.promised.overall() {
            Overall::Violation => PromiseVerdict::Violation,
            _ if broken => PromiseVerdict::Violation,
            Overall::Undecided => PromiseVerdict::Undecided,
            Overall::Linearizable if !facts.beyond.is_empty() => PromiseVerdict::Undecided,
            Overall::Linearizable if judged => PromiseVerdict::Kept,
            Overall::Linearizable => PromiseVerdict::Empty,
        }
    }

    fn checks(&self) -> Vec<Check> {
        let check = |check: &str, judged: u64, violations: usize| Check {
            check: check.to_owned(),
            judged,
            violations: violations as u64,
        };
        let operations = self.promised.operations() as u64;
        let linearizability =
            (operations > 0).then(|| check("linearizability", operations, self.promised.violations().count()));
        linearizability
            .into_iter()
            .chain(self.checks.iter().map(|one| check(one.name, one.judged, one.violations.len())))
            .collect()
    }

    pub(super) fn linearizability(&self, history: &History) -> Linearizability {
        let mut keys = Keys { total: self.everything.keys.len() as u64, linearizable: 0, violated: 0, undecided: 0 };
        for key in &self.everything.keys {
            let counter = match &key.verdict {
                _ if self.stale.contains_key(&key.key) => &mut keys.violated,
                verdict::Verdict::Violation(_) => &mut keys.violated,
                verdict::Verdict::Undecided(_) => &mut keys.undecided,
                verdict::Verdict::Linearizable => &mut keys.linearizable,
            };
            *counter += 1;
        }
        let words =
            self.against_linearizability().min_by_key(|proof| proof.rank(history)).map(|proof| proof.words(history));
        Linearizability {
            verdict: match (keys.violated, keys.undecided) {
                (0, 0) => Overall::Linearizable,
                (0, _) => Overall::Undecided,
                _ => Overall::Violation,
            },
            operations: self.everything.operations() as u64,
            keys,
            words,
        }
    }

    pub(super) fn lost_writes(&self) -> Rate {
        let durability = self.checks.iter().find(|check| check.name == "durability");
        durability.map_or(Rate::of(0, 0), |check| Rate::of(check.violations.len() as u64, check.judged))
    }

    /// Returns the proofs that the level broke its own promise.
    pub(super) fn against_promise(&self) -> impl Iterator<Item = Proof<'_>> {
        let findings = self.checks.iter().flat_map(|check| &check.violations).map(Proof::Finding);
        let order = self.promised.violations().map(|violation| {
            let stale = self.stale_promised.get(&violation.key);
            stale.map_or(Proof::Violation(violation), Proof::Stale)
        });
        order.chain(findings)
    }

    /// Returns the proofs against linearizability, one for each key.
    pub(super) fn against_linearizability(&self) -> impl Iterator<Item = Proof<'_>> {
        self.everything.keys.iter().filter_map(|key| match (&key.verdict, self.stale.get(&key.key)) {
            (_, Some(staleness)) => Some(Proof::Stale(staleness)),
            (verdict::Verdict::Violation(violation), None) => Some(Proof::Violation(violation)),
            (verdict::Verdict::Linearizable | verdict::Verdict::Undecided(_), None) => None,
        })
    }
}

/// Returns the names of a level's promises.
fn promised(LevelName { read, write, session }: &LevelName, replicas: u8) -> Vec<&'static str> {
    use level::Promise::{Linearizable, Strict, Weak};
    let (reads, writes) =
        (level::Promise::of_level(read), level::Promise::of_level(level::counted_as(write, Access::Write)));
    let counts = copies(read, Access::Read, replicas).zip(copies(write, Access::Write, replicas));
    // Replicas learn the chosen state only after the answer, so weak reads may lag behind linearizable writes.
    let meets = reads != Weak || writes != Linearizable;
    let overlaps = meets && counts.is_some_and(|(r, w)| u16::from(r) + u16::from(w) > u16::from(replicas));
    let is_local = |level: &str| level.starts_with("local_quorum");
    let meets_local = |local: &str, other: &str| is_local(local) && matches!(other, "each_quorum" | "all");
    let monotonic = match reads {
        Strict => true,
        Linearizable => writes == Linearizable,
        Weak => false,
    };
    let linearizable = reads == Linearizable && writes == Linearizable;
    let is_regional = (is_local(read) && read == write) || meets_local(read, write) || meets_local(write, read);
    let all = [
        ("every-level", true),
        ("overlap", overlaps || meets_local(read, write) || meets_local(write, read)),
        ("local-overlap", is_local(read) && read == write),
        ("replacement", is_regional || (reads != Weak && writes != Weak)),
        ("bounded-staleness", level::bound(read).is_some() && writes != Weak),
        ("causal-order", reads == Strict && writes != Weak),
        ("monotonic-reads", monotonic),
        ("session", *session),
        ("linearizable", linearizable),
    ];
    all.into_iter().filter(|(_, promised)| *promised).map(|(promise, _)| promise).collect()
}

impl Proof<'_> {
    pub(super) fn rule(self) -> &'static str {
        match self {
            Self::Finding(finding) => finding.kind,
            Self::Violation(violation) => violation.rule.name(),
            Self::Stale(_) => "stale-read",
        }
    }

    pub(super) fn key(self) -> KeyId {
        match self {
            Self::Finding(finding) => finding.key,
            Self::Violation(violation) => violation.key,
            Self::Stale(staleness) => staleness.key,
        }
    }

    /// Returns the operations of the proof, each once. There are none if final states alone are the proof.
    pub(super) fn operations(self) -> Vec<usize> {
        let mut operations = match self {
            Self::Finding(finding) => finding.operations.clone(),
            Self::Violation(violation) => violation.operations(),
            Self::Stale(staleness) => staleness.first_missed.into_iter().chain([staleness.read]).collect(),
        };
        operations.sort_unstable();
        operations.dedup();
        operations
    }

    /// Ranks a proof; a lower rank is easier to follow: few operations, close together, early.
    pub(super) fn rank(self, history: &History) -> (usize, Nanos, Nanos) {
        let operations = self.operations();
        let calls = || operations.iter().map(|at| history.operations[*at].call);
        let (first, last) = (calls().min().unwrap_or(0), calls().max().unwrap_or(0));
        (operations.len(), last - first, first)
    }

    /// The reason in a sentence, without the key.
    pub(super) fn words(self, history: &History) -> String {
        match self {
            Self::Finding(finding) => finding.words.clone(),
            Self::Violation(violation) => violation.told(history).words,
            Self::Stale(staleness) => StaleRead { history, staleness }.to_string(),
        }
    }

    /// Returns pairs of a read and a write that the read should have shown, as far as the violation names them.
    pub(super) fn missed(self) -> Vec<(usize, usize)> {
        match self {
            Self::Stale(staleness) => staleness.first_missed.into_iter().map(|write| (staleness.read, write)).collect(),
            Self::Violation(violation) => missed_in_order(&violation.rule).into_iter().collect(),
            Self::Finding(finding) => finding.missed.into_iter().collect(),
        }
    }
}

fn missed_in_order(rule: &Rule) -> Option<(usize, usize)> {
    match rule {
        Rule::NothingThere { write, seen_by } => Some((*seen_by, *write)),
        Rule::TwoOrders { stale, other } => Some((stale.began, other.ended_put.or(other.began_put)?)),
        Rule::Backwards { newer, older, .. } => Some((*older, *newer)),
        _ => None,
    }
}

struct StaleRead<'a> {
    history: &'a History,
    staleness: &'a Staleness,
}

impl fmt::Display for StaleRead<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { history, staleness } = *self;
        let read = &history.operations[staleness.read];
        let seen = match &read.action {
            Action::Read { seen } | Action::Cas { observed: seen, .. } => seen.as_ref(),
            Action::Write { .. } | Action::Delete => None,
        };
        write!(f, "process {} read {}", read.process, SeenText { history, seen })?;
        let Some(missed) = staleness.first_missed.map(|missed| &history.operations[missed]) else { return Ok(()) };
        write!(f, " although process {} had ", missed.process)?;
        match missed.action.written() {
            Some(value) => write!(f, "written {}", history.names.value_text(value))?,
            None => f.write_str("deleted it")?,
        }
        write!(f, ", which was acknowledged {}.{:03} ms before", staleness.t / 1_000_000, staleness.t / 1_000 % 1_000)
    }
}
