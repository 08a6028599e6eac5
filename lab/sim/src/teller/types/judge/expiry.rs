//! Checks the expiry of collections: which expiry date holds, and that entries are removed at that date and not before.
//!
//! Only Paxos removes an expired collection. The round that does so enters the log as a delete.

use quorate_checker::history::Outcome as Ended;
use quorate_protocol::api::collection::{Command, Kind};
use quorate_protocol::version::siblings::Place;
use quorate_protocol::{Body, Dot, Level, Siblings, Tick};

use super::{Applied, Effect};
use crate::census::Census;
use crate::driver::WALL_BEGIN_MS;
use crate::judge::expiry::LATE_NANOS;
use crate::message::Key;
use crate::teller::types::{Asked, Does, Seer, Sighting, Typed, latest_ms};

const NEVER: u64 = u64::MAX;

impl Typed {
    /// Finds a version that was purged although it had an expiry date. On slower replicas that date would apply to the
    /// next write.
    pub(super) fn purged_with_date(&self) -> Option<String> {
        let is_purged = |held: &Siblings| self.purged.iter().any(|(_, deleted)| *deleted == held.known().anywhere());
        let seen = self.sightings.iter().find(|it| it.held.expires_ms().is_some() && is_purged(&it.held))?;
        Some(format!("{} {} was purged while replicas held its date", seen.key, seen.held.context()))
    }

    /// Returns the delete that stands for an expiry. No client has asked for this delete, so it carries no promise.
    pub(super) fn expiry(&self, key: Key) -> Asked {
        let does = Does::Write(Body::Tombstone);
        Asked { key, level: Level::One, does, ended: Ended::Unknown, ..self.asked[0] }
    }
}

impl Applied<'_> {
    /// Returns the expiry time that the operation has set, if the operation found a collection.
    fn date(&self) -> Option<u64> {
        let Does::Command(Command::Expire(at_ms)) = self.asked.does else { return None };
        (self.result? == "1").then_some(at_ms.unwrap_or(NEVER))
    }
}

/// Returns the expiry dates that may hold for an observer who `knows` some operations. `had_entry` tells whether the
/// collection had an entry all along during an operation.
fn dates(all: &[Applied<'_>], knows: impl Fn(Dot) -> bool, had_entry: impl Fn(&Applied<'_>) -> bool) -> Vec<u64> {
    let (mut dates, mut earliest) = (vec![NEVER], None);
    for (set, date) in all.iter().filter_map(|it| Some((it, it.date()?))).filter(|(it, _)| knows(it.dot)) {
        let (mut is_replaced, mut is_sure) = (false, true);
        for other in all.iter().filter(|other| knows(other.dot)) {
            let (follows, deletes) =
                (other.replaces(set, &Place::Expiry).is_some(), matches!(other.asked.does, Does::Write(_)));
            is_replaced |= follows && (deletes || other.date().is_some());
            // A command drops the date if the command finds or leaves no entry. A delete with a later stamp outdates
            // the date.
            let is_earlier = other.hlc.zip(set.hlc).is_some_and(|(other, set)| other <= set)
                || (set.hlc.is_none() && other.hlc.is_none());
            is_sure = is_sure && !is_replaced && (!deletes || is_earlier) && (!follows || had_entry(other));
        }
        dates.extend((!is_replaced).then_some(date));
        earliest = earliest.max(is_sure.then_some(date));
    }
    dates.into_iter().skip(usize::from(earliest.is_some())).filter(|date| Some(*date) >= earliest).collect()
}

/// Whether the collection may have expired at a tick.
pub(super) fn may_be_over(all: &[Applied<'_>], knows: impl Fn(Dot) -> bool, at: Tick) -> bool {
    dates(all, knows, |_| false).into_iter().any(|date| date <= latest_ms(at))
}

/// Adds a delete for each round that has removed all earlier entries, if the round had the right to remove them.
pub(super) fn add_deletes<'a>(
    all: &mut Vec<Applied<'a>>,
    asked: &'a Asked,
    census: &'a Census,
    sightings: &[&Sighting],
) {
    for (dot, state) in census.rounds(asked.key).into_iter().rev() {
        let (past, is_new) = (state.siblings.known(), |it: Dot| it.actor == dot.actor && it.n >= dot.n);
        let is_old = |it: Dot| past.covers(&Place::Expiry, it) && !is_new(it);
        let is_emptied =
            |held: &Siblings| !held.value_dots().any(|it| state.siblings.context().covers(it) && !is_new(it));
        let mut later = sightings.iter().filter(|it| it.held.context().covers(dot)).peekable();
        if state.siblings.value_dots().all(is_new)
            && !pops_old(all, |it| is_new(it) && state.siblings.context().covers(it))
            && later.peek().is_some_and(|first| may_be_over(all, is_old, first.at))
            && later.all(|it| is_emptied(&it.held))
        {
            all.push(Applied {
                asked,
                dot,
                past,
                hlc: None,
                is_retry: false,
                minted: None,
                is_superseded: false,
                is_idle: false,
                result: None,
                trimmed: Vec::new(),
            });
        }
    }
}

/// Returns whether a round has popped a list entry that the round did not push itself. If so, the list had not expired.
fn pops_old(all: &[Applied<'_>], is_of_round: impl Fn(Dot) -> bool) -> bool {
    let of_round = || all.iter().filter(|it| is_of_round(it.dot));
    let pushed = Vec::from_iter(of_round().flat_map(Applied::effects).filter(|(_, it)| *it != Effect::Removes));
    let pops = of_round().filter(|it| matches!(it.asked.does, Does::Command(Command::Pop { kind: Kind::List, .. })));
    pops.flat_map(Applied::effects).any(|(taken, _)| pushed.iter().all(|(place, _)| *place != taken))
}

/// Checks the expiry time of an observed state, and describes the error if the time is wrong.
pub(super) fn wrong_date(
    all: &[Applied<'_>],
    Sighting { key, by, held, at }: &Sighting,
    is_purged: impl Fn(Dot) -> bool,
) -> Option<String> {
    let shown = held.has_value().then(|| held.expires_ms().unwrap_or(NEVER))?;
    let begun = match by {
        Seer::Replica(_) => Tick(0),
        Seer::Read(_, begun) => *begun,
        Seer::Audit => *at,
    };
    if shown < WALL_BEGIN_MS + begun.0 / 1_000 - LATE_NANOS / 1_000_000 {
        return Some(format!("{key} is read at {} ms, long after it has expired", begun.0 / 1_000));
    }
    let is_put = |it: &&Applied<'_>| matches!(it.asked.does, Does::Command(Command::Put { .. } | Command::Push(..)));
    let had_entry = |other: &Applied<'_>| {
        let mut seen = all.iter().filter(is_put).filter(|put| other.replaces(put, &Place::Value).is_some());
        held.known().includes(other.past) && seen.any(|put| held.value_dots().any(|dot| dot == put.dot))
    };
    // A purge removes the date of an expired collection, and may leave its dot.
    let knows = |dot| held.known().covers(&Place::Expiry, dot);
    let mut allowed = dates(all, |dot| knows(dot) && !is_purged(dot), had_entry);
    // A purged date must not hold for later entries.
    if held.value_dots().all(&is_purged) {
        allowed.extend(dates(all, knows, had_entry));
    }
    (!allowed.contains(&shown))
        .then(|| format!("{key} {} expires at {shown}, not at one of {allowed:?}", held.context()))
}
