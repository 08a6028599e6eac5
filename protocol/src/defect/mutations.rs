//! Mutations: the code of planted bugs that do more than switch off a condition.

use quorate_ring::NodeId;

use crate::ids::KeyEpoch;
use crate::options::Options;
use crate::paxos::PaxosState;
use crate::replica::record::{KeyRecord, OwnDots};
use crate::version::context::{Actor, Context, Dot};
use crate::version::siblings::{Siblings, Writer};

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

/// What a read shows that has found a key `held`, and now sees `ended`: that, but for
/// [`super::Defect::ReadNotRepeated`] and [`super::Defect::ContextLacksCommit`].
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

/// What a register takes in of an eventual view: all, but for [`super::Defect::AbsorbedWithoutContext`].
pub(crate) fn to_absorb(eventual: &Siblings, options: Options) -> Siblings {
    if options.has(super::Defect::AbsorbedWithoutContext) { eventual.without_past() } else { eventual.clone() }
}
