//! The recorder: writes the [recording](quorate_protocol::api::recording) of a node that was started with `--record`.
//!
//! **Promise.** A file has every event up to the end of its process, even after SIGKILL, or else gets the extension
//! [`INCOMPLETE`]. Each line is written at once, which is slow: only test clusters record.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_node::env::{Ending, Op};
use quorate_protocol::BucketId;
use quorate_protocol::api::failure::{Receipt, ReplicaReport, ReplicaStatus};
use quorate_protocol::api::recording::{INCOMPLETE, Line, Recorded, State, Timing};

use crate::clock::micros;
use crate::env::TokioEnv;
use crate::monitor::Answered;

/// The most bytes of one file: some millions of requests. The judge holds all files in memory.
const BYTES_MAX: usize = 512 << 20;

pub(crate) struct Recorder {
    path: PathBuf,
    /// The file and its size, until a write fails.
    file: Mutex<Option<(File, usize)>>,
}

impl Recorder {
    /// Makes a new file in a directory, which other processes may record into too.
    pub(crate) fn create(directory: &Path) -> io::Result<Self> {
        let path = directory.join(format!("{:016x}", rand::random::<u64>()));
        Ok(Self { file: Some((File::create_new(&path)?, 0)).into(), path })
    }

    fn write(&self, line: &Line) {
        let bytes = line.encoded();
        let mut open = self.file.lock();
        let Some((file, size)) = &mut *open else { return };
        *size += bytes.len();
        let written = if *size > BYTES_MAX { Err(io::ErrorKind::FileTooLarge.into()) } else { file.write_all(&bytes) };
        if let Err(error) = written {
            *open = None;
            let is_marked = fs::rename(&self.path, self.path.with_extension(INCOMPLETE)).is_ok();
            tracing::error!(%error, is_marked, "the recording of requests has ended");
        }
    }
}

impl TokioEnv {
    /// Records an event, if the node records.
    #[inline]
    pub(crate) fn record(&self, keyspace: BucketId, key: &[u8], event: impl FnOnce() -> Recorded) {
        if let Some(recorder) = &self.recorder {
            self.write_line(recorder, keyspace, key, event());
        }
    }

    #[cold]
    fn write_line(&self, recorder: &Recorder, keyspace: BucketId, key: &[u8], event: Recorded) {
        // Not the node's own clock, which a fault may have set wrong.
        let at_micros = micros(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default());
        if let Some(bucket) = self.server().node.layout().bucket_in(keyspace).map(|it| it.name.to_string()) {
            recorder.write(&Line { at_micros, bucket, keyspace, key: Bytes::copy_from_slice(key), event });
        }
    }

    /// Records a read, or a request that has failed.
    #[cold]
    pub(crate) fn record_answer(&self, &Answered { op, level, micros, ending, detail, .. }: &Answered<'_>) {
        match (ending, detail.found) {
            (Ending::Failed(_), _) => self.record(detail.keyspace, detail.key, || Recorded::Failure),
            (Ending::Ok, Some(found)) if op == Op::Get => {
                let latency_micros = micros.saturating_sub(detail.receipt.map_or(0, detour_micros));
                let read =
                    Recorded::Read(Timing { level, micros, latency_micros }, State::of(found), found.newest(true).1);
                self.record(detail.keyspace, detail.key, || read);
            }
            _ => {}
        }
    }
}

/// How much sooner a read could have been answered by the coordinator's own replica and the fastest others.
fn detour_micros(Receipt { coordinator, needed, replicas, micros, rounds, .. }: &Receipt) -> u64 {
    let time = |replica: &ReplicaReport| match replica.status {
        _ if replica.node == *coordinator => Some(0),
        ReplicaStatus::Answered => Some(replica.micros),
        _ => None,
    };
    let mut times = Vec::from_iter(replicas.iter().filter_map(time));
    times.sort_unstable();
    let enough = times.get(usize::from(*needed).saturating_sub(1)).filter(|_| *rounds == 0);
    enough.map_or(0, |enough| micros.saturating_sub(*enough))
}
