//! Measures from outside how far off a node's wall clock is. A node reports its wall clock in its status.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate_rpc::net::Tcp;
use tokio::time::timeout;

use crate::cluster::link;

/// The time-out for one reading of a clock.
const LOOK_MAX: Duration = Duration::from_millis(500);

/// A clock's error against the one here, within the time that asking took.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Offset {
    /// The clock is ahead by at least this many milliseconds; behind if negative.
    pub(super) least_ms: i64,
    /// The clock is ahead by at most this many milliseconds.
    pub(super) most_ms: i64,
}

/// Asks a node for its wall clock, and returns the clock's offset. Returns `None` if the node does not answer soon.
pub(super) async fn offset(cluster: &str, address: &str) -> Option<Offset> {
    let sent_ms = wall_ms();
    let status = timeout(LOOK_MAX, link::status(&Tcp, address, cluster)).await.ok()?.ok()?;
    let answered_ms = wall_ms();
    let ahead_of = |ms: u64| status.wall_ms.cast_signed().saturating_sub(ms.cast_signed());
    Some(Offset { least_ms: ahead_of(answered_ms), most_ms: ahead_of(sent_ms) })
}

/// Milliseconds since 1970.
fn wall_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}
