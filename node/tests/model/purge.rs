//! Removing the records of a deleted key: the model's driver of `quorate_anti_entropy::tombstones`.
//!
//! **Asking.** Every replica asks all others twice, and counts the answers. To say yes changes nothing at a replica
//! that has no run of dots to end, and whoever has heard more can only remove its record earlier. So each says yes as
//! soon as it holds what was deleted, to all that may ask, and again. A replica that has a run to end may say yes at
//! any time.

use quorate_anti_entropy::tombstones::{Purging, Retired};
use quorate_protocol::replica::ReplicaRequest;
use quorate_protocol::{Context, KeyEpoch};

use crate::ledger::Rule;
use crate::replica::act;
use crate::scenario::{Crash, Scenario};
use crate::shared::Shared;
use crate::world::{Envelope, NODES, Origin, World, node};

impl World {
    /// Everybody says what it holds as deleted, if it has no run of dots to end.
    pub(crate) fn say_what_is_deleted(&mut self, scenario: &Scenario) {
        let free = || (0..NODES).filter(|at| !self.must_choose_when_to_retire(scenario, *at));
        for at in (0..Purging::ROUNDS).flat_map(|_| free()).collect::<Vec<_>>() {
            self.retire(scenario, at);
        }
    }

    /// Whether it matters when a replica says that it has seen the key deleted: it ends its run of dots with that, or
    /// the others have accepted its new process and take nothing any more that the one before has sent.
    pub(crate) fn must_choose_when_to_retire(&self, scenario: &Scenario, at: usize) -> bool {
        self.records[at].own.is_some() || self.network.iter().any(|message| self.is_late(scenario, at, message))
    }

    /// Whether a message is an eventual write of a process that has crashed, and nobody takes it once its node may say
    /// that it has seen the key deleted.
    fn is_late(&self, scenario: &Scenario, at: usize, message: &Envelope) -> bool {
        let is_before = |operation: usize| self.before_crash >> operation & 1 == 1;
        scenario.crash == Some(Crash::Restart)
            && matches!(message.request, ReplicaRequest::Replicate { .. })
            && matches!(message.from, Origin::Operation(operation) if is_before(operation))
            && Self::sender(scenario, message.from) == at
    }

    /// A replica is asked by all others whether it has seen the key deleted.
    pub(crate) fn retire(&mut self, scenario: &Scenario, at: usize) {
        let Some(deleted) = self.records[at].deleted(0, scenario.options()) else { return };
        let is_taken = |message: &&Shared<Envelope>| !self.is_late(scenario, at, message);
        self.network = self.network.iter().filter(is_taken).cloned().collect();
        let known = self.purging.iter().position(|purging| *purging.deleted() == deleted);
        let mut purging = match known {
            Some(place) => (*self.purging.remove(place)).clone(),
            None => Purging::begin(deleted.clone(), &self.placed(at).homes, node(at), scenario.options()),
        };
        purging.hear(node(at), self.asked(scenario, at, &deleted));
        let purging = Shared::new(purging);
        let place = self.purging.partition_point(|other| other.rank() < purging.rank());
        self.purging.insert(place, purging);
    }

    /// What a replica answers to one that holds this as deleted.
    fn asked(&mut self, scenario: &Scenario, at: usize, deleted: &Context) -> Retired {
        let (Ok((answer, _)), record) = act(&self.records[at], &self.gone[at], KeyEpoch(0), |records, disk, key| {
            records.retire(disk, key, (deleted, 0), true, scenario.options())
        }) else {
            unreachable!("the disk of a model never fails")
        };
        if record != *self.records[at] {
            self.records[at] = Shared::new(record);
            if scenario.crash.is_some() && !self.crashed {
                // It is durable before the answer leaves, and so is all that came before.
                self.stored[at] = self.records[at].clone();
            }
        }
        answer
    }

    /// What a replica may remove now.
    pub(crate) fn removable(&self, scenario: &Scenario, at: usize) -> Option<Context> {
        let deleted = self.records[at].deleted(0, scenario.options())?;
        let is_seen_by_all =
            self.purging.iter().any(|purging| purging.is_seen_by_all() && *purging.deleted() == deleted);
        // Who has removed its record says so to those who ask.
        let is_removed = || self.gone.iter().any(|gone| gone.has_all(&deleted));
        (is_seen_by_all || is_removed()).then_some(deleted)
    }

    /// A replica removes its record.
    pub(crate) fn remove(&mut self, scenario: &Scenario, at: usize, deleted: &Context) {
        let (options, fresh, before) = (scenario.options(), KeyEpoch(0), self.records[at].clone());
        let (Ok(past), _) = act(&before, &self.gone[at], fresh, |records, disk, key| records.past(disk, key, options))
        else {
            unreachable!("the disk of a model never fails")
        };
        let gone = self.gone[at].with(deleted, past);
        let (Ok(_), record) =
            act(&before, &gone, fresh, |records, disk, key| records.purge(disk, key, (deleted, 0), options))
        else {
            unreachable!("the disk of a model never fails")
        };
        let is_kept = before.paxos.promised <= record.paxos.promised.max(gone.past().promised);
        self.gone[at] = Shared::new(gone);
        self.records[at] = Shared::new(record);
        self.stored[at] = self.records[at].clone();
        self.judge(scenario, if is_kept { Ok(()) } else { Err(Rule::PromisesRise) });
        self.judge_deleted(scenario);
    }

    /// No replica shows a value that one has noted as deleted.
    pub(crate) fn judge_deleted(&mut self, scenario: &Scenario) {
        let comes_back =
            self.gone.iter().any(|gone| self.records.iter().any(|record| gone.has_value_of(&record.eventual)));
        self.judge(scenario, if comes_back { Err(Rule::DeletedStaysDeleted) } else { Ok(()) });
    }
}
