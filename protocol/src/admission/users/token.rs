//! Login tokens as they are stored: a digest, which may carry the token's expiry.
//!
//! ```text
//! never expires:  the 32 bytes of the token's BLAKE3 hash
//! expires:        the first 20 bytes of that hash | "expires" | seconds since 1970, in 5 bytes
//! ```
//!
//! So layouts and backups keep their form. An earlier release finds no token that matches the second form, and refuses
//! the login. A separate field would be dropped by such a release, and the token would be valid for ever.

use super::{Digest, digest};

const HASH_BYTES: usize = 20;
const MARK: &[u8] = b"expires";
const TIME_BYTES: usize = size_of::<Digest>() - HASH_BYTES - MARK.len();

/// Returns the stored form of a token that is valid before the second `expires_s`, or for ever.
#[must_use]
pub fn stored(secret: &str, expires_s: Option<u64>) -> Digest {
    let mut stored = digest(secret);
    if let Some(expires_s) = expires_s {
        let time = expires_s.min((1 << (8 * TIME_BYTES)) - 1).to_le_bytes();
        stored[HASH_BYTES..].copy_from_slice(&[MARK, &time[..TIME_BYTES]].concat());
    }
    stored
}

/// Returns the second from which a stored token is invalid, if there is one.
#[must_use]
pub fn expires_s(stored: &Digest) -> Option<u64> {
    let time = stored[HASH_BYTES..].strip_prefix(MARK)?;
    Some(time.iter().rev().fold(0, |seconds, byte| seconds << 8 | u64::from(*byte)))
}

/// Whether a stored token has expired by the second `now_s`.
#[must_use]
pub fn has_expired(stored: &Digest, now_s: u64) -> bool {
    expires_s(stored).is_some_and(|at| at <= now_s)
}

/// Returns the stored token that `secret` matches and that is valid at the second `now_s`, if there is one.
#[must_use]
pub fn find(tokens: &[Digest], secret: &str, now_s: u64) -> Option<Digest> {
    tokens.iter().copied().find(|it| stored(secret, expires_s(it)) == *it && !has_expired(it, now_s))
}

/// Returns the name by which operators tell a user's tokens apart: the first eight digits of the token's hash.
#[must_use]
pub fn id(stored: &Digest) -> String {
    blake3::Hash::from_bytes(*stored).to_hex()[..8].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_found_until_it_expires() {
        let tokens = [stored("lasting", None), stored("brief", Some(1_800_000_000))];
        assert_eq!((tokens[0], tokens.map(|it| expires_s(&it))), (digest("lasting"), [None, Some(1_800_000_000)]));
        assert_eq!(find(&tokens, "lasting", u64::MAX), Some(tokens[0]));
        assert_eq!([1_799_999_999, 1_800_000_000].map(|now_s| find(&tokens, "brief", now_s)), [Some(tokens[1]), None]);
        assert_eq!(find(&tokens, "other", 0), None);
        assert!(!tokens.contains(&digest("brief")), "an earlier release must refuse the token");
    }
}
