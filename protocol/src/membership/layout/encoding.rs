//! Layout encoding: the same bytes in the register, on the disk and on the wire.
//!
//! ```text
//! version 18:                      origin | epoch | .. | epoch_floor
//! version 19: RESERVED | version | origin | epoch | .. | epoch_floor | rebuilt | keyspaces | move_rate | regions
//! version 20: the same | uninformed | feeds
//! version 21: the same | healing
//! later:      the same | wanted
//! ```
//!
//! Layouts of 18 to 20 are only read. Their bytes lie in Paxos states, which no node may rewrite alone. So each node
//! [migrates](Layout::migrated) such a layout whenever it decodes one, and all nodes get the same result.

use std::collections::BTreeMap;
use std::fmt;

use quorate_ring::{Copies, PreferenceList};
use serde::de::{self, DeserializeOwned, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Buckets, Layout};
use crate::ProtocolVersion;

/// A reserved value that is the origin of no cluster. In the encoding, a version follows this value.
const RESERVED: u64 = u64::MAX;

/// The version of a layout whose encoding names none.
const UNVERSIONED: ProtocolVersion = ProtocolVersion(18);

/// Most values that the decoder reads.
const PARTS_MAX: usize = 11;

impl Serialize for Layout {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self {
            version,
            origin,
            epoch,
            members,
            headroom,
            gone,
            groups,
            buckets,
            is_paused,
            members_before,
            access,
            epoch_floor,
            rebuilt,
            keyspaces,
            move_rate,
            regions,
            uninformed,
            feeds,
            healing,
            wanted,
        } = self;
        let body = (epoch, members, headroom, gone, groups, buckets, is_paused, members_before, access, epoch_floor);
        let regions = (regions, ListRegions::of(self));
        let all = (RESERVED, version, origin, body, rebuilt, keyspaces, move_rate, regions, uninformed, feeds, healing);
        if version.has_wanted_copies() { (all, wanted).serialize(serializer) } else { all.serialize(serializer) }
    }
}

impl<'de> Deserialize<'de> for Layout {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_tuple(PARTS_MAX, AnyVersion)
    }
}

struct AnyVersion;

impl<'de> Visitor<'de> for AnyVersion {
    type Value = Layout;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a layout")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut parts: A) -> Result<Layout, A::Error> {
        let first = next(&mut parts)?;
        let is_versioned = first == RESERVED;
        let version = if is_versioned { next(&mut parts)? } else { UNVERSIONED };
        if version > ProtocolVersion::NEWEST || is_versioned != (version > UNVERSIONED) {
            return Err(de::Error::custom(format_args!("a layout of cluster version {version}")));
        }
        let origin = if is_versioned { next(&mut parts)? } else { first };
        let (epoch, members, headroom, gone, groups, buckets, is_paused, members_before, access, epoch_floor) =
            next(&mut parts)?;
        let rebuilt = if is_versioned { next(&mut parts)? } else { Default::default() };
        let keyspaces = if is_versioned { next(&mut parts)? } else { Default::default() };
        let move_rate = if is_versioned { next(&mut parts)? } else { None };
        let (regions, lists): (_, ListRegions) = if is_versioned { next(&mut parts)? } else { Default::default() };
        let (uninformed, feeds) = if version.0 >= 20 { next(&mut parts)? } else { Default::default() };
        let healing = if version >= ProtocolVersion::V21 { next(&mut parts)? } else { Default::default() };
        let wanted = if version >= ProtocolVersion::V22 { next(&mut parts)? } else { Default::default() };
        let layout = Layout {
            version,
            origin,
            epoch,
            members,
            headroom,
            gone,
            groups,
            buckets,
            is_paused,
            members_before,
            access,
            epoch_floor,
            rebuilt,
            keyspaces,
            move_rate,
            regions,
            uninformed,
            feeds,
            healing,
            wanted,
        };
        let layout = if version.is_known() { layout } else { layout.migrated() };
        lists.add_to(layout).ok_or_else(|| de::Error::custom("a layout has regions that do not fit its replicas"))
    }
}

/// The regions of all preference lists. They are encoded apart, because a group keeps its form of version 18, which has
/// no field for regions.
#[derive(Default, Serialize, Deserialize)]
struct ListRegions {
    distinct: Vec<Option<Copies>>,
    /// For each partition, the indexes into `distinct` of the partition's old list and new list.
    groups: BTreeMap<Buckets, Vec<[usize; 2]>>,
}

impl ListRegions {
    fn of(layout: &Layout) -> Self {
        let (mut distinct, mut groups) = (Vec::new(), BTreeMap::new());
        let mut index = |copies| {
            distinct.iter().position(|known| *known == copies).unwrap_or_else(|| {
                distinct.push(copies);
                distinct.len() - 1
            })
        };
        for (buckets, all) in layout.groups.iter().filter(|(_, all)| all.iter().any(|it| it.homes.has_regions())) {
            let copies = all.iter().map(|it| [it.homes.copies(), it.next.as_ref().and_then(PreferenceList::copies)]);
            groups.insert(*buckets, copies.map(|both| both.map(&mut index)).collect());
        }
        Self { distinct, groups }
    }

    fn add_to(&self, mut layout: Layout) -> Option<Layout> {
        let divided = |list: PreferenceList, index: usize| match self.distinct.get(index)? {
            Some(copies) => list.by_region(copies),
            None => Some(list),
        };
        for (buckets, indexes) in &self.groups {
            for (placed, [old, new]) in layout.groups.get_mut(buckets)?.iter_mut().zip(indexes) {
                placed.homes = divided(placed.homes.old(), *old)?;
                if let Some(next) = &mut placed.next {
                    *next = divided(next.clone(), *new)?;
                    placed.homes = placed.homes.joined(next);
                }
            }
        }
        Some(layout)
    }
}

fn next<'de, T: DeserializeOwned, A: SeqAccess<'de>>(parts: &mut A) -> Result<T, A::Error> {
    parts.next_element()?.ok_or_else(|| de::Error::custom("a layout ends early"))
}
