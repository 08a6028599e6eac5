//! `SCAN`, `KEYS` and `DBSIZE`.
//!
//! **Promise.** That of Redis: a key that is there from the first `SCAN` to the last is returned, perhaps more than
//! once. This holds whichever nodes the calls go to.
//!
//! A cursor is a number, too short for a key. So a scan goes partition by partition, and the low bits of the cursor
//! name the partition. Under the whole number the node remembers the last key. A node that does not know the number
//! begins that partition again, and goes to its end if it is of a usual size.

use std::collections::HashMap;

use bytes::Bytes;
use futures::TryStreamExt;
use futures::future::try_join_all;
use parking_lot::Mutex;
use quorate_client::Kind;
use quorate_protocol::limits::KEY_BYTES_MAX;
use quorate_ring::{PartitionId, SLOTS};
use tokio::time::Instant;

use super::glob;
use super::keys::Keys;
use super::reply::{Answer, REPLY_BYTES_MAX, Refusal, Reply, SYNTAX, TOO_LONG, integer, option};
use super::session::Session;
use crate::pace::give_way;

/// Most keys that one call looks at in one partition.
const COUNT_MAX: usize = 16_384;

/// Partitions that are read at a time where keys are few.
const AT_ONCE_MAX: usize = 16;

/// So many of the last cursors are remembered at least, twice as many at most.
const CURSORS_KEPT: usize = 4_096;

/// JavaScript counts exactly up to here.
const CURSOR_MAX: u64 = 1 << 53;

/// The last key under each cursor: the newer ones, and the older ones.
#[derive(Default)]
pub(super) struct Cursors(Mutex<[HashMap<u64, Bytes>; 2]>);

impl Cursors {
    fn remember(&self, partition: u16, last: Bytes) -> u64 {
        let cursor = rand::random_range(1..CURSOR_MAX / u64::from(SLOTS)) * u64::from(SLOTS) + u64::from(partition);
        let [newer, older] = &mut *self.0.lock();
        if newer.len() == CURSORS_KEPT {
            *older = std::mem::take(newer);
        }
        newer.insert(cursor, Bytes::copy_from_slice(&last));
        cursor
    }

    fn last_key(&self, cursor: u64) -> Option<Bytes> {
        self.0.lock().iter().find_map(|cursors| cursors.get(&cursor).cloned())
    }
}

pub(super) fn cursor(word: &[u8]) -> Result<u64, Refusal> {
    std::str::from_utf8(word).ok().and_then(|cursor| cursor.parse().ok()).ok_or(Refusal::new("ERR invalid cursor"))
}

pub(super) async fn scan(session: &mut Session, args: &[Bytes]) -> Answer {
    let cursor = cursor(&args[0])?;
    let (mut pattern, mut count, mut wanted) = (&b"*"[..], 10, None);
    for pair in args[1..].chunks(2) {
        let [name, value] = pair else { return Err(SYNTAX) };
        match option(name).as_str() {
            "match" => pattern = checked(value)?,
            "count" => count = usize::try_from(integer(value)?).ok().filter(|count| *count > 0).ok_or(SYNTAX)?,
            "type" => wanted = Some(option(value)),
            _ => return Err(SYNTAX),
        }
    }
    let (next, keys) = session.keys.page(cursor, glob::prefix(pattern), count.min(COUNT_MAX)).await?;
    let mut found = Vec::new();
    for key in keys {
        let begun = Instant::now();
        let mut is_wanted = glob::matches(pattern, &key);
        give_way(begun).await;
        if let Some(wanted) = wanted.as_ref().filter(|_| is_wanted) {
            let read = session.keys.bucket_for(Some(&key)).get(&key).await?;
            let kind = read.siblings().last().map(|newest| Kind::of(newest.media_type.as_ref()));
            is_wanted = kind.is_some_and(|kind| kind.map_or("string", Kind::name) == wanted);
        }
        found.extend(is_wanted.then_some(Reply::Bulk(key)));
    }
    Ok(Reply::Array(vec![Reply::bulk(next), Reply::Array(found)]))
}

impl Keys {
    /// About `count` keys from the cursor on, and the next cursor.
    async fn page(&self, cursor: u64, prefix: &[u8], count: usize) -> Result<(u64, Vec<Bytes>), Refusal> {
        let mut after = self.door.cursors.last_key(cursor);
        let is_forgotten = after.is_none() && cursor >= SLOTS.into();
        let limit = if is_forgotten { COUNT_MAX } else { count };
        let (all, first) = (self.door.client.ring().partitions(), (cursor % u64::from(SLOTS)) as u16);
        let mut partitions = match all.of_prefix(prefix) {
            Some(PartitionId(only)) => only.max(first)..only + 1,
            None => first..all.count(),
        };
        let (mut found, mut at_once, end) = (Vec::new(), 1, partitions.end);
        while !partitions.is_empty() {
            let read = |partition| self.of_partition(partition, prefix, after.take(), limit);
            let reads: Vec<_> = partitions.by_ref().take(at_once).map(read).collect();
            for (partition, keys) in try_join_all(reads).await? {
                let last = keys.get(limit - 1).cloned();
                found.extend(keys);
                if let Some(last) = last {
                    return Ok((self.door.cursors.remember(partition, last), found));
                }
                if found.len() >= count {
                    return Ok((((partition + 1) % end).into(), found));
                }
            }
            at_once = (2 * at_once).min(AT_ONCE_MAX);
        }
        Ok((0, found))
    }

    async fn of_partition(
        &self,
        partition: u16,
        prefix: &[u8],
        after: Option<Bytes>,
        limit: usize,
    ) -> Result<(u16, Vec<Bytes>), Refusal> {
        let scan = self.bucket_for(None).keys().partition(PartitionId(partition)).prefix(prefix).limit(limit as u64);
        let (keys, mut held) = (after.into_iter().fold(scan, |scan, key| scan.after(key)).stream(), self.visit.hold(0));
        Ok((partition, keys.inspect_ok(|key| _ = held.grow(key.len())).try_collect().await?))
    }
}

pub(super) async fn keys(session: &mut Session, args: &[Bytes]) -> Answer {
    let pattern = checked(&args[0])?;
    let mut keys = session.keys.bucket_for(None).keys().prefix(glob::prefix(pattern)).stream();
    let (mut found, mut held) = (Vec::new(), session.keys.visit.hold(0));
    while let Some(key) = keys.try_next().await? {
        let begun = Instant::now();
        if glob::matches(pattern, &key) {
            let key = Reply::Bulk(key);
            if held.grow(key.bytes()) > REPLY_BYTES_MAX {
                return Err(TOO_LONG);
            }
            found.push(key);
        }
        give_way(begun).await;
    }
    Ok(Reply::Array(found))
}

pub(super) async fn dbsize(session: &mut Session, _: &[Bytes]) -> Answer {
    Ok(Reply::count(session.keys.bucket_for(None).keys().count().await?))
}

fn checked(pattern: &[u8]) -> Result<&[u8], Refusal> {
    if pattern.len() > KEY_BYTES_MAX {
        return Err(format!("ERR a pattern has at most {KEY_BYTES_MAX} bytes").into());
    }
    Ok(pattern)
}
