//! Memory budget: the sizes that follow from `node.memory` and the cores. `docs/reference/capacity.md` has them as a
//! table.
//!
//! A size that has a setting of its own follows that setting, and changes no other size. The rest of the budget is for
//! decoded records and pages, Merkle trees, connections, open files and compactions.

use std::num::NonZero;
use std::path::Path;
use std::{fs, thread};

use quorate_config::{ByteSize, Config, Node};

use crate::admission::descriptors;

const MIB: usize = 1 << 20;

/// The bounds of the default of `node.connections_max`. The upper bound is that of Redis, whose clients keep pools.
const CLIENTS_MIN: usize = 1_024;
const CLIENTS_MAX: usize = 10_000;

/// The sizes of one node, in bytes unless they count something.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sizes {
    pub(crate) memory: usize,
    pub(crate) requests: usize,
    pub(crate) block_cache: usize,
    /// The size of one memtable. The memtables of all tables together take at most about four times as much.
    pub(crate) write_buffer: usize,
    /// Writes that wait for the disk.
    pub(crate) commit_queue: usize,
    pub(crate) table_file: usize,
    pub(crate) open_files: usize,
    pub(crate) compactions: usize,
    /// Clients that may be connected at a time.
    pub(crate) clients: usize,
}

impl Sizes {
    /// The sizes of a node with this configuration, on this machine.
    pub(crate) fn of(config: &Config) -> Self {
        let bytes = |size: ByteSize| usize::try_from(size.as_u64()).unwrap_or(usize::MAX);
        // The other half is for the page cache, which holds table files compressed, and for peaks.
        let half = || ByteSize::b(available_bytes(Path::new("/")) / 2).max(Node::MEMORY_MIN);
        let sizes = Self::within(bytes(config.node.memory.unwrap_or_else(half)), cores(config));
        // The store keeps the other half of the open files.
        let clients = || sizes.clients.min(descriptors::hard_limit() / 2).max(CLIENTS_MIN);
        Self {
            clients: config.node.connections_max.unwrap_or_else(clients),
            requests: config.node.request_memory.map_or(sizes.requests, bytes),
            block_cache: config.store.block_cache.map_or(sizes.block_cache, bytes),
            write_buffer: config.store.write_buffer.map_or(sizes.write_buffer, bytes),
            ..sizes
        }
    }

    fn within(memory: usize, cores: usize) -> Self {
        Self {
            memory,
            // This budget also sizes the window of large requests, which a node must finish in time. So the budget
            // grows late.
            requests: (memory / 3).clamp(128 * MIB, 512 * MIB).max(memory / 32),
            block_cache: (memory / 8).max(memory.saturating_sub(1_280 * MIB) / 4 * 3),
            // A larger one would lengthen the replay after a crash.
            write_buffer: (memory / 48).min(64 * MIB),
            commit_queue: (memory / 8).min(64 * MIB),
            table_file: (memory / 24).clamp(64 * MIB, 256 * MIB),
            open_files: (memory / (MIB / 4)).min(1 << 16),
            // With one, a long compaction of the last level lets level 0 fill up. Four fit into the disk's reserve.
            compactions: (cores / 2).clamp(2, 4).min(memory / (256 * MIB)),
            clients: (memory / (MIB / 16)).min(CLIENTS_MAX),
        }
    }
}

/// The cores that a node may use.
pub(crate) fn cores(config: &Config) -> usize {
    config.node.worker_threads.unwrap_or_else(|| thread::available_parallelism().map_or(1, NonZero::get))
}

/// The least of the machine's memory, and the limits of this process's cgroup and all its parents, of version 1 or 2.
fn available_bytes(root: &Path) -> u64 {
    let number = |path: &Path| fs::read_to_string(path).ok()?.split_whitespace().find_map(|it| it.parse::<u64>().ok());
    let mut least = number(&root.join("proc/meminfo")).map_or(3 << 30, |kib| kib << 10);
    for line in fs::read_to_string(root.join("proc/self/cgroup")).unwrap_or_default().lines() {
        let (mount, files, group): (_, &[&str], _) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
            // Above `memory.high` the kernel throttles the process.
            [_, "", group] => ("sys/fs/cgroup", &["memory.max", "memory.high"], group),
            [_, "memory", group] => ("sys/fs/cgroup/memory", &["memory.limit_in_bytes"], group),
            _ => continue,
        };
        // A container may have its own group at the root of the mount.
        let groups = Path::new(group.trim_start_matches('/')).ancestors();
        let limits = groups.flat_map(|group| files.iter().map(move |file| root.join(mount).join(group).join(file)));
        least = limits.filter_map(|path| number(&path)).fold(least, u64::min);
    }
    least
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sizes_leave_an_eighth_of_every_budget() {
        for memory in (256..100_000).step_by(32).map(|mib| mib * MIB) {
            let sizes = Sizes::within(memory, 64);
            let taken = sizes.requests + sizes.block_cache + 4 * sizes.write_buffer + sizes.commit_queue;
            assert!(taken <= memory / 8 * 7 && sizes.compactions > 0, "{sizes:?}");
        }
    }

    #[test]
    fn the_lowest_limit_of_any_cgroup_counts() {
        let root = tempfile::tempdir().expect("a directory");
        let after = |file: &str, text: &str| {
            let path = root.path().join(file);
            fs::create_dir_all(path.parent().expect("it has one")).and_then(|()| fs::write(path, text)).expect("space");
            available_bytes(root.path())
        };
        assert_eq!(after("proc/meminfo", "MemTotal: 8 kB\nMemFree: 1 kB\n"), 8_192);
        assert_eq!(after("proc/self/cgroup", "4:memory:/container/a\n0::/system.slice/quorate.service\n"), 8_192);
        assert_eq!(after("sys/fs/cgroup/system.slice/quorate.service/memory.max", "max\n"), 8_192);
        assert_eq!(after("sys/fs/cgroup/system.slice/memory.max", "5000\n"), 5_000);
        assert_eq!(after("sys/fs/cgroup/system.slice/quorate.service/memory.high", "4500\n"), 4_500);
        assert_eq!(after("sys/fs/cgroup/memory/memory.limit_in_bytes", "4000\n"), 4_000);
    }
}
