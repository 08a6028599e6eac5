//! Expiry: a value expires without a write, so the replica logs its key when a consumer asks for changes.
//!
//! The replica finds such keys in the [index], a whole second at a time. It waits until the value has expired by the
//! clock of every node, because another node reads the key for the consumer. A new process logs all expired keys that
//! are not purged yet once more.

use quorate_anti_entropy::index::{self, Span};
use quorate_protocol::Defect;
use quorate_protocol::replica::Refusal;
use quorate_protocol::replica::key::StorageKey;
use quorate_protocol::version::hlc::AHEAD_MS_MAX;
use quorate_ring::PartitionId;

use super::{BucketLogs, read_rows};
use crate::env::{Disk, Tables, Write};
use crate::{Env, Node};

/// Most keys of a part that are logged for one page.
const KEYS_MAX: usize = 1_024;

/// How far the expired keys of one part are logged.
#[derive(Debug, Default)]
pub(super) struct Logged {
    /// All keys that had expired by this time are logged.
    by_ms: u64,
    /// A search for a later time that is under way, and the entries that are left.
    left: Option<(u64, Vec<Span>)>,
}

fn whole_second(ms: u64) -> u64 {
    ms / 1_000 * 1_000
}

/// Whether a replica that has logged the expiries up to a time has logged all that a peer can have logged.
pub(crate) fn is_abreast_of_peers(node: &Node<impl Env>, logged_ms: u64) -> bool {
    logged_ms >= whole_second(node.earliest_ms())
}

impl BucketLogs {
    /// Logs the next keys that have expired. Returns the time by which all are logged, and whether more are due.
    pub(crate) async fn log_expired(&self, node: &Node<impl Env>, partition: PartitionId) -> (u64, bool) {
        if node.options().has(Defect::ExpiryNotLogged) {
            return (u64::MAX, false);
        }
        let mut logged = self.part(partition).expired.lock().await;
        let due_ms = whole_second(node.earliest_ms().saturating_sub(AHEAD_MS_MAX));
        if node
            .storage
            .with_trees(|trees| trees.counted_keys(self.keyspace, partition))
            .is_some_and(|it| it.expiring == 0)
        {
            *logged = Logged { by_ms: due_ms, left: None };
            return (u64::MAX, false);
        }
        // A clock that was ahead must not hide what expires next.
        logged.by_ms = logged.by_ms.min(due_ms);
        // With a full disk the other replicas log these keys.
        let has_logged = logged.by_ms < due_ms && self.search(node, partition, &mut logged, due_ms).await.is_ok();
        (logged.by_ms, has_logged && logged.by_ms < due_ms)
    }

    async fn search(
        &self,
        node: &Node<impl Env>,
        partition: PartitionId,
        logged: &mut Logged,
        due_ms: u64,
    ) -> Result<(), Refusal> {
        let (part, log) = ((self.keyspace, partition), self.part(partition));
        let (by_ms, spans) =
            logged.left.clone().unwrap_or_else(|| (due_ms, index::expiring(part, logged.by_ms, due_ms).into()));
        let rows = read_rows(node, part, spans.clone(), KEYS_MAX).await?;
        for row in &rows {
            let key = StorageKey::new(partition, self.keyspace, index::key(row));
            log.advance(node.disk.access(|disk| disk.admit().and_then(|()| disk.write(Write::Logged(&key))))?);
            log.count_entry(&key);
        }
        *logged = match rows.last().filter(|_| rows.len() == KEYS_MAX) {
            Some((last, _)) => Logged { by_ms: logged.by_ms, left: Some((by_ms, index::behind(spans, last))) },
            None => Logged { by_ms, left: None },
        };
        Ok(())
    }
}
