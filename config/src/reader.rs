//! Configuration decoder: converts the merged tree of settings into typed values, key by key. The decoder collects all
//! errors, the known keys, and the effective values with their origins.
//!
//! Promise: each key is named in exactly one place of this crate (the `read` function of its section), and from that
//! one place follow its parsing, its range, its default, the list of valid keys, the suggestion for a typing error and
//! its line in `config show`.
//!
//! Upon a wrong or missing value the error is recorded, the path is marked as wrong, and a placeholder value (a
//! *stand-in*) is returned, so that reading goes on and finds the other errors. Checks across keys ask
//! [`Decoder::sound`] first. A configuration with a stand-in is never returned: the caller gets the errors instead.

use std::collections::BTreeSet;

use crate::effective::{Effective, EffectiveTable, Line};
use crate::error::{ConfigError, Found, Problem};
use crate::layer::{Item, Shape, Table};
use crate::origin::Origin;
use crate::setting::Setting;

/// The state of decoding a configuration: everything that has been read so far.
pub(crate) struct Decoder {
    errors: Vec<ConfigError>,
    unknown: Vec<Unknown>,
    wrong: BTreeSet<String>,
    tables: Vec<EffectiveTable>,
}

/// A reader that takes the keys out of one table.
pub(crate) struct TableReader<'d> {
    decoder: &'d mut Decoder,
    path: String,
    header: String,
    origin: Origin,
    remaining: Table,
    known: Vec<&'static str>,
    lines: Vec<Line>,
}

/// A table that is to be read, with its origin.
pub(crate) struct Subtable {
    pub(crate) origin: Origin,
    pub(crate) table: Table,
}

/// One key that is being converted from the tree to its typed value.
pub(crate) struct Key<'t, 'd, T> {
    reader: &'t mut TableReader<'d>,
    name: &'static str,
    state: State<T>,
}

enum State<T> {
    Absent,
    /// The value has the wrong type or form. The error is not reported yet.
    Unreadable(Item),
    /// The value is wrong, and the error has been reported.
    Wrong,
    Read(T, Origin),
}

struct Unknown {
    origin: Origin,
    path: String,
    name: String,
    table: String,
    valid: Vec<&'static str>,
}

impl Decoder {
    pub(crate) fn new(errors: Vec<ConfigError>) -> Self {
        Self { errors, unknown: Vec::new(), wrong: BTreeSet::new(), tables: Vec::new() }
    }

    /// Begins to read the table at `path`, which a file would introduce with `header`.
    pub(crate) fn table(&mut self, path: &str, header: &str, subtable: Subtable) -> TableReader<'_> {
        TableReader {
            decoder: self,
            path: path.to_owned(),
            header: header.to_owned(),
            origin: subtable.origin,
            remaining: subtable.table,
            known: Vec::new(),
            lines: Vec::new(),
        }
    }

    /// Records an error.
    pub(crate) fn refuse(&mut self, origin: Origin, problem: Problem) {
        self.errors.push(ConfigError { origin, problem });
    }

    /// Returns whether the values at `paths` are free of recorded errors, so that comparing the values makes sense.
    pub(crate) fn sound(&self, paths: &[&str]) -> bool {
        paths.iter().all(|path| !self.wrong.contains(*path))
    }

    /// The origin of the value at `path`, which has been read: in most cases a moment ago, so the search begins at the
    /// end.
    pub(crate) fn origin(&self, path: &str) -> Origin {
        let line = self.tables.iter().rev().find_map(|table| table.line(path));
        line.map_or(Origin::Default, |line| line.origin.clone())
    }

    /// Returns the origin that an error about several values should name: the origin of the value that was written
    /// last.
    pub(crate) fn latest_origin(&self, paths: &[&str]) -> Origin {
        paths.iter().map(|path| self.origin(path)).max_by_key(Origin::rank).unwrap_or(Origin::Default)
    }

    /// Refuses two keys, each given as path and value, unless the first is less than the second.
    pub(crate) fn less_than<T: Setting + PartialOrd>(&mut self, lesser: (&str, &T), greater: (&str, &T)) {
        self.ordered(lesser, greater, true);
    }

    /// Like [`Self::less_than`], but equal values pass.
    pub(crate) fn at_most<T: Setting + PartialOrd>(&mut self, lesser: (&str, &T), greater: (&str, &T)) {
        self.ordered(lesser, greater, false);
    }

    fn ordered<T: Setting + PartialOrd>(&mut self, lesser: (&str, &T), greater: (&str, &T), strict: bool) {
        let fine = if strict { lesser.1 < greater.1 } else { lesser.1 <= greater.1 };
        if fine || !self.sound(&[lesser.0, greater.0]) {
            return;
        }
        let origin = self.latest_origin(&[lesser.0, greater.0]);
        let problem = Problem::Disordered {
            lesser: lesser.0.to_owned(),
            lesser_value: lesser.1.show(),
            greater: greater.0.to_owned(),
            greater_value: greater.1.show(),
            strict,
        };
        self.refuse(origin, problem);
    }

    /// The effective values, or every error there is.
    pub(crate) fn finish(mut self) -> Result<Vec<EffectiveTable>, Vec<ConfigError>> {
        for unknown in std::mem::take(&mut self.unknown) {
            let suggestion = self.suggestion(&unknown);
            let Unknown { origin, path, table, valid, .. } = unknown;
            self.refuse(origin, Problem::UnknownKey { key: path, suggestion, table, valid });
        }
        if self.errors.is_empty() { Ok(self.tables) } else { Err(self.errors) }
    }

    /// Suggests a key for an unknown one: the most similar key of the same table, else the only key of that name in
    /// another section.
    fn suggestion(&self, unknown: &Unknown) -> Option<String> {
        if let Some(key) = most_similar(&unknown.name, &unknown.valid) {
            let parent = unknown.path.strip_suffix(&unknown.name).unwrap_or_default();
            return Some(format!("{parent}{key}"));
        }
        let sections = self.tables.iter().filter(|table| !table.is_element());
        let mut elsewhere = sections.flat_map(EffectiveTable::lines).filter(|line| line.key == unknown.name);
        match (elsewhere.next(), elsewhere.next()) {
            (Some(only), None) => Some(only.path.clone()),
            _ => None,
        }
    }
}

/// The candidate that `name` was probably meant to be: few edits away, or with `name` as one of its words.
fn most_similar(name: &str, candidates: &[&'static str]) -> Option<&'static str> {
    let edits = |candidate: &str| strsim::damerau_levenshtein(name, candidate);
    let edits_max = (name.chars().count() / 3).max(1);
    let nearest = candidates
        .iter()
        .copied()
        .min_by_key(|candidate| edits(candidate))
        .filter(|candidate| edits(candidate) <= edits_max);
    nearest.or_else(|| candidates.iter().copied().find(|candidate| candidate.split('_').any(|word| word == name)))
}

impl<'d> TableReader<'d> {
    fn path_of(&self, name: &str) -> String {
        if self.path.is_empty() { name.to_owned() } else { format!("{}.{name}", self.path) }
    }

    /// Returns the written value of a key that can have several types, without taking the key out.
    pub(crate) fn peek(&self, name: &str) -> Option<&Item> {
        self.remaining.get(name).map(|entry| &entry.item)
    }

    /// Takes the key `name` out of the table.
    pub(crate) fn key<T: Setting>(&mut self, name: &'static str) -> Key<'_, 'd, T> {
        self.known.push(name);
        let state = match self.remaining.remove(name).map(|entry| entry.item) {
            None => State::Absent,
            Some(item) => match T::read(&item) {
                Some(value) => State::Read(value, item.origin),
                None => State::Unreadable(item),
            },
        };
        Key { reader: self, name, state }
    }

    fn refuse_value(&mut self, name: &str, item: &Item, expected: &'static str, shown: bool) {
        let key = self.path_of(name);
        self.refuse(name, item.origin.clone(), Problem::BadValue { key, found: Found::of(item, shown), expected });
    }

    fn refuse(&mut self, name: &str, origin: Origin, problem: Problem) {
        self.decoder.wrong.insert(self.path_of(name));
        self.decoder.refuse(origin, problem);
    }

    /// Takes the table `name` out of this table. Returns an empty table if `name` was not written.
    pub(crate) fn subtable(&mut self, name: &'static str) -> Subtable {
        self.known.push(name);
        let absent = Subtable { origin: self.origin.clone(), table: Table::new() };
        match self.remaining.remove(name).map(|entry| entry.item) {
            None => absent,
            // If only an environment variable or `--set` has made this table, keep the file as the table's origin. An
            // error about a missing key then names the file, and not the override of another key.
            Some(Item {
                origin: Origin::Environment { .. } | Origin::Set { .. }, shape: Shape::Table(table), ..
            }) if matches!(self.origin, Origin::File(_)) => Subtable { table, ..absent },
            Some(Item { origin, shape: Shape::Table(table), .. }) => Subtable { origin, table },
            Some(item) => {
                self.refuse_value(name, &item, "a table: its name in brackets, then one key = value per line", true);
                absent
            }
        }
    }

    /// Takes the list of tables `name` out of this table. Returns an empty list if `name` was not written.
    pub(crate) fn subtables(&mut self, name: &'static str) -> Vec<Subtable> {
        const EXPECTED: &str = "one table per element: its name in double brackets, then one key = value per line";
        self.known.push(name);
        let items = match self.remaining.remove(name).map(|entry| entry.item) {
            None => return Vec::new(),
            Some(Item { shape: Shape::List(items), .. }) => items,
            Some(item) => {
                self.refuse_value(name, &item, EXPECTED, true);
                return Vec::new();
            }
        };
        let mut tables = Vec::new();
        for item in items {
            match item.shape {
                Shape::Table(table) => tables.push(Subtable { origin: item.origin, table }),
                _ => self.refuse_value(name, &item, EXPECTED, true),
            }
        }
        tables
    }

    fn effective(&mut self, name: &'static str, value: Effective, origin: Origin) {
        self.lines.push(Line { path: self.path_of(name), key: name, value, origin });
    }

    /// Finishes the table: the keys that are left in it are unknown, and the keys that were read are effective.
    pub(crate) fn finish(self) {
        for (name, entry) in &self.remaining {
            let (path, name) = (self.path_of(name), name.clone());
            let table = self.header.clone();
            self.decoder.unknown.push(Unknown {
                origin: entry.key.clone(),
                path,
                name,
                table,
                valid: self.known.clone(),
            });
        }
        self.decoder.tables.push(EffectiveTable::new(self.header, self.lines));
    }
}

impl<T: Setting> Key<'_, '_, T> {
    /// Refuses values below `least` or above `most`.
    pub(crate) fn within(mut self, least: T, most: T) -> Self
    where
        T: PartialOrd,
    {
        let (value, origin) = match &self.state {
            State::Read(value, origin) if !(&least..=&most).contains(&value) => (value.show(), origin.clone()),
            State::Unreadable(item) if T::WHOLE && matches!(item.shape, Shape::Integer(_)) => {
                (item.written.clone(), item.origin.clone())
            }
            State::Absent | State::Unreadable(_) | State::Wrong | State::Read(..) => return self,
        };
        let key = self.reader.path_of(self.name);
        self.reader.refuse(
            self.name,
            origin,
            Problem::OutOfRange { key, value, least: least.show(), most: most.show() },
        );
        self.state = State::Wrong;
        self
    }

    /// Refuses a value in which `check` finds a problem.
    pub(crate) fn check(mut self, check: impl FnOnce(&T) -> Result<(), Problem>) -> Self {
        if let State::Read(value, origin) = &self.state
            && let Err(problem) = check(value)
        {
            self.reader.refuse(self.name, origin.clone(), problem);
            self.state = State::Wrong;
        }
        self
    }

    /// The value written, or `default`.
    pub(crate) fn or(self, default: T) -> T {
        if matches!(self.state, State::Absent) {
            self.reader.effective(self.name, Effective::of(&default), Origin::Default);
        }
        self.written().unwrap_or(default)
    }

    /// Returns the written value, or `None`. For an absent key, `config show` prints `meaning`, which says what leaving
    /// the key unset does.
    pub(crate) fn or_unset(self, meaning: &'static str) -> Option<T> {
        if matches!(self.state, State::Absent) {
            self.reader.effective(self.name, Effective::Unset { meaning }, Origin::Default);
        }
        self.written()
    }

    /// The value written; if there is none, that is an error and `stand_in` is returned.
    pub(crate) fn required(self, stand_in: T) -> T {
        if matches!(self.state, State::Absent) {
            let (key, origin) = (self.reader.path_of(self.name), self.reader.origin.clone());
            self.reader.refuse(self.name, origin, Problem::Missing { key, expected: T::EXPECTED });
        }
        self.written().unwrap_or(stand_in)
    }

    /// Returns the written value, if it is valid. Reports a value of the wrong type or form.
    pub(crate) fn written(self) -> Option<T> {
        match self.state {
            State::Read(value, origin) => {
                self.reader.effective(self.name, Effective::of(&value), origin);
                Some(value)
            }
            State::Unreadable(item) => {
                self.reader.refuse_value(self.name, &item, T::EXPECTED, T::SHOWN);
                None
            }
            State::Absent | State::Wrong => None,
        }
    }
}
