//! Idempotency keys: a caller names a write, so that it can send it again at any node.

use std::num::NonZeroU16;

use quorate_client::{Body, Bucket, Context, Error, Level, OpId, Outcome, Reason};
use quorate_protocol::ClientId;
use quorate_protocol::admission::users::UserName;
use quorate_protocol::client::idempotency::{named, owner};

/// The name of a write.
#[derive(Clone, Copy, Debug)]
pub(crate) struct IdempotencyKey {
    pub(crate) op: OpId,
    /// The owner of the write's receipt, if the caller chose the key. This may then be the first attempt. Otherwise the
    /// key comes from an unknown outcome.
    owner: Option<ClientId>,
    /// The number of this attempt, if the caller counts its attempts.
    attempt: Option<NonZeroU16>,
}

impl IdempotencyKey {
    /// Makes an idempotency key from the caller's text. An operation id is taken unchanged. Any other text names a
    /// receipt, and with the value and the context it gives the id for a cluster without receipts. Returns `None` if
    /// the text is empty.
    pub(crate) fn new(
        key: &[u8],
        (body, context): (&Body, Option<&Context>),
        now_ms: u64,
        user: Option<&UserName>,
    ) -> Option<Self> {
        if let Some(op) = str::from_utf8(key).ok().and_then(|key| key.parse().ok()) {
            return Some(Self::of(op));
        }
        let content =
            body.value().map(|value| &value[..]).into_iter().chain(context.map(|it| &it.sealed().as_bytes()[..]));
        let op = named(key, content, user, now_ms);
        // Only an eventual write takes a context. Its retry must repeat the whole id, the time too.
        let op = if context.is_some() { OpId { lane: OpId::EVENTUAL, issued_ms: 0, ..op } } else { op };
        (!key.is_empty()).then_some(Self { op, owner: Some(owner(key, user)), attempt: None })
    }

    /// Like [`new`](Self::new), for a header that may be [quoted](unquoted). In the id for a cluster without receipts
    /// the quotes count, as they do on the nodes of earlier releases.
    pub(crate) fn of_header(
        header: &str,
        content: (&Body, Option<&Context>),
        now_ms: u64,
        user: Option<&UserName>,
    ) -> Option<Self> {
        let key = Self::new(unquoted(header).as_bytes(), content, now_ms, user)?;
        if key.owner.is_none() {
            return Some(key);
        }
        Some(Self { op: Self::new(header.as_bytes(), content, now_ms, user)?.op, ..key })
    }

    pub(crate) fn of(op: OpId) -> Self {
        Self { op, owner: None, attempt: None }
    }

    pub(crate) fn counted(self, attempt: Option<NonZeroU16>) -> Self {
        Self { attempt, ..self }
    }

    fn is_first(self) -> bool {
        self.attempt == Some(NonZeroU16::MIN)
    }

    /// Fits an id that the caller has made to the level of its put or delete. The caller may not know that level.
    pub(crate) fn at(mut self, level: Level) -> Self {
        if self.attempt.is_some() && self.owner.is_none() && level != Level::Linearizable {
            self.op.lane = OpId::EVENTUAL;
        }
        self
    }

    /// The id, if the write may have been sent before. [`fitting`] gives a first attempt its id.
    pub(crate) fn retried(self) -> Option<OpId> {
        (!self.is_first()).then_some(self.op)
    }
}

/// Returns the text of an `Idempotency-Key` header. The IETF draft puts it into double quotes, in which a backslash
/// escapes a quote or a backslash. Any other header is its own text.
pub(crate) fn unquoted(header: &str) -> String {
    let within_quotes = || {
        let (mut rest, mut text) = (header.strip_prefix('"')?.strip_suffix('"')?.chars(), String::new());
        while let Some(next) = rest.next() {
            text.push(match next {
                '\\' => rest.next().filter(|escaped| matches!(escaped, '"' | '\\'))?,
                '"' => return None,
                plain => plain,
            });
        }
        Some(text)
    };
    within_quotes().unwrap_or_else(|| header.to_owned())
}

/// The bucket, at a level that fits the name of a write, and with its receipt and the id of a first attempt.
pub(crate) fn fitting(bucket: Bucket, key: Option<IdempotencyKey>) -> Bucket {
    let bucket = key.iter().filter(|key| key.is_first()).map(|key| key.op).fold(bucket, Bucket::first_attempt);
    let bucket = key.and_then(|key| key.owner).into_iter().fold(bucket, Bucket::with_receipt);
    if key.is_some_and(|key| !key.op.is_eventual()) { bucket.raised() } else { bucket }
}

/// Marks an invalid write as *not applied*, unless an earlier answer has said otherwise: every attempt of the write is
/// invalid.
pub(crate) fn judged(mut error: Error, key: Option<IdempotencyKey>) -> Error {
    match &mut error {
        _ if !key.is_some_and(|key| key.owner.is_some() && key.attempt.is_none()) => {}
        Error::Invalid { operation, .. } => operation.was_sent_before = false,
        Error::Failed { operation, failure, outcome, .. } if failure.reason == Reason::InvalidContext => {
            (operation.was_sent_before, failure.outcome, *outcome) = (false, Outcome::NotApplied, Outcome::NotApplied);
        }
        _ => {}
    }
    error
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_quoted_string_loses_its_quotes() {
        for (header, text) in [(r#""order 17""#, "order 17"), (r#""a\"b\\""#, r#"a"b\"#), (r#""""#, "")] {
            assert_eq!(unquoted(header), text);
        }
        for header in ["order 17", r#"""#, r#""a"b""#, r#""a\""#, r#""a\n""#] {
            assert_eq!(unquoted(header), header);
        }
    }
}
