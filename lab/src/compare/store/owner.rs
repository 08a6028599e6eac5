//! Which process group made a loopback connection, according to Linux's `/proc`.
//!
//! Stores tell each other their addresses, so all peers of a node use the same proxy port. The port does not say who
//! calls; the owner of the calling socket does, whatever the protocol.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};

use nix::unistd::{Pid, getpgid};

/// The table of sockets can skip a row while it changes, so the table is read up to this many times.
const READS_MAX: usize = 3;

/// Returns the process group, among `groups`, that connected from port `from` to port `to`.
pub(super) fn of(from: u16, to: u16, groups: &[Pid]) -> Option<Pid> {
    let mut tables = ["/proc/net/tcp", "/proc/net/tcp6"].repeat(READS_MAX).into_iter();
    let socket = tables.find_map(|table| socket(table, from, to))?;
    fs::read_dir("/proc").ok()?.flatten().find_map(|entry| {
        let group = getpgid(Some(Pid::from_raw(entry.file_name().to_str()?.parse().ok()?))).ok()?;
        (groups.contains(&group) && holds(&entry.path(), &socket)).then_some(group)
    })
}

/// Returns the link target of a file descriptor for the socket from port `from` to port `to`.
fn socket(table: &str, from: u16, to: u16) -> Option<PathBuf> {
    let [from, to] = [from, to].map(|port| format!(":{port:04X}"));
    let rows = BufReader::new(File::open(table).ok()?).lines().map_while(Result::ok);
    rows.filter(|row| row.contains(&from)).find_map(|row| {
        let [_, local, remote, _, _, _, _, _, _, inode, ..] = Vec::from_iter(row.split_whitespace())[..] else {
            return None;
        };
        (local.ends_with(&from) && remote.ends_with(&to)).then(|| format!("socket:[{inode}]").into())
    })
}

fn holds(process: &Path, socket: &Path) -> bool {
    let mut files = fs::read_dir(process.join("fd")).into_iter().flatten().flatten();
    files.any(|file| fs::read_link(file.path()).is_ok_and(|target| target == socket))
}
