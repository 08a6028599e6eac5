//! Media types, as in HTTP's `Content-Type`. A node stores one with its value.

use serde::{Deserialize, Serialize};

/// A media type such as `image/png`: a short line of printable ASCII.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct MediaType(Box<str>);

/// The text cannot be a media type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a content type has 1 to {} printable ASCII characters", MediaType::BYTES_MAX)]
pub struct InvalidMediaType;

impl MediaType {
    /// The length of the longest media type, in bytes.
    pub const BYTES_MAX: usize = 127;

    /// Returns the media type `application/json`.
    #[must_use]
    pub fn json() -> Self {
        Self("application/json".into())
    }

    /// Returns the media type as it was written.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for MediaType {
    type Error = InvalidMediaType;

    fn try_from(text: String) -> Result<Self, InvalidMediaType> {
        let fits = (1..=Self::BYTES_MAX).contains(&text.len()) && text.bytes().all(|byte| matches!(byte, b' '..=b'~'));
        if fits { Ok(Self(text.into())) } else { Err(InvalidMediaType) }
    }
}
