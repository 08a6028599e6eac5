//! Write coalescing: reduces the commands that a transaction has run on a collection to a few with the same effect, so
//! that they fit into one operation.
//!
//! The operation checks the token of the version on which the commands ran. So only their net effect matters. Changes
//! that do not fit even then are left to a bulk transaction.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_client::{Collection, Command, Counter, Kind, Only};
use quorate_protocol::api::validate::check_commands;
use quorate_protocol::limits::{COLLECTION_BYTES_MAX, COMMAND_ENTRIES_MAX, OPERATION_ENTRIES_MAX};

use super::list_diff::ListDiff;
use crate::redis::resp::Error;

pub(crate) const TOO_MUCH: Error = Error::invalid(
    "the command changes too many entries of a large collection at once; not applied: change or remove them in \
     smaller steps",
);

/// More words than this are not worth the memory of coalescing.
const COALESCED_WORDS_MAX: usize = 4 * OPERATION_ENTRIES_MAX;

#[derive(Clone, Debug, Default)]
pub(crate) struct Changes {
    /// The commands that have changed the collection, each with its result.
    log: Vec<(Command, Bytes)>,
    /// The number of commands in `log` after which the key was last empty.
    emptied_after: Option<usize>,
    /// The number of entries before the changes, if the key held a list.
    list_len: usize,
    /// Whether the commands apply to a copy of the version that another key had.
    pub(crate) is_copy: bool,
}

impl Changes {
    pub(crate) fn new(list_len: usize) -> Self {
        Self { list_len, ..Self::default() }
    }

    pub(crate) fn deleted() -> Self {
        Self { log: vec![(Command::Delete, Bytes::new())], emptied_after: Some(1), ..Self::default() }
    }

    pub(crate) fn begins_with_delete(&self) -> bool {
        matches!(self.log.first(), Some((Command::Delete, _)))
    }

    pub(crate) fn push(&mut self, command: Command, result: Bytes) {
        self.log.push((command, result));
    }

    pub(crate) fn note_empty(&mut self) {
        if self.is_copy {
            *self = Self::deleted();
        }
        self.emptied_after = Some(self.log.len());
    }

    /// The changes that give any other key the same entries.
    pub(crate) fn for_copy(&self) -> Self {
        let mut copy =
            if self.emptied_after.is_some() { Self::deleted() } else { Self { is_copy: true, ..Self::default() } };
        copy.log.extend_from_slice(&self.log[self.emptied_after.unwrap_or(0)..]);
        copy
    }

    /// Returns the commands as they ran, without coalescing, for a bulk transaction.
    pub(crate) fn into_all(self) -> Vec<Command> {
        self.log.into_iter().flat_map(|(command, _)| pieces(command)).collect()
    }

    /// Commands with the same effect, if they fit into one operation.
    pub(crate) fn commands(&self) -> Option<Vec<Command>> {
        if self.is_copy
            || self.log.iter().map(|(command, _)| command.values().len()).sum::<usize>() > COALESCED_WORDS_MAX
        {
            return None;
        }
        let fitted = |commands: Vec<Command>| {
            Some(commands.into_iter().flat_map(pieces).collect::<Vec<_>>()).filter(|all| check_commands(all).is_ok())
        };
        fitted(self.log.iter().map(|(command, _)| command.clone()).collect()).or_else(|| fitted(self.coalesced()))
    }

    fn coalesced(&self) -> Vec<Command> {
        let log = &self.log[self.emptied_after.unwrap_or(0)..];
        let kind = log.iter().find_map(|(command, _)| command.kind()).unwrap_or(Kind::List);
        let mut commands = Vec::from_iter(self.emptied_after.map(|_| Command::Delete));
        let (mut entries, mut expiry) = (BTreeMap::new(), None);
        let mut list = ListDiff::new(if self.emptied_after.is_some() { 0 } else { self.list_len });
        for (command, result) in log {
            if let Command::Expire(_) = command {
                expiry = Some(command.clone());
            } else if kind == Kind::List {
                list.apply(command);
            } else if let Some(effect) = effect(command, result) {
                entries.extend(effect);
            } else {
                commands.extend(written(kind, std::mem::take(&mut entries)));
                append(&mut commands, command);
            }
        }
        if log.iter().any(|(command, _)| command.kind() == Some(Kind::List)) {
            commands.extend(list.commands());
        }
        commands.into_iter().chain(written(kind, entries)).chain(expiry).collect()
    }
}

/// The words of some entries by their names. A removed one has none.
type Entries = BTreeMap<Bytes, Vec<Bytes>>;

/// Returns the new state of the entries that a command has changed, if the command's result reveals that state.
fn effect(command: &Command, result: &Bytes) -> Option<Entries> {
    Some(match command {
        Command::Put { kind, words, only, .. } if *only == Only::default() => {
            words.chunks(kind.width()).map(|entry| (entry[0].clone(), entry.to_vec())).collect()
        }
        Command::Remove { names, .. } => names.iter().map(|name| (name.clone(), Vec::new())).collect(),
        Command::AddScore { .. } if result.is_empty() => Entries::new(),
        Command::Add(Counter::Field(name) | Counter::Score(name), _) | Command::AddScore { member: name, .. } => {
            [(name.clone(), vec![name.clone(), result.clone()])].into()
        }
        Command::Pop { kind, .. } => {
            popped(*kind, result).into_iter().step_by(kind.width()).map(|name| (name, Vec::new())).collect()
        }
        _ => return None,
    })
}

/// Returns the commands that write and remove these entries. The put comes first, because a collection that is empty in
/// between loses its expiry.
fn written(kind: Kind, entries: Entries) -> impl Iterator<Item = Command> {
    let names = entries.iter().filter(|(_, words)| words.is_empty()).map(|(name, _)| name.clone()).collect();
    let both = [Command::put(kind, entries.into_values().flatten().collect()), Command::Remove { kind, names }];
    both.into_iter().filter(|command| !command.values().is_empty())
}

/// Adds a command, if possible as a part of the last one.
fn append(commands: &mut Vec<Command>, next: &Command) {
    match (commands.last_mut(), next) {
        (Some(Command::Put { words, only, .. }), Command::Put { words: more, only: same, .. }) if only == same => {
            words.extend_from_slice(more);
        }
        _ => commands.push(next.clone()),
    }
}

/// Splits a command that has more entries or bytes than one may. The indexes of a list must descend.
pub(crate) fn pieces(command: Command) -> Vec<Command> {
    let chunks = |width: usize| {
        let mut rest = command.values();
        std::iter::from_fn(move || {
            let mut bytes = 0;
            let fitting = rest.chunks(width).take(COMMAND_ENTRIES_MAX).take_while(|entry| {
                bytes += entry.iter().map(Bytes::len).sum::<usize>();
                bytes <= COLLECTION_BYTES_MAX
            });
            let count = fitting.count().max(1);
            rest.split_off(..count * width).map(<[Bytes]>::to_vec)
        })
    };
    match command {
        Command::Put { kind, only, counts_changed, .. } => {
            chunks(kind.width()).map(|words| Command::Put { kind, words, only, counts_changed }).collect()
        }
        Command::Remove { kind, .. } => chunks(1).map(|names| Command::Remove { kind, names }).collect(),
        Command::Push(end, _) => chunks(1).map(|values| Command::Push(end, values)).collect(),
        _ => vec![command],
    }
}

/// The words of what a command has popped.
pub(crate) fn popped(kind: Kind, result: &Bytes) -> Vec<Bytes> {
    Collection::read(kind, result).map(|taken| taken.words).unwrap_or_default()
}
