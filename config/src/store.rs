//! `[store]`: how the node keeps records on disk.

use bytesize::ByteSize;

use crate::node::BY_MEMORY;
use crate::reader::{Decoder, Subtable};

/// The storage engine. Section `[store]`.
#[derive(Clone, Debug, PartialEq)]
pub struct Store {
    /// `store.block_cache`: memory for blocks and records read from disk. Raise it towards the size of the data that is
    /// read often, as far as memory allows.
    pub block_cache: Option<ByteSize>,
    /// `store.write_buffer`: memory that collects writes before they become a file on disk. A larger one writes fewer,
    /// larger files and makes a restart after a crash replay more.
    pub write_buffer: Option<ByteSize>,
    /// `store.commit_queue_max`: writes that may wait for the next sync; further ones are answered `Overloaded`. Each
    /// waiting write holds its value in memory.
    pub commit_queue_max: usize,
    /// `store.commit_batch_max`: writes that share one sync. At most `commit_queue_max`. More raise throughput on slow
    /// disks and lengthen the wait of the first write in a batch.
    pub commit_batch_max: usize,
}

impl Store {
    pub(crate) fn read(decoder: &mut Decoder, subtable: Subtable) -> Self {
        let mut table = decoder.table("store", "[store]", subtable);
        let store = Self {
            block_cache: table.key("block_cache").within(ByteSize::mib(1), ByteSize::tib(1)).or_unset(BY_MEMORY),
            write_buffer: table.key("write_buffer").within(ByteSize::mib(1), ByteSize::gib(16)).or_unset(BY_MEMORY),
            commit_queue_max: table.key("commit_queue_max").within(1, 1_000_000).or(8192),
            commit_batch_max: table.key("commit_batch_max").within(1, 1_000_000).or(1024),
        };
        table.finish();
        let (batch, queue) = (&store.commit_batch_max, &store.commit_queue_max);
        decoder.at_most(("store.commit_batch_max", batch), ("store.commit_queue_max", queue));
        store
    }
}
