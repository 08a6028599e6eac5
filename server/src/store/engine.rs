//! Storage engine: RocksDB's tables and options. [`database`] reopens it after errors, and [`stall`] handles write
//! stalls. [`wal`], [`tables`] and [`manifest`] check and repair its files. [`memory`] runs it without a disk.
//!
//! **Promise.** The data of a synced write survives any crash, or else opening fails; and no read shows a write whose
//! sync has not returned.
//!
//! Five tables (column families): `default` holds the records, so that the hot path needs no handle; `meta` the node
//! record, what is remembered of peers, and which deleted keys are purged; `hints` what is kept for other nodes.
//! `index` is added if it is missing, see [`super::repair::index`]. `pages` is added
//! with the first large collection or value, see [`super::records::pages`].
//!
//! **Why these options.**
//! - *Recovery mode*: the default stops at the first bad log record and opens successfully, so a flipped bit would
//!   silently drop later, acknowledged writes. `TolerateCorruptedTailRecords` forgives a torn end and refuses a bad
//!   checksum. What it still misses, damaged lengths and types, [`self::wal`] finds beforehand.
//! - *No log recycling*: in a recycled file the old records behind the end look like damage. [`preallocation`] gives
//!   the same speed with zeros.
//! - *Logs tracked*: each log names its predecessor, closed logs are listed in the manifest, and a database without any
//!   log is refused, so a log that was deleted is noticed.
//! - *Atomic flush*: the tables are flushed together, so a small table never keeps old logs alive, and there is usually
//!   one.
//! - *Compactions are off at first*: a start writes a little, which a compaction that meets a damaged table would
//!   forbid ([`self::database`]).
//! - *No pipelined, unordered or concurrent second-queue writes*: RocksDB then writes the log, syncs it, enters the
//!   memtable, and publishes, in this order. That is what reads rest on.

pub(crate) mod database;
pub(crate) mod manifest;
pub(crate) mod memory;
pub(crate) mod preallocation;
pub(crate) mod stall;
pub(crate) mod tables;
pub(crate) mod wal;

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use quorate_protocol::api::range::Order;
use quorate_protocol::membership::incarnation::Position;
use quorate_protocol::replica::key::PREFIX_BYTES;
use quorate_ring::NodeId;
use rocksdb::properties::PropName;
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, BlockBasedTablePinningTier, BoundColumnFamily, Cache,
    ColumnFamilyDescriptor, DB, DBCompressionType, DBPinnableSlice, DBRawIterator, DBRecoveryMode, DataBlockIndexType,
    Env, ErrorKind, FlushOptions, LiveFile, LogLevel, Options, ReadOptions, ReadTier, Snapshot, WriteBatch,
    WriteOptions, properties,
};

use super::commit::throttle::Backlog;
use super::options::StoreOptions;

/// Where the node record is in the table `meta`.
pub(super) const NODE_KEY: &[u8] = b"node";

/// Where the newest layout is in the table `meta`.
pub(super) const LAYOUT_KEY: &[u8] = b"layout";

/// Where the progress of the scrub is in the table `meta`.
pub(super) const SCRUB_KEY: &[u8] = b"scrub";
/// Where the absences of the peers are in the table `meta`.
pub(super) const ABSENCES_KEY: &[u8] = b"absences";
/// Where the age of the list of users is in the table `meta`.
pub(super) const USERS_AGE_KEY: &[u8] = b"users-age";

/// The prefix of peers in the table `meta`. An earlier version kept something else under `peer`.
pub(super) const PEER_PREFIX: &[u8] = b"seen";

/// The prefix of purged tombstones in the table `meta`.
pub(super) const PURGED_PREFIX: &[u8] = b"gone";

/// The prefix of this node's incarnations in the table `meta`.
pub(super) const INCARNATION_PREFIX: &[u8] = b"run";

const META: &str = "meta";
const HINTS: &str = "hints";
const INDEX: &str = "index";
const PAGES: &str = "pages";
const RECORDS: &str = rocksdb::DEFAULT_COLUMN_FAMILY_NAME;

/// All tables, in the order in which they are created. RocksDB numbers the tables in that order.
const TABLES: [&str; 5] = [RECORDS, META, HINTS, INDEX, PAGES];

/// The share of a memtable for its Bloom filter, some thirty bits for each small record. Without it, every write of a
/// key that is not in the memtable searches the memtable first.
const MEMTABLE_BLOOM: f64 = 0.02;

/// Bytes of a table block before compression. A read of one record or page checks and decompresses all of it.
const BLOCK_BYTES: usize = 4 << 10;

/// Files of records have unpartitioned indexes and filters, which stay in the block cache, until the files are this
/// many times as large as the cache. With records of 200 bytes, the indexes and filters then take a tenth of the cache.
const WHOLE_INDEX_FACTOR: u64 = 8;

/// The options for later files, which keep indexes and filters in small blocks that the cache can evict. A read then
/// makes two more searches. Larger blocks of records halve the index.
const PARTITIONED_INDEX: &str = "{index_type=kTwoLevelIndexSearch;partition_filters=true;block_size=8192}";

/// A false positive in about a hundred lookups of absent keys.
const BLOOM_BITS_PER_KEY: f64 = 10.0;
/// Entries per slot of a block's hash index; it spares point reads most of the search within the block.
const BLOCK_HASH_RATIO: f64 = 0.75;
/// RocksDB compacts a table file soon if deletions are half of a window of this size, or this share of the file.
/// Iterators would have to skip them.
const DELETED_WINDOW: usize = 4_096;
const DELETED_SHARE: f64 = 0.25;
/// Bytes of one file of RocksDB's own log, and how many are kept.
const INFO_LOG_BYTES: usize = 4 << 20;
const INFO_LOG_FILES: usize = 4;

/// RocksDB's own sizes: of the first level, of a compaction, and of the space that a manifest takes ahead.
/// They shrink with the disk's reserve, in which a compaction must fit.
const LEVEL_BYTES: u64 = 256 << 20;
const COMPACTION_BYTES: u64 = 1_600 << 20;
const MANIFEST_BYTES: usize = 4 << 20;

/// A RocksDB statistic.
pub struct Property {
    /// The property's name in Quorate.
    pub name: &'static str,
    /// The meaning of the property, with its unit.
    pub help: &'static str,
    of: Of,
}

/// The scope of a property, and its name in RocksDB.
#[derive(Clone, Copy)]
enum Of {
    /// The sum over all tables.
    EveryTable(&'static PropName),
    /// The value for the table of records, or for all tables together where RocksDB does not tell the tables apart.
    Records(&'static PropName),
    /// The background errors, summed over all openings of the database. RocksDB resets its own count at each opening.
    Errors,
}

/// RocksDB's statistics, as [`super::Store::properties`] lists them.
pub const PROPERTIES: [Property; 7] = [
    Property {
        name: "live_table_bytes",
        help: "Bytes of the tables on disk that hold current data",
        of: Of::EveryTable(properties::LIVE_SST_FILES_SIZE),
    },
    Property {
        name: "memtable_bytes",
        help: "Bytes of writes in memory that no table on disk holds yet",
        of: Of::EveryTable(properties::CUR_SIZE_ALL_MEM_TABLES),
    },
    Property {
        name: "pending_compaction_bytes",
        help: "Bytes that compactions have to rewrite until the tables are in shape, estimated",
        of: Of::EveryTable(properties::ESTIMATE_PENDING_COMPACTION_BYTES),
    },
    Property {
        name: "estimated_records",
        help: "Records of keys, estimated",
        of: Of::Records(properties::ESTIMATE_NUM_KEYS),
    },
    Property {
        name: "block_cache_bytes",
        help: "Bytes of table blocks cached in memory",
        of: Of::Records(properties::BLOCK_CACHE_USAGE),
    },
    Property {
        name: "background_errors",
        help: "Flushes, compactions and checks of files that failed since the start",
        of: Of::Errors,
    },
    Property {
        name: "writes_stopped",
        help: "1 while the engine takes no writes because compactions are far behind, else 0",
        of: Of::Records(properties::IS_WRITE_STOPPED),
    },
];

/// The table `meta`'s key for the peer `node`.
pub(super) fn peer_key(node: NodeId) -> [u8; 12] {
    let mut key = [0; 12];
    key[..4].copy_from_slice(PEER_PREFIX);
    key[4..].copy_from_slice(&node.0.to_be_bytes());
    key
}

/// The system's messages for a full disk and an exhausted quota. RocksDB reports the cause only as text.
const FULL: [&str; 2] = ["No space left on device", "Disk quota exceeded"];

/// The message for a file system that an error has made read-only. Only a remount helps, so the process must end.
const READ_ONLY: &str = "Read-only file system";

/// Whether a failure means that the disk takes no writes until there is space.
pub(super) fn is_disk_full(error: &rocksdb::Error) -> bool {
    let message: &str = error.as_ref();
    error.kind() == ErrorKind::IOError && FULL.iter().any(|full| message.contains(full))
}

/// The system's messages for an unreadable or missing file. Other errors, such as too many open files, are no damage.
const LOST: [&str; 3] = ["Input/output error", "Structure needs cleaning", "No such file or directory"];

/// Whether a failure means that stored bytes are wrong. It need not say in which file.
pub(super) fn is_corruption(error: &rocksdb::Error) -> bool {
    error.kind() == ErrorKind::Corruption
}

/// Returns the table file that an error names, if the file is damaged or the disk cannot read it.
pub(super) fn damaged_table(error: &rocksdb::Error) -> Option<String> {
    let message: &str = error.as_ref();
    let is_lost = is_corruption(error) || LOST.iter().any(|lost| message.contains(lost));
    failed_table(error).filter(|_| is_lost)
}

/// The table file that an error names.
pub(super) fn failed_table(error: &rocksdb::Error) -> Option<String> {
    const EXTENSION: &str = ".sst";
    let message: &str = error.as_ref();
    let is_of_disk = is_disk_full(error) || message.contains(READ_ONLY);
    if !matches!(error.kind(), ErrorKind::Corruption | ErrorKind::IOError) || is_of_disk {
        return None;
    }
    let path = &message[..message.find(EXTENSION)? + EXTENSION.len()];
    path.rsplit('/').next().map(str::to_owned)
}

/// Returns a table file's name, in the form that [`damaged_table`] returns.
pub(super) fn file_name(file: &LiveFile) -> &str {
    file.name.trim_start_matches('/')
}

/// Whether a table file holds records, or their pages.
pub(super) fn is_of_records(file: &LiveFile) -> bool {
    file.column_family_name == RECORDS || file.column_family_name == PAGES
}

/// Whether a table file holds node metadata.
pub(super) fn is_metadata(file: &LiveFile) -> bool {
    file.column_family_name == META
}

/// Whether a table file holds hints.
pub(super) fn is_of_hints(file: &LiveFile) -> bool {
    file.column_family_name == HINTS
}

/// Whether a table file holds a part of the index.
pub(super) fn is_of_index(file: &LiveFile) -> bool {
    file.column_family_name == INDEX
}

/// RocksDB's number for a table.
pub(super) fn table_number(name: &str) -> Option<u64> {
    TABLES.iter().position(|table| *table == name).map(|number| number as u64)
}

/// Whether a failure means that another process has the database open.
pub(super) fn is_locked(error: &rocksdb::Error) -> bool {
    let message: &str = error.as_ref();
    error.kind() == ErrorKind::IOError && message.contains("lock") && message.contains("LOCK")
}

/// Whether an error comes from the system and implies no damage. A missing file is damage.
pub(super) fn is_refused_by_system(error: &rocksdb::Error) -> bool {
    let message: &str = error.as_ref();
    error.kind() == ErrorKind::IOError && !message.contains("No such file or directory")
}

/// Node metadata: the content of the table `meta`. It is small, and read at a start only.
pub(super) type Own = BTreeMap<Vec<u8>, Bytes>;

/// A column family.
pub(super) type Table<'a> = Arc<BoundColumnFamily<'a>>;

pub(crate) struct Engine {
    db: DB,
    /// The block cache.
    blocks: Cache,
    memtable_bytes: u64,
    has_partitioned_index: AtomicBool,
    reads: ReadOptions,
    cached_reads: ReadOptions,
    synced: WriteOptions,
    synced_no_slowdown: WriteOptions,
}

impl Engine {
    /// Makes an empty database with its tables in a new directory.
    pub(super) fn create(path: &Path, options: &StoreOptions) -> Result<Self, rocksdb::Error> {
        let mut settings = settings(options);
        settings.create_if_missing(true);
        settings.create_missing_column_families(true);
        settings.set_error_if_exists(true);
        Self::start(path, &settings, options)
    }

    /// Opens the database that is there, and fails if there is none.
    pub(super) fn open(path: &Path, options: &StoreOptions) -> Result<Self, rocksdb::Error> {
        Self::start(path, &settings(options), options)
    }

    /// Opens the database that is there without changing anything on the disk.
    pub(super) fn open_to_read(path: &Path, options: &StoreOptions) -> Result<Self, rocksdb::Error> {
        let settings = settings(options);
        Self::of((path, &settings), options, |tables| DB::open_cf_descriptors_read_only(&settings, path, tables, false))
    }

    /// Opens the database even if its table files are damaged, only to list those files.
    pub(super) fn open_to_list(path: &Path, options: &StoreOptions) -> Result<Self, rocksdb::Error> {
        let mut settings = settings(options);
        settings.set_paranoid_checks(false);
        Self::of((path, &settings), options, |tables| DB::open_cf_descriptors_read_only(&settings, path, tables, false))
    }

    /// Opens a database that has no logs, and every one of its table files. If `is_strict`, a table file that does not
    /// open is an error.
    pub(super) fn open_tables(path: &Path, options: &StoreOptions, is_strict: bool) -> Result<Self, rocksdb::Error> {
        let mut settings = Options::default();
        settings.set_paranoid_checks(is_strict);
        settings.set_max_open_files(-1);
        settings.set_max_file_opening_threads(1);
        Self::of((path, &settings), options, |tables| DB::open_cf_descriptors_read_only(&settings, path, tables, false))
    }

    /// Opens the database in `env`, or creates it there.
    pub(super) fn open_or_create_in(env: &Env, path: &Path, options: &StoreOptions) -> Result<Self, rocksdb::Error> {
        let mut settings = settings(options);
        settings.create_if_missing(true);
        settings.create_missing_column_families(true);
        settings.set_env(env);
        Self::start(path, &settings, options)
    }

    fn start(path: &Path, settings: &Options, options: &StoreOptions) -> Result<Self, rocksdb::Error> {
        Self::of((path, settings), options, |tables| DB::open_cf_descriptors(settings, path, tables))
    }

    fn of(
        (path, settings): (&Path, &Options),
        options: &StoreOptions,
        open: impl FnOnce(Vec<ColumnFamilyDescriptor>) -> Result<DB, rocksdb::Error>,
    ) -> Result<Self, rocksdb::Error> {
        let blocks = Cache::new_lru_cache(options.blocks_bytes());
        // If the tables cannot be listed, opening says why.
        let listed = DB::list_cf(settings, path).unwrap_or_default();
        let tables =
            TABLES.into_iter().filter(|name| ![INDEX, PAGES].contains(name) || listed.iter().any(|it| it == name));
        let db = open(
            tables.map(|name| ColumnFamilyDescriptor::new(name, table_settings(name, &blocks, options))).collect(),
        )?;
        let mut cached_reads = ReadOptions::default();
        cached_reads.set_read_tier(ReadTier::BlockCache);
        let writes = |no_slowdown| {
            let mut writes = WriteOptions::default();
            writes.set_sync(true);
            writes.set_no_slowdown(no_slowdown);
            writes
        };
        Ok(Self {
            db,
            blocks,
            memtable_bytes: options.memtable_bytes as u64,
            has_partitioned_index: AtomicBool::new(false),
            reads: ReadOptions::default(),
            cached_reads,
            synced: writes(false),
            synced_no_slowdown: writes(true),
        })
    }

    /// Empties the block cache.
    pub(super) fn forget_blocks(&self, options: &StoreOptions) {
        let mut blocks = self.blocks.clone();
        blocks.set_capacity(0);
        blocks.set_capacity(options.blocks_bytes());
    }

    /// Lets RocksDB compact tables automatically. RocksDB does not do so before this call.
    pub(super) fn begin_compactions(&self) -> Result<(), rocksdb::Error> {
        let begin = [("disable_auto_compactions", "false")];
        TABLES
            .iter()
            .filter_map(|name| self.db.cf_handle(name))
            .try_for_each(|table| self.db.set_options_cf(&table, &begin))
    }

    /// Partitions the indexes of further files, once whole ones would crowd the block cache.
    pub(super) fn fit_index(&self, options: &StoreOptions) {
        let is_large = || self.table_bytes(&self.records()) / WHOLE_INDEX_FACTOR > options.blocks_bytes() as u64;
        if !self.has_partitioned_index.load(Ordering::Relaxed) && is_large() {
            // Setting the option fails on a full disk, where no file is written either.
            let is_set = self.db.set_options(&[("block_based_table_factory", PARTITIONED_INDEX)]).is_ok();
            self.has_partitioned_index.store(is_set, Ordering::Relaxed);
        }
    }

    /// The table files that hold current data.
    pub(super) fn files(&self) -> Result<Vec<LiveFile>, rocksdb::Error> {
        self.db.live_files()
    }

    /// The table of the node record and the peers.
    pub(super) fn meta(&self) -> Table<'_> {
        self.db.cf_handle(META).expect("the table was opened")
    }

    /// The table of hints.
    pub(super) fn hints(&self) -> Table<'_> {
        self.db.cf_handle(HINTS).expect("the table was opened")
    }

    /// The table of the index, if the database has it.
    pub(super) fn index(&self) -> Option<Table<'_>> {
        self.db.cf_handle(INDEX)
    }

    /// Adds the table `index`.
    pub(super) fn create_index(&self, options: &StoreOptions, compacts: bool) -> Result<(), rocksdb::Error> {
        self.create_table(INDEX, options, compacts)
    }

    /// Returns the table of pages, if the database has that table.
    pub(super) fn pages(&self) -> Option<Table<'_>> {
        self.db.cf_handle(PAGES)
    }

    /// Adds the table `pages`.
    pub(super) fn create_pages(&self, options: &StoreOptions, compacts: bool) -> Result<(), rocksdb::Error> {
        self.create_table(PAGES, options, compacts)
    }

    fn create_table(&self, name: &str, options: &StoreOptions, compacts: bool) -> Result<(), rocksdb::Error> {
        let mut table = table_settings(name, &self.blocks, options);
        table.set_disable_auto_compactions(!compacts);
        self.db.create_cf(name, &table)
    }

    /// A row of the table of pages.
    pub(super) fn page(&self, row: &[u8]) -> Result<Option<Bytes>, rocksdb::Error> {
        let Some(table) = self.pages() else { return Ok(None) };
        Ok(self.db.get_cf_opt(&table, row, &self.reads)?.map(Bytes::from))
    }

    /// Returns a row of the table of pages without copying it.
    pub(super) fn value(
        &self,
        row: &[u8],
        reads: Option<&ReadOptions>,
    ) -> Result<Option<DBPinnableSlice<'_>>, rocksdb::Error> {
        self.pages().map_or(Ok(None), |table| self.db.get_pinned_cf_opt(&table, row, reads.unwrap_or(&self.reads)))
    }

    /// Returns a row of the table of pages, if the memtables or the block cache have the row.
    pub(super) fn cached_page(&self, row: &[u8]) -> Option<Bytes> {
        self.db.get_cf_opt(&self.pages()?, row, &self.cached_reads).ok()?.map(Bytes::from)
    }

    /// An entry of a table.
    pub(super) fn entry(&self, table: &Table<'_>, key: &[u8]) -> Result<Option<Vec<u8>>, rocksdb::Error> {
        self.db.get_cf(table, key)
    }

    /// Takes a snapshot of all tables, without reading any data.
    pub(super) fn snapshot(&self) -> Snapshot<'_> {
        self.db.snapshot()
    }

    /// A record's bytes, if the memtables and the block cache suffice to find it or to rule it out.
    pub(super) fn cached_record(&self, key: &[u8]) -> Result<Option<DBPinnableSlice<'_>>, rocksdb::Error> {
        self.db.get_pinned_opt(key, &self.cached_reads)
    }

    /// Returns a record's bytes without copying them.
    pub(super) fn record(&self, key: &[u8]) -> Result<Option<DBPinnableSlice<'_>>, rocksdb::Error> {
        self.db.get_pinned_opt(key, &self.reads)
    }

    /// The node record's bytes.
    pub(super) fn node_record(&self) -> Result<Option<DBPinnableSlice<'_>>, rocksdb::Error> {
        self.db.get_pinned_cf(&self.meta(), NODE_KEY)
    }

    /// The bytes of the newest layout that was learnt.
    pub(super) fn layout(&self) -> Result<Option<DBPinnableSlice<'_>>, rocksdb::Error> {
        self.db.get_pinned_cf(&self.meta(), LAYOUT_KEY)
    }

    /// Writes a batch and returns once it is synced.
    pub(super) fn write(&self, changes: WriteBatch) -> Result<(), rocksdb::Error> {
        self.db.write_opt(changes, &self.synced)
    }

    /// Like [`Self::write`], but writes nothing and returns false if RocksDB would delay the write.
    pub(super) fn try_write(&self, changes: WriteBatch) -> Result<bool, rocksdb::Error> {
        match self.db.write_opt(changes, &self.synced_no_slowdown) {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == ErrorKind::Incomplete => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// The sequence number of the last write. After a crash it is never lower than at the last sync.
    pub(super) fn position(&self) -> Position {
        Position(self.db.latest_sequence_number())
    }

    /// Whether RocksDB has stopped writes until a flush or a compaction ends.
    pub(super) fn is_stopped(&self) -> bool {
        self.measure(properties::IS_WRITE_STOPPED) > 0
    }

    /// The background work that each table has left.
    pub(super) fn backlogs(&self) -> impl Iterator<Item = Backlog> {
        TABLES.iter().filter_map(|name| self.db.cf_handle(name)).map(|table| {
            let measure = |property: &PropName| self.measure_table(&table, property);
            let is_flushing = measure(properties::NUM_IMMUTABLE_MEM_TABLE) > 0;
            let waiting = if is_flushing { measure(properties::CUR_SIZE_ACTIVE_MEM_TABLE) } else { 0 };
            Backlog {
                level_0_files: measure(&properties::num_files_at_level(0)),
                compaction_bytes: measure(properties::ESTIMATE_PENDING_COMPACTION_BYTES),
                memtable_percent: 100 * waiting / self.memtable_bytes.max(1),
            }
        })
    }

    /// How often a table file could not be written since the database was opened.
    pub(super) fn background_errors(&self) -> u64 {
        self.measure(properties::BACKGROUND_ERRORS)
    }

    /// The table files of records that no compaction has merged yet.
    pub(super) fn level_zero_files(&self) -> u64 {
        self.measure(&properties::num_files_at_level(0))
    }

    /// A property of the whole database.
    fn measure(&self, property: &properties::PropName) -> u64 {
        self.db.property_int_value(property).ok().flatten().unwrap_or(0)
    }

    /// Iterates over the records from `from` up to, not including, `until`. Leaves the block cache to point reads.
    pub(super) fn records_between(&self, from: &[u8], until: Option<Vec<u8>>) -> DBRawIterator<'_> {
        let mut walk = self.db.raw_iterator_opt(bounded(until));
        walk.seek(from);
        walk
    }

    /// Iterates over a table as one of many concurrent iterators, which share blocks through the cache. Otherwise each
    /// iterator would decompress the block with the next record itself, and that block may hold megabytes.
    pub(super) fn sharing_blocks(
        &self,
        table: &Table<'_>,
        from: &[u8],
        until: Option<Vec<u8>>,
        order: Order,
    ) -> DBRawIterator<'_> {
        let mut reads = bounded(until);
        reads.fill_cache(true);
        reads.set_iterate_lower_bound(from);
        let mut walk = self.db.raw_iterator_cf_opt(table, reads);
        if order == Order::Ascending {
            walk.seek(from)
        } else {
            walk.seek_to_last()
        }
        walk
    }

    /// Iterates over a table's entries from `from` up to, not including, `until`.
    pub(super) fn entries_between(&self, table: &Table<'_>, from: &[u8], until: Option<Vec<u8>>) -> DBRawIterator<'_> {
        let mut walk = self.db.raw_iterator_cf_opt(table, bounded(until));
        walk.seek(from);
        walk
    }

    /// Bytes of the table files in use, and of the memtables that will become some.
    pub(super) fn data_bytes(&self) -> u64 {
        let tables = TABLES.iter().filter_map(|name| self.db.cf_handle(name));
        let sizes = [properties::LIVE_SST_FILES_SIZE, properties::CUR_SIZE_ALL_MEM_TABLES];
        tables.flat_map(|table| sizes.map(|size| self.db.property_int_value_cf(&table, size).ok()?)).flatten().sum()
    }

    /// Compacts all tables into the last level, a few files at a time, which drops replaced data. A compaction that
    /// fails shows in [`Engine::background_errors`].
    pub(super) fn drop_garbage(&self) -> Result<(), rocksdb::Error> {
        self.flush()?;
        for table in TABLES.iter().filter_map(|name| self.db.cf_handle(name)) {
            self.db.compact_range_cf(&table, None::<&[u8]>, None::<&[u8]>);
        }
        // The flush fails if the database was quiesced meanwhile, which ends a compaction without an error.
        self.flush()
    }

    /// The table of records.
    pub(super) fn records(&self) -> Table<'_> {
        self.db.cf_handle(RECORDS).expect("the table was opened")
    }

    /// Bytes of a table's files.
    pub(super) fn table_bytes(&self, table: &Table<'_>) -> u64 {
        self.measure_table(table, properties::LIVE_SST_FILES_SIZE)
    }

    fn measure_table(&self, table: &Table<'_>, property: &PropName) -> u64 {
        self.db.property_int_value_cf(table, property).ok().flatten().unwrap_or(0)
    }

    /// About how many bytes of a table's files hold these keys, removed ones too.
    pub(super) fn bytes_between(&self, table: &Table<'_>, keys: &Range<Vec<u8>>) -> u64 {
        self.db.get_approximate_sizes_cf(table, &[rocksdb::Range::new(&keys.start, &keys.end)]).iter().sum()
    }

    /// Like [`Self::drop_garbage`], for some keys of one table.
    pub(super) fn compact_between(&self, table: &Table<'_>, keys: &Range<Vec<u8>>) -> Result<(), rocksdb::Error> {
        self.db.compact_range_cf(table, Some(&keys.start), Some(&keys.end));
        self.flush()
    }

    /// Reads all node metadata.
    pub(super) fn own(&self) -> Result<Own, rocksdb::Error> {
        let mut own = Own::new();
        let mut walk = self.entries_between(&self.meta(), &[], None);
        while let Some((key, value)) = walk.item() {
            own.insert(key.to_vec(), Bytes::copy_from_slice(value));
            walk.next();
        }
        walk.status()?;
        Ok(own)
    }

    /// Rewrites all node metadata, so that it depends on no table file.
    pub(super) fn write_metadata(&self, own: &Own) -> Result<(), rocksdb::Error> {
        let mut changes = WriteBatch::default();
        own.iter().for_each(|(key, value)| changes.put_cf(&self.meta(), key, value));
        self.write(changes)
    }

    /// Writes all memtables to table files, so that the logs can go and the next start has little to replay.
    pub(super) fn flush(&self) -> Result<(), rocksdb::Error> {
        let tables: Vec<_> = TABLES.iter().filter_map(|name| self.db.cf_handle(name)).collect();
        self.db.flush_cfs_opt(&Vec::from_iter(&tables), &FlushOptions::default())
    }

    /// Flushes and rewrites every table into its last level.
    #[cfg(test)]
    pub(super) fn compact(&self) -> Result<(), rocksdb::Error> {
        self.flush()?;
        let mut options = rocksdb::CompactOptions::default();
        options.set_bottommost_level_compaction(rocksdb::BottommostLevelCompaction::Force);
        self.db.compact_range_opt(None::<&[u8]>, None::<&[u8]>, &options);
        for table in [self.meta(), self.hints()].into_iter().chain(self.pages()) {
            self.db.compact_range_cf_opt(&table, None::<&[u8]>, None::<&[u8]>, &options);
        }
        Ok(())
    }

    /// Waits until no background work is left and starts no more.
    pub(super) fn quiesce(&self) {
        self.db.cancel_all_background_work(true);
    }

    /// Statistics of the whole database: sums over the tables, except for the shared cache and the error count.
    pub(super) fn properties(&self, earlier_errors: u64) -> Vec<(&'static str, u64)> {
        let table = |name: &str, property| {
            let Some(table) = self.db.cf_handle(name) else { return 0 };
            self.db.property_int_value_cf(&table, property).ok().flatten().unwrap_or(0)
        };
        let measure = |property: &Property| match property.of {
            Of::EveryTable(cname) => TABLES.iter().map(|name| table(name, cname)).sum(),
            Of::Records(cname) => table(RECORDS, cname),
            Of::Errors => earlier_errors + self.background_errors(),
        };
        PROPERTIES.iter().map(|property| (property.name, measure(property))).collect()
    }
}

/// Options of an iterator that ends before `until`, and leaves the block cache to point reads.
pub(super) fn bounded(until: Option<Vec<u8>>) -> ReadOptions {
    let mut reads = ReadOptions::default();
    reads.fill_cache(false);
    if let Some(until) = until {
        reads.set_iterate_upper_bound(until);
    }
    reads
}

fn settings(options: &StoreOptions) -> Options {
    // The binding has no setter for this option, only the general parser.
    let mut settings = Options::default()
        .get_options_from_string("track_and_verify_wals=true")
        .expect("the linked RocksDB knows the option");
    settings.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
    settings.set_recycle_log_file_num(0);
    settings.set_track_and_verify_wals_in_manifest(true);
    settings.set_paranoid_checks(true);
    settings.set_enable_pipelined_write(false);
    settings.set_unordered_write(false);
    settings.set_allow_concurrent_memtable_write(options.commit_threads() > 1);
    settings.set_manual_wal_flush(false);
    settings.set_atomic_flush(true);
    settings.set_max_total_wal_size(options.wal_bytes_max);
    settings.set_db_write_buffer_size(2 * options.memtable_bytes);
    settings.set_max_background_jobs(i32::try_from(options.compactions_max + 1).expect("a few"));
    settings.set_max_open_files(options.open_files_max);
    if options.reserve_bytes_max.is_some() {
        settings.set_manifest_preallocation_size(MANIFEST_BYTES.min(options.memtable_bytes / 8));
    }
    settings.set_bytes_per_sync(1 << 20);
    settings.set_log_level(LogLevel::Warn);
    settings.set_max_log_file_size(INFO_LOG_BYTES);
    settings.set_keep_log_file_num(INFO_LOG_FILES);
    settings.set_stats_dump_period_sec(0);
    settings
}

fn table_settings(name: &str, cache: &Cache, options: &StoreOptions) -> Options {
    let mut blocks = BlockBasedOptions::default();
    blocks.set_block_cache(cache);
    blocks.set_block_size(if name == RECORDS || name == PAGES { BLOCK_BYTES } else { 2 * BLOCK_BYTES });
    // The index is read by ranges only.
    let has_point_reads = name != INDEX;
    if has_point_reads {
        blocks.set_bloom_filter(BLOOM_BITS_PER_KEY, false);
        blocks.set_data_block_index_type(DataBlockIndexType::BinaryAndHash);
    }
    blocks.set_data_block_hash_ratio(BLOCK_HASH_RATIO);
    if name == RECORDS {
        // The filter of a large file is larger than a shard of the cache: unpinned, it would be read with each key.
        blocks.set_unpartitioned_pinning_tier(BlockBasedTablePinningTier::All);
    } else {
        blocks.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
        blocks.set_partition_filters(true);
    }
    blocks.set_cache_index_and_filter_blocks(true);
    blocks.set_pin_l0_filter_and_index_blocks_in_cache(true);
    // An insert searches from the last insert of its partition, not from the top of the memtable.
    let hint = format!("memtable_insert_with_hint_prefix_extractor=capped:{PREFIX_BYTES}");
    // After each range deletion, a read sorts all range deletions of the memtable again. A flush ends that.
    let mut table = Options::default()
        .get_options_from_string(format!("{hint};memtable_max_range_deletions=2048"))
        .expect("the linked RocksDB knows the option");
    table.set_block_based_table_factory(&blocks);
    table.set_write_buffer_size(options.memtable_bytes);
    table.set_memtable_prefix_bloom_ratio(if has_point_reads { MEMTABLE_BLOOM } else { 0.0 });
    table.set_memtable_whole_key_filtering(true);
    table.set_level_compaction_dynamic_level_bytes(true);
    if name == PAGES {
        // Most pages are deleted soon. So every new file is full of deletions, and spans whole collections: to compact
        // it at once would rewrite them at each flush. Deletions do not slow point reads.
        table.set_compression_type(DBCompressionType::None);
        table.set_bottommost_compression_type(DBCompressionType::Lz4);
    } else {
        table.set_compression_type(DBCompressionType::Lz4);
        table.add_compact_on_deletion_collector_factory(DELETED_WINDOW, DELETED_WINDOW / 2, DELETED_SHARE);
    }
    table.set_target_file_size_base(options.table_bytes);
    if let Some(reserve) = options.reserve_bytes_max {
        table.set_max_bytes_for_level_base(LEVEL_BYTES.min(reserve / 8));
        table.set_max_compaction_bytes(COMPACTION_BYTES.min(reserve / 6));
    }
    table.set_disable_auto_compactions(true);
    table
}
