//! A store that does everything at once, in one place, is accused of nothing: by no check, on keys that take
//! linearizable operations and eventual ones. And one that shows an old state is accused by each check in some runs.

use std::collections::BTreeMap;

use quorate_checker::finding::{Allowances, Violation};
use quorate_checker::history::{Action, Detail, FinalState, FinalVersion, History, Operation, Outcome, Seen, ValueId};
use quorate_checker::overlap::Promise;
use quorate_checker::{
    Limits, Overall, causality, check_promises, convergence, dots, durability, overlap, sessions, siblings, tokens,
};
use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng, SeedableRng};

const HISTORIES: u64 = 20_000;
const SEED: u64 = 7_061_122;

/// SplitMix64.
struct Random(SplitMix64);

impl Random {
    fn below(&mut self, limit: u64) -> u64 {
        self.0.next_u64() % limit
    }

    fn chance(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }
}

/// The one place.
#[derive(Default)]
struct Store {
    history: History,
    live: Vec<ValueId>,
    before: Vec<ValueId>,
    sequence: u64,
}

impl Store {
    /// Does one operation at its turn, within its interval. `records_all`: linearizable changes say what they covered
    /// too.
    fn act(&mut self, random: &mut Random, turn: u64, records_all: bool, stale: bool) {
        let names = &mut self.history.names;
        let value = names.value(&format!("v{turn}"));
        let reads = random.chance(45);
        let level = ["linearizable", "linearizable", "quorum", "all", "one+session"]
            [usize::try_from(random.below(5)).expect("small")];
        let linearizable = level == "linearizable";
        let action = match random.below(6) {
            _ if reads => {
                Action::Read { seen: Some(Seen::of(if stale { self.before.clone() } else { self.live.clone() })) }
            }
            0 => Action::Delete,
            1 if linearizable => Action::Cas { expect: Seen::of(self.live.clone()), value, observed: None },
            2 if linearizable => Action::Cas { expect: self.live.first().copied().into(), value, observed: None },
            _ => Action::Write { value },
        };
        let happens = !matches!(&action, Action::Cas { expect, .. } if expect.values() != self.live);
        let mut detail = Detail::default();
        let outcome = if random.chance(8) && !reads { Outcome::Unknown } else { Outcome::Ok };
        if !reads && happens {
            let covered: Vec<ValueId> =
                self.live.iter().copied().filter(|_| linearizable || random.chance(60)).collect();
            self.before = self.live.clone();
            self.live.retain(|value| !covered.contains(value));
            self.live.extend(action.written());
            self.live.sort_unstable();
            self.sequence += 1;
            let dots = [names.word(&format!("{turn}@n1"))];
            detail =
                Detail { covers: (!linearizable || records_all).then(|| covered.into()), dots: dots.into(), ..detail };
        }
        if !happens {
            return;
        }
        detail.token = linearizable.then(|| names.word(&format!("1.{}", self.sequence)));
        let (call, end) = (turn - random.below(40), turn + random.below(40));
        self.history.operations.push(Operation {
            process: random.below(4),
            key: names.key("k"),
            action,
            call,
            end: (outcome == Outcome::Ok).then_some(end),
            outcome,
            level: Some(names.word(level)),
            detail: Some(Box::new(detail)),
        });
    }

    fn end(mut self) -> History {
        for replica in ["n1", "n2", "n3"] {
            let names = &mut self.history.names;
            let versions = self.live.iter().map(|value| {
                let turn = names.value_text(*value)[1..].to_owned();
                FinalVersion { dot: names.word(&format!("{turn}@n1")), value: Some(*value) }
            });
            let versions = versions.collect();
            let state = FinalState { replica: names.word(replica), key: names.key("k"), versions, digest: None };
            self.history.finals.push(state);
        }
        self.history
    }
}

fn findings(history: &History) -> Vec<Violation> {
    let promise = |_: usize, operation: &Operation| {
        let one = operation.level.is_some_and(|level| history.names.word_text(level).starts_with("one"));
        let reads = matches!(operation.action, Action::Read { .. });
        let chosen = !reads && operation.level.is_some_and(|level| history.names.word_text(level) == "linearizable");
        Promise { copies: if one { 1 } else { 2 }, monotonic: reads && !one, chosen }
    };
    let allow = Allowances::NONE;
    let judgements = [
        overlap::check(history, 3, &promise, &allow),
        siblings::check(history, None, &allow),
        durability::check(history, None, &allow),
        causality::check(history),
        convergence::check(history),
        dots::check(history, []),
        tokens::check(history),
    ];
    let violations = judgements.into_iter().flat_map(|judgement| judgement.violations);
    violations.chain(sessions::check(history, &allow).violations).collect()
}

fn run(seed: u64, stale: u64) -> History {
    let mut random = Random(SplitMix64::seed_from_u64(seed));
    let records_all = random.chance(50);
    let mut store = Store::default();
    for number in 0..4 + random.below(9) {
        let stale = random.chance(stale);
        store.act(&mut random, 100 + 10 * number, records_all, stale);
    }
    store.end()
}

#[test]
fn what_happens_in_one_place_breaks_no_promise_on_mixed_keys() {
    println!("seed {SEED}");
    for number in 0..HISTORIES {
        let seed = SEED + (number << 20);
        let history = run(seed, 0);
        let found: Vec<String> = findings(&history).iter().map(|finding| finding.in_words(&history)).collect();
        assert!(found.is_empty(), "seed {seed}: {found:#?}\n{:#?}", history.operations);
        let report = check_promises(&history, &Limits::default());
        assert_eq!(report.overall(), Overall::Linearizable, "seed {seed}: {}", report.explain(&history));
    }
}

#[test]
fn old_states_on_mixed_keys_are_noticed() {
    let (mut search, mut kinds) = (0_u64, BTreeMap::<&str, u64>::new());
    for number in 0..HISTORIES / 4 {
        let history = run(SEED + (number << 20), 40);
        search += u64::from(check_promises(&history, &Limits::default()).overall() == Overall::Violation);
        findings(&history).iter().for_each(|finding| *kinds.entry(finding.kind).or_default() += 1);
    }
    println!("{search} by search, {kinds:?}");
    assert!(search > HISTORIES / 200 && kinds.len() >= 3, "{search} by search, {kinds:?}");
}

/// A local majority and a majority of all need not meet, in either direction.
#[test]
fn a_stale_read_breaks_a_promise_only_where_the_levels_must_meet() {
    let is_accused = |written_at: &str, read_at: &str| {
        let mut history = History::default();
        let (key, value) = (history.names.key("k"), history.names.value("v"));
        let (write, read) = (Action::Write { value }, Action::Read { seen: Some(Seen::Absent) });
        for (call, action, level) in [(0, write, written_at), (2, read, read_at)] {
            let (level, end, outcome) = (Some(history.names.word(level)), Some(call + 1), Outcome::Ok);
            history.operations.push(Operation { process: call, key, action, call, end, outcome, level, detail: None });
        }
        quorate_checker::promises::judge(&history, &Default::default()).iter().any(|it| !it.violations.is_empty())
    };
    let eu = "local_quorum@eu";
    for (one, other) in
        [(eu, eu), (eu, "each_quorum"), (eu, "all"), ("each_quorum", "quorum"), ("each_quorum", "linearizable")]
    {
        assert!(is_accused(one, other) && is_accused(other, one), "{one}, {other}");
    }
    for other in ["local_quorum@us", "quorum", "linearizable", "one"] {
        assert!(!is_accused(eu, other) && !is_accused(other, eu), "{other}");
    }
}
