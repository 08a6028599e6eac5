//! The directory of a local cluster: one directory per node, and a description of the whole.
//!
//! A cluster can be started again from a kept directory. The directory's description guards against starting it as
//! another cluster: nodes would refuse, or worse, look for their keys elsewhere.
//!
//! **Promise.** A temporary directory is removed with its cluster, but never while a process uses it: every node holds
//! a lock on its data ([`LOCK`]) for as long as the node lives, even a node that somebody has started again by hand.
//!
//! - *Upon the end*: if a node still holds such a lock, the directory stays, and is left to that node.
//! - *Upon the next start of a temporary cluster*: remove the directories of clusters that were killed. A cluster holds
//!   a lock on its own directory ([`OWNED`]), which it takes before it writes the description. So a cluster was killed
//!   if no process holds that lock.

use std::fs::{File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use quorate_ring::NodeId;
use tempfile::TempDir;

use super::error::ClusterError;
use super::process::Files;
use super::spec::{ClusterSpec, Dir, Facts};

/// The name of the file in which a directory describes its cluster.
const DESCRIPTION: &str = "cluster.json";
/// How the names of temporary directories begin.
const PREFIX: &str = "quorate-";
/// The file that a cluster keeps locked for as long as the cluster owns its temporary directory.
const OWNED: &str = "temporary.lock";
/// The lock file in a node's data directory. The node's process locks the file, which holds the process id.
const LOCK: &str = "lock";

/// Where the nodes keep their data.
#[derive(Debug)]
pub(super) struct Home {
    path: PathBuf,
    temporary: Option<Temporary>,
}

/// A temporary directory, which is removed when dropped unless a process uses it.
#[derive(Debug)]
struct Temporary {
    dir: TempDir,
    _owned: File,
}

/// A process that does not belong to the cluster but uses the data of one of the cluster's nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stranger {
    /// The node whose data the process uses.
    pub node: NodeId,
    /// The id of the process, if the process has recorded it.
    pub process: Option<u32>,
    /// The data directory that the process uses, which is left in place.
    pub data: PathBuf,
}

impl Home {
    /// Creates the cluster's directory, or opens the existing one.
    pub(super) fn open(dir: &Dir) -> Result<Self, ClusterError> {
        match dir {
            Dir::Temporary => {
                sweep(&std::env::temp_dir());
                Temporary::make().map(|made| Self { path: made.dir.path().to_owned(), temporary: Some(made) })
            }
            Dir::Kept(path) => {
                std::fs::create_dir_all(path).map_err(failed("make the directory", path))?;
                let path = std::path::absolute(path).map_err(failed("find the directory", path))?;
                Ok(Self { path, temporary: None })
            }
        }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// The facts of the cluster that the directory holds, or of a new one, which are then written down there.
    pub(super) fn agree(&self, spec: &ClusterSpec) -> Result<Facts, ClusterError> {
        let path = self.path().join(DESCRIPTION);
        let asked = Facts::of(spec);
        if !path.exists() {
            return self.describe(&asked).map(|()| asked);
        }
        let kept = described(&path)?;
        if !kept.same_shape(&asked) {
            let (kept, asked) = (Box::new(kept), Box::new(asked));
            return Err(ClusterError::OtherShape { dir: self.path().to_owned(), kept, asked });
        }
        Ok(kept)
    }

    /// Writes down what cluster the directory holds.
    pub(super) fn describe(&self, facts: &Facts) -> Result<(), ClusterError> {
        let path = self.path().join(DESCRIPTION);
        let text = serde_json::to_string(facts).expect("facts are plain values");
        std::fs::write(&path, text).map_err(failed("write", &path))
    }

    /// The directory of a node, which is made if there is none.
    pub(super) fn directory_of(&self, node: NodeId) -> Result<PathBuf, ClusterError> {
        let path = self.path().join(node.to_string());
        std::fs::create_dir_all(&path).map_err(failed("make the directory", &path))?;
        Ok(path)
    }

    /// The names of all nodes that the cluster has or had.
    pub(super) fn names(&self) -> impl Iterator<Item = NodeId> {
        node_directories(&self.path).map(|(node, _)| node)
    }

    /// Removes a temporary directory, unless a process uses it. The cluster's own processes must have ended.
    pub(super) fn close(mut self) -> Result<Vec<Stranger>, ClusterError> {
        let strangers = strangers(&self.path);
        match self.temporary.take() {
            Some(temporary) if strangers.is_empty() => {
                let path = self.path.clone();
                temporary.dir.close().map_err(failed("remove", path))?;
            }
            Some(temporary) => temporary.leave(),
            None => {}
        }
        Ok(strangers)
    }
}

impl Drop for Home {
    fn drop(&mut self) {
        if !strangers(&self.path).is_empty() {
            self.temporary.take().into_iter().for_each(Temporary::leave);
        }
    }
}

impl Temporary {
    fn make() -> Result<Self, ClusterError> {
        let made = tempfile::Builder::new().prefix(PREFIX).tempdir();
        let dir = made.map_err(failed("make a directory in", std::env::temp_dir()))?;
        let path = dir.path().join(OWNED);
        let owned = File::create(&path).map_err(failed("write", &path))?;
        owned.lock().map_err(failed("lock", &path))?;
        Ok(Self { dir, _owned: owned })
    }

    /// Leaves the directory to the process that uses it. From now on the directory looks like one that was meant to be
    /// kept.
    fn leave(self) {
        let path = self.dir.keep();
        // If the file cannot be removed, a later sweep still checks the nodes' locks.
        let _ = std::fs::remove_file(path.join(OWNED));
    }
}

/// Processes that use the data of nodes in a directory of which no node of ours runs.
fn strangers(path: &Path) -> Vec<Stranger> {
    let mut strangers: Vec<Stranger> = node_directories(path).filter_map(|(node, dir)| stranger(node, &dir)).collect();
    strangers.sort_by_key(|stranger| stranger.node);
    strangers
}

fn stranger(node: NodeId, dir: &Path) -> Option<Stranger> {
    let data = Files::within(dir).data;
    let lock = File::open(data.join(LOCK)).ok()?;
    match lock.try_lock_shared() {
        Err(TryLockError::WouldBlock) => {
            let process = std::fs::read_to_string(data.join(LOCK)).ok().and_then(|text| text.trim().parse().ok());
            Some(Stranger { node, process, data })
        }
        Ok(()) | Err(TryLockError::Error(_)) => None,
    }
}

fn node_directories(path: &Path) -> impl Iterator<Item = (NodeId, PathBuf)> {
    let entries = std::fs::read_dir(path).into_iter().flatten().flatten();
    entries.filter_map(|entry| Some((entry.file_name().to_str()?.parse().ok()?, entry.path())))
}

/// Removes the directories of clusters that were killed before they could clean up. A directory that cannot be
/// inspected or removed stays.
fn sweep(parent: &Path) {
    let entries = std::fs::read_dir(parent).into_iter().flatten().flatten();
    let ours = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(PREFIX));
    for entry in ours.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir())) {
        let path = entry.path();
        if let Some(_held) = abandoned(&path)
            && let Err(error) = std::fs::remove_dir_all(&path)
        {
            tracing::debug!(path = %path.display(), %error, "a directory that was left behind stays");
        }
    }
}

/// Takes all locks of a temporary directory that no longer has an owner. While the locks are held, nobody can begin to
/// use the directory.
fn abandoned(path: &Path) -> Option<Vec<File>> {
    described(&path.join(DESCRIPTION)).ok()?;
    let mut held = vec![locked(&path.join(OWNED))?];
    for (_, dir) in node_directories(path) {
        let lock = Files::within(&dir).data.join(LOCK);
        if lock.exists() {
            held.push(locked(&lock)?);
        }
    }
    Some(held)
}

/// Opens and locks a file. Returns `None` if the file does not exist, or another process holds the lock.
fn locked(path: &Path) -> Option<File> {
    let file = File::open(path).ok()?;
    file.try_lock().ok()?;
    Some(file)
}

fn described(path: &Path) -> Result<Facts, ClusterError> {
    let text = std::fs::read_to_string(path).map_err(failed("read", path))?;
    serde_json::from_str(&text).map_err(|source| ClusterError::Description { path: path.to_owned(), source })
}

/// Returns the description of the cluster that was kept in a directory, if there is one.
pub fn kept(dir: &Path) -> Option<Facts> {
    described(&dir.join(DESCRIPTION)).ok()
}

/// Returns a function that turns an I/O error about `path` into a `ClusterError`.
pub(super) fn failed(doing: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> ClusterError {
    let path = path.into();
    move |source| ClusterError::File { doing, path, source }
}

#[cfg(test)]
mod tests {
    use super::*;

    const N2: NodeId = NodeId(2);

    /// The directory of a cluster of which n2 has stored something.
    fn used() -> (Home, File) {
        let home = Home::open(&Dir::Temporary).expect("a directory");
        home.agree(&ClusterSpec::new("quorate", 3)).expect("nothing is there yet");
        let data = Files::within(&home.path().join("n2")).data;
        std::fs::create_dir_all(&data).expect("made");
        std::fs::write(data.join(LOCK), "4711\n").expect("written");
        let lock = File::open(data.join(LOCK)).expect("it is there");
        (home, lock)
    }

    #[test]
    fn a_temporary_directory_goes_with_its_cluster() {
        let (home, _) = used();
        let path = home.path().to_owned();
        assert_eq!(home.close().expect("removed"), []);
        assert!(!path.exists());
        let (home, _) = used();
        let path = home.path().to_owned();
        drop(home);
        assert!(!path.exists());
    }

    #[test]
    fn a_directory_that_somebody_else_uses_stays() {
        for close in [true, false] {
            let (home, lock) = used();
            lock.lock().expect("nobody has it");
            let path = home.path().to_owned();
            if close {
                let stranger = Stranger { node: N2, process: Some(4711), data: path.join("n2/data") };
                assert_eq!(home.close().expect("left alone"), [stranger]);
            } else {
                drop(home);
            }
            lock.unlock().expect("it was ours");
            sweep(path.parent().expect("it has one"));
            assert!(path.join("n2/data/lock").exists(), "who was told that it stays finds it later too");
            std::fs::remove_dir_all(path).expect("removed");
        }
    }

    #[test]
    fn only_what_a_killed_cluster_left_behind_is_swept_away() {
        let parent = tempfile::tempdir().expect("a directory");
        let made = |name: &str, files: &[&str]| {
            let path = parent.path().join(name);
            std::fs::create_dir_all(path.join("n1/data")).expect("made");
            let facts = serde_json::to_string(&Facts::of(&ClusterSpec::new("quorate", 3))).expect("facts");
            for file in files {
                std::fs::write(path.join(file), &facts).expect("written");
            }
            path
        };
        let all = [DESCRIPTION, OWNED, "n1/data/lock"];
        let left = [made("quorate-left", &all), made("quorate-early", &all[..2])];
        let alive = made("quorate-alive", &all);
        let owner = locked(&alive.join(OWNED)).expect("nobody has it");
        let in_use = made("quorate-in-use", &all);
        let node = locked(&in_use.join("n1/data/lock")).expect("nobody has it");
        let others = [made("quorate-kept", &[DESCRIPTION]), made("quorate-foreign", &[OWNED]), made("other", &all)];
        sweep(parent.path());
        assert!(left.iter().all(|path| !path.exists()));
        assert!(alive.exists() && in_use.exists() && others.iter().all(|path| path.exists()));
        drop((owner, node));
        // A process that another test is just starting has the locks, too, until it runs its own program.
        let begin = std::time::Instant::now();
        while (alive.exists() || in_use.exists()) && begin.elapsed().as_secs() < 30 {
            sweep(parent.path());
            std::thread::yield_now();
        }
        assert!(!alive.exists() && !in_use.exists() && others.iter().all(|path| path.exists()));
    }
}
