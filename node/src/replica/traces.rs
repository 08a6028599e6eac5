//! Write traces: a record on the disk of the operations that a replica has stored lately. With traces, a retry can find
//! out whether an earlier attempt was stored, even after a restart.
//!
//! Only writes at strict levels, which announce their dots, leave a trace. Unlike
//! [announcements](super::announcements), traces outlast a restart, and they cost no further sync.
//!
//! ```text
//! | a | 0 |                               ->  Mark of the last start
//! | a | 1 |                               ->  Mark of the last trim
//! | a | 2 | boot, u32 BE | write, u64 BE |  ->  the traces of one commit, u64 LE each
//! ```
//!
//! These rows lie in the table of the repair index. A trace is a hash of the key and the operation id.
//!
//! **Promise.** If [`Earlier::has`] says no, no earlier process has stored the operation within [`WINDOW`].
//!
//! **Rules.**
//! - *Upon a write of a record*: add a trace for each new version with an announced dot, in the same batch.
//! - *Upon a start*: the rows are complete if the last process has marked its start, and either found them complete
//!   or ran for a window. So an emptied table or a start of an older binary only makes a retry cautious.
//! - *Once per window*: remove the rows from before the last window.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_anti_entropy::change_log::LogWrite;
use quorate_anti_entropy::index::Span;
use quorate_protocol::replica::key::StorageKey;
use quorate_protocol::{BootId, KeyRecord};
use quorate_ring::RingEpoch;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use super::announcements::hash;
use super::write_queue::WriteSeq;
use crate::env::{Disk, Tables, Write};
use crate::task::lock;
use crate::{Env, Node};

/// How long a trace is kept at least, in microseconds in which the node runs.
pub(super) const WINDOW: u64 = 30_000_000;

/// Most traces that a start loads: 64 MiB.
const LOADED_MAX: usize = 8 << 20;

const START: &[u8] = b"a\0";
const TRIM: &[u8] = b"a\x01";
const COMMIT: &[u8] = b"a\x02";

/// The traces of one write. There is seldom more than one.
pub type New = SmallVec<u64, 1>;

/// The order of the fields is part of the disk format.
#[derive(Serialize, Deserialize)]
struct Mark {
    boot: BootId,
    /// The rows are complete for the keys that have not moved after this ring epoch.
    complete: Option<RingEpoch>,
}

/// The traces that earlier processes of this node stored in their last window.
#[derive(Debug, Default)]
pub struct Earlier {
    /// See [`Mark::complete`].
    complete: Option<RingEpoch>,
    /// The traces that earlier processes have stored, sorted.
    traces: Vec<u64>,
}

/// The in-memory state of this process's traces.
#[derive(Debug)]
pub(crate) struct Traces {
    pub(super) earlier: Mutex<Earlier>,
    /// A trace was written since the last trim.
    has_new: AtomicBool,
}

/// Returns the span of all rows that belong to the traces.
#[must_use]
pub fn rows() -> Span {
    START.to_vec()..b"b".to_vec()
}

/// The row for the traces of a commit that begins with this write.
#[must_use]
pub fn row(boot: BootId, first: WriteSeq) -> Vec<u8> {
    [COMMIT, &boot.0.to_be_bytes(), &first.0.to_be_bytes()].concat()
}

impl Earlier {
    /// Reads the [`rows`] that the process `last` has left.
    pub fn load<R: AsRef<[u8]>>(last: BootId, rows: impl Iterator<Item = (R, R)>) -> Self {
        if last == BootId(0) {
            // A node that gets a copy after the founding may stand for one that has stored more.
            return Self { complete: Some(RingEpoch(1)), traces: Vec::new() };
        }
        let (mut start, mut trim, mut traces) = (None, None, Vec::new());
        for (row, value) in rows {
            let mark = || postcard::from_bytes(value.as_ref()).ok().filter(|it: &Mark| it.boot == last);
            match row.as_ref() {
                START => start = mark(),
                TRIM => trim = mark(),
                _ if traces.len() > LOADED_MAX => return Self::default(),
                _ => traces.extend(value.as_ref().as_chunks().0.iter().copied().map(u64::from_le_bytes)),
            }
        }
        traces.sort_unstable();
        Self { complete: start.and_then(|start| trim.unwrap_or(start).complete), traces }
    }

    /// Whether an earlier process has stored an operation, or `None` if that is unknown. `since` is the ring epoch
    /// since which the operation's key has had its replicas.
    pub(super) fn has(&self, trace: u64, since: RingEpoch) -> Option<bool> {
        (Some(since) <= self.complete).then(|| self.traces.binary_search(&trace).is_ok())
    }
}

impl Traces {
    pub(super) fn new(earlier: Earlier) -> Self {
        Self { earlier: earlier.into(), has_new: true.into() }
    }

    /// The traces for a write of a record.
    #[inline]
    pub(super) fn of(&self, key: &StorageKey, [before, after]: [&KeyRecord; 2]) -> New {
        let mut new = New::new();
        for (dot, version) in after.eventual.live() {
            if let Some(op) = &version.op
                && dot.is_announced()
                && !before.eventual.context().covers(dot)
            {
                new.push(hash(key, op));
            }
        }
        // A store on every write would make the cores contend.
        if !new.is_empty() && !self.has_new.load(Ordering::Relaxed) {
            self.has_new.store(true, Ordering::Relaxed);
        }
        new
    }
}

/// Marks the start, and trims, as long as the node runs.
pub async fn run(node: &Node<impl Env>) {
    let (traces, boot) = (&node.storage.traces, node.storage.logs.boot);
    let write = |name: &[u8], complete, remove| {
        let mark = postcard::to_vec(&Mark { boot, complete }).expect("these are numbers");
        let write = LogWrite { remove, put: Some((name.to_vec(), mark)), freed_bytes: 0 };
        node.disk.access(|disk| disk.write(Write::Traces(&write))).ok()
    };
    let complete = lock(&traces.earlier).complete;
    let (mut is_marked, mut marked_epoch) = (write(START, complete, None).is_some(), None);
    let _the_next_write_syncs = node.disk.sync().await;
    let mut kept_from = WriteSeq(0);
    loop {
        let epoch = Some(node.epoch());
        node.env.sleep_until(node.now().after(WINDOW)).await;
        *lock(&traces.earlier) = Earlier::default();
        is_marked = is_marked || write(START, None, None).is_some();
        if (traces.has_new.swap(false, Ordering::Relaxed) || epoch != marked_epoch)
            && let Some(seq) = write(TRIM, epoch, Some(COMMIT.to_vec()..row(boot, kept_from)))
        {
            (kept_from, marked_epoch) = (seq, epoch);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(marks: &[(&[u8], u32, Option<u64>)]) -> Earlier {
        let mark = |&(row, boot, epoch): &(&[u8], u32, Option<u64>)| {
            let mark = Mark { boot: BootId(boot), complete: epoch.map(RingEpoch) };
            (row.to_vec(), postcard::to_vec(&mark).expect("it encodes"))
        };
        let traces = (row(BootId(1), WriteSeq(1)), [9_u64, 7].map(u64::to_le_bytes).concat());
        Earlier::load(BootId(2), marks.iter().map(mark).chain([traces]))
    }

    #[test]
    fn traces_rule_an_operation_out_only_if_every_process_of_the_window_has_written_them() {
        let complete = load(&[(START, 2, Some(3))]);
        assert_eq!([7, 8, 9].map(|trace| complete.has(trace, RingEpoch(3))), [true, false, true].map(Some));
        assert_eq!(complete.has(8, RingEpoch(4)), None, "the key has moved");
        assert_eq!(load(&[(START, 2, None), (TRIM, 2, Some(3))]).has(8, RingEpoch(3)), Some(false));
        for marks in [&[(START, 1, Some(3))][..], &[(TRIM, 2, Some(3))], &[(START, 2, None), (TRIM, 1, Some(3))]] {
            assert_eq!(load(marks).has(8, RingEpoch(1)), None);
        }
    }
}
