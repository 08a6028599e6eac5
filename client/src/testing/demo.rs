//! The process of `quorate demo`, and the thread that talks to it.
//!
//! The demo reads a command from each line of stdin, and answers with a line of JSON. It stops its nodes when stdin
//! ends, which the system also brings about when this process dies. Threads wait for it, so that the client needs
//! neither tokio's feature `process` nor a runtime that outlives the cluster.

use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::thread;

use parking_lot::Mutex;
use serde::Deserialize;
use tokio::sync::{mpsc, oneshot};

use super::{ClusterError, Members, Ports};

/// Commands that may wait for the demo. Further callers wait for room.
const WAITING_MAX: usize = 64;

type Reply = oneshot::Sender<Result<String, ClusterError>>;

/// A running demo. Dropping it ends the demo's stdin.
#[derive(Debug)]
pub(super) struct Demo {
    commands: mpsc::Sender<(String, Reply)>,
    ended: oneshot::Receiver<()>,
}

/// A line that the demo prints: the answer to a command, the nodes, or why it ends.
#[derive(Deserialize)]
struct Printed {
    answer: Option<String>,
    #[serde(default)]
    expected: bool,
    cluster: Option<String>,
    #[serde(default)]
    nodes: Vec<PrintedNode>,
    error: Option<String>,
    #[serde(default)]
    causes: Vec<String>,
}

#[derive(Deserialize)]
struct PrintedNode {
    node: String,
    doors: Option<Ports>,
}

impl Demo {
    /// Starts the demo, and waits until the demo has printed its nodes. A background thread keeps `members` up to date.
    pub(super) async fn start(mut command: Command, members: Arc<Mutex<Members>>) -> Result<Self, ClusterError> {
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        let child = child.map_err(|source| ClusterError::NoBinary { binary: command.get_program().into(), source })?;
        let (commands, waiting) = mpsc::channel(WAITING_MAX);
        let ((started, start), (has_ended, ended)) = (oneshot::channel(), oneshot::channel());
        thread::spawn(move || {
            serve(child, &members, started, waiting);
            let _nobody_waits_after_a_drop = has_ended.send(());
        });
        start.await.expect("the thread answers")?;
        Ok(Self { commands, ended })
    }

    pub(super) async fn ask(&self, line: &str) -> Result<String, ClusterError> {
        let (reply, answer) = oneshot::channel();
        self.commands.send((line.to_owned(), reply)).await.expect("the thread runs until this sender is dropped");
        answer.await.expect("the thread answers")
    }

    pub(super) async fn close(self) {
        drop(self.commands);
        self.ended.await.expect("the thread answers");
    }
}

/// Runs blocking work on a new thread. A runtime that shuts down would wait for `spawn_blocking`, but does not wait for
/// this thread.
pub(super) async fn on_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let (sender, result) = oneshot::channel();
    thread::spawn(move || drop(sender.send(work())));
    result.await.expect("the thread answers")
}

/// Passes commands to the demo until their sender is dropped, and then waits for the demo's end.
fn serve(mut child: Child, members: &Mutex<Members>, started: Reply, mut waiting: mpsc::Receiver<(String, Reply)>) {
    let pipes = child.stdin.take().zip(child.stdout.take()).zip(child.stderr.take());
    let ((mut stdin, stdout), mut stderr) = pipes.expect("all three are piped");
    let log = thread::spawn(move || {
        let mut log = Vec::new();
        let _what_was_read_is_kept = stderr.read_to_end(&mut log);
        String::from_utf8_lossy(&log).trim().to_owned()
    });
    let mut errors = Vec::new();
    let lines = BufReader::new(stdout).lines().map_while(Result::ok);
    let mut printed = lines.filter_map(|line| serde_json::from_str::<Printed>(&line).ok()).inspect(|printed| {
        errors.extend(printed.error.iter().chain(&printed.causes).cloned());
        if let Some(seeds) = printed.cluster.clone() {
            let ports = printed.nodes.iter().filter_map(|node| Some((node.node.clone(), node.doors?))).collect();
            *members.lock() = Members { seeds, ports };
        }
    });
    let mut unanswered = None;
    if printed.any(|printed| printed.cluster.is_some()) {
        drop(started.send(Ok(String::new())));
        while let Some((command, reply)) = waiting.blocking_recv() {
            let answer = writeln!(stdin, "{command}").ok().and_then(|()| printed.find(|it| it.answer.is_some()));
            let Some(Printed { answer: Some(answer), expected, .. }) = answer else {
                unanswered = Some(reply);
                break;
            };
            drop(reply.send(if expected { Ok(answer) } else { Err(ClusterError::Refused { command, answer }) }));
        }
    } else {
        unanswered = Some(started);
    }
    drop(stdin);
    printed.for_each(drop);
    let _its_log_says_how_it_ended = child.wait();
    errors.extend(log.join().ok().filter(|log| !log.is_empty()));
    let log = errors.join("\n");
    let later = std::iter::from_fn(|| waiting.blocking_recv().map(|(_, reply)| reply));
    for reply in unanswered.into_iter().chain(later) {
        drop(reply.send(Err(ClusterError::Ended { log: log.clone() })));
    }
}
