//! `quorate compare --store`: which stores are compared, and how the report tells them apart.

use std::collections::BTreeSet;
use std::fmt;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use quorate_checker::durability;
use quorate_checker::history::History;
use quorate_checker::measure::LevelName;
use quorate_checker::measure::report::{Level, Quantiles, Rate};
use quorate_checker::promises::Facts;
use quorate_lab::compare::Faults;
use quorate_lab::compare::store::{Choice, Mode, Promise, SETTLED, Store};
use quorate_lab::level::Levels;
use serde_json::{Value, json};

use super::{Compare, Failure};
use crate::output;

/// The options for other stores.
#[derive(Clone, Debug, Args)]
pub(super) struct StoreOptions {
    /// Compare these stores: quorate, valkey, redis, etcd, or adapter=COMMAND. May be given several times.
    ///
    /// Each is started from its binary on PATH, in all its modes or in those named, as in valkey:replica+sentinel.
    /// Valkey and Redis have primary, replica, wait, sentinel and sentinel-wait; etcd has linearizable and
    /// serializable. NAME=HOST:PORT,.. uses a store that is already running. Its login is USER:PASSWORD@ before the
    /// host, or in `REDISCLI_AUTH` or `ETCDCTL_USER`.
    // Text, because clap would quote a password when it refuses a value.
    #[arg(long, value_name = "STORE,..", conflicts_with_all = ["regions", "latency", "carts"])]
    store: Vec<String>,

    /// All keys in a store that is already running begin with this. They stay there.
    #[arg(long, default_value = "compare:", value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
    pub(super) prefix: String,

    /// Makes the faults of a --store that is already running. It gets four arguments, as in `make kill n2 etcd` and
    /// `mend kill n2 etcd`.
    #[arg(long, value_name = "COMMAND", requires_all = ["store", "faults"])]
    pub(super) fault_command: Option<String>,
}

/// The stores that are compared, in order. `None` is Quorate.
pub(super) struct Stores(Vec<Option<Store>>);

/// The subject of one trial, which gets one entry in the report.
#[derive(Clone, Copy)]
pub(super) enum Entry<'a> {
    /// A level of Quorate, when no other store is compared.
    Level(Levels),
    Quorate(Levels),
    Other(&'a Store, &'a Mode),
}

impl Stores {
    /// Finds all the stores to compare, so that a mistake shows before the first trial.
    pub(super) async fn find(command: &Compare) -> Result<Self, Failure> {
        let lists = command.stores.store.iter().map(|text| Choice::list(text)).collect::<Result<Vec<_>, _>>()?;
        let mut stores = Self(if lists.is_empty() { vec![None] } else { Vec::new() });
        for choice in lists.concat() {
            stores.0.push(match choice {
                Choice::Quorate => None,
                Choice::Other(request) => {
                    let found = Store::find(&request, command.nodes.into()).await;
                    Some(
                        found.map_err(|source| Failure::Level {
                            level: request.name,
                            source: Box::new(source.into()),
                        })?,
                    )
                }
            });
        }
        if !stores.has_quorate() && (command.levels.is_some() || command.against.is_some() || !command.set.is_empty()) {
            return Err(Failure::WithoutQuorate);
        }
        let mut seen = BTreeSet::new();
        match stores.entries(command).into_iter().find(|entry| !seen.insert(entry.level().slug())) {
            Some(entry) => Err(Failure::Twice { level: entry.to_string() }),
            None => Ok(stores),
        }
    }

    pub(super) fn has_quorate(&self) -> bool {
        self.0.iter().any(Option::is_none)
    }

    pub(super) fn has_others(&self) -> bool {
        self.others().next().is_some()
    }

    pub(super) fn others(&self) -> impl Iterator<Item = &Store> {
        self.0.iter().flatten()
    }

    pub(super) fn entries(&self, command: &Compare) -> Vec<Entry<'_>> {
        let own = if self.has_others() { Entry::Quorate } else { Entry::Level };
        let entries = self.0.iter().flat_map(|store| match store {
            Some(store) => Vec::from_iter(store.modes.iter().map(|mode| Entry::Other(store, mode))),
            None => command.levels().into_iter().map(own).collect(),
        });
        entries.collect()
    }

    /// Returns the faults that every store gets, in a cluster of `nodes` nodes.
    pub(super) fn faults(&self, command: &Compare, nodes: usize) -> Result<Faults, Failure> {
        /// A shorter run has no room for a fourth fault.
        const ONE_WAY_SECONDS_MIN: u64 = 15;
        let usual = if self.others().any(|store| store.running.is_some()) {
            "none"
        } else if self.has_others() || command.carts || command.seconds < ONE_WAY_SECONDS_MIN {
            "partition,kill,slow"
        } else {
            // Only a one-way cut lets a replica miss writes and still coordinate: that tells `r2w2` from `quorum`.
            "partition,kill,slow,one-way"
        };
        let faults = command.faults.clone().unwrap_or_else(|| usual.parse().expect("the usual faults are valid"));
        for store in self.others().filter(|_| !faults.is_none()) {
            faults.iter().try_for_each(|it| store.permits(it.wish.kind(), command.stores.fault_command.is_some()))?;
            if store.nodes != nodes {
                return Err(Failure::Unequal { store: store.name.clone(), has: store.nodes, nodes });
            }
        }
        Ok(faults)
    }

    /// Says what will be written to the stores that are already running.
    pub(super) fn announce(&self, prefix: &str) {
        for (name, addresses) in self.others().filter_map(|store| Some((&store.name, store.running.as_ref()?))) {
            let nodes = Vec::from_iter(addresses.iter().zip(1..).map(|(address, n)| format!("n{n} {address}")));
            output::note(format_args!(
                "{name} is running ({}): only keys under {prefix:?} are used, and they stay",
                nodes.join(", ")
            ));
        }
    }

    /// The member `stores` of the report.
    pub(super) fn described(&self) -> Vec<Value> {
        let described =
            |it: &Store| json!({"name": it.name, "version": it.version, "nodes": it.nodes, "addresses": it.running});
        self.others().map(described).collect()
    }
}

impl Entry<'_> {
    pub(super) fn level(self) -> LevelName {
        match self {
            Self::Level(level) | Self::Quorate(level) => level.into(),
            Self::Other(store, mode) => store.level(mode),
        }
    }

    /// Adds what the checker does not know: the store's name, and the words for its promise.
    pub(super) fn label(self, mut level: Level) -> Level {
        level.name = self.to_string();
        // Keys with siblings have no gamma. The inserted keys alone would always make it zero.
        if matches!(self, Self::Quorate(_)) && level.gamma.unmeasured > 0 && level.gamma.above_zero == 0 {
            level.gamma.ns = Quantiles::default();
        }
        if let Self::Other(_, mode) = self {
            let durable = (mode.promise > Promise::Durable).then_some(Promise::Durable);
            level.promise.promised = durable.into_iter().chain([mode.promise]).map(|it| it.name().to_owned()).collect();
        }
        level
    }
}

impl fmt::Display for Entry<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Level(level) => level.fmt(f),
            Self::Quorate(level) => write!(f, "quorate:{level}"),
            Self::Other(store, mode) => write!(f, "{}:{}", store.name, mode.name),
        }
    }
}

/// The lost writes of a store that may lose them: the same check as for a promise, but only as a measure.
pub(super) fn lost_writes(history: &History) -> Option<Rate> {
    let settled = history.header.get(SETTLED)?.as_u64()?;
    let found = Facts::of(history, None).allowing(history, |allow| durability::check(history, Some(settled), allow));
    let (count, judged) = (found.violations.len() as u64, found.judged);
    Some(Rate { judged, count, percent: (judged > 0).then(|| 100.0 * count as f64 / judged as f64) })
}
