//! Which requests are invalid, whatever the key holds.
//!
//! A client asks before it sends, so that its caller need not wait for the refusal. A node asks again, because it
//! trusts no client. Both give the same reason.

use crate::level::Level;
use crate::limits::{KEY_BYTES_MAX, TTL_MS_MAX, VALUE_BYTES_MAX};
use crate::outcome::{Reason, Sized};
use crate::record::WriteMode;

/// Refuses a key that is empty or too long.
///
/// # Errors
/// It says which.
pub fn check_key(key: &[u8]) -> Result<(), Reason> {
    if key.is_empty() {
        return Err(Reason::InvalidKey { bytes_max: KEY_BYTES_MAX as u32 });
    }
    check_length(Sized::Key, key.len())
}

/// Refuses a key, a prefix or a value of too many bytes.
///
/// # Errors
/// It says how many are allowed.
pub fn check_length(what: Sized, bytes: usize) -> Result<(), Reason> {
    let bytes_max = if what == Sized::Value { VALUE_BYTES_MAX } else { KEY_BYTES_MAX };
    if bytes > bytes_max {
        return Err(Reason::TooLarge { what, bytes: bytes as u64, bytes_max: bytes_max as u64 });
    }
    Ok(())
}

/// Refuses a time to live that is zero or too long.
///
/// # Errors
/// It says how long one may be.
pub fn check_ttl(ms: u64) -> Result<u64, Reason> {
    if (1..=TTL_MS_MAX).contains(&ms) { Ok(ms) } else { Err(Reason::InvalidTtl { ms_max: TTL_MS_MAX }) }
}

/// Refuses a put or delete that its level or its bucket's write mode does not allow.
///
/// # Errors
/// It brings a context at `linearizable`, or is weaker in a bucket that takes only linearizable writes.
pub fn check_write(level: Level, is_blind: bool, mode: WriteMode, bucket: &str) -> Result<(), Reason> {
    match (level, mode) {
        (Level::Linearizable, _) if !is_blind => Err(Reason::ContextAtLinearizable),
        (Level::Linearizable, _) | (_, WriteMode::Mixed) => Ok(()),
        (_, WriteMode::LinOnly) => Err(Reason::LinOnlyBucket { bucket: bucket.to_owned() }),
    }
}
