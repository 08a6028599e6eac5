//! Write coalescing for lists: computes the net effect of several commands, from the list's old length and without its
//! entries.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use quorate_client::{Command, End, Kind};
use quorate_protocol::api::collection::span;

use crate::redis::resp::integer;

/// The list is now `front`, the old entries that are `kept`, and `back`.
#[derive(Default)]
pub(crate) struct ListDiff {
    old_len: usize,
    front: VecDeque<Bytes>,
    kept: Vec<Range<usize>>,
    back: VecDeque<Bytes>,
    /// The replaced elements, by their old index.
    replaced: BTreeMap<usize, Bytes>,
}

impl ListDiff {
    pub(crate) fn new(old_len: usize) -> Self {
        Self { old_len, kept: Vec::from_iter((old_len > 0).then_some(0..old_len)), ..Self::default() }
    }

    /// Adds a command that has applied.
    pub(crate) fn apply(&mut self, command: &Command) {
        let len = self.front.len() + self.kept.iter().map(Range::len).sum::<usize>() + self.back.len();
        match command {
            Command::Push(End::Front, values) => values.iter().for_each(|value| self.front.push_front(value.clone())),
            Command::Push(End::Back, values) => self.back.extend(values.iter().cloned()),
            Command::Pop { end: End::Front, count, .. } => self.remove(0..*count as usize),
            Command::Pop { count, .. } => self.remove(len.saturating_sub(*count as usize)..len),
            Command::Trim(first, last) => {
                let kept = span(*first, *last, len);
                self.remove(kept.end..len);
                self.remove(0..kept.start);
            }
            // The indexes are in descending order.
            Command::Remove { names, .. } => {
                names.iter().flat_map(|it| integer(it)).for_each(|it| self.remove(span(it, it, len)))
            }
            Command::Set(index, value) => self.set(span(*index, *index, len).start, value.clone()),
            _ => {}
        }
    }

    fn remove(&mut self, mut ranks: Range<usize>) {
        // The ranks within the next part.
        let mut within = |len: usize| {
            let here = ranks.start.min(len)..ranks.end.min(len);
            ranks = ranks.start.saturating_sub(len)..ranks.end.saturating_sub(len);
            here
        };
        self.front.drain(within(self.front.len()));
        let split = |old: &Range<usize>| match within(old.len()) {
            gone if gone.is_empty() => [old.clone(), 0..0],
            gone => [old.start..old.start + gone.start, old.start + gone.end..old.end],
        };
        self.kept = self.kept.iter().flat_map(split).filter(|old| !old.is_empty()).collect();
        self.back.drain(within(self.back.len()));
    }

    fn set(&mut self, rank: usize, value: Bytes) {
        let Some(mut rank) = rank.checked_sub(self.front.len()) else { return self.front[rank] = value };
        for old in &self.kept {
            if rank < old.len() {
                return drop(self.replaced.insert(old.start + rank, value));
            }
            rank -= old.len();
        }
        self.back.get_mut(rank).into_iter().for_each(|it| it.clone_from(&value));
    }

    /// Returns the commands that have the net effect. The list is never empty between two commands, so it keeps its
    /// expiry.
    pub(crate) fn commands(self) -> Vec<Command> {
        let Self { old_len, front, kept, back, replaced } = self;
        let Some((first, end)) = kept.first().zip(kept.last()).map(|(first, last)| (first.start, last.end)) else {
            return vec![
                Command::Push(End::Back, front.into_iter().chain(back).collect()),
                Command::Trim(old_len as i64, -1),
            ];
        };
        let mut commands = Vec::from_iter(replaced.into_iter().map(|(index, value)| Command::Set(index as i64, value)));
        commands.push(Command::Trim(first as i64, end as i64 - 1));
        let gaps = kept.array_windows().flat_map(|[one, next]| one.end..next.start).rev();
        commands.push(Command::Remove {
            kind: Kind::List,
            names: gaps.map(|index| (index - first).to_string().into()).collect(),
        });
        commands.extend([
            Command::Push(End::Front, front.into_iter().rev().collect()),
            Command::Push(End::Back, back.into()),
        ]);
        commands
    }
}
