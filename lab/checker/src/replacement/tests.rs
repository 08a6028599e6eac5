//! Histories in which a write has replaced the earlier ones, and histories in which it has not.

use super::*;
use crate::history::Detail;
use crate::testing::{Dice, Script};

fn judged(script: &Script, facts: &Facts) -> Vec<Violation> {
    let checks = crate::promises::judge(&script.history, facts).into_iter();
    checks.filter(|it| matches!(it.name, "replacement" | "session-order")).flat_map(|it| it.violations).collect()
}

fn kinds(script: &Script) -> Vec<&'static str> {
    judged(script, &Facts::default()).iter().map(|violation| violation.kind).collect()
}

fn detail(script: &mut Script, index: usize) -> &mut Detail {
    script.history.operations[index].detail.get_or_insert_default()
}

/// One process writes `a` and then `b`, and another reads both.
fn siblings([first, second, read]: [&str; 3]) -> Script {
    let mut script = Script::new();
    script.level(first);
    script.write(1, "a", 10, 20);
    script.level(second);
    script.write(1, "b", 30, 40);
    script.level(read);
    script.read(2, &["a", "b"], 50, 60);
    script
}

#[test]
fn an_earlier_value_may_not_stay_as_a_sibling() {
    assert_eq!(
        judged(&siblings(["quorum"; 3]), &Facts::default())[0].words,
        "process 1 wrote a (#0, quorum, 10..20 ns); then process 1 wrote b (#1, quorum, 30..40 ns), which must replace \
         that; yet process 2 read [a, b] (#2, quorum, 50..60 ns) still found a"
    );
}

#[test]
fn the_promise_holds_within_a_class() {
    let (eu, us) = ("local_quorum@eu", "local_quorum@us");
    for levels in [["linearizable", "all", "each_quorum"], [eu, eu, eu], ["all", eu, "each_quorum"]] {
        assert_eq!(kinds(&siblings(levels)), ["write-not-replaced"], "{levels:?}");
    }
    let weak = [["one", "all", "all"], ["all", "r2w2", "all"], ["all", "all", "one"]];
    for levels in weak.into_iter().chain([[eu, us, "all"], ["quorum", eu, eu]]) {
        assert!(kinds(&siblings(levels)).is_empty(), "{levels:?}");
    }
}

#[test]
fn operations_that_touch_are_concurrent() {
    for (levels, index) in [(["quorum"; 3], 0), (["quorum"; 3], 1), (["one+session"; 3], 0)] {
        let mut script = siblings(levels);
        script.history.operations[index].end = Some(script.history.operations[index + 1].call);
        assert!(kinds(&script).is_empty());
    }
}

#[test]
fn a_retry_is_exempt_only_if_forgotten_or_below_version_22_with_a_context() {
    let old = Facts { cluster_version: Some(21), ..Facts::default() };
    for index in [0, 1] {
        let mut script = siblings(["quorum"; 3]);
        detail(&mut script, index).attempts = Some(1);
        assert_eq!(kinds(&script), ["write-not-replaced"]);
        assert_eq!(judged(&script, &Facts { forgotten_retries: [index].into(), ..old.clone() }), []);
        let forgotten = judged(&script, &Facts { forgotten_retries: [index].into(), ..Facts::default() });
        assert_eq!(forgotten.is_empty(), index == 1, "it replaces nothing, but it must be replaced");
        assert_eq!(judged(&script, &Facts { vanished: [index].into(), disks_lost: 2, ..Facts::default() }), []);
        script.history.header.insert("forgotten_retries".to_owned(), "all".into());
        assert_eq!(Facts::of(&script.history, None).forgotten_retries, [index].into());
        detail(&mut script, index).shown = Some(script.values(&["a"]));
        assert_eq!(judged(&script, &old), []);
        assert_eq!(judged(&script, &Facts::default()).len(), 1);
    }
}

#[test]
fn a_context_replaces_only_what_was_shown() {
    let mut script = siblings(["quorum"; 3]);
    detail(&mut script, 1).context = true;
    assert!(kinds(&script).is_empty());
    detail(&mut script, 1).shown = Some(script.values(&["a"]));
    detail(&mut script, 0).attempts = Some(1);
    assert_eq!(kinds(&script), ["write-not-replaced"]);
    script.read(3, &["a"], 12, 14);
    assert!(kinds(&script).is_empty(), "the context may be that of the first attempt");
}

#[test]
fn a_write_of_unknown_outcome_may_always_show() {
    let mut script = siblings(["quorum"; 3]);
    script.read(2, &[], 70, 80);
    assert_eq!(kinds(&script), ["write-not-replaced", "absent-after-write"]);
    script.unknown_write(3, "a", 0);
    script.unknown_delete(4, None, 0);
    assert!(kinds(&script).is_empty());
}

#[test]
fn an_old_cluster_is_judged_from_its_upgrade() {
    for level in ["quorum", "one+session"] {
        for (upgraded, violations) in [(None, 0), (Some(25), 0), (Some(5), 1)] {
            let facts =
                Facts { cluster_version: Some(19), upgraded, forgotten_retries: [9].into(), ..Facts::default() };
            let mut script = siblings([level; 3]);
            script.history.header.extend(facts.header().into_iter().map(|(name, value)| (name.to_owned(), value)));
            assert_eq!(Facts::of(&script.history, None), facts);
            assert_eq!(judged(&script, &facts).len(), violations);
        }
    }
}

#[test]
fn without_overlap_exactly_the_answers_of_a_map_pass() {
    let contents = [None, Some("a"), Some("b")];
    for seed in 0..300 {
        let (mut dice, mut script, mut held, mut wrong) = (Dice::new(seed), Script::new(), Some("b"), Vec::new());
        script.level("quorum");
        script.write(1, "a", 0, 1);
        script.write(1, "b", 2, 3);
        for call in (10..300).step_by(10) {
            script.level(["quorum", "all", "each_quorum", "linearizable"][dice.roll(4) as usize]);
            let (content, end, before) = (contents[dice.roll(3) as usize], call + 5, held);
            match (dice.roll(4), content) {
                (0, Some(value)) => (_, held) = (script.write(1, value, call, end), content),
                (0, None) => (_, held) = (script.delete(1, None, call, end), None),
                (1, None | Some("a")) => {
                    held = Some("b");
                    wrong.extend((content != before).then_some(script.cas(1, content, "b", call, end)));
                }
                (2, _) => {
                    let cas = script.cas(1, content, "never", call, end);
                    script.history.operations[cas].outcome = Outcome::Fail;
                    wrong.extend((content == held).then_some(cas));
                }
                _ => wrong.extend((content != held).then_some(script.read(1, content.as_slice(), call, end))),
            }
        }
        let found: Vec<usize> =
            judged(&script, &Facts::default()).iter().map(|it| it.missed.expect("a read").0).collect();
        assert_eq!(found, wrong, "seed {seed}");
    }
}

#[test]
fn a_session_replaces_what_it_wrote_unless_either_was_retried() {
    let script = siblings(["one+session", "any+session", "one"]);
    assert_eq!(
        judged(&script, &Facts::default())[0].words,
        "process 1 wrote a (#0, one+session, 10..20 ns); then process 1 wrote b (#1, any+session, 30..40 ns) in the \
         same session, which must replace a; yet process 2 read [a, b] (#2, one, 50..60 ns)"
    );
    for index in [0, 1] {
        let mut script = script.clone();
        detail(&mut script, index).attempts = Some(1);
        assert!(kinds(&script).is_empty());
    }
}

#[test]
fn a_session_replaces_what_it_read() {
    let mut script = siblings(["one", "one+session", "one+session"]);
    assert!(kinds(&script).is_empty());
    script.read(1, &["a"], 22, 24);
    assert_eq!(kinds(&script), ["session-value-not-replaced"]);
    script.write(3, "a", 30, 40);
    assert!(kinds(&script).is_empty(), "the sibling may be the second write of that value");
}

#[test]
fn a_session_does_not_read_what_it_deleted() {
    let mut script = Script::new();
    script.level("one+session");
    script.write(1, "a", 10, 20);
    script.delete(1, None, 30, 40);
    script.read(2, &["a"], 50, 60);
    assert!(kinds(&script).is_empty(), "another session may be behind");
    script.read(1, &["a"], 50, 60);
    assert_eq!(kinds(&script), ["session-value-not-replaced"]);
}
