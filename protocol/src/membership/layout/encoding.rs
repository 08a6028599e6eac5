//! Layout encoding: the same bytes in the register, on the disk and on the wire.
//!
//! ```text
//! cluster version 18:                      origin | epoch | .. | epoch_floor
//! later:              RESERVED | version | origin | epoch | .. | epoch_floor | rebuilt | keyspaces | move_rate
//! ```
//!
//! Nothing is appended to a layout of 18: a node of 18 would ignore it, and drop it with the next change.

use std::fmt;

use serde::de::{self, DeserializeOwned, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::Layout;
use crate::ProtocolVersion;

/// The origin of no cluster. A version follows it.
const RESERVED: u64 = u64::MAX;

/// Most values that the decoder reads.
const PARTS_MAX: usize = 7;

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
        } = self;
        let body = (epoch, members, headroom, gone, groups, buckets, is_paused, members_before, access, epoch_floor);
        if *version == ProtocolVersion::V18 {
            (origin, body).serialize(serializer)
        } else {
            (RESERVED, version, origin, body, rebuilt, keyspaces, move_rate).serialize(serializer)
        }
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
        let version = if is_versioned { next(&mut parts)? } else { ProtocolVersion::V18 };
        if !version.is_known() || is_versioned == (version == ProtocolVersion::V18) {
            return Err(de::Error::custom(format_args!("a layout of cluster version {version}")));
        }
        let origin = if is_versioned { next(&mut parts)? } else { first };
        let (epoch, members, headroom, gone, groups, buckets, is_paused, members_before, access, epoch_floor) =
            next(&mut parts)?;
        let rebuilt = if is_versioned { next(&mut parts)? } else { Default::default() };
        let keyspaces = if is_versioned { next(&mut parts)? } else { Default::default() };
        let move_rate = if is_versioned { next(&mut parts)? } else { None };
        Ok(Layout {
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
        })
    }
}

fn next<'de, T: DeserializeOwned, A: SeqAccess<'de>>(parts: &mut A) -> Result<T, A::Error> {
    parts.next_element()?.ok_or_else(|| de::Error::custom("a layout ends early"))
}
