//! The setting `replicas` of the cluster or of a bucket: the number of copies, in total or for each region.

use std::collections::BTreeMap;

use quorate_ring::{Copies, NodeId, REPLICAS_MAX, Region};

use crate::error::Problem;
use crate::layer::{Item, Shape};
use crate::origin::Origin;
use crate::reader::{Decoder, TableReader};
use crate::setting::Setting;

/// Reads the key `replicas`. Returns the number of copies, and the copies by region if there are regions.
pub(crate) fn read(table: &mut TableReader<'_>, (count, copies): (u8, Option<&Copies>)) -> (u8, Option<Copies>) {
    let names_regions =
        |item: &Item| matches!(item.shape, Shape::Table(_)) || item.text().is_some_and(|text| text.contains('='));
    let copies = match (table.peek("replicas").map(names_regions), copies) {
        (Some(true), _) => table.key("replicas").written(),
        (None, Some(inherited)) => Some(table.key("replicas").or(inherited.clone())),
        _ => return (table.key("replicas").within(1, REPLICAS_MAX).or(count), None),
    };
    (copies.as_ref().map_or(count, Copies::total), copies)
}

/// Refuses the copies that are written at `key`, if a region has too few nodes for them.
pub(crate) fn check(decoder: &mut Decoder, key: &str, copies: Option<&Copies>, nodes: &BTreeMap<NodeId, Region>) {
    let origin = decoder.origin(key);
    for (region, copies) in copies.into_iter().flat_map(Copies::iter) {
        let nodes = nodes.values().filter(|of| **of == region).count();
        if origin != Origin::Default && nodes < copies.into() {
            decoder.refuse(origin.clone(), Problem::SmallRegion { key: key.to_owned(), region, copies, nodes });
        }
    }
}

impl Setting for Copies {
    const EXPECTED: &'static str = "each region once, with 1 copy or more and at most 7 in all, such as \
        { eu = 3, us = 3 } or \"eu=3,us=3\"; a name is 1 to 24 of a-z 0-9 _ -";

    fn read(item: &Item) -> Option<Self> {
        let Shape::Table(table) = &item.shape else { return item.text()?.parse().ok() };
        let counts = table.iter().map(|(name, entry)| Some((name.parse().ok()?, u8::read(&entry.item)?)));
        counts.collect::<Option<Vec<_>>>()?.try_into().ok()
    }

    fn show(&self) -> String {
        format!("\"{self}\"")
    }
}
