//! Key scans: `SCAN`, `KEYS` and `DBSIZE`.
//!
//! **Promise.** That of Redis: a key that is there from the first `SCAN` to the last is returned, perhaps more than
//! once, and the scan ends. This holds whichever nodes the calls go to.
//!
//! A Redis cursor is a number, too short to hold a key. So a scan goes through the partitions. Each call takes as many
//! partitions as are needed for its keys, and the low bits of the cursor name the first of them. If a call ends within
//! those partitions, the node remembers the last key under the whole cursor.
//!
//! A node that does not know the cursor begins the first of those partitions again, in the order of the keys' hashes. A
//! hash fits into the cursor, so every node can go on from there. Each such call reads all keys of the partition; for a
//! partition of a usual size one call is enough.
//!
//! If a pattern begins with a literal prefix, one ordered scan first checks whether all keys with that prefix fit into
//! one call.
//!
//! Within a transaction these commands list whole partitions, which the transaction's commit checks.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::TryStreamExt;
use quorate_client::{Level, Scan, Sibling};
use quorate_protocol::limits::KEY_BYTES_MAX;
use quorate_ring::{PartitionId, SLOTS};
use quorate_server::Useful;
use tokio::time::Instant;

use super::data::strings::type_of;
use super::session::Session;
use crate::pace::yield_if_due;
use crate::redis::engine::{Caller, Cell, Workspace, newest, peek};
use crate::redis::resp::{Answer, Error, REPLY_BYTES_MAX, Reply, SYNTAX, TOO_LONG, glob, integer, option};

/// Most keys that one call takes from one partition.
const COUNT_MAX: usize = 16_384;

/// `DBSIZE` takes no estimate for a bucket of up to this many keys.
const EXACT_KEYS_MAX: u64 = 10_000;

/// JavaScript counts exactly up to here.
const CURSOR_MAX: u64 = 1 << 53;

/// The high bits of a cursor are a hash if they are below this, and otherwise stand for a remembered key.
const HASHES: u64 = 1 << u16::BITS;

pub(crate) fn cursor(word: &[u8]) -> Result<u64, Error> {
    std::str::from_utf8(word).ok().and_then(|cursor| cursor.parse().ok()).ok_or(Error::invalid("invalid cursor"))
}

/// The arguments of `SCAN`.
struct Options<'a> {
    cursor: u64,
    pattern: &'a [u8],
    count: usize,
    wanted_type: Option<String>,
}

impl<'a> Options<'a> {
    fn read(args: &'a [Bytes]) -> Result<Self, Error> {
        let (cursor, mut pattern, mut count, mut wanted_type) = (cursor(&args[0])?, &b"*"[..], 10, None);
        for pair in args[1..].chunks(2) {
            let [name, value] = pair else { return Err(SYNTAX) };
            match option(name).as_str() {
                "match" => pattern = checked(value)?,
                "count" => count = usize::try_from(integer(value)?).ok().filter(|count| *count > 0).ok_or(SYNTAX)?,
                "type" => wanted_type = Some(option(value)),
                _ => return Err(SYNTAX),
            }
        }
        Ok(Self { cursor, pattern, count: count.min(COUNT_MAX), wanted_type })
    }

    fn wants(&self, its_type: &Reply) -> bool {
        matches!(its_type, Reply::Status(name) if self.wanted_type.as_deref() == Some(*name))
    }
}

pub(crate) async fn scan(session: &mut Session, args: &[Bytes]) -> Answer {
    let options = Options::read(args)?;
    session.caller.gateway.after_holders(|| session.caller.scan(&options)).await
}

pub(crate) async fn keys(session: &mut Session, args: &[Bytes]) -> Answer {
    session.caller.gateway.after_holders(|| session.caller.matching(&args[0])).await
}

pub(crate) async fn dbsize(session: &mut Session, _: &[Bytes]) -> Answer {
    session.caller.gateway.after_holders(|| session.caller.count()).await.map(Reply::count)
}

pub(crate) fn scan_within(space: &mut Workspace, args: &[Bytes]) -> Answer {
    let (options, end) = (Options::read(args)?, space.caller()?.gateway.node.layout().partitions().count());
    let (mut next, mut at_once, mut keys) = ((options.cursor % u64::from(SLOTS)) as u16, 1, Vec::new());
    while next < end && keys.len() < options.count {
        keys.extend(space.list(space.db, next..next + at_once, glob::prefix(options.pattern))?);
        (next, at_once) = (next + at_once, 2 * at_once);
    }
    let mut found = Vec::new();
    for key in keys.into_iter().filter(|key| glob::matches(options.pattern, key)) {
        if options.wanted_type.is_none() || options.wants(&type_of(space.cell(&key)?, &[])?) {
            found.push(Reply::Bulk(key));
        }
    }
    Ok(Reply::Array(vec![Reply::bulk(if next < end { next } else { 0 }), Reply::Array(found)]))
}

pub(crate) fn keys_within(space: &mut Workspace, args: &[Bytes]) -> Answer {
    let keys = space.list(space.db, 0..SLOTS, glob::prefix(checked(&args[0])?))?;
    Ok(Reply::Array(keys.into_iter().filter(|key| glob::matches(&args[0], key)).map(Reply::Bulk).collect()))
}

pub(crate) fn dbsize_within(space: &mut Workspace, _: &[Bytes]) -> Answer {
    Ok(Reply::count(space.list(space.db, 0..SLOTS, b"")?.len()))
}

impl Caller {
    async fn scan(&self, options: &Options<'_>) -> Answer {
        let (next, keys) = self.page(options.cursor, glob::prefix(options.pattern), options.count).await?;
        let mut found = Vec::new();
        for key in keys {
            let begun = Instant::now();
            found.extend(glob::matches(options.pattern, &key).then_some(key));
            yield_if_due(begun).await;
        }
        if options.wanted_type.is_some() {
            found = self.of_wanted_type(found, options).await?;
        }
        Ok(Reply::Array(vec![Reply::bulk(next), Reply::Array(found.into_iter().map(Reply::Bulk).collect())]))
    }

    /// Keeps the keys of the type that a scan wants. They are read together, as far as that is possible.
    async fn of_wanted_type(&self, keys: Vec<Bytes>, options: &Options<'_>) -> Result<Vec<Bytes>, Error> {
        let read = if self.is_linearizable() { self.read_many(self.db, &keys, Useful::Each).await } else { Vec::new() };
        let (mut read, mut wanted) = (read.into_iter(), Vec::new());
        for key in keys {
            let known = read.next().flatten().and_then(|found| {
                let mut cell = Cell::new(found.body, 0);
                type_of(&mut cell, &[]).ok().filter(|_| cell.trial.is_none())
            });
            let cell = |siblings: &[Sibling]| Ok(Cell::new(newest(siblings), 0));
            let its_type = match known {
                Some(its_type) => its_type,
                None => peek(&self.bucket, &key, cell, |cell| type_of(cell, &[])).await?,
            };
            wanted.extend(options.wants(&its_type).then_some(key));
        }
        Ok(wanted)
    }

    async fn matching(&self, pattern: &[u8]) -> Answer {
        let mut keys = self.bucket_for_scans().keys().prefix(glob::prefix(checked(pattern)?)).stream();
        let (mut found, mut held) = (Vec::new(), self.slot.hold(0));
        while let Some(key) = keys.try_next().await? {
            let begun = Instant::now();
            if glob::matches(pattern, &key) {
                let key = Reply::Bulk(key);
                if held.grow(key.bytes()) > REPLY_BYTES_MAX {
                    return Err(TOO_LONG);
                }
                found.push(key);
            }
            yield_if_due(begun).await;
        }
        Ok(Reply::Array(found))
    }

    async fn count(&self) -> Result<u64, Error> {
        let keys = self.bucket_for_scans().keys();
        let mut counted = keys.count_at_once().await?;
        let level = if self.is_linearizable() { Some(Level::Quorum) } else { self.scoped_level() };
        if let Some((exact, level)) = counted.as_mut().filter(|it| !it.left.is_empty()).zip(level)
            && let Some(more) =
                self.gateway.node.estimate_count(self.bucket_id(self.db), level, exact.left.clone()).await
            && exact.keys + more.keys > EXACT_KEYS_MAX
        {
            (exact.keys, exact.left) = (exact.keys + more.keys, more.left);
        }
        Ok(keys.count_rest(counted).await?)
    }

    /// About `count` keys from the cursor on, and the next cursor.
    async fn page(&self, cursor: u64, prefix: &[u8], count: usize) -> Result<(u64, Vec<Bytes>), Error> {
        let remembered = self.gateway.cursors.get(&cursor);
        let is_forgotten = remembered.is_none() && cursor >= SLOTS.into();
        let (all, first) = (self.gateway.client.ring().partitions(), (cursor % u64::from(SLOTS)) as u16);
        let mut partitions = match all.of_prefix(prefix) {
            Some(PartitionId(only)) => only.max(first)..only + 1,
            None => first..all.count(),
        };
        if cursor == 0 && !prefix.is_empty() && partitions.len() > 1 {
            let few = self.collect(self.bucket_for_scans().keys().prefix(prefix).limit(count as u64 + 1)).await?;
            if few.len() <= count {
                return Ok((0, few));
            }
        }
        let (mut found, end) = (Vec::new(), partitions.end);
        if is_forgotten && partitions.contains(&first) {
            let from = u16::try_from(cursor / u64::from(SLOTS)).unwrap_or(0);
            let (next, keys) = self.by_hash(first, prefix, from).await?;
            let within = |hash| u64::from(hash) * u64::from(SLOTS) + u64::from(first);
            return Ok((next.map_or(((first + 1) % end).into(), within), keys));
        }
        let usual = || count.div_ceil(self.gateway.node.keys_per_partition(self.bucket_id(self.db)).max(1));
        let mut at_once = remembered.as_ref().map_or_else(usual, |(at_once, _)| *at_once);
        let mut after = remembered.map(|(_, last)| last);
        while !partitions.is_empty() && 2 * found.len() < count {
            let (first, last) = (partitions.start, partitions.start + (at_once.min(partitions.len()) - 1) as u16);
            // Several partitions have about `count` keys, and should end within this call.
            let limit = if first == last || after.is_some() { count } else { count + count / 2 };
            let next_at_once = if after.is_some() { usual() } else { 2 * at_once };
            let scan = self.bucket_for_scans().keys().partitions(PartitionId(first)..=PartitionId(last));
            let scan = after.take().into_iter().fold(scan, |scan, key| scan.after(key));
            let keys = self.collect(scan.prefix(prefix).limit(limit as u64)).await?;
            let cut = keys.get(limit - 1).map(|key| Bytes::copy_from_slice(key));
            found.extend(keys);
            if let Some(cut) = cut {
                let slots = u64::from(SLOTS);
                let cursor = rand::random_range(HASHES..CURSOR_MAX / slots) * slots + u64::from(first);
                self.gateway.cursors.insert(cursor, (at_once, cut), 1);
                return Ok((cursor, found));
            }
            (partitions.start, at_once) = (last + 1, next_at_once);
        }
        Ok((if partitions.is_empty() { 0 } else { partitions.start.into() }, found))
    }

    /// The keys of a partition with the lowest hashes `from` one on, and the first hash that is left out.
    async fn by_hash(&self, partition: u16, prefix: &[u8], from: u16) -> Result<(Option<u16>, Vec<Bytes>), Error> {
        let mut keys = self.bucket_for_scans().keys().partition(PartitionId(partition)).prefix(prefix).stream();
        let (mut found, mut count, mut next) = (BTreeMap::new(), 0, None);
        while let Some(key) = keys.try_next().await? {
            let hash = u16::from_le_bytes(*blake3::hash(&key).as_bytes().first_chunk().expect("32 bytes"));
            if hash < from || next.is_some_and(|next| hash >= next) {
                continue;
            }
            let (alike, held) = found.entry(hash).or_insert_with(|| (Vec::new(), self.slot.hold(0)));
            held.grow(key.len());
            // The key itself would keep its whole page in memory.
            alike.push(Bytes::copy_from_slice(&key));
            count += 1;
            if count > COUNT_MAX
                && found.len() > 1
                && let Some((hash, (alike, _held))) = found.pop_last()
            {
                (count, next) = (count - alike.len(), Some(hash));
            }
        }
        Ok((next, found.into_values().flat_map(|(alike, _held)| alike).collect()))
    }

    async fn collect(&self, scan: Scan<Bytes>) -> Result<Vec<Bytes>, Error> {
        let mut held = self.slot.hold(0);
        Ok(scan.stream().inspect_ok(|key| _ = held.grow(key.len())).try_collect().await?)
    }
}

fn checked(pattern: &[u8]) -> Result<&[u8], Error> {
    if pattern.len() > KEY_BYTES_MAX {
        return Err(format!("a pattern has at most {KEY_BYTES_MAX} bytes").into());
    }
    Ok(pattern)
}
