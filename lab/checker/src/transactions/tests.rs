//! Known anomalies are found, and the verdict is that of trying every order.

use proptest::prelude::*;

use super::*;

/// Whether a key is read, whether it is written, and whether the read is stale.
type Touch = (bool, bool, bool);

fn access((key, version): (&str, u64)) -> Access {
    let is_written = version > 0;
    Access {
        key: key.to_owned(),
        version: is_written.then(|| Version(vec![version])),
        value: is_written.then(|| format!("v{version}")),
    }
}

fn committed(time: (Nanos, Nanos), reads: &[(&str, u64)], writes: &[(&str, u64)]) -> Transaction {
    let all = |accesses: &[(&str, u64)]| accesses.iter().copied().map(access).collect();
    Transaction {
        process: 1,
        call: time.0,
        end: Some(time.1),
        outcome: Outcome::Ok,
        reads: all(reads),
        writes: all(writes),
    }
}

fn kind(history: &[Transaction]) -> Option<&'static str> {
    check(history).err().map(|counterexample| counterexample.kind)
}

#[test]
fn write_skew_is_told_in_words_and_drawn() {
    let history = [committed((0, 9), &[("x", 0)], &[("y", 1)]), committed((1, 8), &[("y", 0)], &[("x", 1)])];
    let Counterexample { words, drawing, .. } = check(&history).expect_err("each has missed the other");
    assert_eq!(
        words,
        "#0 comes before #1: it has read x=absent, which is older. #1 comes before #0: it has read y=absent, which is \
         older. No order has all of that"
    );
    assert_eq!(
        drawing,
        "#0 of process 1  |-read x=absent, write y=v1-----|\n#1 of process 1    |-read y=absent, write x=v1-|"
    );
}

#[test]
fn half_a_transfer_and_a_stale_read_are_found() {
    let transfer = committed((0, 5), &[], &[("a", 1), ("b", 1)]);
    assert_eq!(kind(&[transfer.clone(), committed((1, 9), &[("a", 1), ("b", 0)], &[])]), Some("not-serializable"));
    assert_eq!(kind(&[transfer.clone(), committed((6, 9), &[("a", 0)], &[])]), Some("not-serializable"));
    assert_eq!(kind(&[transfer, committed((5, 9), &[("a", 0)], &[])]), None);
}

#[test]
fn a_value_of_an_aborted_transaction_is_found_and_one_of_unknown_outcome_is_allowed() {
    let ended = |outcome| {
        let mut transaction = Transaction { outcome, ..committed((0, 5), &[], &[("a", 1)]) };
        transaction.writes[0].version = None;
        [transaction, committed((6, 9), &[("a", 1)], &[])]
    };
    assert_eq!((kind(&ended(Outcome::Fail)), kind(&ended(Outcome::Unknown))), (Some("value-not-written"), None));
}

/// Tries every order of the transactions that are `left`, from these versions on.
fn has_an_order(history: &[Transaction], left: &[usize], versions: &BTreeMap<&str, Option<Version>>) -> bool {
    let can_be_next = |at: &&usize| {
        let next = &history[**at];
        let now = |access: &Access| versions.get(access.key.as_str()).cloned().flatten();
        let mut after = versions.clone();
        after.extend(next.writes.iter().map(|write| (write.key.as_str(), write.version.clone())));
        left.iter().all(|other| history[*other].known_end().is_none_or(|end| end >= next.call))
            && next.reads.iter().all(|read| read.version == now(read))
            && next.writes.iter().all(|write| write.version > now(write))
            && has_an_order(history, &left.iter().copied().filter(|other| other != *at).collect::<Vec<_>>(), &after)
    };
    left.is_empty() || left.iter().any(|at| can_be_next(&at))
}

/// Transactions that ran in some order, of which a few reads and times are then made wrong.
fn histories() -> impl Strategy<Value = Vec<Transaction>> {
    let part = (any::<bool>(), any::<bool>(), prop::bool::weighted(0.15));
    let transaction = (prop::array::uniform3(part), 0..25_u64, 0..25_u64, prop::bool::weighted(0.2));
    prop::collection::vec(transaction, 1..7).prop_map(|drawn| {
        let mut versions = [0_u64; 3];
        let run = |(at, (parts, early, late, is_unknown)): (u64, ([Touch; 3], u64, u64, bool))| {
            let (mut reads, mut writes) = (Vec::new(), Vec::new());
            for ((key, (is_read, is_written, is_stale)), version) in
                ["a", "b", "c"].into_iter().zip(parts).zip(&mut versions)
            {
                reads.extend(is_read.then_some((key, version.saturating_sub(is_stale.into()))));
                *version += u64::from(is_written);
                writes.extend(is_written.then_some((key, *version)));
            }
            let outcome = if is_unknown && !writes.is_empty() { Outcome::Unknown } else { Outcome::Ok };
            let call = 40 + 5 * at - early;
            Transaction { outcome, ..committed((call, call + 2 * late), &reads, &writes) }
        };
        (0..).zip(drawn).map(run).collect()
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(20_000))]

    #[test]
    fn it_agrees_with_trying_every_order(history in histories()) {
        let all: Vec<usize> = (0..history.len()).collect();
        prop_assert_eq!(check(&history).is_ok(), has_an_order(&history, &all, &BTreeMap::new()));
    }
}
