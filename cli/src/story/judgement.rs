//! Checks a story's run: passes the run to the checker as a history, and compares the result with what the story
//! expects.
//!
//! **Promise.** This module has no checks of its own. [`mod@quorate_checker::measure`] says whether a read was stale,
//! an update was lost, or the history is linearizable. The run's record gives the answer to each single operation.

use quorate_checker::history::{History, Nanos};
use quorate_checker::measure::report::{self, Fault, Window};
use quorate_checker::measure::{LevelName, Subject, measure};
use quorate_checker::prediction::Delays;
use quorate_checker::{Limits, Overall, format};
use quorate_lab::story::record::{self, Claim, Ending, Run};

use super::timeline;

/// Home replicas of each key of a story.
pub(super) const REPLICAS: u8 = 3;

/// A run with what became of its claims.
#[derive(Debug)]
pub(super) struct Judged {
    pub(super) run: Run,
    pub(super) measured: report::Level,
    /// Every claim of the story, and whether it is so.
    pub(super) claims: Vec<(Claim, bool)>,
}

impl Judged {
    pub(super) fn of(run: Run) -> Self {
        let history = history(&run);
        let mut measured = measure(&history, &subject(&run));
        rename(&mut measured, &run);
        let claims = run.claims.iter().map(|claim| (claim.clone(), holds(claim, &run, &measured))).collect();
        Self { run, measured, claims }
    }

    /// Whether everything came out as the story says.
    pub(super) fn is_as_told(&self) -> bool {
        self.claims.iter().all(|(_, holds)| *holds)
    }

    /// What did not come out, in words.
    pub(super) fn missing(&self) -> String {
        let missing = self
            .claims
            .iter()
            .filter(|(_, holds)| !holds)
            .map(|(claim, _)| format!("not true that {}", words(claim, &self.run)));
        missing.collect::<Vec<_>>().join("; ")
    }
}

fn holds(claim: &Claim, run: &Run, measured: &report::Level) -> bool {
    let verdict = measured.linearizability.verdict;
    match claim {
        Claim::Linearizable(true) => verdict == Overall::Linearizable,
        Claim::Linearizable(false) => verdict == Overall::Violation,
        Claim::Stale(some) => (measured.staleness.reads.count > 0) == *some,
        Claim::LostUpdate(some) => (measured.lost_updates.count > 0) == *some && measured.lost_updates.judged > 0,
        Claim::Siblings(some) => (measured.siblings.made > 0) == *some,
        Claim::Ends { .. } | Claim::Shows { .. } | Claim::Waits { .. } | Claim::Local { .. } => {
            run.tells(claim).unwrap_or(false)
        }
    }
}

/// A claim in words.
pub(super) fn words(claim: &Claim, run: &Run) -> String {
    let named = |at: usize| {
        run.operations.get(at).map_or_else(String::new, |operation| {
            format!("\"{}: {}\"", run.clients[operation.client], timeline::label(run, operation))
        })
    };
    let not = |is_so: &bool| if *is_so { "" } else { "not " };
    match claim {
        Claim::Linearizable(is_so) => format!("the run is {}linearizable", not(is_so)),
        Claim::Stale(some) => format!("{} read misses an acknowledged write", if *some { "a" } else { "no" }),
        Claim::LostUpdate(some) => format!("{} update is lost", if *some { "an" } else { "no" }),
        Claim::Siblings(some) => format!("{} read shows siblings", if *some { "a" } else { "no" }),
        Claim::Ends { at, ending } => format!("{} ends {}", named(*at), ending_word(*ending)),
        Claim::Shows { at, values } => format!("{} shows {}", named(*at), values.join(" + ")),
        Claim::Waits { at, least } => format!("{} takes at least {least:?}", named(*at)),
        Claim::Local { at } => format!("{} waits for no other region", named(*at)),
    }
}

fn ending_word(ending: Ending) -> &'static str {
    match ending {
        Ending::Ok => "ok",
        Ending::Conflict => "with a conflict",
        Ending::NotApplied => "not applied",
        Ending::Unknown => "unknown",
    }
}

fn nanos(moment: std::time::Duration) -> Nanos {
    Nanos::try_from(moment.as_nanos()).unwrap_or(Nanos::MAX)
}

fn subject(run: &Run) -> Subject {
    let level = run.level.to_string();
    let fault = |fault: &record::Fault| Fault {
        kind: fault.kind.to_owned(),
        target: fault.target.clone(),
        begin_ns: Some(nanos(fault.begin)),
        end_ns: fault.end.map(nanos),
        took_effect: true,
        effect: None,
    };
    Subject {
        level: LevelName { read: level.clone(), write: level, session: false },
        window: Window { begin_ns: nanos(run.begin), end_ns: nanos(run.end) },
        replicas: REPLICAS,
        faults: run.faults.iter().map(fault).collect(),
        regions: Vec::new(),
        delays: Delays::default(),
        seed: 0,
        messages: None,
        fsyncs: None,
        ok_min: 1,
        invalid: Vec::new(),
        limits: Limits::default(),
    }
}

fn history(run: &Run) -> History {
    format::read(run.history(REPLICAS).as_slice()).expect("a run makes a valid history")
}

/// Gives the clients their names, which the history has as numbers from 1.
fn rename(measured: &mut report::Level, run: &Run) {
    let named = |text: &str| {
        let clients = run.clients.iter().enumerate().rev();
        clients.fold(text.to_owned(), |text, (client, name)| text.replace(&format!("process {}", client + 1), name))
    };
    measured.linearizability.words = measured.linearizability.words.as_deref().map(named);
    measured.promise.words.iter_mut().for_each(|words| *words = named(words));
    for example in &mut measured.counter_examples {
        example.words = named(&example.words);
        example.lanes.iter_mut().for_each(|lane| lane.label = named(&lane.label));
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quorate_checker::history::{Action, Outcome, Seen};
    use quorate_client::{ClientId, OpId};
    use quorate_lab::story::record::{Act, Answer};
    use quorate_protocol::Level;

    use super::*;

    /// What was done, how it ended, the values it was answered with, the number of its name.
    type Step = (Act, Ending, &'static [&'static str], Option<u32>);

    fn run(steps: &[Step]) -> Run {
        let operation = |(at, (act, ending, values, seq)): (usize, &Step)| record::Operation {
            client: 0,
            key: "k".to_owned(),
            level: Level::Quorum,
            via: None,
            act: act.clone(),
            call: Duration::from_millis(10 * at as u64 + 1),
            end: Duration::from_millis(10 * at as u64 + 5),
            answer: Answer {
                op: seq.map(|seq| OpId { client: ClientId(1), lane: 0, seq: seq.into(), issued_ms: 1 }),
                ..Answer::new(*ending, values.iter().map(|value| (*value).into()).collect())
            },
            error: None,
        };
        Run {
            level: Level::Quorum,
            clients: vec!["A".to_owned()],
            operations: steps.iter().enumerate().map(operation).collect(),
            stamps: Vec::new(),
            pauses: Vec::new(),
            faults: Vec::new(),
            copies: Vec::new(),
            begin: Duration::ZERO,
            end: Duration::from_secs(1),
            claims: Vec::new(),
        }
    }

    fn write(value: &str, shown: Option<&[&str]>) -> Step {
        let shown = shown.map(|values| values.iter().map(|value| (*value).to_owned()).collect());
        (Act::Write { value: value.to_owned(), shown }, Ending::Ok, &[], None)
    }

    #[test]
    fn an_increment_is_the_compare_and_set_that_a_later_answer_tells() {
        let add = Act::Increment { by: 1 };
        let told = run(&[(add.clone(), Ending::Unknown, &[], Some(1)), (add.clone(), Ending::Ok, &["11"], Some(1))]);
        let history = history(&told);
        let found: Vec<_> =
            history.operations.iter().map(|operation| (operation.action.clone(), operation.outcome)).collect();
        assert_eq!((found.len(), found[0].1, found[1].1), (2, Outcome::Unknown, Outcome::Ok));
        assert!(
            found[0].0 == found[1].0 && matches!(found[0].0, Action::Cas { expect: Seen::One(_), .. }),
            "{found:?}"
        );
        let never = run(&[(add, Ending::Unknown, &[], Some(1))]);
        assert!(super::history(&never).operations.is_empty(), "nobody knows what it would have found");
    }

    #[test]
    fn what_a_first_write_covered_is_said_only_where_others_say_it() {
        let covers = |run: &Run| {
            let operations = history(run).operations;
            operations
                .iter()
                .map(|operation| operation.detail.as_ref()?.covers.as_ref().map(|covers| covers.len()))
                .collect::<Vec<_>>()
        };
        assert_eq!(covers(&run(&[write("1", None), write("2", None)])), [None, None]);
        assert_eq!(covers(&run(&[write("1", None), write("2", Some(&["1"]))])), [Some(0), Some(1)]);
    }

    #[test]
    fn a_claim_holds_by_what_the_checker_or_the_record_says() {
        let read = |values: &'static [&'static str]| -> Step { (Act::Read, Ending::Ok, values, None) };
        let mut stale = run(&[write("1", None), write("2", None), read(&["1"])]);
        let shows = |value: &str| Claim::Shows { at: 2, values: vec![value.to_owned()] };
        stale.claims =
            vec![Claim::Stale(true), Claim::Linearizable(false), shows("1"), shows("2"), Claim::Stale(false)];
        let judged = Judged::of(stale);
        assert_eq!(judged.claims.iter().map(|(_, holds)| *holds).collect::<Vec<_>>(), [true, true, true, false, false]);
        assert!(!judged.is_as_told() && judged.missing().contains("no read misses"), "{}", judged.missing());
    }
}
