//! Causal order beside a transitive closure, and the bound of `within:T`.

use std::collections::BTreeSet;

use super::*;
use crate::promises::{Facts, judge};
use crate::testing::{Dice, Script};

fn violations(script: &Script, check: &str) -> Option<usize> {
    judge(&script.history, &Facts::default()).iter().find(|it| it.name == check).map(|it| it.violations.len())
}

#[test]
fn an_album_without_its_photo_breaks_quorum_and_not_one() {
    let album = |level, reader| {
        let mut script = Script::new();
        script.level(level);
        script.key("photo");
        script.write(1, "cat", 1, 2);
        script.read(reader, &[], 7, 8);
        script.key("album");
        script.write(1, "names it", 3, 4);
        script.read(2, &["names it"], 5, 6);
        violations(&script, "causal-order")
    };
    assert_eq!([album("quorum", 2), album("quorum", 3), album("one", 2)], [Some(1), Some(0), None]);
}

#[test]
fn vector_clocks_find_the_reads_that_sets_of_causes_find() {
    let mut all = 0;
    for seed in 0..300 {
        let (mut dice, mut script, mut expected) = (Dice::new(seed), Script::new(), Vec::new());
        // Each write, by key and time, with its past; and the past of each process.
        let (mut writes, mut pasts) = (BTreeMap::<(u64, u64), BTreeSet<_>>::new(), vec![BTreeSet::new(); 4]);
        for time in (2..80).step_by(2) {
            let (process, key) = (dice.roll(4), dice.roll(3));
            let past = &mut pasts[process as usize];
            script.key(&key.to_string());
            if dice.roll(3) == 0 {
                script.write(process, &time.to_string(), time, time + 1);
                past.insert((key, time));
                writes.insert((key, time), past.clone());
            } else if let Some(((_, shown), its)) = writes.range((key, 0)..(key, time)).nth_back(dice.roll(2) as usize)
            {
                let read = script.read(process, &[&shown.to_string()], time, time + 1);
                expected.extend(past.range((key, shown + 1)..(key, time)).next().map(|_| read));
                past.extend(its);
            }
        }
        let found = Facts::default().allowing(&script.history, |allow| check(&script.history, &|_| true, allow));
        assert_eq!(
            Vec::from_iter(found.violations.iter().map(|it| it.missed.expect("it is there").0)),
            expected,
            "seed {seed}"
        );
        all += expected.len();
    }
    assert!(all > 300);
}

#[test]
fn a_bound_excuses_only_young_writes_and_weak_ones() {
    let missed = |write, age: u64| {
        let mut script = Script::new();
        script.level(write);
        script.write(1, "a", 0, 1);
        script.level("within:2ms+session");
        script.read(2, &[], 1 + age, 2 + age);
        violations(&script, "bound").expect("it is there")
    };
    for (write, late) in [("quorum", 1), ("within:9s", 1), ("linearizable", 1), ("one", 0), ("local_quorum@eu", 0)] {
        assert_eq!([missed(write, 2_000_000), missed(write, 2_000_001)], [0, late], "{write}");
    }
}
