//! Preconditions of layout changes: the checks that need more than the layout, such as whether a member that is to be
//! given up still answers. [`Layout::changed`] makes the other checks.

use std::fmt;

use quorate_ring::{NodeId, RingEpoch};

use super::{Clear, Layout, LayoutChange, MemberChange, Rebuild, RegionChange};
use crate::BucketName;

/// Why a change is not made now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Objection {
    /// The caller saw a layout that is not the current one.
    Outdated,
    /// This member is to be given up as lost or rebuilt, but it answers.
    Answers(NodeId),
}

impl LayoutChange {
    /// Returns the reason to refuse this change, if there is one. `seen` is the ring epoch of the layout that the
    /// caller saw.
    pub fn objection(&self, seen: RingEpoch, layout: &Layout, is_up: impl Fn(NodeId) -> bool) -> Option<Objection> {
        if seen != layout.epoch() {
            return Some(Objection::Outdated);
        }
        match self {
            Self::Member(MemberChange::Lose { node }) if is_up(*node) => Some(Objection::Answers(*node)),
            Self::Rebuild(Rebuild { node, .. }) if is_up(*node) => Some(Objection::Answers(*node)),
            Self::Region(RegionChange::Remove { region, is_lost: true }) => {
                layout.regions.members(*region).find(|node| is_up(*node)).map(Objection::Answers)
            }
            Self::Recover { lost, .. } => lost.iter().copied().find(|node| is_up(*node)).map(Objection::Answers),
            _ => None,
        }
    }

    /// A member that must first answer at an address. A node that joins does not listen yet.
    #[must_use]
    pub fn address_to_check(&self) -> Option<(NodeId, &str)> {
        let Self::Member(MemberChange::Set { node, address, .. }) = self else { return None };
        Some((*node, address.as_deref()?))
    }

    /// Returns the bucket whose administrator may ask for this change. `None` if the change needs the right over all
    /// buckets.
    #[must_use]
    pub fn bucket(&self) -> Option<&BucketName> {
        match self {
            Self::CreateBucket(bucket) | Self::SetBucket(bucket) => Some(&bucket.name),
            Self::WantCopies { bucket, .. } => Some(bucket),
            Self::Region(RegionChange::Place { bucket, .. }) => Some(&bucket.properties.name),
            Self::Feed(change) => Some(&change.bucket),
            Self::Clear(clear) => Some(&clear.bucket),
            _ => None,
        }
    }

    /// Whether the layout register must choose this change first. False for a recovery: most of the register's replicas
    /// may be gone.
    #[must_use]
    pub fn needs_agreement(&self) -> bool {
        !matches!(self, Self::Recover { .. })
    }
}

impl fmt::Display for LayoutChange {
    /// Describes the change for the audit log.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Member(MemberChange::Join { node, address, .. }) => write!(f, "let {node} join, at {address}"),
            Self::Member(MemberChange::Leave { node }) => write!(f, "remove {node}"),
            Self::Member(MemberChange::Lose { node }) => write!(f, "give up {node} as lost"),
            Self::Member(MemberChange::Drain { node }) => write!(f, "drain {node}"),
            Self::Member(MemberChange::Stay { node }) => write!(f, "keep {node}"),
            Self::Member(MemberChange::Set { node, address, zone, weight }) => {
                write!(f, "set {node}:")?;
                address.iter().try_for_each(|address| write!(f, " address {address}"))?;
                zone.iter()
                    .try_for_each(|zone| write!(f, " zone {}", zone.as_ref().map_or("none", |it| it.as_str())))?;
                weight.iter().try_for_each(|weight| write!(f, " weight {}", weight.get()))
            }
            Self::CreateBucket(bucket) => write!(f, "create bucket {} {}", bucket.name, bucket.options().join(" ")),
            Self::SetBucket(bucket) => write!(f, "set bucket {} {}", bucket.name, bucket.options().join(" ")),
            Self::Clear(Clear { bucket, removes: true, .. }) => write!(f, "remove bucket {bucket}"),
            Self::Clear(Clear { bucket, .. }) => write!(f, "clear bucket {bucket}"),
            Self::Pause(pause) => f.write_str(if *pause { "pause moves" } else { "resume moves" }),
            Self::Recover { lost, .. } => {
                f.write_str("accept the loss of data, and go on without")?;
                lost.iter().try_for_each(|node| write!(f, " {node}"))
            }
            Self::Feed(it) if it.keep_ms == 0 => write!(f, "turn off the change feed of bucket {}", it.bucket),
            Self::Feed(it) => write!(f, "keep a change feed of bucket {} for {} s", it.bucket, it.keep_ms / 1_000),
            Self::MoveRate(0) => f.write_str("lift the limit on the rate of moves"),
            Self::MoveRate(rate) => write!(f, "limit moves to {rate} bytes a second"),
            Self::HealAfter(0) => f.write_str("turn self-healing off"),
            Self::HealAfter(ms) => write!(f, "drain members that are down for {} s", ms / 1_000),
            Self::WantCopies { bucket, copies } => write!(f, "let bucket {bucket} want {copies} copies"),
            Self::Abort => f.write_str("abort the changes of members"),
            Self::Region(change) => change.fmt(f),
            Self::Access(change) => change.fmt(f),
            Self::RaiseEpoch(floor) => write!(f, "raise the ring epoch to {}", floor.0),
            Self::Finalize(version) => write!(f, "raise the cluster version to {version}"),
            Self::Rebuild(Rebuild { node, .. }) => write!(f, "rebuild {node} on an empty data directory"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UP: NodeId = NodeId(2);
    const DOWN: NodeId = NodeId(1);

    fn objection(change: &LayoutChange, seen: u64) -> Option<Objection> {
        change.objection(RingEpoch(seen), &Layout::of_groups(RingEpoch(5), []), |node| node == UP)
    }

    #[test]
    fn only_who_has_seen_the_layout_in_force_changes_it() {
        let objections = [4, 5, 6].map(|seen| objection(&LayoutChange::Abort, seen));
        assert_eq!(objections, [Some(Objection::Outdated), None, Some(Objection::Outdated)]);
    }

    #[test]
    fn a_member_that_answers_is_not_given_up() {
        for (node, expected) in [(UP, Some(Objection::Answers(UP))), (DOWN, None)] {
            let lose = LayoutChange::Member(MemberChange::Lose { node });
            let recover = LayoutChange::Recover { lost: [DOWN, node].into(), jump: 1 };
            assert_eq!([objection(&lose, 5), objection(&recover, 5)], [expected; 2]);
            assert!(lose.needs_agreement() && !recover.needs_agreement());
        }
    }

    #[test]
    fn a_member_must_answer_at_its_new_address() {
        let set = |address| LayoutChange::Member(MemberChange::Set { node: UP, address, zone: None, weight: None });
        assert_eq!(set(Some("b:1".to_owned())).address_to_check(), Some((UP, "b:1")));
        assert_eq!(set(None).address_to_check(), None);
    }
}
