//! The transaction engine of the Redis gateway, with the other state that a node's connections share. It knows no
//! command.
//!
//! There is one way to read, change and commit: [`Caller::transact`] puts a function into a [`queue`]. The queue runs
//! the function on a [`Workspace`], which has an in-memory copy of each key, a [`Cell`]. It then commits the changed
//! cells. After a conflict the queue takes a [lock](locks) and runs the function again.

mod cache;
mod caller;
mod cell;
mod coalescing;
mod databases;
mod locks;
pub(crate) mod peers;
mod queue;
pub(crate) mod scripts;
mod workspace;

use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_client::{BucketProperties, Client, Level, NodeId, Reason};
use quorate_protocol::admission::users::{Principal, Right};
use quorate_protocol::limits::KEY_BYTES_MAX;
use quorate_protocol::{BucketId, BucketName, ProtocolVersion};
use quorate_ring::Partitions;
use quorate_rpc::kv::{Doors, Local};
use quorate_server::{LocalNode, Reservation};
use tokio::time::Instant;

use self::cache::Cache;
pub(crate) use self::caller::{Caller, Direct, audited};
pub(crate) use self::cell::changes::popped;
pub(crate) use self::cell::trial::{newest, peek};
pub(crate) use self::cell::{Cell, Edit, Step, trial};
pub(crate) use self::coalescing::Blind;
pub(crate) use self::locks::{Lock, Target};
pub(crate) use self::queue::{CONFLICTS_MIN, JobKind, RETRY_TIMEOUT};
pub(crate) use self::workspace::commit::in_bulk;
pub(crate) use self::workspace::{ADVICE, KEYS_MAX, Name, Workspace, read_version};
use super::resp::{Error, integer};
use crate::cached::Cached;
use crate::clients::Clients;
use crate::failure::Kind::{Overloaded, Unavailable};
use crate::pace::Pace;
use crate::{Bug, Harness};

/// Keys of one command that are worked on at a time.
pub(crate) const AT_ONCE_MAX: usize = 32;

/// The gateway remembers at least this many recent cursors, and at most twice as many.
const CURSORS_KEPT: usize = 4_096;

/// How long a command waits for a transaction that holds its key.
const HELD_MAX: Duration = Duration::from_mins(1);

/// If `TIME` is further ahead of the clock than this limit, the clock has stepped back.
const AHEAD_MICROS_MAX: u64 = 1_000_000;

/// The state that all Redis connections of a node share.
pub(crate) struct Gateway {
    pub(crate) node: LocalNode,
    harness: Harness,
    /// A client with the rights of the node itself, for questions about the cluster and never about keys.
    pub(crate) client: Client,
    pub(crate) clients: Arc<Clients>,
    /// The clients that are shown every sibling. The HTTP gateway shares them.
    pub(crate) clients_with_hidden: Arc<Clients>,
    pub(crate) pace: Arc<Pace>,
    queues: queue::Queues,
    pub(crate) locks: locks::Locks,
    pub(crate) connections: peers::connections::Connections,
    channels: peers::channels::Channels,
    pub(crate) scripts: scripts::Scripts,
    /// The lock that the gateway holds while it changes the layout.
    changing_layout: tokio::sync::Mutex<()>,
    coalescing: coalescing::Coalescing,
    /// For each `SCAN` cursor: how many partitions are read together, and the last key in them.
    pub(crate) cursors: Cache<u64, (usize, Bytes), CURSORS_KEPT>,
    /// The entry name that each cursor of a collection scan stands for, by bucket, key and cursor.
    pub(crate) entry_cursors: Cache<(String, blake3::Hash, u64), Bytes, CURSORS_KEPT>,
    /// The addresses of all nodes that answer.
    pub(crate) addresses: Cached<Vec<(NodeId, Doors)>>,
    /// The hosts that have asked for the slot map.
    pub(crate) hosts_with_map: Cache<IpAddr, (), CURSORS_KEPT>,
    /// The number of keys in each database, as last counted for `INFO`.
    pub(crate) key_counts: Cached<Vec<(usize, u64)>>,
    pub(crate) members: peers::members::Members,
    pub(crate) partitions: Partitions,
    /// The ids of the buckets in `redis.buckets`.
    bucket_ids: Vec<BucketId>,
    pub(crate) started: Instant,
    /// How many connections there have been.
    last_connection: AtomicI64,
    /// The last answer to `TIME`.
    last_micros: Mutex<u64>,
}

impl Gateway {
    pub(crate) fn new(node: &LocalNode, harness: Harness) -> Self {
        let clients = Arc::new(Clients::new(&node.showing_newest()));
        Self {
            node: node.clone(),
            harness,
            client: clients.of(&node.principal()),
            clients,
            clients_with_hidden: Arc::new(Clients::new(node)),
            pace: Arc::default(),
            queues: Default::default(),
            locks: Default::default(),
            connections: Default::default(),
            channels: Default::default(),
            scripts: scripts::Scripts::new(),
            changing_layout: Default::default(),
            coalescing: Default::default(),
            cursors: Cache::new(),
            hosts_with_map: Cache::new(),
            key_counts: Cached::default(),
            entry_cursors: Cache::new(),
            addresses: Cached::default(),
            members: Default::default(),
            partitions: node.layout().partitions(),
            bucket_ids: node.config().redis.buckets.iter().map(BucketName::id).collect(),
            started: Instant::now(),
            last_connection: AtomicI64::new(0),
            last_micros: Mutex::new(0),
        }
    }

    pub(crate) fn buckets(&self) -> &[BucketName] {
        &self.node.config().redis.buckets
    }

    pub(crate) fn bucket_name(&self, db: usize) -> &str {
        self.buckets()[db].as_str()
    }

    /// Tells `quorate top` how many commands on a key have shared one request. The node has counted only one of them.
    pub(crate) fn count_shared(&self, db: usize, key: &[u8], commands: usize) {
        if commands > 1 && key.len() <= KEY_BYTES_MAX {
            self.node.count_shared(self.bucket_ids[db], key, commands - 1);
        }
    }

    /// A property of a bucket. None if there is no such bucket.
    pub(crate) fn property<T>(&self, bucket: &str, read: impl FnOnce(&BucketProperties) -> T) -> Option<T> {
        self.node.layout().buckets().values().find(|rules| rules.name.as_str() == bucket).map(read)
    }

    /// The level of commands in database `db` if neither connection nor listener names one: `linearizable`. `None`
    /// leaves the level to a bucket that names a weaker one than `quorum`, and to any bucket until the upgrade is
    /// finalised.
    pub(crate) fn default_level(&self, db: usize) -> Option<Level> {
        let layout = self.node.layout();
        let of_bucket = layout.regions().level(layout.buckets().get(&self.bucket_ids[db])?);
        let is_weaker = of_bucket.is_weak_or_local() || of_bucket.bound().is_some();
        (layout.version().has_linearizable_defaults() && !is_weaker).then_some(Level::Linearizable)
    }

    /// Reserves memory for cells and replies during their write. A command of a few bytes can make a large value.
    pub(crate) fn reserve_memory(&self, bytes: usize) -> Result<Reservation, Error> {
        self.node
            .room(bytes)
            .ok_or(Error::new(Overloaded, "too many large values are being changed; not applied, try again"))
    }

    /// Whether a caller in database `db` may be shown the newest of a key's siblings: only below `linearizable`.
    pub(crate) fn may_show_newest(&self, db: usize, level: Option<Level>) -> bool {
        let layout = self.node.layout();
        let level = level.map(Level::base).or_else(|| Some(layout.buckets().get(&self.bucket_ids[db])?.level));
        level != Some(Level::Linearizable) || !layout.version().has_plain_values()
    }

    /// The client of a caller in database `db` at `level`.
    pub(crate) fn client_for(&self, (principal, db): (&Principal, usize), level: Option<Level>) -> Client {
        if self.may_show_newest(db, level) { &self.clients } else { &self.clients_with_hidden }.of(principal)
    }

    /// The cluster version, which says what features the cluster has.
    pub(crate) fn version(&self) -> ProtocolVersion {
        self.node.layout().version()
    }

    /// An argument that has to be an index of `redis.buckets`.
    pub(crate) fn database(&self, word: &[u8]) -> Result<usize, Error> {
        let db = usize::try_from(integer(word)?).ok().filter(|db| *db < self.buckets().len());
        db.ok_or(Error::invalid("DB index is out of range"))
    }

    /// Checks a right where no request to the node does so.
    pub(crate) fn allows(&self, who: &Principal, need: (Right, Option<&BucketName>, &[u8])) -> Result<(), Reason> {
        if *who == Principal::Anybody {
            return Ok(());
        }
        self.node.check_trust(who)?;
        who.may(&self.node.layout(), self.node.now_ms() / 1_000, need)
    }

    pub(crate) fn has(&self, bug: Bug) -> bool {
        self.harness.bug == Some(bug)
    }

    /// Returns microseconds since 1970 that no other call gets: the values rise, and each member has its own remainder
    /// modulo the number of members.
    pub(crate) fn unique_micros(&self) -> u64 {
        let (layout, mut last) = (self.node.layout(), self.last_micros.lock());
        let (members, now) = (layout.members(), self.node.now_ms() * 1_000);
        let least = if (now..now + AHEAD_MICROS_MAX).contains(&*last) { *last + 1 } else { now };
        *last = least.next_multiple_of(members.len() as u64) + members.range(..self.node.id()).count() as u64;
        *last
    }

    /// Whether a command should run again, because a long transaction holds its key. Such a transaction may slow the
    /// replicas too.
    pub(crate) fn waits_for_holder(&self, error: &Error, since: &mut Option<Instant>) -> bool {
        let is_held = error.is_held() || (since.is_some() && error.is_timeout());
        let waits = is_held && since.get_or_insert_with(Instant::now).elapsed() < HELD_MAX;
        waits.then(|| self.node.redis_metrics().retry("held")).is_some()
    }

    /// Repeats a request as long as that is so, and briefly after a time-out: the holder's coordinator may have died.
    pub(crate) async fn after_holders<T, E: Into<Error>, F: IntoFuture<Output = Result<T, E>>>(
        &self,
        request: impl Fn() -> F,
    ) -> Result<T, Error> {
        let (begun, mut since) = (Instant::now(), None);
        loop {
            match request().await.map_err(E::into) {
                Err(error) if self.waits_for_holder(&error, &mut since) => {}
                Err(error) if error.is_timeout() && begun.elapsed() < self.node.stretched(RETRY_TIMEOUT) => {}
                result => return result,
            }
        }
    }

    /// Waits on the thread of a workspace.
    pub(crate) fn block_on<T>(&self, work: impl Future<Output = T>) -> Result<T, Error> {
        let mut result = None;
        self.harness.threads.wait(pin!(self.node.until_stopped(async { result = Some(work.await) })));
        result.ok_or(Error::new(Unavailable, "the node is shutting down; not applied"))
    }
}
