//! Streams: a Redis stream is stored as a hash. This module tells a stream from other hashes by the names of its
//! fields.
//!
//! A hash is a stream if it has the field [`HEAD`], and its last field has a name that streams use. A stream refuses a
//! command that names only other fields. So a hash command cannot damage a stream, but a restore can write a stream in
//! pieces.

use bytes::Bytes;

/// The first field of a stream.
pub const HEAD: Bytes = Bytes::from_static(b"\0quorate stream");

/// Whether `name` is a field name that streams use: `HEAD`, or an entry id, which is two numbers of 20 digits with a
/// hyphen between them.
pub(crate) fn is_field(name: &Bytes) -> bool {
    let fits = |(at, byte): (usize, &u8)| if at == 20 { *byte == b'-' } else { byte.is_ascii_digit() };
    *name == HEAD || (name.len() == 41 && name.iter().enumerate().all(fits))
}
