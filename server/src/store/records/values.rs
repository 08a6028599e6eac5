//! Value rows: a large value of a record with Paxos state lies in a row of its own, in the table of [`pages`].
//!
//! ```text
//! record | 4 | the offset and the id of each value | the record's encoding without those values |
//! row    | partition | bucket | 2 | key length, u32 BE | key | id |  ->  the value
//! ```
//!
//! A linearizable write stores its record twice, and the first one has the old value beside the new one. With rows, the
//! log gets each value once. A record without Paxos state is written once, and keeps its values.
//!
//! **Promise.** A key has exactly the rows that its stored record names. Both change in one batch.
//!
//! **Rules.**
//! - *Upon a batch*: compare the key's last record in the batch with the stored one. Add and delete rows accordingly.
//! - *Upon a read that misses a row*: a write has come in between. Read the key again, from a snapshot.
//!
//! [`pages`]: super::pages

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;

use postcard::ser_flavors::Flavor;
use quorate_protocol::KeyRecord;
use quorate_protocol::paxos::PaxosRecord;
use quorate_protocol::replica::key::{PREFIX_BYTES, StorageKey};
use rocksdb::{DBPinnableSlice, ReadOptions, Snapshot, WriteBatch};
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::encoding::{self, RecordError, WITH_ROWS};
use crate::store::commit::queue::{Batch, Change};
use crate::store::engine::database::Database;
use crate::store::engine::{Engine, bounded};
use crate::store::error::StoreError;

/// The size from which a value gets a row: that of a table block.
const VALUE_BYTES_MIN: usize = 4 << 10;

/// The kind of these rows in the table of pages.
const VALUE: u8 = 2;

/// The hash of a value. It is compared only among the values of one key, in one data directory.
type ValueId = [u8; 16];

/// Where values were cut out of a record's encoding, in order. The offsets are those in the rest.
type Cuts = Vec<(usize, ValueId)>;

/// The values of a record that is queued. The disk may have some of them already.
pub(crate) type Values = BTreeMap<ValueId, Vec<u8>>;

/// A record, and the size of its encoding with all values.
pub(crate) type Decoded = (KeyRecord, usize);

/// Whether a record may have a value that gets a row.
pub(crate) fn may_have_rows(KeyRecord { eventual, paxos, .. }: &KeyRecord) -> bool {
    let state_bytes = paxos.accepted.as_ref().map_or(0, |accepted| accepted.state.bytes());
    *paxos != PaxosRecord::default() && state_bytes.max(eventual.bytes()) >= VALUE_BYTES_MIN
}

/// Encodes a record with Paxos state, apart from its large values. `seed` is secret, so that no client can choose two
/// values with one id.
pub(crate) fn split(record: &KeyRecord, seed: u64) -> (Vec<u8>, Values) {
    let cutter = Cutter { seed, rest: Vec::new(), cuts: Cuts::new(), values: Values::new() };
    let Cutter { rest, cuts, values, .. } = encoding::encode_with_paxos(record, cutter);
    if cuts.is_empty() {
        return (rest, values);
    }
    let head = quorate_protocol::encoding::encode(&cuts, vec![WITH_ROWS]).expect("a list has a length");
    ([head, rest].concat(), values)
}

/// An encoder's output that sets long byte strings aside.
struct Cutter {
    seed: u64,
    rest: Vec<u8>,
    cuts: Cuts,
    values: Values,
}

impl Flavor for Cutter {
    type Output = Self;
    type PushError = Infallible;
    type FinalizeError = Infallible;

    fn try_push(&mut self, byte: u8) -> Result<(), Infallible> {
        self.rest.push(byte);
        Ok(())
    }

    fn try_extend(&mut self, bytes: &[u8]) -> Result<(), Infallible> {
        if bytes.len() < VALUE_BYTES_MIN {
            self.rest.extend_from_slice(bytes);
        } else {
            let id = xxh3_128_with_seed(bytes, self.seed).to_le_bytes();
            self.cuts.push((self.rest.len(), id));
            self.values.entry(id).or_insert_with(|| bytes.to_vec());
        }
        Ok(())
    }

    fn finalize(self) -> Result<Self, Infallible> {
        Ok(self)
    }
}

/// Returns the cuts of a stored record, and the rest of its encoding.
fn cuts(stored: &[u8]) -> Result<(Cuts, &[u8]), RecordError> {
    match stored {
        [WITH_ROWS, body @ ..] => postcard::take_from_bytes(body).map_err(|source| RecordError::Malformed { source }),
        whole => Ok((Cuts::new(), whole)),
    }
}

/// Decodes a stored record. `value` reads one of its rows.
fn joined<V: AsRef<[u8]>>(
    stored: &[u8],
    mut value: impl FnMut(ValueId) -> Result<Option<V>, StoreError>,
) -> Result<Decoded, StoreError> {
    let (cuts, rest) = cuts(stored)?;
    if cuts.is_empty() {
        return Ok((encoding::decode(rest)?, rest.len()));
    }
    let values: Vec<V> = cuts
        .iter()
        .map(|(_, id)| Ok(value(*id)?.ok_or(RecordError::MissingValue)?))
        .collect::<Result<_, StoreError>>()?;
    let (mut pieces, mut from) = (Vec::new(), 0);
    for ((offset, _), value) in cuts.iter().zip(&values) {
        pieces.extend([rest.get(from..*offset).ok_or(RecordError::MissingValue)?, value.as_ref()]);
        from = *offset;
    }
    pieces.push(&rest[from..]);
    let whole = pieces.concat();
    Ok((encoding::decode(&whole)?, whole.len()))
}

/// The key of a value's row. `key` are the bytes of a storage key.
fn row(key: &[u8], id: ValueId) -> Vec<u8> {
    let (part, name) = key.split_at(PREFIX_BYTES);
    [part, &[VALUE], &(name.len() as u32).to_be_bytes(), name, &id].concat()
}

/// Decodes a stored record if the block cache has its rows. Notes no damage: a read that may wait finds that.
pub(crate) fn decode_cached(engine: &Engine, key: &[u8], stored: &[u8]) -> Option<Decoded> {
    joined(stored, |id| Ok(engine.cached_page(&row(key, id)))).ok()
}

/// Decodes a stored record unless it has more than `bytes_max` bytes. A larger one is left in the block cache.
pub(crate) fn decode_small(engine: &Engine, key: &[u8], stored: &[u8], bytes_max: usize) -> Option<Decoded> {
    let mut bytes = stored.len();
    let rows = cuts(stored).ok()?.0.into_iter().map(|(_, id)| engine.value(&row(key, id), None).ok()?);
    let rows: Vec<_> = rows.inspect(|row| bytes += row.as_ref().map_or(0, |row| row.len())).collect();
    let mut rows = (bytes <= bytes_max).then_some(rows)?.into_iter();
    joined(stored, |_| Ok(rows.next().flatten())).ok()
}

/// How the rows of a record are read.
#[derive(Clone, Copy)]
pub(crate) enum Reading<'a> {
    /// As they are now, through the block cache.
    ForRequest,
    /// As they are now. The block cache is left to requests.
    InWalk,
    /// As they are in the snapshot that has the record.
    In(&'a Snapshot<'a>),
}

impl Database {
    /// Decodes the record of `key`, and notes a failure as damage. If the key was written since `stored` was read, the
    /// result may be its later record, or the empty one.
    pub(crate) fn decode(
        &self,
        (engine, reading): (&Engine, Reading<'_>),
        key: &[u8],
        stored: &[u8],
    ) -> Result<Decoded, StoreError> {
        let value = |id| -> Result<Option<DBPinnableSlice<'_>>, _> {
            engine.value(&row(key, id), reading.options().as_ref()).map_err(|error| self.failed(engine, error))
        };
        match joined(stored, value) {
            Err(StoreError::DamagedRecord { source: RecordError::MissingValue })
                if !matches!(reading, Reading::In(_)) =>
            {
                let snapshot = engine.snapshot();
                let later = snapshot.get(key).map_err(|error| self.failed(engine, error))?;
                later.map_or_else(
                    || Ok(Decoded::default()),
                    |it| self.decode((engine, Reading::In(&snapshot)), key, &it),
                )
            }
            Err(StoreError::DamagedRecord { source }) => {
                self.damages.note_record(key, &source);
                Err(source.into())
            }
            decoded => decoded,
        }
    }
}

impl Reading<'_> {
    fn options(self) -> Option<ReadOptions> {
        let mut options = (!matches!(self, Self::ForRequest)).then(|| bounded(None))?;
        if let Self::In(snapshot) = self {
            options.set_snapshot(snapshot);
        }
        Some(options)
    }
}

/// Adds a batch's changes of value rows to `changes`, which has the batch's wipes already.
pub(crate) fn add_batch(engine: &Engine, batch: &Batch, changes: &mut WriteBatch) {
    let Some(table) = engine.pages() else { return };
    let (mut last, mut wiped) = (BTreeMap::<&StorageKey, &Values>::new(), Vec::new());
    for (_, write) in &batch.writes {
        match &write.change {
            Change::Record { key, values: Some(values), .. } => drop(last.insert(key, values)),
            Change::Wipe { parts, .. } => {
                last.retain(|key, _| !parts.contains(&key.part()));
                wiped.extend_from_slice(parts);
            }
            _ => {}
        }
    }
    for (key, values) in last {
        // If the stored record cannot be read, all values are written. Its rows then stay until the part is wiped.
        let stored = engine.record(key.as_bytes()).ok().flatten().filter(|_| !wiped.contains(&key.part()));
        let cuts = stored.as_deref().and_then(|stored| cuts(stored).ok()).map(|(cuts, _)| cuts);
        let present = BTreeSet::from_iter(cuts.into_iter().flatten().map(|(_, id)| id));
        for id in present.iter().filter(|id| !values.contains_key(*id)) {
            changes.delete_cf(&table, row(key.as_bytes(), *id));
        }
        for (id, value) in values.iter().filter(|(id, _)| !present.contains(*id)) {
            changes.put_cf(&table, row(key.as_bytes(), *id), value);
        }
    }
}
