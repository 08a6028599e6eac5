//! A user's program at one level: runs a command beside a worst-case cluster whose default is that level.
//!
//! **Promise.** The command and all that it has started end with the run, and so do the nodes. The program is judged
//! only by what the nodes have recorded: see [`judge`].
//!
//! The command runs in a shell, in a process group of its own. Its stdin is empty, and its output goes to a file.

pub mod judge;

use std::fs::{self, File};
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use quorate_protocol::Level;
use quorate_protocol::api::recording::{INCOMPLETE, Line};
use serde::Serialize;
use tokio::process::{Child, Command};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::schedule::Planned;
use super::stage::Stage;
use crate::cluster::{BucketSpec, Cluster, ClusterError, ClusterSpec};

/// The variables with which clients would log in to another cluster, or say where they are in that one.
const FOREIGN_VARIABLES: [&str; 7] = [
    "QUORATE_AUTHORITY",
    "QUORATE_CERTIFICATE",
    "QUORATE_USER",
    "QUORATE_PASSWORD",
    "QUORATE_TOKEN",
    "QUORATE_REGION",
    "QUORATE_CLIENT_ZONE",
];

/// A command, and the conditions under which it runs at every level.
#[derive(Clone, Debug)]
pub struct Program {
    /// A line for `sh -c`.
    pub command: String,
    /// The command is killed after this time.
    pub time_max: Duration,
    /// The cluster, without its level. It must have gateways.
    pub cluster: ClusterSpec,
    /// The faults, counted from the start of the command.
    pub schedule: Vec<Planned>,
}

/// How a command has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case", tag = "ended", content = "code")]
pub enum Ending {
    /// The command has ended with 0.
    Passed,
    /// The command has ended with this code. As in a shell, a signal counts as 128 plus its number.
    Failed(i32),
    /// The command was killed at its time limit.
    TimedOut,
}

/// The run of a command at one level.
#[derive(Debug)]
pub struct Ran {
    /// How the command has ended.
    pub ending: Ending,
    /// How long the command has run.
    pub took: Duration,
    /// The recordings of all nodes.
    pub lines: Vec<Line>,
}

/// A command could not be run or recorded. Its own failure is no error.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum ProgramError {
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error("cannot run the command with sh")]
    Shell(#[source] io::Error),
    #[error("cannot use {}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("a node could not record all requests: they are too many, or the disk is full; run a shorter command")]
    Incomplete,
    #[error("stopped")]
    Stopped,
}

/// Runs the command at a level. The command's output goes to the file `log`.
///
/// # Errors
/// [`ProgramError`]. No process remains then.
pub async fn run(program: &Program, level: Level, log: &Path, stop: &CancellationToken) -> Result<Ran, ProgramError> {
    let recordings = tempfile::tempdir().map_err(unusable(&std::env::temp_dir()))?;
    let spec = ClusterSpec {
        buckets: vec![BucketSpec { level: Some(level), ..BucketSpec::new("default") }],
        settings: [&[format!("redis.level={level}")], &program.cluster.settings[..]].concat(),
        recordings: Some(recordings.path().to_owned()),
        ..program.cluster.clone()
    };
    let mut cluster = stop.run_until_cancelled(Cluster::start(spec)).await.ok_or(ProgramError::Stopped)??;
    if level.bound().is_some() {
        cluster.enable_feed().await?;
    }
    let (begin, sides) = (Instant::now(), cluster.sides().clone());
    let mut command = Group::start(&program.command, &cluster, log)?;
    let faults = async {
        Stage::own(&mut cluster).play(&program.schedule, begin, &sides).await;
        sleep(program.time_max.saturating_sub(begin.elapsed())).await;
    };
    let ending = tokio::select! {
        ending = command.wait() => ending?,
        () = faults => Ending::TimedOut,
        () = sleep(program.time_max) => Ending::TimedOut,
        () = stop.cancelled() => return Err(ProgramError::Stopped),
    };
    let took = begin.elapsed();
    drop(command);
    cluster.check()?;
    cluster.shutdown().await?;
    Ok(Ran { ending, took, lines: read(recordings.path())? })
}

/// The process group of a command, which is killed when this is dropped.
struct Group {
    leader: Child,
    id: Pid,
}

impl Group {
    fn start(line: &str, cluster: &Cluster, log: &Path) -> Result<Self, ProgramError> {
        let doors = cluster.nodes().find_map(crate::cluster::Node::doors).expect("the cluster has gateways");
        let output = File::create(log).map_err(unusable(log))?;
        let mut command = Command::new("sh");
        command.args(["-c", line]).process_group(0).stdin(Stdio::null());
        command.stderr(output.try_clone().map_err(unusable(log))?).stdout(output);
        for name in FOREIGN_VARIABLES {
            command.env_remove(name);
        }
        command.env("QUORATE_CLUSTER", cluster.seeds());
        command.env("QUORATE_URL", format!("http://127.0.0.1:{}", doors.http));
        command.env("REDIS_URL", format!("redis://127.0.0.1:{}", doors.redis));
        let leader = command.spawn().map_err(ProgramError::Shell)?;
        let id = Pid::from_raw(leader.id().expect("nobody has waited for it").cast_signed());
        Ok(Self { leader, id })
    }

    async fn wait(&mut self) -> Result<Ending, ProgramError> {
        let status = self.leader.wait().await.map_err(ProgramError::Shell)?;
        let code = status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0));
        Ok(if code == 0 { Ending::Passed } else { Ending::Failed(code) })
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        let _all_may_have_ended = killpg(self.id, Signal::SIGKILL);
    }
}

/// Reads the recordings in a directory. The last line of a node that was killed may be cut off.
fn read(directory: &Path) -> Result<Vec<Line>, ProgramError> {
    let mut lines = Vec::new();
    for entry in fs::read_dir(directory).map_err(unusable(directory))? {
        let path = entry.map_err(unusable(directory))?.path();
        if path.extension().is_some_and(|extension| extension == INCOMPLETE) {
            return Err(ProgramError::Incomplete);
        }
        lines.extend(Line::all_of(&fs::read(&path).map_err(unusable(&path))?));
    }
    Ok(lines)
}

fn unusable(path: &Path) -> impl FnOnce(io::Error) -> ProgramError + use<> {
    let path = path.to_owned();
    move |source| ProgramError::File { path, source }
}
