//! The audit log: who has asked this node to change the cluster or to flush, in `audit.jsonl` of its data directory.
//!
//! **Promise.** An action is logged on the disk before it begins, and its outcome follows in a second line. If a line
//! cannot be written within [`WRITE_WITHIN`], the action goes on all the same, because the action may be what frees the
//! disk. Such a line is counted. Each line also goes to the node's log.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use futures::future::BoxFuture;
use quorate_node::reconfiguration::layout::Stage;
use quorate_protocol::admission::users::Principal;
use quorate_rpc::kv::Act;
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::node::Server;

const FILE: &str = "audit.jsonl";

/// A file that has reached this size becomes `audit.jsonl.1`, in place of the one before.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// How much of the file's end [`Audit::newest`] reads.
const SHOWN_BYTES_MAX: u64 = 1 << 20;

/// How long an action waits for its line.
const WRITE_WITHIN: Duration = Duration::from_secs(5);

/// The audit log.
#[derive(Debug, Default)]
pub(crate) struct Audit {
    /// A node with a disk in memory has no file.
    path: Option<PathBuf>,
    /// Held during an append. So a file that hangs holds one thread, however many lines wait.
    appending: Arc<Mutex<()>>,
}

/// The identity and address of a caller.
#[derive(Debug)]
pub(crate) struct Asker {
    pub(crate) principal: Principal,
    /// The caller's address. `None` for a call through a gateway.
    pub(crate) from: Option<SocketAddr>,
}

impl Audit {
    pub(crate) fn in_directory(directory: &Path) -> Self {
        Self { path: Some(directory.join(FILE)), ..Self::default() }
    }

    async fn append(&self, act: Act) -> io::Result<()> {
        let Some(path) = self.path.clone() else { return Ok(()) };
        let turn = Arc::clone(&self.appending).lock_owned().await;
        spawn_blocking(move || {
            let _turn = turn;
            if fs::metadata(&path).is_ok_and(|file| file.len() >= FILE_BYTES_MAX) {
                fs::rename(&path, path.with_extension("jsonl.1"))?;
            }
            let mut file = OpenOptions::new().create(true).append(true).mode(0o600).open(path)?;
            file.write_all((serde_json::to_string(&act)? + "\n").as_bytes())?;
            file.sync_data()
        })
        .await?
    }

    /// Returns the newest entries of the audit log. Blocks on the disk.
    pub(crate) fn newest(&self) -> io::Result<Vec<Act>> {
        let Some(path) = self.path.as_ref().filter(|path| path.exists()) else { return Ok(Vec::new()) };
        let (mut file, mut end) = (File::open(path)?, Vec::new());
        file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(SHOWN_BYTES_MAX)))?;
        file.read_to_end(&mut end)?;
        Ok(end.split(|byte| *byte == b'\n').filter_map(|line| serde_json::from_slice(line).ok()).collect())
    }
}

impl Server {
    /// Returns a function that logs each stage of an administrator's command.
    pub(crate) fn auditor(&self, asker: &Asker, what: String) -> impl Fn(Stage) -> BoxFuture<'static, ()> + use<> {
        let (server, act) = (self.node.env.server(), self.act(asker, what));
        move |stage| {
            let outcome = match stage {
                Stage::Begun => "begun",
                Stage::Done => "done",
                Stage::Unknown => "unknown",
            };
            Box::pin(write(Arc::clone(&server), Act { outcome: outcome.to_owned(), ..act.clone() }))
        }
    }

    /// An act that begins now, without an outcome.
    pub(crate) fn act(&self, asker: &Asker, what: String) -> Act {
        let at = humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(self.node.now_ms())).to_string();
        let from = asker.from.map_or_else(|| "a door".to_owned(), |from| from.to_string());
        Act { at, who: asker.principal.to_string(), from, what, outcome: String::new() }
    }
}

pub(crate) async fn write(server: Arc<Server>, act: Act) {
    tracing::info!(target: "audit", who = act.who, from = act.from, what = act.what, outcome = act.outcome, "audit");
    // A task of its own writes the line even if the caller hangs up meanwhile.
    let _ended_with_the_runtime = tokio::spawn(async move {
        let appended = timeout(WRITE_WITHIN, server.audit.append(act)).await;
        if let Err(error) = appended.unwrap_or_else(|late| Err(late.into())) {
            server.metrics.monitor.audit_lines_dropped.inc();
            tracing::warn!(%error, "the audit log could not be written");
        }
    })
    .await;
}
