//! Postcard encoding for the request path: the same bytes as `postcard::to_vec`, in fewer instructions.

use std::convert::Infallible;

use postcard::ser_flavors::Flavor;
use serde::{Serialize, Serializer};

/// Why a value cannot be represented.
pub type EncodeError = postcard::SerializerError<Infallible, Infallible>;

/// Why bytes are not a value.
pub type DecodeError = postcard::DeserializerError<postcard::UnexpectedEnd, Infallible>;

/// Appends a value to `bytes`.
///
/// # Errors
/// The value cannot be represented.
pub fn encode(value: &impl Serialize, bytes: Vec<u8>) -> Result<Vec<u8>, EncodeError> {
    postcard::serialize_with_flavor(value, Appended(bytes))
}

/// A number that is mostly small. Below 128 it is one byte, and postcard writes that without a call.
pub(crate) struct Small(pub(crate) u64);

impl Serialize for Small {
    #[inline(always)]
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.0 < 128 { serializer.serialize_u8(self.0 as u8) } else { serializer.serialize_u64(self.0) }
    }
}

struct Appended(Vec<u8>);

impl Flavor for Appended {
    type Output = Vec<u8>;
    type PushError = Infallible;
    type FinalizeError = Infallible;

    #[inline]
    fn try_push(&mut self, byte: u8) -> Result<(), Infallible> {
        self.0.push(byte);
        Ok(())
    }

    /// Appends bytes, with a fast path for one byte. Most numbers have one byte, and a call of `memcpy` would cost more
    /// than the copy.
    #[inline(always)]
    fn try_extend(&mut self, bytes: &[u8]) -> Result<(), Infallible> {
        match bytes {
            [byte] => self.0.push(*byte),
            _ => self.0.extend_from_slice(bytes),
        }
        Ok(())
    }

    fn finalize(self) -> Result<Vec<u8>, Infallible> {
        Ok(self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_the_bytes_that_postcard_gives_them() {
        for number in [0, 127, 128, 255, 256, u64::MAX] {
            assert_eq!(encode(&(Small(number), number), Vec::new()), postcard::to_vec(&(number, number)));
        }
    }
}
