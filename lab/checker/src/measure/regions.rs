//! Latency, staleness and availability for the clients of each region, beside what the [`Model`] predicts for the same
//! operations.

use std::collections::BTreeMap;

use super::numbers::percent;
use super::report::{Fault, Rate, Region, RegionPrediction};
use super::{Measured, Site, Subject, freshness, latency, outcomes};
use crate::history::{KeyId, Nanos, Operation, Outcome};
use crate::level::Access;
use crate::prediction::regions::Model;
use crate::replacement::replaces_all;

pub(super) fn of(all: Measured<'_>, subject: &Subject) -> Vec<Region> {
    let predictor = Predictor::new(all, subject);
    let is_calm = |operation: &&Operation| is_calm(subject, operation);
    let region = |(here, site): (usize, &Site)| {
        let measured = Measured { clients: Some(&site.clients), ..all };
        Region {
            name: site.name.clone(),
            copies: site.copies,
            clients: site.clients.iter().copied().collect(),
            round_trips_ns: site.round_trips.clone(),
            latency: latency::of(measured.operations().filter(is_calm)),
            staleness: freshness::Reads::of(measured).staleness(),
            operations: outcomes::operations(measured),
            predicted: predictor
                .as_ref()
                .and_then(|predictor| predictor.predict(measured, here, is_calm))
                .unwrap_or_default(),
        }
    };
    subject.regions.iter().enumerate().map(region).collect()
}

/// Whether an operation lies between faults.
fn is_calm(subject: &Subject, operation: &Operation) -> bool {
    let (due, end) = (Measured::due(operation), operation.end.unwrap_or(Nanos::MAX));
    subject.faults.iter().filter_map(lasted).all(|fault| end < fault.start || fault.end <= due)
}

/// Returns how many of the reads at `within:T` between faults asked only one replica. A level that always fell back to
/// `quorum` would keep its promise too.
pub(super) fn answered_alone(measured: Measured<'_>, subject: &Subject) -> Rate {
    let has_bound = crate::level::bound(&subject.level.read).is_some();
    let reads = Vec::from_iter(answered(measured, Access::Read).filter(|read| has_bound && is_calm(subject, read)));
    let alone = reads.iter().filter(|read| read.detail.as_ref().is_some_and(|it| it.asked.len() == 1));
    Rate::of(alone.count() as u64, reads.len() as u64)
}

fn lasted(fault: &Fault) -> Option<std::ops::Range<Nanos>> {
    Some(fault.begin_ns?..fault.end_ns.unwrap_or(Nanos::MAX))
}

struct Predictor<'a> {
    model: Model<'a>,
    subject: &'a Subject,
    /// The region and the time at which each write was sent to its replicas, by key and time of acknowledgement.
    writes: BTreeMap<(KeyId, Nanos), (usize, Nanos)>,
}

impl<'a> Predictor<'a> {
    /// Creates the predictor. Returns `None` if the round trips are unknown, and for sessions, whose reads ask as many
    /// replicas as they must.
    fn new(all: Measured<'_>, subject: &'a Subject) -> Option<Self> {
        let sites = &subject.regions;
        if subject.level.session || sites.first()?.round_trips.is_empty() {
            return None;
        }
        let cut = |fault: &Fault| Some((sites.iter().position(|site| site.name == fault.target)?, lasted(fault)?));
        let cuts = subject.faults.iter().filter(|fault| fault.kind == "cut").filter_map(cut).collect();
        let model = Model { sites, cuts };
        let writes = answered(all, Access::Write).filter_map(|write| {
            let from = sites.iter().position(|site| site.clients.contains(&write.process))?;
            let read = if replaces_all(all.history, write) { model.first_round(&subject.level.write, from) } else { 0 };
            Some(((write.key, write.end?), (from, write.call.saturating_add(read))))
        });
        Some(Self { writes: writes.collect(), model, subject })
    }

    /// `None` for a level that the model does not know.
    fn predict(
        &self,
        measured: Measured<'_>,
        here: usize,
        is_calm: impl Fn(&&Operation) -> bool,
    ) -> Option<RegionPrediction> {
        // The median write is a blind one if most are.
        let blind =
            share(answered(measured, Access::Write).filter(is_calm).map(|write| replaces_all(measured.history, write)));
        let first_round = if blind > Some(50.0) { self.model.first_round(self.level(Access::Write), here) } else { 0 };
        let latency = |access| self.model.latency(self.level(access), access, here);
        Some(RegionPrediction {
            read_ns: Some(latency(Access::Read)?),
            write_ns: Some(first_round + latency(Access::Write)?),
            stale_percent: share(answered(measured, Access::Read).map(|read| self.is_stale(read, here))),
            ok_percent: share(measured.operations().map(|operation| self.asked(operation, here).is_some())),
        })
    }

    fn level(&self, access: Access) -> &str {
        if access == Access::Read { &self.subject.level.read } else { &self.subject.level.write }
    }

    fn asked(&self, operation: &Operation, here: usize) -> Option<Vec<usize>> {
        let access = Access::of(operation);
        let asked = |level, at| self.model.asked(level, access, here, Some(at));
        // A staleness bound can be met in a region that reached a majority at most that long ago.
        if let Some(bound) = crate::level::bound(self.level(access)) {
            asked("quorum", operation.call).or_else(|| asked("quorum", operation.call.saturating_sub(bound)))?;
        }
        asked(self.level(access), operation.call)
    }

    /// Returns whether a read arrives before the last acknowledged write of its key, in every region that the read
    /// asks.
    fn is_stale(&self, read: &Operation, here: usize) -> bool {
        let last = self.writes.range((read.key, 0)..(read.key, read.call)).next_back();
        last.zip(self.asked(read, here)).is_some_and(|((_, (from, sent)), asked)| {
            asked.into_iter().all(|to| self.model.arrival(here, to, read.call) < self.model.arrival(*from, to, *sent))
        })
    }
}

pub(super) fn answered(measured: Measured<'_>, access: Access) -> impl Iterator<Item = &Operation> {
    measured.operations().filter(move |operation| operation.outcome == Outcome::Ok && Access::of(operation) == access)
}

fn share(cases: impl Iterator<Item = bool>) -> Option<f64> {
    let (count, total) = cases.fold((0, 0), |(count, total), is_so| (count + u64::from(is_so), total + 1));
    percent(count, total)
}
