//! Layout register: the Paxos register by which all nodes agree on one sequence of layouts.
//!
//! **Promise.** No two layouts have the same ring epoch. Each was chosen by nodes that act by the one before it.
//!
//! The newest layout is the value of one key, which is placed, moved and synced like any other. No client reaches its
//! bucket. A node derives its proposal from the newest layout that it knows, reads the register at `linearizable`, and
//! does what [`step`] says. Each node also reads it now and then without a proposal: the last writer may have died
//! before it announced its layout.
//!
//! **Rules.**
//! - *Upon a newer layout in the register*: learn it, durably, and write nothing. The proposal may be obsolete.
//! - *Upon an older one than this node knows*: a [recovery](crate::membership::layout::Loss) made the known one without
//!   the register. Write it by compare-and-set.
//! - *Upon the layout that this node knows, or none*: write the next one by compare-and-set.
//! - *Upon the answer*: learn the layout in its state. It was chosen, even if another node wrote it.
//! - *Upon no answer*: read again. A member that leaves [backs off](backoff_micros) first.
//!
//! A second try can do no harm: a version of the register has one successor.

use quorate_ring::NodeId;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::membership::layout::{Layout, Membership, Site};
use crate::paxos::state::Expect;
use crate::paxos::{Change, PaxosState};
use crate::replica::record::WriteMode;
use crate::{Body, BucketId, BucketProperties, Defect, Options, Tick};

/// The bucket of the register. It takes linearizable writes only.
pub const BUCKET: BucketId = BucketId(u32::MAX);

/// Returns the bucket in which the nodes keep the layout register, in
/// [`Group::OF_LAYOUT`](super::layout::Group::OF_LAYOUT).
#[must_use]
pub fn bucket() -> BucketProperties {
    let name = "internal".parse().expect("a name");
    BucketProperties { id: BUCKET, siblings_max: 1, ..BucketProperties::new(name, 0, WriteMode::LinOnly) }
}

/// The key of the register. Its name lies in partition 0, however many partitions there are.
pub const KEY: &[u8] = b"layout-aoex";

/// A node's next step toward the next layout.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "it is returned once for each layout, and never stored")]
pub enum Step {
    /// The register holds a newer layout than this node knows: learn that layout.
    Learn(Layout),
    /// Apply this change to the register.
    Write(Change),
    /// Do nothing. If this node had a proposal, the node has learned a newer layout since.
    Rest,
}

/// Decides a node's next step after the node has read `held` from the register. `next` is the node's proposal, derived
/// from `known`.
///
/// # Errors
/// The register holds something that this build cannot read.
pub fn step(
    known: &Layout,
    held: &PaxosState,
    next: Option<&Layout>,
    options: Options,
) -> Result<Step, crate::encoding::DecodeError> {
    let next = next.filter(|next| next.epoch() == known.next_epoch());
    let ignores_it = next.is_some() && options.has(Defect::NewerLayoutIgnored);
    let awaits_choice = !options.has(Defect::UnchosenLayoutUsed);
    let newest = if awaits_choice { layout(held)? } else { next.cloned().or(layout(held)?) };
    let next = match newest.filter(|found| found != known && !ignores_it) {
        Some(found) if found.epoch() > known.epoch() => return Ok(Step::Learn(found)),
        // If the register has changed since the read, the compare-and-set fails.
        Some(found) if found.epoch() < known.epoch() => Some(known),
        Some(_another_of_the_same_epoch) => None,
        None => next,
    };
    let Some(next) = next else { return Ok(Step::Rest) };
    let body = Body::Value(postcard::to_vec(next).expect("a layout can be written").into());
    let expect = Expect::Token(held.token());
    let is_conditional = !options.has(Defect::RegisterNotCompared);
    Ok(Step::Write(if is_conditional { Change::Cas { expect, body } } else { Change::Write(body) }))
}

/// The layout that a state of the register holds; none before the first change.
///
/// # Errors
/// The state holds a value that this build cannot decode.
pub fn layout(state: &PaxosState) -> Result<Option<Layout>, crate::encoding::DecodeError> {
    state.values().next().map(|value| postcard::from_bytes(&value)).transpose()
}

/// The number of rounds within which each member acts at least once, whichever other members are up.
const ROUNDS: u64 = 16;

/// Whether this node proposes the next layout. The first member that is up does so. But its disk may be full, or it may
/// reach few peers. So each member also proposes now and then, as its `round` counts up. Two proposers at a time only
/// compete.
#[must_use]
pub fn is_to_propose(known: &Layout, me: NodeId, is_up: impl Fn(NodeId) -> bool, round: u64) -> bool {
    let is_there =
        |(node, site): &(&NodeId, &Site)| site.membership != Membership::Lost && (**node == me || is_up(**node));
    let first = known.members().iter().find(is_there).map(|(node, _)| *node);
    first == Some(me) || is_to_read(known, me, round)
}

/// Whether a member reads the register in this round, even without a proposal.
#[must_use]
pub fn is_to_read(known: &Layout, me: NodeId, round: u64) -> bool {
    round % ROUNDS == me.0 % ROUNDS && known.members().contains_key(&me)
}

/// How long a node stays away from the register after an attempt that has failed, in microseconds.
///
/// Members that leave each propose their last step. On slow disks a round takes longer than a proposer's own backoff,
/// so these members would preempt each other and all other steps. The pause is random, and grows with the number of
/// leaving members.
#[must_use]
pub fn backoff_micros(known: &Layout, me: NodeId, (began, failed): (Tick, Tick)) -> u64 {
    if !known.is_going(me) {
        return 0;
    }
    let rivals = known.members().values().filter(|site| site.membership == Membership::Leaves).count() as u64 + 1;
    xxh3_64_with_seed(&failed.0.to_le_bytes(), me.0) % (failed.since(began) * rivals + 1)
}

/// Whether a former replica of the register remembers that the register has moved. The node's stored layout and its
/// promise floor both keep the node from acting as a replica again.
#[must_use]
pub fn remembers_move(options: Options) -> bool {
    !options.has(Defect::LayoutDroppedWithRegister)
}

#[cfg(test)]
mod tests {
    use quorate_ring::{RingEpoch, Weight};

    use super::*;
    use crate::BootId;
    use crate::pages::Pager;
    use crate::paxos::Ballot;
    use crate::paxos::state::Authorship;
    use crate::version::hlc::Hlc;

    fn after(layout: &Layout, member: u64) -> Layout {
        let site = Site::new(format!("host{member}:7400"), None, Weight::default());
        layout.after(|next| next.set_member(NodeId(member), site)).expect("a new member")
    }

    fn written(held: &PaxosState, change: &Change) -> PaxosState {
        let ballot = Ballot { epoch: RingEpoch(1), counter: 1, node: NodeId(1), boot: BootId(1) };
        held.apply(change, Authorship { ballot, hlc: Hlc(1), op: None }, &Pager::none()).0
    }

    #[test]
    fn of_two_that_want_the_next_layout_one_gets_it_and_the_other_learns_it() {
        let (first, empty) = (Layout::of_groups(RingEpoch(1), []), PaxosState::default());
        let (one, other) = (after(&first, 1), after(&first, 2));
        let write = |held, next| match step(&first, held, Some(next), Options::default()) {
            Ok(Step::Write(change)) => change,
            step => panic!("it is to be written: {step:?}"),
        };
        let held = written(&empty, &write(&empty, &one));
        assert_eq!(written(&held, &write(&empty, &other)), held, "the register is not what it was");
        assert_eq!(step(&first, &held, Some(&other), Options::default()), Ok(Step::Learn(one.clone())));
        assert_eq!(
            step(&one, &held, Some(&other), Options::default()),
            Ok(Step::Rest),
            "it does not follow upon what is known now"
        );
        assert_eq!(
            step(&other, &held, Some(&after(&other, 3)), Options::default()),
            Ok(Step::Rest),
            "nobody builds upon what was never chosen"
        );
        let next = after(&one, 2);
        let Ok(Step::Write(change)) = step(&one, &held, Some(&next), Options::default()) else { panic!("it follows") };
        assert_eq!(layout(&written(&held, &change)), Ok(Some(next)));
    }

    /// Three members that left and the first one kept preempting each other, and no layout came about for 100 seconds.
    #[test]
    fn members_that_leave_back_off_for_different_times_and_others_do_not() {
        let mut layout = after(&Layout::of_groups(RingEpoch(1), []), 1);
        for node in 2..=4 {
            let site = Site::new(format!("host{node}:7400"), None, Weight::default());
            let site = Site { membership: Membership::Leaves, ..site };
            layout = layout.after(|next| next.set_member(NodeId(node), site)).expect("a new member");
        }
        let pause = |node, took: u64| backoff_micros(&layout, NodeId(node), (Tick(7), Tick(7 + took)));
        let [first, a, b, c] = [1, 2, 3, 4].map(|node| pause(node, 1_000_000));
        assert!(first == 0 && a != b && b != c && a.max(b).max(c) <= 4_000_000, "{first} {a} {b} {c}");
        assert_eq!(pause(2, 0), 0, "what fails at once has met no rival");
    }

    #[test]
    fn the_first_member_that_is_up_proposes() {
        let layout =
            [1, 2, 3].iter().fold(Layout::of_groups(RingEpoch(1), []), |layout, member| after(&layout, *member));
        let proposing = |down: &[u64], round| {
            let is_up = |node: NodeId| !down.contains(&node.0);
            [1, 2, 3]
                .into_iter()
                .filter(|node| is_up(NodeId(*node)) && is_to_propose(&layout, NodeId(*node), is_up, round))
                .collect::<Vec<_>>()
        };
        assert_eq!((proposing(&[], 0), proposing(&[1], 0), proposing(&[1, 2], 0)), (vec![1], vec![2], vec![3]));
        assert_eq!((proposing(&[], 3), proposing(&[], ROUNDS + 3)), (vec![1, 3], vec![1, 3]), "n1 may be unable to");
    }
}
