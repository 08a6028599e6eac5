//! Mutations: the code of planted bugs that do more than switch off a condition.

use quorate_ring::NodeId;

use crate::ids::KeyEpoch;
use crate::options::Options;
use crate::paxos::state::{Authorship, PaxosState};
use crate::replica::record::{KeyRecord, OwnDots};
use crate::transaction::votes::{Stage, Update, Vote};
use crate::version::context::{Actor, Context, Dot};
use crate::version::siblings::{Body, Siblings, Writer};

/// [`super::Defect::DotFromContext`]: the number after the highest one seen of this node, always in key epoch 0.
pub(crate) fn own_from_context(record: &KeyRecord, node: NodeId) -> OwnDots {
    let epoch = KeyEpoch(0);
    let n = record.eventual.context().highest(Actor::Node { node, epoch }) + 1;
    OwnDots { epoch, n }
}

/// [`super::Defect::BlindPutCoversUnseen`]: one more dot of every actor but `own`.
pub(crate) fn cover_unseen(seen: &Context, own: Actor) -> Context {
    let others = seen.actors().into_iter().filter(|actor| *actor != own);
    others.fold(seen.clone(), |context, actor| {
        let n = context.highest(actor) + 1;
        context.with(Dot { actor, n })
    })
}

/// [`super::Defect::MergeDropsActor`]: `delta` without an actor that only its context knows and that has nothing live
/// in it.
pub(crate) fn forget_an_actor(delta: &Siblings, known: &Context) -> Siblings {
    let known = known.actors();
    let is_live = |actor: Actor| delta.live().any(|(dot, _)| dot.actor == actor);
    match delta.context().actors().into_iter().find(|actor| !known.contains(actor) && !is_live(*actor)) {
        Some(actor) => delta.forgetting(actor),
        None => delta.clone(),
    }
}

/// [`super::Defect::TombstoneDroppedEarly`]: nothing is kept of a key whose only live version is a tombstone.
pub(crate) fn drop_lone_tombstone(siblings: &mut Siblings) {
    if siblings.live_count() == 1 && siblings.live().all(|(_, version)| version.value().is_none()) {
        *siblings = Siblings::empty();
    }
}

/// The state that a read returns after it has waited for a transaction: `ended`, unless
/// [`super::Defect::ReadNotRepeated`] or [`super::Defect::ContextLacksCommit`] is planted.
pub(crate) fn after_waiting(held: &PaxosState, ended: PaxosState, options: Options) -> PaxosState {
    if options.has(super::Defect::ReadNotRepeated) {
        return held.clone();
    }
    let is_planted = options.has(super::Defect::ContextLacksCommit) && 0 < held.seq && held.seq < ended.seq;
    let newest = ended.siblings.live().last().filter(|_| is_planted).map(|(_, version)| version.clone());
    let Some(version) = newest else { return ended };
    let writer = Writer::new(Dot { actor: Actor::Chain(held.inc), n: held.seq }, version.hlc, version.op);
    PaxosState { siblings: held.siblings.replaced(&version.body, writer), ..ended }
}

/// What a register absorbs of an eventual view: all, but for [`super::Defect::AbsorbedWithoutContext`].
pub(crate) fn to_absorb(eventual: &Siblings, options: Options) -> Siblings {
    if options.has(super::Defect::AbsorbedWithoutContext) { eventual.without_past() } else { eventual.clone() }
}

/// [`super::Defect::UndecidedUpdateShown`]: the state after the transactions that hold the key have committed.
pub(crate) fn as_if_committed(state: &PaxosState) -> PaxosState {
    state.votes.iter().fold(state.clone(), |state, vote| match &vote.stage {
        Stage::Writes(update) => update.applied(&state, Authorship { ballot: state.inc, hlc: vote.hlc, op: None }).0,
        Stage::Reads | Stage::Committed => state,
    })
}

/// [`super::Defect::OutcomeWrittenTwice`]: writes the result of the vote's function as the key's value.
pub(crate) fn write_result_again(state: &mut PaxosState, vote: &Vote, author: Authorship) {
    if let Some(result) = vote.result.clone() {
        *state = Update::Write(Body::Value(result)).applied(state, author).0;
    }
}
