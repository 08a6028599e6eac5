//! The clients' notes of their operations and results, and the history that follows from the notes.
//!
//! Notes are kept in memory and written when the run is over, so that writing disturbs nobody, and because the values
//! that a write covered are known only then: the write's context says which versions it replaced, and the notes of
//! other operations say which values those were.

use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;

use quorate_checker::format::{OperationLine, Values};
use quorate_protocol::client::retry::AttemptOptions;
use quorate_protocol::{Context, Dot};
use serde::Serialize;

use super::covers::Versions;
use crate::answer::{Answer, Ending, text};
use crate::history::{Action, append, header_line, nanos};

/// A client's note of one operation.
#[derive(Clone, Debug)]
pub(super) struct Note {
    pub(super) process: u64,
    pub(super) key: usize,
    pub(super) level: Arc<str>,
    pub(super) action: Action,
    /// Whether the client computed this write from its last read.
    pub(super) update: bool,
    pub(super) due: Option<Instant>,
    pub(super) called: Instant,
    pub(super) returned: Instant,
    pub(super) answer: Answer,
    /// The values that the operation read or put, each with its dot, where the dot is known.
    pub(super) dots: Vec<(String, Dot)>,
    /// The versions that a put had seen, if known.
    pub(super) seen: Option<Context>,
    /// The number of attempts of the operation; 0 if that is not known.
    pub(super) sendings: u32,
}

/// The first line of a history: what the run was.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Header {
    pub(super) seed: u64,
    pub(super) levels: Vec<String>,
    pub(super) faults: Vec<String>,
    pub(super) cluster: String,
    pub(super) replicas: u8,
    /// The time, in nanoseconds, from which all faults were healed and all repairs done. Absent if that was not
    /// reached.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) quiet: Option<u64>,
    /// The time from which all was healed, in place of `quiet` if the store may lose writes. No promise is checked by
    /// this time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) settled: Option<u64>,
    /// Always `said`: every write that is an update is marked as one.
    pub(super) updates: &'static str,
    /// Positions of writes that were sent more than once, so that more than one sending may have been applied.
    pub(super) repeated: Vec<usize>,
    /// The retried writes whose earlier attempts the replicas may have forgotten.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) forgotten_retries: Vec<usize>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) cluster_version: Option<u64>,
}

/// The history of some notes, as text. `begin` is the zero of its clock. A retry that overlaps one of the
/// `forgetful` times counts as forgotten.
pub(super) fn history(
    mut notes: Vec<Note>,
    keys: &[String],
    begin: Instant,
    forgetful: &[Range<Instant>],
    mut header: Header,
) -> Vec<u8> {
    notes.sort_by_key(|note| (note.called, note.process));
    header.repeated = (0..notes.len()).filter(|at| notes[*at].retries().is_some()).collect();
    let is_forgotten = |note: &Note| forgetful.iter().any(|time| time.start <= note.returned && note.called < time.end);
    header.forgotten_retries = header.repeated.iter().copied().filter(|at| is_forgotten(&notes[*at])).collect();
    let mut versions: Vec<Versions<'_>> = keys.iter().map(|_| Versions::default()).collect();
    for note in &notes {
        note.dots.iter().for_each(|(value, dot)| versions[note.key].is(value, *dot));
        // The answer to a forgotten retry may lack an attempt, which a blind put at that time may have replaced.
        let overlaps = |it: &Note| it.key == note.key && it.called < note.returned && note.called < it.returned;
        if let (Action::Write { value, shown }, Some(seen)) = (&note.action, &note.seen)
            && (shown.is_some() || !header.forgotten_retries.iter().any(|at| overlaps(&notes[*at])))
        {
            versions[note.key].had_seen(value, seen);
        }
    }
    let mut text = header_line(&header);
    for note in &notes {
        append(&mut text, &note.line(&keys[note.key], begin, &versions[note.key]));
    }
    text
}

impl Note {
    /// Returns how often a put was retried, if it was. For a put of unknown outcome this is the most retries that a
    /// client can make.
    fn retries(&self) -> Option<u32> {
        match (&self.action, self.answer.ending) {
            (Action::Write { .. }, Ending::Unknown) if self.sendings == 0 => {
                Some(AttemptOptions::default().sendings_max.saturating_sub(1))
            }
            _ => (self.sendings > 1).then(|| self.sendings - 1),
        }
    }

    fn line<'a>(&'a self, key: &'a str, begin: Instant, versions: &Versions<'_>) -> OperationLine<'a> {
        let covers = if let Action::Write { value, .. } = &self.action { versions.covers(value) } else { None };
        OperationLine {
            due: self.due.map(|due| nanos(due - begin)),
            level: Some((&*self.level).into()),
            covers: covers.map(|values| Values::list(values.into_iter().map(str::to_owned))),
            // A put that was sent again may have more versions than the one that is known.
            dots: self.dots.iter().filter(|_| self.sendings == 1).map(|(_, dot)| dot.to_string().into()).collect(),
            attempts: self.retries(),
            update: self.update,
            ..self.action.clone().line(
                self.process,
                key,
                self.called - begin..self.returned - begin,
                &self.answer,
                text,
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quorate_protocol::{Actor, KeyEpoch};
    use quorate_ring::NodeId;

    use super::*;
    use crate::history::tests::acknowledged;

    fn dot(n: u64) -> Dot {
        Dot { actor: Actor::Node { node: NodeId(1), epoch: KeyEpoch(1) }, n }
    }

    /// This test fixes the history format, because checkers, ours and others, read that format.
    #[test]
    fn the_history_is_as_its_format_says() {
        let begin = Instant::now();
        let at = |nanos| begin + Duration::from_nanos(nanos);
        let note = |called, action, ending, values: &[&'static str]| Note {
            process: 3,
            key: 0,
            level: "one".into(),
            action,
            update: called == 300,
            due: (called == 100).then(|| at(90)),
            called: at(called),
            returned: at(called + 50),
            answer: Answer::new(ending, values.iter().map(|value| (*value).into()).collect()),
            dots: Vec::new(),
            seen: None,
            sendings: 0,
        };
        let version = |n| (format!("c3.{n}"), dot(n));
        let write = |n, shown| Action::Write { value: format!("c3.{n}"), shown };
        let put = |called, n, sendings, shown| {
            let seen = Some((1..=n).map(dot).fold(Context::empty(), Context::with));
            Note { dots: vec![version(n)], seen, sendings, ..note(called, write(n, shown), Ending::Ok, &[]) }
        };
        let cas = |by_token| Action::Cas { value: "c3.9".to_owned(), expect: vec!["c3.2".to_owned()], by_token };
        let notes = vec![
            put(300, 2, 2, Some(vec!["c3.1".to_owned()])),
            Note { answer: acknowledged(), ..put(100, 1, 1, None) },
            note(500, write(3, None), Ending::Unknown, &[]),
            Note { dots: vec![version(2), version(3)], ..note(600, Action::Read, Ending::Ok, &["c3.2", "c3.3"]) },
            note(700, Action::Read, Ending::NotApplied, &[]),
            note(800, cas(false), Ending::Conflict, &["c3.3"]),
            note(900, cas(true), Ending::Conflict, &["c3.2"]),
            note(950, cas(true), Ending::NotApplied, &[]),
        ];
        let header = Header {
            seed: 7,
            levels: vec!["one".to_owned()],
            faults: vec!["kill n2".to_owned()],
            cluster: "local".to_owned(),
            replicas: 3,
            quiet: Some(550),
            settled: None,
            updates: "said",
            repeated: Vec::new(),
            forgotten_retries: Vec::new(),
            cluster_version: Some(20),
        };
        let text =
            String::from_utf8(history(notes, &["k0".to_owned()], begin, &[at(0)..at(200), at(340)..at(400)], header))
                .expect("text");
        insta::assert_snapshot!("history", text);
    }
}
