//! Concurrent loading: works on many records at a time, but on the records of one key in the order of the file.
//!
//! ```text
//!                    +-> worker 0: one batch after the other --+
//!   records, read ---+-> worker 1                              +-> results, in the order in which they are done
//!   by one thread    +-> ..                                    |
//!                    +-> worker n                             -+
//!                a key always goes to the same worker
//! ```
//!
//! The reader sorts some thousands of records at a time by partition. A node then finds in its caches what it needs
//! for a batch.
//!
//! **Invariants**
//! - At most one batch per worker is at work, and one waits. So a slow cluster slows the reading, and memory does not
//!   grow. No key is twice in a batch.
//! - Once the work is cancelled, records that are not at work yet are dropped; those at work are finished and reported.
//!   No put is interrupted, because its outcome would be unknown.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::iter::from_fn;
use std::sync::mpsc::{Receiver, sync_channel};

use bytes::Bytes;
use quorate_protocol::Body;
use quorate_ring::Partitions;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;
use xxhash_rust::xxh3::xxh3_64;

use super::Record;
use super::source::{FileOffset, Placed, Records, SourceError};

/// The usual number of workers. While one worker waits for the disks, the other workers keep the nodes busy.
const WORKERS: usize = 4;

/// Bytes of values after which a batch is full.
const BATCH_BYTES_MAX: usize = 4 << 20;

/// The number of batches whose records are sorted together, and the maximum bytes of their values. Small batches gain
/// little by sorting, so fewer of them are sorted together: a resumed load puts all of these batches again.
const SORTED_BATCHES: usize = 128;
const SORTED_BYTES_MAX: usize = 16 << 20;

/// The outcome for one record.
#[derive(Debug)]
pub(crate) struct Done<T> {
    /// Where the record ends in the file.
    pub(crate) end: FileOffset,
    /// The result of the work on the record.
    pub(crate) result: T,
}

/// The receiver of the records' outcomes, batch by batch.
pub(crate) type Results<T> = mpsc::Receiver<Result<Vec<Done<T>>, SourceError>>;

#[derive(Default)]
struct Batch {
    records: Vec<Record>,
    ends: Vec<FileOffset>,
    /// Hashes of the keys.
    keys: HashSet<u64>,
    bytes: usize,
}

impl Batch {
    fn for_count(count: usize) -> Self {
        let (records, ends) = (Vec::with_capacity(count), Vec::with_capacity(count));
        Self { records, ends, keys: HashSet::with_capacity(count), bytes: 0 }
    }
}

/// Runs `work` on all records, on at most `at_a_time` records at a time. `work` returns one result for each record of a
/// batch. The results end after the last record, at the first line that is not a record, or soon after `stop`.
///
/// Must be called within a runtime.
pub(crate) fn run<T, W, F>(
    mut records: Records,
    partitions: Partitions,
    at_a_time: usize,
    stop: &CancellationToken,
    work: W,
) -> Results<T>
where
    T: Send + 'static,
    W: Fn(Vec<Record>) -> F + Clone + Send + 'static,
    F: Future<Output = Vec<T>> + Send + 'static,
{
    let workers = at_a_time.clamp(1, WORKERS);
    let (results, receiver) = mpsc::channel(workers);
    let start_worker = |_| {
        let (queue, mut waiting) = mpsc::channel::<Batch>(1);
        let (stop, work, results) = (stop.clone(), work.clone(), results.clone());
        tokio::spawn(async move {
            while let Some(Batch { records, ends, .. }) = waiting.recv().await.filter(|_| !stop.is_cancelled()) {
                let done = work(records).await.into_iter().zip(ends).map(|(result, end)| Done { end, result });
                if results.send(Ok(done.collect())).await.is_err() {
                    return;
                }
            }
        });
        (queue, Batch::default())
    };
    let mut workers: Vec<_> = (0..workers).map(start_worker).collect();
    let batch_max = at_a_time / workers.len();
    // The next records are read while these are dealt out, or the workers would run empty meanwhile.
    let (hand_over, handed) = sync_channel(0);
    spawn_blocking(move || {
        let count_max = SORTED_BATCHES.min(batch_max) * batch_max;
        let mut all = from_fn(|| sorted(&mut records, partitions, count_max).transpose());
        let _stopped = all.try_for_each(|sorted| hand_over.send(sorted).ok());
    });
    spawn_blocking(move || {
        if let Err(error) = deal_out(handed, &mut workers, batch_max) {
            let _nobody_listens = results.blocking_send(Err(error));
        }
    });
    receiver
}

/// Deals out the records, until there are no more or a worker has stopped.
fn deal_out(
    all: Receiver<Result<impl Iterator<Item = (u64, Placed)>, SourceError>>,
    workers: &mut [(mpsc::Sender<Batch>, Batch)],
    batch_max: usize,
) -> Result<(), SourceError> {
    for sorted in all {
        for (key, Placed { end, record }) in sorted? {
            let (queue, batch) = &mut workers[usize::try_from(key % workers.len() as u64).expect("a few workers")];
            let is_full =
                batch.records.len() >= batch_max || batch.bytes >= BATCH_BYTES_MAX || batch.keys.contains(&key);
            if is_full && queue.blocking_send(std::mem::replace(batch, Batch::for_count(batch_max))).is_err() {
                return Ok(());
            }
            batch.bytes += bytes(&record);
            batch.keys.insert(key);
            batch.records.push(record);
            batch.ends.push(end);
        }
    }
    for (queue, batch) in workers.iter_mut().filter(|(_, batch)| !batch.records.is_empty()) {
        let _stopped = queue.blocking_send(std::mem::take(batch));
    }
    Ok(())
}

/// Returns the next records with the hashes of their keys, sorted by partition. If a key repeats, its second record
/// comes after the first records of all keys, and so on.
fn sorted(
    records: &mut Records,
    partitions: Partitions,
    count_max: usize,
) -> Result<Option<impl Iterator<Item = (u64, Placed)> + use<>>, SourceError> {
    let (mut sorted, mut times, mut all_bytes) =
        (BTreeMap::<_, Vec<_>>::new(), HashMap::<u64, u32>::with_capacity(count_max), 0);
    for placed in records.take(count_max) {
        let placed = placed?;
        // Hash the key without its bucket: a record may name the bucket that other records use by default.
        let key = xxh3_64(&placed.record.key);
        let time = times.entry(key).or_default();
        *time += 1;
        all_bytes += bytes(&placed.record);
        sorted.entry((*time, partitions.of_key(&placed.record.key))).or_default().push((key, placed));
        if all_bytes >= SORTED_BYTES_MAX {
            break;
        }
    }
    Ok((!sorted.is_empty()).then(|| sorted.into_values().flatten()))
}

fn bytes(record: &Record) -> usize {
    record.values.iter().filter_map(Body::value).map(Bytes::len).sum()
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::sync::{Arc, Mutex};

    use tempfile::NamedTempFile;

    use super::super::source::Source;
    use super::*;

    fn source(text: &str) -> (NamedTempFile, Source) {
        let mut file = NamedTempFile::new().expect("a temporary file");
        file.write_all(text.as_bytes()).expect("written");
        let source = Source::open(file.path(), &Default::default()).expect("a file");
        (file, source)
    }

    /// Records of one key must not overtake each other, or an older value would replace a newer one.
    #[tokio::test(flavor = "multi_thread")]
    async fn records_of_one_key_stay_in_order() {
        let lines: String = (0..400).map(|line| format!("key{}\t{line}\n", line % 7)).collect();
        let (_file, source) = source(&lines);
        let seen: Arc<Mutex<BTreeMap<Bytes, Vec<u32>>>> = Arc::default();
        let work = {
            let seen = Arc::clone(&seen);
            move |records: Vec<Record>| {
                let seen = Arc::clone(&seen);
                async move {
                    tokio::task::yield_now().await;
                    let note = |record: Record| {
                        let text = String::from_utf8_lossy(record.values[0].value().expect("a value"));
                        let value = text.parse().expect("a number");
                        seen.lock().expect("no panic").entry(record.key).or_default().push(value);
                    };
                    // Within a batch there is no order.
                    records.into_iter().rev().map(note).collect()
                }
            }
        };
        let mut results = run(
            source.records(FileOffset::default()).expect("opens"),
            Partitions::default(),
            50,
            &CancellationToken::new(),
            work,
        );
        let mut count = 0;
        while let Some(done) = results.recv().await {
            count += done.expect("every line is a record").len();
        }
        let seen = seen.lock().expect("no panic");
        assert_eq!((count, seen.len()), (400, 7));
        assert!(seen.values().all(|values| values.is_sorted()), "{seen:?}");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_line_that_is_no_record_ends_the_work_with_an_error() {
        let (_file, source) = source("a\t1\nb\n");
        let mut results = run(
            source.records(FileOffset::default()).expect("opens"),
            Partitions::default(),
            2,
            &CancellationToken::new(),
            |_| async { vec![()] },
        );
        let mut errors = 0;
        while let Some(result) = results.recv().await {
            errors += usize::from(result.is_err());
        }
        assert_eq!(errors, 1);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn stopping_drops_what_waits_and_tells_what_is_at_work() {
        let lines: String = (0..10_000).map(|line| format!("key{line}\t{line}\n")).collect();
        let (_file, source) = source(&lines);
        let begun: Arc<Mutex<usize>> = Arc::default();
        let stop = CancellationToken::new();
        let work = {
            let (begun, stop) = (Arc::clone(&begun), stop.clone());
            move |_| {
                *begun.lock().expect("no panic") += 1;
                stop.cancel();
                async {
                    tokio::task::yield_now().await;
                    vec![()]
                }
            }
        };
        let mut results =
            run(source.records(FileOffset::default()).expect("opens"), Partitions::default(), 4, &stop, work);
        let mut told = 0;
        while results.recv().await.is_some() {
            told += 1;
        }
        let begun = *begun.lock().expect("no panic");
        assert!(begun == told && (1..=4).contains(&told), "{told} of {begun}");
    }
}
