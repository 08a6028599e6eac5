//! Collection outlines: what a read shows of a collection instead of its entries.

use crate::api::collection::Kind;
use crate::api::media_type::MediaType;
use crate::version::siblings::Body;

const MEDIA_TYPE: &str = "application/vnd.quorate.outline+json";

/// The kind and the size of a collection. As a value it is JSON, and cannot be written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Outline {
    /// The kind of the collection.
    pub kind: Kind,
    /// The number of entries in the collection.
    pub entries: u64,
    /// The collection's size in bytes, as the size limit counts it.
    pub bytes: u64,
    /// A number that changes with every change of the collection's entries.
    pub digest: u64,
}

impl Outline {
    /// Whether values of this media type are outlines.
    #[must_use]
    pub fn is(media_type: Option<&MediaType>) -> bool {
        media_type.is_some_and(|it| it.as_str() == MEDIA_TYPE)
    }

    /// Parses `body` as an outline. Returns `None` if the body is not an outline.
    #[must_use]
    pub fn of(body: &Body) -> Option<Self> {
        let text = std::str::from_utf8(body.value().filter(|_| Self::is(body.media_type()))?).ok()?;
        let mut values = text.split(['{', '"', ':', ',', '}']).filter(|word| !word.is_empty()).skip(1).step_by(2);
        let kind = values.next().and_then(|name| Kind::ALL.into_iter().find(|kind| kind.name() == name))?;
        let mut number = |radix| u64::from_str_radix(values.next()?, radix).ok();
        Some(Self { kind, entries: number(10)?, bytes: number(10)?, digest: number(16)? })
    }

    /// The body that a read shows.
    #[must_use]
    pub fn body(self) -> Body {
        let (Self { entries, bytes, digest, .. }, kind) = (self, self.kind.name());
        let text = format!(r#"{{"type":"{kind}","entries":{entries},"bytes":{bytes},"digest":"{digest:016x}"}}"#);
        Body::Value(text.into()).typed(MediaType::try_from(MEDIA_TYPE.to_owned()).ok())
    }
}
