//! `lock`: runs a command while holding a lock.
//!
//! - *Upon a lock that somebody else holds*: wait; with `--wait`, not longer than that, then exit 4.
//! - *While the command runs*: renew the lock. The command finds its fencing token in `QUORATE_FENCE`.
//! - *Upon a lock that cannot be renewed*: ask the command to end while a third of the lease is left, and kill it when
//!   the lease is over. If this process is paused itself it can do neither, and only the fencing token protects the
//!   data.
//! - *Upon a signal*: pass it on. The lock is released when the command has ended.
//! - *Upon SIGKILL*: a second process, which stands between this one and the command, stops the command.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::io::{self, IsTerminal};
use std::os::unix::process::ExitStatusExt;
use std::process::{ExitCode, ExitStatus};
use std::time::{Duration, Instant};

use clap::Args;
use nix::sys::prctl::set_child_subreaper;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use quorate_client::{KeyText, Lease, LockError};
use quorate_lab::stop::StopSignals;
use quorate_protocol::Outcome;
use quorate_protocol::api::bucket::BucketName;
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};

use crate::args::globals::{Globals, Output, connect};
use crate::error::CliError;
use crate::error::exit::Exit;
use crate::output::text;
use crate::{output, process};

/// How often to look whether processes have ended.
const LOOK_AGAIN: Duration = Duration::from_millis(20);

/// How long killed processes may take to end.
const KILLED_WITHIN: Duration = Duration::from_secs(5);

/// Run a command while holding a lock.
///
/// The lock is a key that expires unless quorate renews it. The command finds a fencing token in $QUORATE_FENCE: a
/// `put`, `del` or `cas` with `--fence "$QUORATE_FENCE"` is refused once a later holder has written the same key, so
/// that a paused holder does no harm. If the lock is lost or quorate is killed, the command is stopped, with all that
/// it has started. The exit code is that of the command. Background processes that outlive the command run on without
/// the lock.
#[derive(Clone, Debug, Args)]
pub(crate) struct LockCommand {
    /// The lock: a key that holds nothing else.
    name: String,

    /// How long the lock stays held if this process dies.
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration, default_value = "10s")]
    ttl: Duration,

    /// Give up with exit code 4 if somebody else holds the lock for so long; 0s tries once.
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    wait: Option<Duration>,

    /// The bucket the lock is in.
    #[arg(long, value_name = "BUCKET", default_value_t = BucketName::default_bucket())]
    bucket: BucketName,

    /// Take no lock, and run the command for as long as this parent process lives.
    #[arg(long, hide = true)]
    for_parent: Option<i32>,

    /// What to run.
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

#[derive(Debug, thiserror::Error)]
enum RunError {
    #[error("cannot run {}", program.display())]
    Start { program: OsString, source: io::Error },
    #[error("the lock {name} was lost, and the command was stopped")]
    Lost { name: String },
    #[error("it is unknown whether the lock was taken; if so, it is free again after {}: \
        {source}", humantime::format_duration(*ttl))]
    Unknown { ttl: Duration, source: quorate_client::Error },
    #[error("cannot wait for the command")]
    Wait { source: io::Error },
}

/// Runs `lock`.
pub(crate) async fn lock(command: LockCommand, globals: &Globals) -> Result<ExitCode, CliError> {
    if let Some(parent) = command.for_parent {
        return watch(&command, Pid::from_raw(parent)).await;
    }
    let name = text::key(&command.name, false).map_err(CliError::usage)?;
    let client = connect(globals, None).await?;
    let lock = client.bucket(command.bucket.as_str()).lock(&name).ttl(command.ttl).holder(holder());
    let lock =
        lock.on_outage(|error| output::note(format_args!("warning: cannot know whether the lock is free: {error}")));
    let lease =
        command.wait.into_iter().fold(lock, quorate_client::Lock::wait_at_most).await.map_err(|error| match error {
            LockError::Operation(source) if source.outcome() == Outcome::Unknown => {
                CliError::new(Exit::Unknown, RunError::Unknown { ttl: command.ttl, source })
            }
            LockError::Operation(error) => error.into(),
            LockError::Taken { .. } => CliError::new(Exit::CasConflict, error),
            error => CliError::usage(error),
        })?;
    if globals.output == Output::Json {
        // stdout is the command's.
        let (bucket, token) = (command.bucket.as_str(), lease.token().to_string());
        output::note(serde_json::json!({ "outcome": "ok", "bucket": bucket, "key": command.name, "token": token }));
    }
    let ended = run(&command, &lease).await;
    if let Err(error) = lease.release().await {
        output::note(format_args!("the lock {} is free again in {:?}: {error}", KeyText(&name), command.ttl));
    }
    client.close().await;
    ended.map(code)
}

/// Returns the description of this lock holder that other clients read.
fn holder() -> String {
    let host = nix::unistd::gethostname().unwrap_or_default();
    format!("process {} on {}", std::process::id(), host.display())
}

/// Runs the command until it ends. If the lock is lost, the command is stopped.
async fn run(command: &LockCommand, lease: &Lease) -> Result<ExitStatus, CliError> {
    let mut signals = process::signals()?;
    // Under this name, the watcher outlives `killall quorate`.
    let mut watcher = Command::new("/proc/self/exe");
    watcher.args([
        "lock",
        "-",
        &format!("--ttl={}ms", command.ttl.as_millis()),
        &format!("--for-parent={}", Pid::this()),
    ]);
    let mut running = start(watcher.arg("--").args(&command.command).env("QUORATE_FENCE", lease.token().to_string()))?;
    let (grace, mut is_told) = (command.ttl / 3, false);
    let ended = loop {
        tokio::select! {
            ended = running.wait() => break Some(ended),
            code = signals.next() => {
                // Ctrl-C is told by the terminal itself.
                if code != StopSignals::INTERRUPT || !io::stdin().is_terminal() {
                    signal(i32::from(code) - 128);
                }
                is_told = true;
            }
            () = lease.ends_within(grace) => break None,
        }
    };
    // A watcher that was killed has left the command behind.
    if is_told || !matches!(&ended, Some(Ok(status)) if status.code().is_some()) {
        stop(&mut running, grace).await;
    }
    match ended {
        Some(ended) => ended.map_err(|source| CliError::failure(RunError::Wait { source })),
        None => Err(CliError::failure(RunError::Lost { name: command.name.clone() })),
    }
}

/// Runs the command, and stops it if `parent` dies. The lock then has at least a third of its time left.
async fn watch(command: &LockCommand, parent: Pid) -> Result<ExitCode, CliError> {
    // The command gets each signal itself, and decides whether to end.
    let _caught = process::signals()?;
    let (program, arguments) = command.command.split_first().expect("it is required");
    let mut running = start(Command::new(program).args(arguments))?;
    while Pid::parent() == parent {
        if let Ok(ended) = timeout(LOOK_AGAIN, running.wait()).await {
            return ended.map(code).map_err(|source| CliError::failure(RunError::Wait { source }));
        }
    }
    stop(&mut running, command.ttl / 4).await;
    Ok(Exit::Failure.code().into())
}

fn start(command: &mut Command) -> Result<Child, CliError> {
    // Every process that the command starts stays a descendant of this process, and so can be stopped.
    let _only_on_old_systems = set_child_subreaper(true);
    let program = command.as_std().get_program().to_owned();
    command.spawn().map_err(|source| CliError::usage(RunError::Start { program, source }))
}

/// Asks the command and all its descendants to end, and kills those that are left after `grace`.
async fn stop(running: &mut Child, grace: Duration) {
    let asked = Instant::now();
    signal(Signal::SIGTERM as i32);
    // One look can miss a process whose parent ends during that look.
    let is_any_left = || (0..2).any(|_| !below().is_empty());
    while is_any_left() && asked.elapsed() < grace + KILLED_WITHIN {
        if asked.elapsed() >= grace {
            signal(Signal::SIGKILL as i32);
        }
        let _ended = running.try_wait();
        sleep(LOOK_AGAIN).await;
    }
}

/// Sends a signal to the command and to all that it has started.
fn signal(number: i32) {
    for process in below() {
        // The process may have ended already.
        let _gone = Signal::try_from(number).and_then(|signal| kill(process, signal));
    }
}

/// Returns the descendants of this process that have not ended.
fn below() -> Vec<Pid> {
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten();
    let (mut by_parent, mut ended) = (BTreeMap::<i32, Vec<i32>>::new(), Vec::new());
    for process in processes {
        let stat = fs::read(process.path().join("stat")).unwrap_or_default();
        // number (name) state parent ..; the name may hold any bytes, and is cut even within a letter.
        let stat = String::from_utf8_lossy(&stat);
        let Some((start, rest)) = stat.rsplit_once(") ") else { continue };
        let mut rest = rest.split(' ');
        let (state, parent) = (rest.next(), rest.next().and_then(|parent| parent.parse().ok()));
        let number = start.split(' ').next().and_then(|number| number.parse().ok());
        if let Some((number, parent)) = number.zip(parent) {
            // A process whose first thread has ended keeps its children until its last thread has ended too.
            by_parent.entry(parent).or_default().push(number);
            ended.extend((state == Some("Z")).then_some(number));
        }
    }
    let (mut below, mut at) = (by_parent.remove(&Pid::this().as_raw()).unwrap_or_default(), 0);
    while let Some(parent) = below.get(at) {
        below.extend(by_parent.remove(parent).unwrap_or_default());
        at += 1;
    }
    below.into_iter().filter(|number| !ended.contains(number)).map(Pid::from_raw).collect()
}

/// The exit code that says how the command ended, as shells tell it.
fn code(ended: ExitStatus) -> ExitCode {
    let code = ended.code().unwrap_or_else(|| 128 + ended.signal().unwrap_or_default());
    ExitCode::from(u8::try_from(code).unwrap_or(Exit::Failure.code()))
}
