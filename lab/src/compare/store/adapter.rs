//! An adapter: a program that speaks JSON lines on stdin and stdout, and is the client of some store.
//!
//! `docs/lab/adapters.md` is the protocol. One process serves all clients; a reply names its request by `id`.
//!
//! - *Upon a reply that comes too late*: ignore it.
//! - *Upon a malformed reply, or the end of stdout*: fail all calls from then on. The run is invalid.

use std::collections::BTreeMap;
use std::io;
use std::process::{Command, Stdio};
use std::sync::Arc;

use parking_lot::Mutex;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::process::{ChildStdin, ChildStdout};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;

use super::group::Group;
use super::local::{Launch, Place};
use super::session::{Call, Op, Reply, patiently};
use super::{CallError, Driver, Mode, REPLY_BYTES_MAX, Store, StoreError};

/// The maximum number of requests that wait for the adapter to read them. Beyond this limit, callers wait.
const QUEUED_MAX: usize = 64;

#[derive(Debug)]
pub(super) struct Adapter {
    pub(super) has_cas: bool,
    requests: mpsc::Sender<String>,
    state: Arc<Mutex<State>>,
    _pipes: JoinSet<()>,
    _group: Group,
}

#[derive(Debug, Default)]
struct State {
    last_id: u64,
    waiting: BTreeMap<u64, oneshot::Sender<Value>>,
    /// The reason why the adapter is no longer usable.
    broken: Option<String>,
}

#[derive(Deserialize)]
struct Description {
    name: String,
    version: Option<String>,
    modes: Vec<Mode>,
    #[serde(default)]
    cas: bool,
    addresses: Option<Vec<String>>,
}

#[derive(Deserialize)]
struct Commands {
    commands: Vec<Vec<String>>,
}

pub(super) async fn find(command: &str, nodes: usize) -> Result<Store, StoreError> {
    let mut adapter = Adapter::start(command)?;
    let Description { name, version, modes, cas, addresses } =
        adapter.query("describe", json!({"protocol": 1})).await?;
    // Names become parts of file names.
    let is_plain =
        |name: &str| !name.is_empty() && name.chars().all(|it| it.is_ascii_alphanumeric() || "-_".contains(it));
    if modes.is_empty() || !is_plain(&name) || !modes.iter().all(|mode| is_plain(&mode.name)) {
        let expected = "a name and one mode or more, each named with letters, digits, - and _";
        return Err(StoreError::Adapter { op: "describe", source: CallError::Protocol { expected } });
    }
    adapter.has_cas = cas;
    let nodes = addresses.as_ref().map_or(nodes, Vec::len);
    Ok(Store { name, version, modes, nodes, running: addresses, driver: Driver::Adapter(Arc::new(adapter)) })
}

impl Adapter {
    fn start(command: &str) -> Result<Self, StoreError> {
        let mut group =
            Group::spawn(Command::new("/bin/sh").args(["-c", command]).stdin(Stdio::piped()).stdout(Stdio::piped()))?;
        let mut stdin = ChildStdin::from_std(group.child.stdin.take().expect("stdin is piped"))?;
        let stdout = ChildStdout::from_std(group.child.stdout.take().expect("stdout is piped"))?;
        let (requests, mut queued) = mpsc::channel::<String>(QUEUED_MAX);
        let (state, mut pipes) = (Arc::default(), JoinSet::new());
        pipes.spawn(listen(stdout, Arc::clone(&state)));
        // A task writes, so that a call that is given up leaves no half line. `listen` notices the adapter's end.
        pipes.spawn(async move {
            while let Some(line) = queued.recv().await {
                let _ = stdin.write_all(line.as_bytes()).await;
            }
        });
        Ok(Self { has_cas: false, requests, state, _pipes: pipes, _group: group })
    }

    /// Asks for the command of each node.
    pub(super) async fn launch(&self, mode: &str, places: &[Place]) -> Result<Vec<Launch>, StoreError> {
        let Commands { commands } = self.query("launch", json!({"mode": mode, "nodes": places})).await?;
        if commands.len() != places.len() || commands.iter().any(Vec::is_empty) {
            let source = CallError::Protocol { expected: "one command for each node" };
            return Err(StoreError::Adapter { op: "launch", source });
        }
        Ok(commands.into_iter().enumerate().collect())
    }

    pub(super) async fn call(&self, call: Call<'_>, is_sent: &mut bool) -> Result<Reply, CallError> {
        self.check()?;
        *is_sent = true;
        let reply = self.ask(json!(call)).await?;
        let found = reply.get("value").and_then(|value| Option::<String>::deserialize(value).ok());
        let words = reply["error"].as_str().unwrap_or("no reason given").to_owned();
        match (reply["outcome"].as_str(), call.op, found) {
            (Some("ok"), Op::Read, Some(found)) => Ok(Reply::Ok(found)),
            (Some("ok"), Op::Write { .. } | Op::Cas { .. }, _) => Ok(Reply::Ok(None)),
            (Some("conflict"), Op::Cas { .. }, Some(found)) => Ok(Reply::Conflict(found)),
            (Some("refused"), ..) => Err(CallError::Refused { words }),
            (Some("unknown"), ..) => Err(CallError::Failed { words }),
            (Some("unreachable"), ..) => {
                *is_sent = false;
                Err(io::Error::other(words).into())
            }
            _ => {
                let words = format!("{reply} lacks the outcome or value that {} needs", json!(call.op));
                self.state.lock().broken.get_or_insert(words.clone());
                Err(CallError::Failed { words })
            }
        }
    }

    /// Fails if the adapter has ended, or broken the protocol.
    pub(super) fn check(&self) -> Result<(), CallError> {
        self.state.lock().broken.clone().map_or(Ok(()), |words| Err(CallError::Failed { words }))
    }

    async fn query<T: DeserializeOwned>(&self, op: &'static str, mut request: Value) -> Result<T, StoreError> {
        request["op"] = op.into();
        let reply = patiently(self.ask(request)).await.and_then(|reply| match reply["error"].as_str() {
            Some(words) => Err(CallError::Failed { words: words.to_owned() }),
            None => Ok(serde_json::from_value(reply)?),
        });
        reply.map_err(|source| StoreError::Adapter { op, source })
    }

    async fn ask(&self, mut request: Value) -> Result<Value, CallError> {
        let (sender, reply) = oneshot::channel();
        request["id"] = self.state.lock().register(sender).into();
        self.check()?;
        self.requests.send(format!("{request}\n")).await.map_err(io::Error::other)?;
        reply.await.or_else(|_ended| self.check().and(Err(CallError::Timeout)))
    }
}

impl State {
    fn register(&mut self, sender: oneshot::Sender<Value>) -> u64 {
        self.waiting.retain(|_, sender| !sender.is_closed());
        self.last_id += 1;
        self.waiting.insert(self.last_id, sender);
        self.last_id
    }
}

/// Hands each reply to its caller.
async fn listen(stdout: ChildStdout, state: Arc<Mutex<State>>) {
    let mut stdout = BufReader::new(stdout);
    let why = loop {
        let mut line = Vec::new();
        let Ok(1..) = (&mut stdout).take(REPLY_BYTES_MAX as u64).read_until(b'\n', &mut line).await else {
            break "the program ended".to_owned();
        };
        let reply: Value = serde_json::from_slice(&line).unwrap_or_default();
        let Some(id) = reply["id"].as_u64() else {
            break format!("`{:.200}` is no JSON object with an id", String::from_utf8_lossy(&line).trim_end());
        };
        if let Some(caller) = state.lock().waiting.remove(&id) {
            let _ = caller.send(reply);
        }
    };
    let mut state = state.lock();
    state.broken.get_or_insert(why);
    state.waiting.clear();
}
