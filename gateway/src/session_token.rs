//! Session tokens: a [`Session`] as one word. The caller carries it from each answer to its next request, at any node.

use std::fmt;
use std::str::FromStr;

use quorate_client::{Bucket, Session};

/// Most keys of a token in a request. Proxies limit a header to a few kilobytes.
const KEYS_MAX: usize = 32;

/// Most bytes of a token in an answer of HTTP. By default, nginx takes 4 KiB for all headers of an answer.
const BYTES_MAX: usize = 3_500;

/// The bytes of a key's line in a session, beside the key, if the key has few writers.
const LINE_BYTES: usize = 100;

/// `new`, or the token of a session.
#[derive(Clone, Debug)]
pub(crate) struct SessionToken(pub(crate) Session);

impl SessionToken {
    /// The bucket, with operations that belong to this session.
    pub(crate) fn enter(bucket: Bucket, token: &Self) -> Bucket {
        bucket.session(&token.0)
    }

    /// Whether the token stays small enough with this further key. A token for one key always does.
    pub(crate) fn has_room_for(&self, key: &[u8]) -> bool {
        self.0.len() <= 1 || self.0.to_string().len() + (key.escape_ascii().count() + LINE_BYTES) * 4 / 3 <= BYTES_MAX
    }
}

impl FromStr for SessionToken {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.eq_ignore_ascii_case("new") {
            return Ok(Self(Session::new()));
        }
        let session: Session =
            text.parse().map_err(|why| format!("{why}: give new, or the token of the last answer"))?;
        if session.len() > KEYS_MAX {
            return Err(format!("the session token has more than {KEYS_MAX} keys: keep one token for each key"));
        }
        Ok(Self(session))
    }
}

impl fmt::Display for SessionToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
