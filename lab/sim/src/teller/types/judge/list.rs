//! The order of lists. Each operation is replayed on the entries that its coordinator knew.
//!
//! A push lands beyond the end of those entries, a pop takes that end, and a trim removes by position. Every replica or
//! read that shows two entries must show them in that one order.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_protocol::api::collection::{Collection, Command, End, Kind, span};
use quorate_protocol::pages::Pager;
use quorate_protocol::version::hlc::Hlc;
use quorate_protocol::version::siblings::{Place, Writer};
use quorate_protocol::{Dot, Siblings, Tick};

use super::{Applied, number};
use crate::call::ShortId;
use crate::teller::types::{Does, Sighting};

/// A list entry, with the indices of the operations that have pushed and removed the entry.
struct Entry {
    /// The entry's rank, and its index among concurrent entries of that rank.
    position: (i64, usize),
    pushed_by: usize,
    removed_by: Vec<usize>,
}

/// Works out which entries each trim and removal removes. Returns the first pop or sighting that is out of order.
pub(super) fn judge(
    all: &mut [Applied<'_>],
    sightings: &[&Sighting],
    is_purged: impl Fn(Dot, Tick) -> bool,
) -> Option<String> {
    let ties = Some(ties(all)).filter(|ties| !ties.is_empty())?;
    let has_seen = |it: &Applied<'_>, other: &Applied<'_>| {
        // The delta of a fallback does not say that the fallback remembers its own earlier pushes.
        let is_own =
            matches!(it.asked.does, Does::Command(_)) && other.dot.actor == it.dot.actor && other.dot.n < it.dot.n;
        let is_forgotten = is_purged(other.dot, it.asked.time.1) && !it.past.covers(&Place::Value, other.dot);
        is_own || (it.replaces(other, &Place::Value).is_some() && !is_forgotten)
    };
    let sees = |it: &Applied<'_>| Vec::from_iter(all.iter().map(|other| has_seen(it, other)));
    let sees = Vec::from_iter(all.iter().map(sees));
    let (mut left, mut entries, mut wrong) = (Vec::from_iter(0..all.len()), BTreeMap::<Bytes, Entry>::new(), None);
    while let Some(next) = left.iter().position(|it| left.iter().all(|other| !sees[*it][*other])) {
        let index = left.remove(next);
        let (sees, Applied { asked, result, .. }) = (&sees[index], &all[index]);
        let known = Vec::from_iter(entries.iter().filter(|(_, it)| sees[it.pushed_by]).map(|(value, _)| value.clone()));
        let mut list = known.clone();
        list.retain(|value| entries[value].removed_by.iter().all(|by| !sees[*by]));
        list.sort_by_key(|value| entries[value].position);
        if let Does::Command(Command::Push(End::Back, _) | Command::Pop { end: End::Back, .. }) = asked.does {
            list.reverse();
        }
        let removed = match &asked.does {
            Does::Command(Command::Push(end, values)) => {
                let last = list.first().map_or(0, |value| entries[value].position.0);
                for (value, distance) in values.iter().zip(1..) {
                    let position =
                        (if *end == End::Back { last + distance } else { last - distance }, ties[&values[0]]);
                    entries.insert(value.clone(), Entry { position, pushed_by: index, removed_by: Vec::new() });
                }
                continue;
            }
            Does::Command(Command::Pop { count, .. }) => {
                let taken = result.and_then(|it| Collection::read(Kind::List, it)).expect("a pop tells it").words;
                list.truncate(*count as usize);
                // A pop that finds nothing has the dot of the change before it, which may have taken the rest.
                let follows_removal =
                    taken.is_empty() && all.iter().any(|it| it.dot == all[index].dot && it.may_remove());
                if taken != list && !follows_removal {
                    wrong.get_or_insert(format!("{} pops {taken:?}, not {list:?}", ShortId(asked.op)));
                }
                taken
            }
            Does::Command(command @ (Command::Trim(..) | Command::Remove { .. })) => {
                let kept = kept_by(command, &list);
                all[index].trimmed = known.into_iter().filter(|value| !kept.contains(value)).collect();
                all[index].trimmed.clone()
            }
            Does::Command(Command::Expire(_)) => continue,
            _ => known,
        };
        removed.into_iter().for_each(|value| _ = entries.entry(value).and_modify(|it| it.removed_by.push(index)));
    }
    assert!(left.is_empty(), "no two operations have seen each other");
    wrong.or_else(|| {
        let is_sorted = |held| values(held).is_sorted_by_key(|value| entries.get(value).map(|it| it.position));
        let Sighting { key, held, .. } = sightings.iter().find(|it| !is_sorted(&it.held))?;
        Some(format!("{key} {} is shown as {:?}", held.context(), values(held)))
    })
}

/// Returns the entries of a list that a trim, or a removal by index, leaves.
fn kept_by(command: &Command, list: &[Bytes]) -> Vec<Bytes> {
    if let Command::Trim(first, last) = command {
        return list[span(*first, *last, list.len())].to_vec();
    }
    let is_named = |rank: i64| command.values().iter().any(|it| [rank, rank - list.len() as i64].contains(&number(it)));
    list.iter().zip(0..).filter(|(_, rank)| !is_named(*rank)).map(|(value, _)| value.clone()).collect()
}

impl Applied<'_> {
    fn may_remove(&self) -> bool {
        match self.asked.does {
            Does::Command(Command::Push(..) | Command::Expire(_)) => false,
            Does::Command(Command::Pop { .. }) => !self.effects().is_empty(),
            _ => true,
        }
    }
}

/// The order that the pushes would have if all were concurrent, by their first values. It is arbitrary but fixed.
fn ties(all: &[Applied<'_>]) -> BTreeMap<Bytes, usize> {
    let pushed = all.iter().filter_map(|Applied { asked, dot, .. }| {
        let Does::Command(Command::Push(_, values)) = &asked.does else { return None };
        let (push, writer) =
            (Command::Push(End::Back, values[..1].to_vec()), Writer::new(*dot, Hlc(0), Some(asked.op)));
        Siblings::empty().edited(&[push], writer, 0, &Pager::none()).ok()
    });
    values(&pushed.fold(Siblings::empty(), |all, one| all.merged(&one.after))).into_iter().zip(0..).collect()
}

fn values(held: &Siblings) -> Vec<Bytes> {
    held.visible().pop().and_then(|(_, newest)| Collection::of(&newest.body)).map_or(Vec::new(), |list| list.words)
}
