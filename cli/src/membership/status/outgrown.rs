//! The warnings of `quorate status` for nodes that get more than their share of the keys, because the cluster has too
//! few partitions or their zone has too few nodes.

use std::collections::BTreeMap;

use quorate_protocol::membership::layout::Regions;
use quorate_ring::{Member, Partitions, PlacementTable, Ring, Zone};

use crate::output::json;

/// How much of its share the fullest node may hold without a warning.
const FULLEST_MAX: f64 = 1.15;

/// The copies of partitions that each node needs to fill evenly.
const COPIES_MIN: usize = 32;

/// From this multiple of their share on, the nodes of a small zone get a warning. Zones of 2, 2 and 1 nodes reach 1.67.
const ZONE_FROM: f64 = 2.0;

/// Warns of each zone whose nodes get far more copies than the other nodes of their region, as a mistyped zone does.
pub(super) fn small_zones(ring: &Ring, regions: &Regions, table: &PlacementTable) -> Vec<String> {
    let per_weight = |members: &[&Member]| {
        let copies: usize = members.iter().map(|it| table.load(it.id)).sum();
        copies as f64 / members.iter().map(|it| f64::from(it.weight.get())).sum::<f64>()
    };
    let mut zones = BTreeMap::<_, Vec<&Member>>::new();
    ring.members().iter().for_each(|it| zones.entry((regions.of(it.id), &it.zone)).or_default().push(it));
    let warning = |((region, zone), members): ((_, &Option<Zone>), Vec<&Member>)| {
        let all = Vec::from_iter(ring.members().iter().filter(|it| regions.of(it.id) == region));
        let (zone, ratio) = (zone.as_ref()?, per_weight(&members) / per_weight(&all));
        let (first, names) = (members[0].id, json::nodes(members.iter().map(|it| it.id)).join(", "));
        (ratio >= ZONE_FROM).then(|| {
            format!(
                "zone {zone} has only {names}, and so {ratio:.1} times its share of the keys. Add nodes there, or \
                 correct the name with `quorate node move-zone {first} ZONE`"
            )
        })
    };
    zones.into_iter().filter_map(warning).collect()
}

/// Warns if the ring gives some node too many copies of the partitions in `table`.
pub(super) fn warning(ring: &Ring, regions: &Regions, table: &PlacementTable) -> Option<String> {
    // Zones and regions of unequal size are no fault of the partitions.
    let mut alike = BTreeMap::<_, Vec<&Member>>::new();
    ring.members().iter().for_each(|it| alike.entry((regions.of(it.id), &it.zone)).or_default().push(it));
    let (copies, weight) = (|it: &Member| table.load(it.id) as f64, |it: &Member| f64::from(it.weight.get()));
    let ratios = alike.values().flat_map(|members| {
        let sum = |of: &dyn Fn(&Member) -> f64| members.iter().map(|it| of(it)).sum::<f64>();
        let (per_weight, mean_weight) = (sum(&copies) / sum(&weight), sum(&weight) / members.len() as f64);
        // A light node whose share is less than one copy has too much with any copy.
        let counts = move |it: &&&Member| weight(it) * per_weight >= 1.0 || weight(it) >= mean_weight;
        members
            .iter()
            .filter(counts)
            .filter(|it| copies(it) > 0.0)
            .map(move |it| (it.id, copies(it) / (weight(it) * per_weight)))
    });
    let is_crowded =
        ring.members().len() * COPIES_MIN > usize::from(ring.partitions().count()) * usize::from(table.replicas());
    let (node, ratio) = ratios.max_by(|a, b| a.1.total_cmp(&b.1)).filter(|it| is_crowded && it.1 > FULLEST_MAX)?;
    let among = if alike.len() > 1 { " among the nodes of its zone" } else { "" };
    let needed = (ring.members().len() * COPIES_MIN).div_ceil(table.replicas().into()).next_power_of_two();
    Some(format!(
        "{} nodes have outgrown the cluster's {} partitions: {node} gets {ratio:.2} times its share of the \
         keys{among}. Plan that much disk space for every node, or restore a backup into a new cluster with \
         {} partitions",
        ring.members().len(),
        ring.partitions().count(),
        needed.max(Partitions::default().count().into()),
    ))
}

#[cfg(test)]
mod tests {
    use quorate_ring::{NodeId, RingEpoch, RingSpec};

    use super::*;

    fn warned(nodes: u64, partitions: u16) -> Option<String> {
        let (members, partitions) = ((1..=nodes).map(NodeId).map(Member::new).collect(), Partitions::new(partitions));
        let spec = RingSpec::new(RingEpoch(1), partitions.expect("a power of two"), members);
        let ring = Ring::new(spec, [3]).expect("enough members");
        warning(&ring, &Regions::default(), ring.table(3).expect("it was computed"))
    }

    #[test]
    fn a_mistyped_zone_is_named() {
        let warned = |zones: &str| {
            let member =
                |(zone, id): (char, u64)| Member::in_zone(NodeId(id), zone.to_string().parse().expect("a name"));
            let spec = RingSpec::new(RingEpoch(1), Partitions::default(), zones.chars().zip(1..).map(member).collect());
            let ring = Ring::new(spec, [3]).expect("enough members");
            small_zones(&ring, &Regions::default(), ring.table(3).expect("it was computed")).concat()
        };
        assert!(warned("aaabbbB").starts_with("zone B has only n7, and so 2.3 times its share"));
        assert_eq!(["aaabbb", "aabbc", "aaabbbccc"].map(warned).concat(), "");
    }

    #[test]
    fn only_a_cluster_whose_nodes_fill_unevenly_is_warned() {
        assert_eq!(
            [(3, 256), (24, 256), (50, 2_048), (100, 4_096)].map(|(n, p)| warned(n, p)),
            [None, None, None, None]
        );
        let (fifty, hundred) = (warned(50, 256).expect("too few"), warned(100, 256).expect("too few"));
        assert!(fifty.contains("1.24 times") && fifty.ends_with("with 1024 partitions"), "{fifty}");
        assert!(hundred.contains("1.30 times") && hundred.ends_with("with 2048 partitions"), "{hundred}");
        let seven = warned(7, 2).expect("one node holds nothing");
        assert!(seven.contains("1.17 times") && seven.ends_with("with 256 partitions"), "{seven}");
    }
}
