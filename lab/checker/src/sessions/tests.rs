//! Each guarantee broken on purpose, and no alarm where only one copy exists.

use super::*;
use crate::testing::{Dice, Script};

fn found(script: &Script) -> Vec<(&'static str, Vec<usize>)> {
    let report = check(&script.history, &Allowances::NONE);
    report.violations.iter().map(|violation| (violation.kind, violation.operations.clone())).collect()
}

#[test]
fn own_write_must_be_shown_or_replaced() {
    let mut script = Script::new();
    script.put(1, "a", &[], 0, 1);
    let own = script.put(1, "b", &["a"], 2, 3);
    script.put(2, "c", &["b"], 4, 5);
    script.read(1, &["c"], 6, 7);
    assert_eq!(found(&script), []);
    let read = script.read(1, &["a"], 8, 9);
    let found = found(&script);
    assert_eq!(found[0], (Guarantee::ReadYourWrites.kind(), vec![own, read]));
    assert_eq!(found[1].0, Guarantee::MonotonicReads.kind());
    script.read(3, &["a"], 8, 9);
    assert_eq!(check(&script.history, &Allowances::NONE).violations.len(), 2, "another process may be behind");
}

#[test]
fn sibling_beside_the_own_write_does_not_hide_it() {
    let mut script = Script::new();
    let own = script.put(1, "a", &[], 0, 1);
    script.put(2, "b", &[], 2, 3);
    script.read(1, &["a", "b"], 4, 5);
    let read = script.read(1, &["b"], 6, 7);
    assert_eq!(
        found(&script),
        [(Guarantee::ReadYourWrites.kind(), vec![own, read]), (Guarantee::MonotonicReads.kind(), vec![own, 2, read])]
    );
}

#[test]
fn concurrent_overwrite_may_hide_the_own_write_where_nobody_says_what_it_covered() {
    let mut script = Script::new();
    let own = script.write(1, "a", 0, 10);
    script.write(2, "b", 5, 15);
    script.read(1, &["b"], 20, 30);
    assert_eq!(found(&script), []);
    script.write(3, "old", 0, 1);
    script.history.operations[own].call = 3;
    let read = script.read(1, &["old"], 40, 50);
    assert_eq!(found(&script)[0], (Guarantee::ReadYourWrites.kind(), vec![own, read]));
}

#[test]
fn deleted_value_that_its_deleter_sees_again_is_found() {
    for covers in [None, Some(&["a"][..])] {
        let mut script = Script::new();
        if covers.is_some() {
            script.put(1, "a", &[], 0, 1)
        } else {
            script.write(1, "a", 0, 1)
        };
        let delete = script.delete(1, covers, 2, 3);
        script.read(1, &[], 4, 5);
        assert_eq!(found(&script), []);
        let read = script.read(1, &["a"], 6, 7);
        let found = found(&script);
        assert_eq!(found.len(), 1);
        assert_eq!(found[0].0, Guarantee::ReadYourWrites.kind());
        assert!(found[0].1.contains(&delete) && found[0].1.contains(&read));
    }
}

#[test]
fn reads_go_forward_only() {
    let mut script = Script::new();
    script.level("one");
    script.write(1, "a", 0, 1);
    let newer = script.write(1, "b", 2, 3);
    let ahead = script.read(2, &["b"], 4, 5);
    let read = script.read(2, &["a"], 6, 7);
    script.read(2, &["a"], 8, 9);
    assert_eq!(found(&script), [(Guarantee::MonotonicReads.kind(), vec![newer, ahead, read])]);
    let report = check(&script.history, &Allowances::NONE);
    let level = script.history.names.word("one");
    assert_eq!(report.by_level[&(Guarantee::MonotonicReads, Some(level))], Rate { judged: 2, violations: 1 });
    let words = report.violations[0].in_words(&script.history);
    assert_eq!(
        words,
        "monotonic-reads: key k: process 2 read b (#2, one, 4..5 ns); yet process 2 read a (#3, one, 6..7 ns), which \
         has neither what process 1 wrote b (#1, one, 2..3 ns) nor anything that replaced it"
    );
}

#[test]
fn writes_of_one_process_arrive_in_order() {
    let mut script = Script::new();
    let first = script.put(1, "a", &[], 0, 1);
    let second = script.put(1, "b", &[], 2, 3);
    script.read(2, &["a", "b"], 4, 5);
    script.read(3, &["a"], 4, 5);
    assert_eq!(found(&script), []);
    let read = script.read(4, &["b"], 6, 7);
    assert_eq!(found(&script), [(Guarantee::MonotonicWrites.kind(), vec![first, second, read])]);
}

#[test]
fn write_arrives_after_what_its_writer_had_read() {
    let mut script = Script::new();
    let first = script.put(1, "a", &[], 0, 1);
    let earlier = script.read(2, &["a"], 2, 3);
    let follower = script.put(2, "b", &[], 4, 5);
    script.read(3, &["a", "b"], 6, 7);
    assert_eq!(found(&script), []);
    let read = script.read(4, &["b"], 6, 7);
    assert_eq!(found(&script), [(Guarantee::WritesFollowReads.kind(), vec![first, earlier, follower, read])]);
}

#[test]
fn value_beside_the_follower_that_covered_it_is_found() {
    let mut script = Script::new();
    script.put(1, "a", &[], 0, 1);
    script.read(2, &["a"], 2, 3);
    script.put(2, "b", &["a"], 4, 5);
    script.read(3, &["a", "b"], 6, 7);
    assert_eq!(found(&script).iter().map(|found| found.0).collect::<Vec<_>>(), [Guarantee::WritesFollowReads.kind()]);
    let repeated = Allowances { repeated: &|index| index == 0, ..Allowances::NONE };
    assert_eq!(check(&script.history, &repeated).violations, []);
}

#[test]
fn order_of_writes_is_not_judged_where_it_cannot_be_seen() {
    let mut script = Script::new();
    script.write(1, "a", 0, 1);
    script.write(1, "b", 2, 3);
    script.read(2, &["b"], 4, 5);
    let report = check(&script.history, &Allowances::NONE);
    assert!(report.by_level.keys().all(|(guarantee, _)| *guarantee <= Guarantee::MonotonicReads));
}

/// One copy and one instant per operation: every guarantee holds, with covers said or not, so nothing may be found; a
/// read of a random older state is sometimes found.
#[test]
fn single_copy_keeps_all_guarantees() {
    let (mut judged, mut stale_found) = (0, 0);
    for seed in 0..6_000 {
        let mut dice = Dice::new(seed);
        let (mut script, mut states, stale) = (Script::new(), vec![Vec::<String>::new()], seed % 3 == 0);
        let (listed, siblings) = (seed % 2 == 0, seed % 4 < 2);
        if siblings && !listed {
            // Somebody has seen siblings, so nobody takes the key for a register.
            script.write(8, "x", 0, 10);
            script.write(9, "y", 0, 10);
            script.read(9, &["x", "y"], 20, 30);
            states.push(vec!["x".to_owned(), "y".to_owned()]);
        }
        for step in 0..2 + dice.roll(14) {
            let process = dice.roll(3);
            let (call, end) = (100 + step * 10, 101 + step * 10 + dice.roll(9));
            let live = states[states.len() - 1].clone();
            let covers: Vec<&str> =
                live.iter().map(String::as_str).filter(|_| !siblings || dice.roll(2) == 0).collect();
            let mut next: Vec<String> =
                live.iter().filter(|value| !covers.contains(&value.as_str())).cloned().collect();
            let said = listed.then_some(&covers[..]);
            match dice.roll(6) {
                0..3 => {
                    let back = if stale { usize::try_from(dice.roll(3)).expect("small") } else { 0 };
                    let state = &states[states.len().saturating_sub(1 + back)];
                    script.read(process, &state.iter().map(String::as_str).collect::<Vec<_>>(), call, end);
                    continue;
                }
                3 => _ = script.delete(process, said, call, end),
                _ => {
                    let value = format!("v{step}");
                    if listed {
                        script.put(process, &value, &covers, call, end)
                    } else {
                        script.write(process, &value, call, end)
                    };
                    next.push(value);
                }
            }
            states.push(next);
        }
        let report = check(&script.history, &Allowances::NONE);
        judged += report.by_level.values().map(|rate| rate.judged).sum::<u64>();
        if stale {
            stale_found += report.violations.len();
        } else {
            assert_eq!(report.violations, [], "seed {seed}");
        }
    }
    assert!(judged > 10_000 && stale_found > 500, "{judged} cases, {stale_found} found");
}
