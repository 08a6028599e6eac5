//! Keeps data directories and backups from the other accounts of the machine.
//!
//! A group that may write to the directory keeps its rights: somebody has shared the directory on purpose, as the
//! kubelet does with a volume.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use nix::sys::stat::{Mode, umask};

/// Returns the bits of a mode that must not be set in `directory`.
fn closed_bits(directory: &Path) -> u32 {
    let is_shared = fs::metadata(directory).is_ok_and(|it| it.permissions().mode() & 0o020 != 0);
    if is_shared { 0o007 } else { 0o077 }
}

/// Closes all that this process creates from now on, as befits `directory`.
pub(crate) fn close_new_files(directory: &Path) {
    umask(umask(Mode::all()) | Mode::from_bits_truncate(closed_bits(directory)));
}

/// Closes the entries of `directory` for which `is_ours` holds. The directory itself stays as it is: it may be a mount
/// point, or hold other people's files. So do the files below those entries, whose times the identity check of a node
/// goes by.
///
/// # Errors
/// An entry that stays open, with the cause. The other entries are closed all the same.
pub(crate) fn close_entries(directory: &Path, is_ours: impl Fn(&str) -> bool) -> io::Result<()> {
    let closed = closed_bits(directory);
    let close_one = |path: &Path| match fs::metadata(path)?.permissions().mode() {
        mode if mode & closed == 0 => Ok(()),
        mode => fs::set_permissions(path, Permissions::from_mode(mode & !closed)),
    };
    // Whoever opens the directory next says why it cannot be read.
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let ours = entries.filter(|entry| entry.file_name().to_str().is_some_and(&is_ours)).map(|entry| entry.path());
    let failures = ours.filter_map(|path| Some((close_one(&path).err()?, path)));
    let failures = failures.filter(|(error, _)| error.kind() != io::ErrorKind::NotFound);
    match Vec::from_iter(failures).pop() {
        Some((error, path)) => Err(io::Error::other(format!("other accounts can read {}: {error}", path.display()))),
        None => Ok(()),
    }
}
