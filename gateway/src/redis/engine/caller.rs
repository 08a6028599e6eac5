//! Caller: on whose behalf a command runs, in which database and at which level.

use std::borrow::Cow;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures::future::join_all;
use parking_lot::Mutex;
use quorate_client::{Bucket, Client, Commit, Level, Reason, Sibling};
use quorate_protocol::admission::users::{Principal, Right};
use quorate_protocol::{BucketId, BucketName};
use quorate_server::{Auditor, ConnectionSlot, LocalNode, Newest, Useful};
use tokio::time::Instant;

use super::{Cell, Gateway, newest};
use crate::direct::DirectRead;
use crate::failure::Kind::{Denied, NotLoggedIn, Unavailable};
use crate::idempotency::IdempotencyKey;
use crate::redis::resp::{Error, SIBLINGS};

/// A connection's current bucket, level and login.
pub(crate) struct Caller {
    pub(crate) gateway: Arc<Gateway>,
    /// The level in force; that of the bucket if absent.
    pub(crate) level: Option<Level>,
    /// The client behind `bucket`. Each login has its own.
    pub(crate) client: Client,
    /// The [queue](super::queue) that holds the caller's unanswered transactions, if there are any.
    pub(crate) queue: Mutex<Weak<u64>>,
    /// The index of the bucket in `redis.buckets`.
    pub(crate) db: usize,
    pub(crate) principal: Principal,
    /// The handle of the database's bucket, at the caller's level.
    pub(crate) bucket: Bucket,
    pub(crate) slot: Arc<ConnectionSlot>,
    /// Set if the caller is no Redis connection.
    pub(crate) direct: Option<Box<Direct>>,
}

/// The caller of one command, through HTTP or `quorate call`.
///
/// Its bucket need not be a database, and its handle may have a session, a fence, a receipt and a deadline. So all of
/// its requests go through that handle, it shares none with other callers, and it waits for no lock and no holder.
pub(crate) struct Direct {
    pub(crate) bucket: BucketName,
    pub(crate) name: Option<IdempotencyKey>,
    /// The level of the command's change, once that is known.
    pub(crate) changed_at: Mutex<Option<Level>>,
}

impl Caller {
    pub(crate) fn new(
        gateway: &Arc<Gateway>,
        client: Client,
        (principal, db): (&Principal, usize),
        level: Option<Level>,
        slot: Arc<ConnectionSlot>,
    ) -> Arc<Self> {
        let bucket = level.into_iter().fold(client.bucket(gateway.bucket_name(db)), Bucket::at_level);
        let (gateway, principal) = (Arc::clone(gateway), principal.clone());
        Arc::new(Self { gateway, level, client, queue: Mutex::default(), db, principal, bucket, slot, direct: None })
    }

    /// The `db` of a [`Direct`] caller. It is no index of `redis.buckets`.
    pub(crate) const OWN_BUCKET: usize = usize::MAX;

    pub(crate) fn is_direct(&self) -> bool {
        self.direct.is_some()
    }

    /// Notes the level of a change, for a caller that reports it.
    pub(crate) fn note_level(&self, level: Level) {
        self.direct.iter().for_each(|direct| *direct.changed_at.lock() = Some(level));
    }

    pub(crate) fn bucket_name(&self, db: usize) -> &BucketName {
        self.direct.as_ref().map_or_else(|| &self.gateway.buckets()[db], |direct| &direct.bucket)
    }

    pub(crate) fn bucket_id(&self, db: usize) -> BucketId {
        self.direct.as_ref().map_or_else(|| self.gateway.bucket_ids[db], |direct| direct.bucket.id())
    }

    /// See [`Gateway::waits_for_holder`].
    pub(crate) fn waits_for_holder(&self, error: &Error, since: &mut Option<Instant>) -> bool {
        !self.is_direct() && self.gateway.waits_for_holder(error, since)
    }

    /// Returns a caller for the same user, with the given client and database, at `quorum`.
    pub(crate) fn at_quorum(&self, client: Client, db: usize) -> Arc<Self> {
        Self::new(&self.gateway, client, (&self.principal, db), Some(Level::Quorum), Arc::clone(&self.slot))
    }

    /// Checks that the caller has a right over the keys with a prefix.
    pub(crate) fn may(&self, right: Right, db: usize, prefix: &[u8]) -> Result<(), Reason> {
        self.gateway.allows(&self.principal, (right, Some(self.bucket_name(db)), prefix))
    }

    /// Checks a right that a command needs. Without the right, notes the denial and returns the command's error.
    pub(crate) fn require(&self, right: Right, db: usize, prefix: &[u8]) -> Result<(), Error> {
        self.may(right, db, prefix).map_err(|reason| self.denied(&reason))
    }

    /// Notes a denial, and returns the command's error.
    pub(crate) fn denied(&self, reason: &Reason) -> Error {
        self.node().note_denial(reason);
        let kind = match *reason {
            Reason::NotLoggedIn => NotLoggedIn,
            Reason::USERS_EXPIRED => Unavailable,
            _ => Denied,
        };
        Error::Gateway(kind, format!("{reason}; not applied").into())
    }

    /// The node, whose logs name this caller.
    pub(crate) fn node(&self) -> LocalNode {
        self.gateway.node.on_behalf_of(self.principal.clone(), self.slot.caller())
    }

    pub(crate) fn base_level(&self) -> Option<Level> {
        self.level.map(Level::base).or_else(|| self.gateway.property(self.bucket.name(), |it| it.level))
    }

    /// The level in force.
    pub(crate) fn scoped_level(&self) -> Option<Level> {
        let Gateway { node, .. } = &*self.gateway;
        self.level.or_else(|| self.gateway.property(self.bucket.name(), |rules| node.layout().regions().level(rules)))
    }

    pub(crate) fn is_linearizable(&self) -> bool {
        self.base_level() == Some(Level::Linearizable)
    }

    /// Whether the caller gets the newest of a key's siblings, where the bucket allows that.
    pub(crate) fn shows_newest(&self) -> bool {
        self.gateway.may_show_newest(self.db, if self.is_direct() { Some(Level::Linearizable) } else { self.level })
    }

    /// Refuses a key of database `db` with several values, unless the caller is shown the newest.
    pub(crate) fn check_siblings(&self, db: usize, siblings: usize) -> Result<(), Error> {
        let is_allowed = || self.gateway.property(self.bucket_name(db).as_str(), |it| it.show_newest) != Some(false);
        if siblings <= 1 || (self.shows_newest() && is_allowed()) { Ok(()) } else { Err(SIBLINGS) }
    }

    /// Returns a cell with the newest of the siblings that a read has found.
    pub(crate) fn cell(&self, siblings: &[Sibling]) -> Result<Cell, Error> {
        self.check_siblings(self.db, siblings.len())?;
        Ok(Cell::new(newest(siblings), self.gateway.node.now_ms()))
    }

    /// Begins a transaction that writes. A `SET` in it is a plain put, as it is alone.
    pub(crate) fn commit(&self) -> Commit {
        let commit = self.bucket.commit().with_plain_puts(self.gateway.version().has_plain_values());
        // Between near nodes the wait is short, and spares the next command keys that are still held.
        let may_answer_early = self.gateway.node.has_distance() && self.is_linearizable() && !self.is_direct();
        if may_answer_early { commit } else { commit.until_written() }
    }

    pub(crate) fn takes_blind_writes(&self) -> bool {
        self.gateway.property(self.bucket.name(), |rules| rules.blind_writes) != Some(false)
    }

    /// Returns the bucket of database `db`, one of `redis.buckets`, with the caller's rights.
    pub(crate) fn bucket_in(&self, db: usize) -> Cow<'_, Bucket> {
        if db == self.db {
            Cow::Borrowed(&self.bucket)
        } else {
            Cow::Owned(self.client.bucket(self.gateway.bucket_name(db)))
        }
    }

    /// Whether the local replica holds the key's value from an eventual write.
    pub(crate) fn has_eventual_value(&self, key: &Bytes) -> bool {
        self.gateway.node.has_eventual_value(self.bucket_id(self.db), key)
    }

    /// A read of a key at the connection's level.
    pub(crate) fn direct_read<'a>(&'a self, db: usize, key: &'a Bytes) -> DirectRead<'a> {
        let bucket = self.bucket_id(db);
        let (principal, shows_newest) = (&self.principal, self.shows_newest());
        DirectRead { principal, bucket, key, level: self.level, outlines: false, shows_newest }
    }

    /// Reads keys of database `db` at one moment, in one request. A key without an answer must be read alone, as must
    /// all under a quota, which counts requests.
    pub(crate) async fn read_many(&self, db: usize, keys: &[Bytes], useful: Useful) -> Vec<Option<Newest>> {
        if self.has_quota() || keys.iter().any(|key| self.may(Right::Read, db, key).is_err()) {
            return keys.iter().map(|_| None).collect();
        }
        self.gateway.node.read_many(self.bucket_id(db), keys, useful).await
    }

    /// The bucket, at the level for a scan. A scan at `linearizable` reads each key by itself. One at `quorum` does so
    /// only for keys that are undecided, or on which the replicas disagree, and finds the same keys.
    pub(crate) fn bucket_for_scans(&self) -> Cow<'_, Bucket> {
        if self.is_linearizable() {
            Cow::Owned(self.bucket.clone().at_level(Level::Quorum))
        } else {
            Cow::Borrowed(&self.bucket)
        }
    }
}

/// Writes actions to the audit log before the work begins, and again with the work's outcome.
pub(crate) async fn audited<T>(acts: Vec<Auditor>, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    join_all(acts.iter().map(|log| log("begun"))).await;
    let result = work.await;
    let outcome = result.as_ref().map_or_else(|it| if it.is_unknown() { "unknown" } else { "not applied" }, |_| "done");
    join_all(acts.iter().map(|log| log(outcome))).await;
    result
}
