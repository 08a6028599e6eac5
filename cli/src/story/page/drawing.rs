//! A run drawn over time in HTML, with the same lanes as in the terminal: clients, replicas and faults.
//!
//! Positions are percentages of the lane, so the drawing fits any width. Each operation has a row of its own, with its
//! words above its bar, so no two texts can overlap.

use std::time::Duration;

use quorate_lab::story::record::{Copies, Ending, Operation, Pause, Run};
use quorate_protocol::api::failure::Micros;

use super::escaped;
use crate::story::canvas::Ink;
use crate::story::judgement::Judged;
use crate::story::timeline;

/// Steps of the axis whose numbers fit a phone.
const TICKS_MAX: usize = 5;
/// Colours that `story.css` has for values.
const TINTS: usize = 5;
/// A value with more characters may not fit its stretch of a replica's lane, so a legend names the colours.
const VALUE_CHARS_MAX: usize = 2;

/// The drawing of a run.
pub(super) fn draw(judged: &Judged) -> String {
    let run = &judged.run;
    let mut values = Vec::new();
    for (_, held) in run.copies.iter().flat_map(|copies| since_begin(run, copies)) {
        if !values.contains(&held.as_slice()) {
            values.push(held.as_slice());
        }
    }
    let drawing = Drawing { run, end: timeline::last_moment(run), missed: timeline::missed(judged), values };
    let step = timeline::axis_step(drawing.end.saturating_sub(run.begin), TICKS_MAX);
    let clients = (0..run.clients.len()).filter_map(|client| drawing.client(client));
    let replicas = run.copies.iter().map(|copies| drawing.replica(copies));
    let faults = timeline::faults(run).into_iter().map(|(name, faults)| {
        let spans = faults.iter().map(|fault| drawing.span("fault", (fault.begin, fault.end), ""));
        lane("faults", &name, &spans.collect::<String>())
    });
    format!(
        "<div class=\"drawing\" style=\"--step:{:.2}%\">\n{}{}</div>\n",
        drawing.percent(run.begin + step).max(1.0),
        drawing.axis(step),
        clients.chain(replicas).chain(drawing.legend()).chain(faults).collect::<String>(),
    )
}

struct Drawing<'a> {
    run: &'a Run,
    /// The moment at the right edge.
    end: Duration,
    /// The read that the checker objects to and the write that it missed, as positions in the record.
    missed: Option<(usize, usize)>,
    /// All that the replicas held. The position here chooses the colour.
    values: Vec<&'a [String]>,
}

impl Drawing<'_> {
    fn percent(&self, moment: Duration) -> f64 {
        let since = |moment: Duration| moment.saturating_sub(self.run.begin).as_secs_f64();
        100.0 * since(moment.min(self.end)) / since(self.end).max(f64::MIN_POSITIVE)
    }

    /// A box over a stretch of time. Without an end it reaches the right edge.
    fn span(&self, class: &str, (begin, end): (Duration, Option<Duration>), text: &str) -> String {
        span(class, [begin, end.unwrap_or(self.end)].map(|moment| self.percent(moment)), text)
    }

    fn row(&self, class: &str, (begin, end): (Duration, Option<Duration>), words: &str) -> String {
        row(class, [begin, end.unwrap_or(self.end)].map(|moment| self.percent(moment)), words)
    }

    fn axis(&self, step: Duration) -> String {
        let moments = (0..).map(|tick| step * tick).take_while(|since| self.run.begin + *since < self.end);
        let numbers = moments.map(|since| {
            let left = self.percent(self.run.begin + since);
            format!("<span style=\"left:{left:.2}%\">{}</span>", since.as_millis())
        });
        lane("axis", "time in ms", &Vec::from_iter(numbers).concat())
    }

    /// The lane of a client; `None` if the client only prepared the scene.
    fn client(&self, client: usize) -> Option<String> {
        let operations = timeline::played(self.run).filter(|(_, operation)| operation.client == client);
        let mut rows = Vec::from_iter(operations.map(|(at, it)| (it.call, self.operation(at, it))));
        if rows.is_empty() {
            return None;
        }
        for Pause { begin, end, why, .. } in self.run.pauses.iter().filter(|pause| pause.client == client) {
            rows.push((*begin, self.row("pause", (*begin, Some(*end)), &escaped(why))));
        }
        rows.sort_by_key(|(begin, _)| *begin);
        let rows: String = rows.into_iter().map(|(_, row)| row).collect();
        Some(lane("client", &timeline::lane_name(self.run, client), &rows))
    }

    fn operation(&self, at: usize, operation: &Operation) -> String {
        let deed = |operation| escaped(&timeline::deed(self.run, operation));
        let missed = self.missed.filter(|(read, _)| *read == at).map(|(_, write)| &self.run.operations[write]);
        let class = match (operation.answer.ending, timeline::ink(operation)) {
            _ if missed.is_some() => "wrong",
            (Ending::Unknown, _) => "unknown",
            (Ending::NotApplied | Ending::Conflict, _) => "refused",
            (Ending::Ok, Ink::Read) => "read",
            (Ending::Ok, _) => "write",
        };
        let blame =
            missed.map(|write| format!(", but missed {}'s {}", escaped(&self.run.clients[write.client]), deed(write)));
        let replicas = timeline::answered_by(operation);
        let took = Micros(u64::try_from((operation.end - operation.call).as_micros()).unwrap_or(u64::MAX));
        let detail =
            if replicas.is_empty() { String::new() } else { format!(" <small>{}, {took}</small>", replicas.join("+")) };
        let end = (operation.answer.ending != Ending::Unknown).then_some(operation.end);
        self.row(class, (operation.call, end), &format!("{}{}{detail}", deed(operation), blame.unwrap_or_default()))
    }

    fn replica(&self, copies: &Copies) -> String {
        let seen = since_begin(self.run, copies);
        let held = seen.iter().zip(seen.iter().skip(1).map(|(since, _)| Some(*since)).chain([None]));
        let held = held.map(|((since, values), end)| self.span(&self.tint(values), (*since, end), &text(values)));
        let node = copies.node.to_string();
        let kills = self.run.faults.iter().filter(|fault| fault.kind == "kill" && fault.target == node);
        let dead = kills.map(|fault| self.span("dead", (fault.begin, fault.end), ""));
        lane("replica", &format!("{node} holds"), &held.chain(dead).collect::<String>())
    }

    fn tint(&self, values: &[String]) -> String {
        format!("tint-{}", self.values.iter().position(|known| *known == values).unwrap_or(0) % TINTS)
    }

    fn legend(&self) -> Option<String> {
        let is_needed = self.values.iter().any(|values| text(values).chars().count() > VALUE_CHARS_MAX);
        let entry =
            |values: &&[String]| format!("<span class=\"{}\">{}</span>", self.tint(values), escaped(&text(values)));
        is_needed.then(|| lane("legend", "values", &Vec::from_iter(self.values.iter().map(entry)).concat()))
    }
}

/// What a replica held when the run began, and later.
fn since_begin<'a>(run: &Run, copies: &'a Copies) -> &'a [(Duration, Vec<String>)] {
    &copies.seen[copies.seen.partition_point(|(since, _)| *since <= run.begin).saturating_sub(1)..]
}

/// A box between two percentages of its lane.
fn span(class: &str, [from, to]: [f64; 2], text: &str) -> String {
    let width = (to - from).max(0.0);
    format!("<span class=\"span {class}\" style=\"left:{from:.2}%;width:{width:.2}%\">{}</span>", escaped(text))
}

/// A bar with words above it. `words` is HTML.
pub(crate) fn row(class: &str, place @ [from, _]: [f64; 2], words: &str) -> String {
    let bar = span("", place, "");
    format!("<div class=\"row {class}\" style=\"--from:{from:.2}%\"><p><span>{words}</span></p>{bar}</div>\n")
}

/// A name, and beside it a track over time. `track` is HTML.
pub(crate) fn lane(class: &str, name: &str, track: &str) -> String {
    format!("<div class=\"lane {class}\"><b>{}</b><div class=\"track\">\n{track}</div></div>\n", escaped(name))
}

/// What a replica holds: nothing, a value, or siblings.
fn text(values: &[String]) -> String {
    if values.is_empty() { "nothing".to_owned() } else { values.join(" + ") }
}
