//! RocksDB snapshots for [cluster snapshots](quorate_node::snapshot).
//!
//! A snapshot borrows the open database, so each lives on a thread of its own, which also does its reads.
//!
//! **Rules.**
//! - *Upon a freeze*: wait for the batch that is being written, and keep the next one back until the thaw.
//! - *Upon a database that is to be reopened or closed*: drop the snapshot. Later calls are refused.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_anti_entropy::index;
use quorate_node::snapshot::message::{DiskAnswer, DiskCall, PAGES_BYTES, PageBuilder};
use quorate_protocol::api::snapshot::{Selection, SnapshotId};
use quorate_protocol::pages::{Page, PageId};
use quorate_protocol::replica::Refusal;
use quorate_protocol::replica::key::{PREFIX_BYTES, StorageKey, StoredPart, after_prefix, prefix};
use rocksdb::Snapshot;
use tokio::sync::oneshot;

use super::Shared;
use super::engine::database::Database;
use super::engine::{Engine, bounded};
use super::records::pages::Rows;
use super::records::values::Reading;
use super::repair::index::complete;

/// How often an idle snapshot checks whether the database waits for it.
const POLL_EVERY: Duration = Duration::from_millis(20);

/// The number of checks after which a frozen snapshot is dropped. The node releases the snapshot much earlier, unless
/// the node is stopping.
const FROZEN_POLLS_MAX: u32 = 150;

type Job = (DiskCall, oneshot::Sender<Result<DiskAnswer, Refusal>>);

/// The snapshots of a store. A thread ends when its sender is dropped.
#[derive(Default)]
pub(super) struct Snapshots {
    jobs: Mutex<BTreeMap<SnapshotId, Sender<Job>>>,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

impl Snapshots {
    pub(super) async fn call(
        &self,
        shared: &Arc<Shared>,
        id: SnapshotId,
        call: DiskCall,
    ) -> Result<DiskAnswer, Refusal> {
        match call {
            DiskCall::Freeze => self.start(Arc::clone(shared), id)?,
            DiskCall::Release => return self.jobs.lock().remove(&id).map(|_| DiskAnswer::Done).ok_or(Refusal::Expired),
            DiskCall::Thaw | DiskCall::Read(..) | DiskCall::Pages(..) => {}
        }
        let (answer, answered) = oneshot::channel();
        self.jobs.lock().get(&id).and_then(|jobs| jobs.send((call, answer)).ok()).ok_or(Refusal::Expired)?;
        answered.await.unwrap_or(Err(Refusal::Expired))
    }

    fn start(&self, shared: Arc<Shared>, id: SnapshotId) -> Result<(), Refusal> {
        let (sender, jobs) = mpsc::channel();
        let thread = thread::Builder::new().name("snapshot".to_owned()).spawn(move || serve(&shared, &jobs));
        let mut threads = self.threads.lock();
        threads.retain(|thread| !thread.is_finished());
        threads.push(thread.or(Err(Refusal::Overloaded))?);
        self.jobs.lock().insert(id, sender);
        Ok(())
    }

    /// Drops all snapshots, and waits until they have left the database.
    pub(super) fn close(&self) {
        self.jobs.lock().clear();
        let threads = std::mem::take(&mut *self.threads.lock());
        threads.into_iter().for_each(|thread| drop(thread.join()));
    }
}

fn serve(shared: &Shared, jobs: &Receiver<Job>) {
    let mut frozen = shared.commit_gate.try_lock_for(POLL_EVERY * FROZEN_POLLS_MAX);
    let Some(engine) = frozen.as_ref().and_then(|_| shared.database.open().ok()) else { return };
    let (snapshot, mut frozen_polls) = (engine.snapshot(), 0);
    while shared.database.open().is_ok() && frozen_polls < FROZEN_POLLS_MAX {
        let (call, answer) = match jobs.recv_timeout(POLL_EVERY) {
            Ok(job) => job,
            Err(RecvTimeoutError::Disconnected) => return,
            Err(RecvTimeoutError::Timeout) => {
                frozen_polls += u32::from(frozen.is_some());
                continue;
            }
        };
        let answer_is_unwanted = answer.is_closed();
        let _the_caller_may_have_left = answer.send(match call {
            DiskCall::Freeze => Ok(DiskAnswer::Frozen((shared.nonce.0 >> 64) as u64)),
            DiskCall::Read(..) | DiskCall::Pages(..) if answer_is_unwanted => continue,
            DiskCall::Pages(key, ids) => {
                Ok(DiskAnswer::Pages(read_pages(&shared.database, &engine, &snapshot, &key, ids)))
            }
            DiskCall::Read(part, selection) => read(&shared.database, &engine, &snapshot, part, selection),
            DiskCall::Thaw | DiskCall::Release => {
                frozen = None;
                Ok(DiskAnswer::Done)
            }
        });
    }
}

/// A page that cannot be read is left to the other replicas.
fn read_pages(
    database: &Database,
    engine: &Engine,
    snapshot: &Snapshot<'_>,
    key: &StorageKey,
    ids: Vec<PageId>,
) -> Vec<Arc<Page>> {
    let (table, mut rows, mut bytes) = (engine.pages(), Rows::of(key), 0);
    let read = |id| {
        let table = table.as_ref().filter(|_| bytes < PAGES_BYTES)?;
        let stored = snapshot.get_cf(table, rows.row(id)).map_err(|error| database.failed(engine, error)).ok()??;
        bytes += stored.len();
        Page::try_from(Bytes::from(stored)).ok().map(Arc::new)
    };
    ids.into_iter().filter_map(read).collect()
}

fn read(
    database: &Database,
    engine: &Engine,
    snapshot: &Snapshot<'_>,
    part: StoredPart,
    selection: Selection,
) -> Result<DiskAnswer, Refusal> {
    database.open_part(part)?;
    let (prefix, mut page) = (prefix(part.1, part.0), PageBuilder::default());
    let failed = |error| database.failed(engine, error);
    let decode = |key: &[u8], stored: &[u8]| {
        database.decode((engine, Reading::In(snapshot)), key, stored).map(|(record, _)| record)
    };
    match selection {
        Selection::After(after) => {
            let mut walk = snapshot.raw_iterator_opt(bounded(after_prefix(&prefix)));
            // The least byte string above a key is the key with a zero byte behind it.
            walk.seek(after.map_or_else(|| prefix.to_vec(), |after| [&prefix[..], &after, &[0]].concat()));
            while let Some((stored, value)) = walk.item()
                && page.record(&stored[PREFIX_BYTES..], decode(stored, value)?)
            {
                walk.next();
            }
            walk.status().map_err(failed)?;
        }
        Selection::Pieces { .. } => return Err(Refusal::Malformed),
        Selection::Keys(keys) => {
            for key in keys {
                let stored = [&prefix[..], &key].concat();
                if let Some(value) = snapshot.get(&stored).map_err(failed)?
                    && !page.record(&key, decode(&stored, &value)?)
                {
                    break;
                }
            }
        }
        Selection::Leaves { leaves, after } => {
            let table = complete(database, engine, snapshot, part).ok_or(Refusal::StoreFailed)?;
            let after = after.map(|key| index::of_key(part, &key)).unwrap_or_default();
            let spans = index::behind(index::of_leaves(part, &leaves), &after);
            let mut walk = snapshot.raw_iterator_cf_opt(&table, bounded(spans.last().map(|span| span.end.clone())));
            for span in spans {
                walk.seek(span.start);
                while let Some((key, value)) = walk.item().filter(|(key, _)| **key < *span.end) {
                    let listed = index::listed(&(key.to_vec(), value.to_vec())).ok_or(Refusal::Damaged)?;
                    if !page.print(&listed.key, listed.print) {
                        return Ok(page.finish());
                    }
                    walk.next();
                }
                walk.status().map_err(failed)?;
            }
        }
    }
    Ok(page.finish())
}
