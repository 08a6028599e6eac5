//! What a spectator who sees everything writes down, and the rules that he holds against it.

use std::collections::BTreeMap;

use quorate_protocol::KeyRecord;
use quorate_protocol::ids::OpId;
use quorate_protocol::paxos::dedup::Lookup;
use quorate_protocol::paxos::{Ballot, PaxosState};
use quorate_protocol::quorum::tally::Needed;
use quorate_protocol::version::context::Actor;
use quorate_protocol::version::siblings::Siblings;
use quorate_ring::PreferenceList;

use crate::replica::Gone;
use crate::shared::Shared;
use crate::world::{NODES, index};

/// A rule that every reachable state must keep.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Rule {
    /// No ballot carries two states.
    OneStatePerBallot,
    /// A promise is never lowered, and never below what was accepted.
    PromisesRise,
    /// A state that was chosen at a higher ballot contains what was chosen at a lower one: versions seen, operations,
    /// tokens. Another chain begins only after an end. It has higher tokens than the one before. It may lack versions
    /// that a replica has noted as deleted, and operations that it takes for too old.
    ChosenExtendsChosen,
    /// No operation put two versions into the chain.
    AppliedOnce,
    /// What is answered was chosen before.
    AnsweredIsChosen,
    /// A write that was acknowledged before an operation began has been seen by the state it is answered from.
    AcknowledgedIsSeen,
    /// The eventual view holds no version of a chain state that was not chosen.
    ShownIsChosen,
    /// No two layouts that were chosen have one ring epoch.
    OneLayoutPerEpoch,
    /// No replica shows a value that one has noted as deleted when it removed its record.
    DeletedStaysDeleted,
    /// The clients could have been answered by one register.
    Linearizable,
}

/// What the rules ask about.
pub(crate) struct Watched {
    /// All operations that have a name.
    pub(crate) ops: Vec<OpId>,
    /// What replicas remember of removed records.
    pub(crate) gone: [Shared<Gone>; NODES],
}

/// Every proposal that left its proposer, and who has ever accepted it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Metadata {
    /// The key's home replicas, by ring epoch from the first one on: they choose what is proposed at it.
    homes: Shared<Vec<PreferenceList>>,
    proposals: BTreeMap<Ballot, (Shared<PaxosState>, u8)>,
}

impl Metadata {
    pub(crate) fn new(homes: PreferenceList) -> Self {
        Self { homes: Shared::new(vec![homes]), proposals: BTreeMap::new() }
    }

    /// Upon another ring epoch.
    pub(crate) fn moved(&mut self, homes: PreferenceList) {
        let all = self.homes.iter().cloned().chain([homes]).collect();
        self.homes = Shared::new(all);
    }

    fn is_chosen(&self, ballot: Ballot, holders: u8) -> bool {
        let at = usize::try_from(ballot.epoch.0).expect("few epochs") - 1;
        let homes = &self.homes[at];
        Needed::majority(homes).is_met(homes, |node| holders >> index(node) & 1 == 1)
    }

    /// Upon a proposal that leaves its proposer, or a reader's repeating it.
    pub(crate) fn proposed(&mut self, ballot: Ballot, state: &PaxosState) -> Result<(), Rule> {
        match self.proposals.get(&ballot) {
            Some((known, _)) if **known != *state => Err(Rule::OneStatePerBallot),
            Some(_) => Ok(()),
            None => {
                self.proposals.insert(ballot, (Shared::new(state.clone()), 0));
                Ok(())
            }
        }
    }

    /// Upon a replica's accepting.
    pub(crate) fn accepted(&mut self, ballot: Ballot, replica: usize, watched: &Watched) -> Result<(), Rule> {
        let Some((state, holders)) = self.proposals.get_mut(&ballot) else { return Err(Rule::OneStatePerBallot) };
        let before = *holders;
        *holders |= 1 << replica;
        let (state, after) = (state.clone(), *holders);
        if self.is_chosen(ballot, before) || !self.is_chosen(ballot, after) {
            return Ok(());
        }
        for (other, known) in self.chosen().filter(|(other, _)| *other != ballot) {
            let (known, new) = ((other, &**known), (ballot, &*state));
            let (lower, higher) = if other < ballot { (known, new) } else { (new, known) };
            self.goes_on(lower, higher)?;
            extends(lower.1, higher.1, watched)?;
            applies_once(lower.1, higher.1)?;
        }
        Ok(())
    }

    /// Whether the higher one of two states is of the same chain, or of one that began after an end.
    fn goes_on(&self, (at, lower): (Ballot, &PaxosState), (upto, higher): (Ballot, &PaxosState)) -> Result<(), Rule> {
        let has_ended = || self.proposals.range(at..upto).any(|(_, (state, _))| state.is_initial());
        let goes_on = if higher.is_initial() {
            !higher.siblings.has_value()
        } else if lower.is_initial() {
            at < higher.inc
        } else {
            lower.token() <= higher.token() && (lower.inc == higher.inc || has_ended())
        };
        if goes_on { Ok(()) } else { Err(Rule::ChosenExtendsChosen) }
    }

    fn chosen(&self) -> impl Iterator<Item = (Ballot, &Shared<PaxosState>)> {
        self.proposals
            .iter()
            .filter(|(ballot, (_, holders))| self.is_chosen(**ballot, *holders))
            .map(|(ballot, (state, _))| (*ballot, state))
    }

    /// Upon an answer that rests on a state. One that shared its round rests on a step on the way to the state that was
    /// chosen.
    pub(crate) fn answered(&self, state: &PaxosState, may_share: bool, watched: &Watched) -> Result<(), Rule> {
        let is_step = |chosen: &PaxosState| {
            state.inc == chosen.inc && state.seq <= chosen.seq && extends(state, chosen, watched).is_ok()
        };
        // A proposer adds to what was chosen from when on replicas have forgotten operations.
        let is_same = |chosen: &PaxosState| {
            (state.token(), &state.siblings) == (chosen.token(), &chosen.siblings)
                && remembers(chosen, state, watched)
                && state.once.len() == chosen.once.len()
        };
        let rests_on = |chosen: &PaxosState| is_same(chosen) || (may_share && is_step(chosen));
        let is_chosen = is_same(&PaxosState::default()) || self.chosen().any(|(_, chosen)| rests_on(chosen));
        if is_chosen { Ok(()) } else { Err(Rule::AnsweredIsChosen) }
    }

    /// Upon a change of what eventual reads see.
    pub(crate) fn shown(&self, eventual: &Siblings) -> Result<(), Rule> {
        let mut of_chain = eventual.live().filter(|(dot, _)| matches!(dot.actor, Actor::Chain(_)));
        let is_chosen =
            of_chain.all(|version| self.chosen().any(|(_, state)| state.siblings.live().any(|held| held == version)));
        if is_chosen { Ok(()) } else { Err(Rule::ShownIsChosen) }
    }
}

/// Upon a change of a replica's record.
pub(crate) fn promise_rises(before: &KeyRecord, after: &KeyRecord) -> Result<(), Rule> {
    let (before, after) = (&before.paxos, &after.paxos);
    let rises = before.promised <= after.promised
        && before.accepted_at() <= after.accepted_at()
        && before.decided <= after.decided;
    if rises && after.accepted_at() <= after.promised { Ok(()) } else { Err(Rule::PromisesRise) }
}

fn extends(lower: &PaxosState, higher: &PaxosState, watched: &Watched) -> Result<(), Rule> {
    let (seen, later) = (lower.siblings.context(), higher.siblings.context());
    let revived =
        higher.siblings.live().any(|(dot, _)| seen.covers(dot) && !lower.siblings.live().any(|(held, _)| held == dot));
    let kept = seen.without_actors(|actor| watched.gone.iter().any(|gone| gone.has(actor)));
    if later.includes(&kept) && !revived && remembers(lower, higher, watched) {
        Ok(())
    } else {
        Err(Rule::ChosenExtendsChosen)
    }
}

/// Whether no operation that the lower one of two states contains is new to the higher one.
fn remembers(lower: &PaxosState, higher: &PaxosState, watched: &Watched) -> bool {
    let is_of_other_chain = lower.inc != higher.inc;
    watched.ops.iter().all(|op| {
        let later = higher.once.look(op);
        let is_forgotten = later == Lookup::TooOld && is_of_other_chain;
        match lower.once.look(op) {
            Lookup::New | Lookup::TooOld => true,
            known @ Lookup::Known(_) => [known, Lookup::Superseded].contains(&later) || is_forgotten,
            Lookup::Superseded => later == Lookup::Superseded || is_forgotten,
        }
    })
}

fn applies_once(lower: &PaxosState, higher: &PaxosState) -> Result<(), Rule> {
    let twice = lower.siblings.live().any(|(dot, version)| {
        version.op.is_some() && higher.siblings.live().any(|(other, again)| other != dot && again.op == version.op)
    });
    if twice { Err(Rule::AppliedOnce) } else { Ok(()) }
}
