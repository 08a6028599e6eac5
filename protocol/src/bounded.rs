//! Bounded decoding: lists that fail to decode if they are too long, because a few bytes on the wire can become many in
//! memory.

use std::fmt;
use std::marker::PhantomData;

use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

/// Decodes a list that is refused if it has more than `MAX` items.
pub fn at_most<'de, D: Deserializer<'de>, T: Deserialize<'de>, const MAX: usize>(
    deserializer: D,
) -> Result<Vec<T>, D::Error> {
    at_most_while::<_, _, MAX>(deserializer, |_| true)
}

/// Decodes a list of at most `MAX` items, and fails at the first item for which `has_room` returns false.
pub(crate) fn at_most_while<'de, D: Deserializer<'de>, T: Deserialize<'de>, const MAX: usize>(
    deserializer: D,
    has_room: impl FnMut(&T) -> bool,
) -> Result<Vec<T>, D::Error> {
    deserializer.deserialize_seq(AtMost::<T, _, MAX>(has_room, PhantomData))
}

struct AtMost<T, F, const MAX: usize>(F, PhantomData<fn() -> T>);

impl<'de, T: Deserialize<'de>, F: FnMut(&T) -> bool, const MAX: usize> Visitor<'de> for AtMost<T, F, MAX> {
    type Value = Vec<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a list of at most {MAX}")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut items: A) -> Result<Self::Value, A::Error> {
        let announced = items.size_hint().unwrap_or(0);
        if announced > MAX {
            return Err(A::Error::invalid_length(announced, &self));
        }
        let mut list = Vec::with_capacity(announced);
        while let Some(item) = items.next_element()? {
            if list.len() == MAX || !self.0(&item) {
                return Err(A::Error::invalid_length(MAX + 1, &self));
            }
            list.push(item);
        }
        Ok(list)
    }
}
