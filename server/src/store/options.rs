//! The store's tuning options, with the reason for every default.

use std::sync::Arc;
use std::time::Duration;

use quorate_node::replica::records::CacheSizes;
use quorate_protocol::membership::layout::Layout;

/// Sizes and limits of one store.
///
/// A node derives these options from `node.memory`. The defaults take about 450 MiB of memory, and two background
/// threads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreOptions {
    /// Bytes of decompressed blocks, indexes and filters kept in memory. Choose what is left after the memtables; point
    /// reads that miss it decompress one block. From 32 MiB on, half of these bytes hold encoded records. The
    /// caches of decoded records and pages come on top, and follow this size.
    pub block_cache_bytes: usize,
    /// The bytes of one memtable. Larger memtables make fewer, larger files and a longer replay after a crash. All
    /// tables are flushed when one memtable has this size, or all together have twice this size.
    pub memtable_bytes: usize,
    /// Bytes of log after which memtables are flushed. Bounds the replay after a crash.
    pub wal_bytes_max: u64,
    /// Bytes of one table file. Larger ones need fewer descriptors, and more space while they are compacted.
    pub table_bytes: u64,
    /// Compactions that run at a time, at most six. One more thread flushes.
    pub compactions_max: u64,
    /// The cores that the node may use. With many, several threads write a large batch.
    pub cores: usize,
    /// Files that RocksDB keeps open; below the process's own limit, which sockets share.
    pub open_files_max: i32,
    /// Writes queued or being synced before further ones are refused as overloaded.
    pub pending_writes_max: usize,
    /// Bytes queued or being synced before further writes are refused as overloaded. One write may exceed what is left.
    pub pending_bytes_max: usize,
    /// Most writes in one synced batch. Bounds how long the first of them waits for the last.
    pub batch_writes_max: usize,
    /// The size in bytes at which a batch is closed. The write that reaches this size still belongs to the batch.
    pub batch_bytes_max: usize,
    /// Most bytes of the disk that are kept free for deletes and compactions, if any. Table files are sized to fit.
    pub reserve_bytes_max: Option<u64>,
    /// How long after a start compactions wait, unless writes need them sooner.
    pub compact_after: Duration,
    /// The rules that the store was told to break (planted bugs).
    pub rules: quorate_protocol::Options,
    /// The layout with which a new data directory is made. It gives the format, and the node's generation.
    pub first_layout: Option<Arc<Layout>>,
}

impl Default for StoreOptions {
    fn default() -> Self {
        Self {
            block_cache_bytes: 128 << 20,
            memtable_bytes: 64 << 20,
            wal_bytes_max: 256 << 20,
            table_bytes: 64 << 20,
            compactions_max: 1,
            cores: 1,
            open_files_max: 512,
            pending_writes_max: 32_768,
            pending_bytes_max: 64 << 20,
            batch_writes_max: 4_096,
            batch_bytes_max: 4 << 20,
            reserve_bytes_max: None,
            compact_after: Duration::ZERO,
            rules: quorate_protocol::Options::default(),
            first_layout: None,
        }
    }
}

impl StoreOptions {
    pub(super) fn commit_threads(&self) -> usize {
        super::commit::parallel::threads(self.cores)
    }

    /// The memory of the record cache. Encoded records and blocks hold more records in a byte than decoded ones, so
    /// they get most of a large machine.
    pub(super) fn record_cache(&self) -> CacheSizes {
        let decoded = self.block_cache_bytes.min(512 << 20).max(self.block_cache_bytes / 6);
        CacheSizes { decoded, encoded: self.block_cache_bytes - self.blocks_bytes() }
    }

    /// The part of `block_cache_bytes` that RocksDB gets. Encoded records get half of a cache that is large enough.
    pub(super) fn blocks_bytes(&self) -> usize {
        if self.block_cache_bytes < 32 << 20 { self.block_cache_bytes } else { self.block_cache_bytes / 2 }
    }
}
