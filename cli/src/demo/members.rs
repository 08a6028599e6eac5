//! `add`, `remove` and `replace`: real nodes join and leave, and the answer draws which keys moved.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use quorate_client::Client;
use quorate_lab::cluster::{Life, Node};
use quorate_protocol::BucketId;
use quorate_protocol::membership::layout::{Group, Layout, LayoutChange, MemberChange, Placed, RegionChange};
use quorate_ring::{NodeId, Region, Weight};
use tokio::time::Instant;

use super::shell::{Failure, Shell};
use crate::membership::layout;
use crate::membership::layout::LayoutError;
use crate::output::Columns;

/// The width in characters of the bar for the node with the most partitions.
const BAR: usize = 40;

impl Shell {
    /// Lets a new node join, an old one leave, or both. Returns when all keys have moved. A new node needs no name, and
    /// an old one that is dead is given up for good. `region` is that of the new one.
    pub(super) async fn change_members(
        &mut self,
        comes: Option<Option<NodeId>>,
        goes: Option<NodeId>,
        region: Option<Region>,
    ) -> Result<String, Failure> {
        let is_lost = goes.map(|old| self.life(old)).transpose()? == Some(Life::Dead);
        let takes_part = |node: &Node| !is_lost || Some(node.id()) != goes;
        let faults = self.cluster.faults();
        let is_cut = |node: &Node| {
            self.cluster
                .nodes()
                .any(|other| other.id() != node.id() && takes_part(other) && !faults.connects(node.id(), other.id()))
        };
        let mending = self.mending(takes_part, is_cut);
        if !mending.is_empty() {
            return Err(Failure::Apart { mending });
        }
        let comes = comes.map(|name| name.unwrap_or_else(|| self.cluster.free_name()));
        let operator = Client::builder().seeds(&self.cluster.seeds()).operator().connect().await;
        let operator = operator.map_err(|_no_answer| LayoutError::Untold)?;
        let (began, (_, before)) = (Instant::now(), layout::newest(&operator).await?);
        let join = comes.map(|node| MemberChange::Join {
            node,
            address: String::new(),
            zone: None,
            weight: Weight::default(),
        });
        let leave = goes.map(|node| if is_lost { MemberChange::Lose { node } } else { MemberChange::Leave { node } });
        let place = comes.zip(region).map(|(node, region)| RegionChange::Add {
            region,
            nodes: [node].into(),
            copies: BTreeMap::new(),
        });
        let changes =
            [join.map(LayoutChange::Member), place.map(LayoutChange::Region), leave.clone().map(LayoutChange::Member)];
        let planned =
            changes.into_iter().flatten().try_fold(Layout::clone(&before), |layout, change| layout.changed(&change));
        planned.map_err(LayoutError::from)?;
        if let Some(new) = comes {
            self.cluster.join_in(new, region).await?;
            // Refresh both clients: the node that they know may be the one that leaves.
            tokio::join!(operator.refresh(), self.client.refresh());
        }
        if let Some(leave) = leave.map(LayoutChange::Member) {
            layout::change(&operator, None, |_| Ok(leave.clone())).await?;
        }
        layout::until_rebalanced(&operator).await?;
        let (took, (_, after)) = (began.elapsed().as_secs_f64(), layout::newest(&operator).await?);
        if let Some(old) = goes {
            self.cluster.retire(old).await?;
        }
        self.client.refresh().await;
        let done = match (comes, goes) {
            (Some(new), Some(old)) if is_lost => format!("{new} has taken the place of {old}, which was dead,"),
            (Some(new), Some(old)) => format!("{new} has taken the place of {old}, which is stopped,"),
            (Some(new), None) => format!("{new} has joined and holds its share of the keys"),
            (None, Some(old)) if is_lost => format!("{old} was dead and is given up: the others hold its keys"),
            (None, Some(old)) => format!("{old} has given its keys to the others and is stopped,"),
            (None, None) => String::new(),
        };
        Ok(format!("{done} after {took:.1}s\n{}", Moved::between(&before, &after)))
    }
}

/// How many copies of partitions each node had and has, and where the copies went.
struct Moved(BTreeMap<NodeId, Share>);

/// The numbers of partition copies that stayed at one node or moved.
#[derive(Default)]
struct Share {
    stayed: usize,
    came: usize,
    went: usize,
    to: BTreeSet<NodeId>,
}

impl Moved {
    /// Counts the partition copies that moved between two layouts, in the bucket `default`.
    fn between(before: &Layout, after: &Layout) -> Self {
        let mut shares = BTreeMap::<NodeId, Share>::new();
        let default = after.buckets().get(&BucketId(0));
        let is_its = |group: Group| default.is_some_and(|default| after.group(default, group.partition) == group);
        for (group, now) in after.iter().filter(|(group, _)| is_its(*group)) {
            let Some(Placed { homes: old, .. }) = before.get(group) else { continue };
            let mut new = now.homes.iter().filter(|node| !old.contains(*node));
            for node in old {
                let share = shares.entry(node).or_default();
                if now.homes.contains(node) {
                    share.stayed += 1;
                } else {
                    share.went += 1;
                    share.to.extend(new.next());
                }
            }
            for node in now.homes.iter().filter(|node| !old.contains(*node)) {
                shares.entry(node).or_default().came += 1;
            }
        }
        Self(shares)
    }
}

impl fmt::Display for Moved {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (shares, sum) = (&self.0, |count: fn(&Share) -> usize| self.0.values().map(count).sum::<usize>());
        let (moved, all) = (sum(|share| share.came), sum(|share| share.stayed + share.came));
        let percent = (100 * moved + all / 2) / all.max(1);
        writeln!(
            f,
            "  {moved} of {all} copies of partitions moved, {percent}%; reads and writes of every level went on\n"
        )?;
        let most = shares.values().map(|share| share.stayed + share.came + share.went).max().unwrap_or(1);
        let bar = |sign: &str, count: usize| sign.repeat((count * BAR).div_ceil(most));
        let mut columns = Columns::new(&["node", "#before", "#after", "= stayed  + came  . went", "to"]);
        for (node, Share { stayed, came, went, to }) in shares {
            columns.row([
                node.to_string(),
                (stayed + went).to_string(),
                (stayed + came).to_string(),
                bar("=", *stayed) + &bar("+", *came) + &bar(".", *went),
                to.iter().map(NodeId::to_string).collect::<Vec<_>>().join(" "),
            ]);
        }
        columns.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use quorate_protocol::BucketProperties;
    use quorate_protocol::replica::record::WriteMode;
    use quorate_ring::{Member, Partitions, RingEpoch, RingSpec};

    use super::*;

    fn layout(nodes: &[u64]) -> Layout {
        let members = nodes.iter().map(|id| Member::new(NodeId(*id))).collect();
        let spec = RingSpec::new(RingEpoch(1), Partitions::default(), members);
        let default = BucketProperties::new("default".parse().expect("a name"), 3, WriteMode::Mixed);
        Layout::found(spec, [], [default]).expect("a ring")
    }

    #[test]
    fn the_drawing_shows_that_most_keys_stay() {
        insta::assert_snapshot!(Moved::between(&layout(&[1, 2, 3]), &layout(&[1, 2, 3, 4])), @r"
          192 of 768 copies of partitions moved, 25%; reads and writes of every level went on

        node  before  after  = stayed  + came  . went                   to
        n1       256    196  ===============================..........  n4
        n2       256    184  =============================............  n4
        n3       256    196  ===============================..........  n4
        n4         0    192  ++++++++++++++++++++++++++++++
        ");
        insta::assert_snapshot!(Moved::between(&layout(&[1, 2, 3, 4]), &layout(&[1, 3, 4, 5])), @r"
          222 of 768 copies of partitions moved, 29%; reads and writes of every level went on

        node  before  after  = stayed  + came  . went                   to
        n1       196    185  ===================================++....  n5
        n2       184      0  ....................................       n1 n3 n4 n5
        n3       196    195  =====================================++..  n5
        n4       192    192  ====================================++..   n5
        n5         0    196  +++++++++++++++++++++++++++++++++++++++
        ");
    }
}
