//! etcd, through the JSON gateway of its v3 API. Writes are always linearizable; the mode applies to reads.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine};
use http_body_util::{BodyExt, Limited};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use quorate_rpc::net::{Network, Tcp};
use serde_json::{Value, json};
use tokio_util::task::AbortOnDropHandle;

use super::local::{self, Launch, Place};
use super::request::{Endpoint, Login};
use super::session::{Call, Op, Reply, Route, patiently};
use super::{CallError, Driver, Mode, Promise, REPLY_BYTES_MAX, Store, StoreError, node_at};

const NAME: &str = "etcd";
const NOT_ETCD: CallError = CallError::Protocol { expected: "that of etcd's JSON gateway" };

/// The login at all members. Clients share one token, because checking a password is slow.
#[derive(Debug, Default)]
pub(super) struct Members {
    login: Option<Login>,
    token: Mutex<Option<String>>,
}

pub(super) async fn find(endpoints: &[Endpoint], nodes: usize) -> Result<Store, StoreError> {
    let modes = [("linearizable", Promise::Linearizable), ("serializable", Promise::LinearizableWrites)];
    let modes = modes.map(|(name, promise)| Mode { name: name.to_owned(), promise }).into();
    let name = NAME.to_owned();
    if endpoints.is_empty() {
        let version = local::version(NAME, NAME).await?;
        return Ok(Store { name, version, modes, nodes, running: None, driver: Driver::Etcd(Arc::default()) });
    }
    let login = endpoints.iter().find_map(|endpoint| endpoint.login.clone()).or_else(login_of_etcdctl);
    let members = Arc::new(Members { login, ..Members::default() });
    let (mut client, mut version) = (Client::new(Arc::clone(&members), Arc::new(Tcp)), None);
    for Endpoint { address, .. } in endpoints {
        let status = patiently(client.post(address, "maintenance/status", &json!({}), &mut false)).await;
        match status {
            Ok(status) => version = status["version"].as_str().map(str::to_owned),
            // This user may not see the status, but may well write its keys.
            Err(CallError::Refused { .. }) => {}
            Err(source) => return Err(StoreError::Connect { address: address.clone(), source }),
        }
    }
    let running = Some(endpoints.iter().map(|endpoint| endpoint.address.clone()).collect());
    Ok(Store { name, version, modes, nodes: endpoints.len(), running, driver: Driver::Etcd(members) })
}

fn login_of_etcdctl() -> Option<Login> {
    let user = std::env::var("ETCDCTL_USER").ok()?;
    match std::env::var("ETCDCTL_PASSWORD") {
        Ok(password) => Some(Login { user, password }),
        Err(_) => user.split_once(':').map(|(user, password)| Login { user: user.into(), password: password.into() }),
    }
}

/// Returns the commands that start all members. The members know each other only by their proxies.
pub(super) fn launch(places: &[Place]) -> Vec<Launch> {
    let url = |port: u16| format!("http://127.0.0.1:{port}");
    let peers = places.iter().enumerate().map(|(at, place)| format!("{}={}", node_at(at), url(place.proxies[1])));
    let peers = Vec::from_iter(peers).join(",");
    let command = |at: usize, place: &Place| {
        vec![
            NAME.to_owned(),
            format!("--name={}", node_at(at)),
            format!("--data-dir={}", place.dir.join("data").display()),
            format!("--listen-client-urls={}", url(place.ports[0])),
            format!("--advertise-client-urls={}", url(place.ports[0])),
            format!("--listen-peer-urls={}", url(place.ports[1])),
            format!("--initial-advertise-peer-urls={}", url(place.proxies[1])),
            format!("--initial-cluster={peers}"),
            "--pre-vote".to_owned(),
        ]
    };
    places.iter().enumerate().map(|(at, place)| (at, command(at, place))).collect()
}

pub(super) struct Client {
    members: Arc<Members>,
    network: Arc<dyn Network>,
    /// The idle connections, by address. A connection in use is taken out, and closes if its call is given up.
    idle: BTreeMap<String, Connection>,
}

impl Client {
    pub(super) fn new(members: Arc<Members>, network: Arc<dyn Network>) -> Self {
        Self { members, network, idle: BTreeMap::new() }
    }

    pub(super) async fn call(&mut self, call: Call<'_>, is_sent: &mut bool) -> Result<Reply, CallError> {
        let key = BASE64_STANDARD.encode(call.key);
        let put = |value| json!({"key": key, "value": BASE64_STANDARD.encode(value)});
        let is_local = call.route == Route::Local || (call.route == Route::Mode && call.mode == "serializable");
        let (path, body) = match call.op {
            Op::Read => ("kv/range", json!({"key": key, "serializable": is_local})),
            Op::Write { value } => ("kv/put", put(value)),
            Op::Cas { expect, value } => {
                let compare = match expect {
                    Some(expect) => json!({"key": key, "target": "VALUE", "value": BASE64_STANDARD.encode(expect)}),
                    None => json!({"key": key, "target": "VERSION", "version": 0}),
                };
                let (success, failure) = (json!({"request_put": put(value)}), json!({"request_range": {"key": key}}));
                ("kv/txn", json!({"compare": [compare], "success": [success], "failure": [failure]}))
            }
        };
        let reply = self.post(call.address, path, &body, is_sent).await?;
        Ok(match call.op {
            Op::Read => Reply::Ok(found(&reply)?),
            Op::Cas { .. } if reply["succeeded"] != true => {
                Reply::Conflict(found(&reply["responses"][0]["response_range"])?)
            }
            Op::Write { .. } | Op::Cas { .. } => Reply::Ok(None),
        })
    }

    async fn post(&mut self, address: &str, path: &str, body: &Value, is_sent: &mut bool) -> Result<Value, CallError> {
        let mut connection = match self.idle.remove(address).filter(|idle| !idle.sender.is_closed()) {
            Some(connection) => connection,
            None => Connection::open(&*self.network, address).await?,
        };
        let mut token = self.members.token.lock().clone();
        if let (None, Some(Login { user, password })) = (&token, &self.members.login) {
            let reply =
                connection.post("auth/authenticate", &json!({"name": user, "password": password}), None).await?;
            token = reply["token"].as_str().map(str::to_owned);
            self.members.token.lock().clone_from(&token);
        }
        *is_sent = true;
        let reply = connection.post(path, body, token).await;
        match reply {
            Ok(_) => drop(self.idle.insert(address.to_owned(), connection)),
            // The token may have expired.
            Err(CallError::Login { .. }) => *self.members.token.lock() = None,
            Err(_) => {}
        }
        reply
    }
}

/// The value in the answer to a range.
fn found(range: &Value) -> Result<Option<String>, CallError> {
    let Some(value) = range["kvs"][0]["value"].as_str() else { return Ok(None) };
    Ok(Some(String::from_utf8_lossy(&BASE64_STANDARD.decode(value).or(Err(NOT_ETCD))?).into_owned()))
}

struct Connection {
    address: String,
    sender: SendRequest<String>,
    _task: AbortOnDropHandle<hyper::Result<()>>,
}

impl Connection {
    async fn open(network: &dyn Network, address: &str) -> io::Result<Self> {
        let (sender, task) =
            handshake(TokioIo::new(network.connect(address).await?)).await.map_err(io::Error::other)?;
        Ok(Self { address: address.to_owned(), sender, _task: AbortOnDropHandle::new(tokio::spawn(task)) })
    }

    async fn post(&mut self, path: &str, body: &Value, token: Option<String>) -> Result<Value, CallError> {
        let request = hyper::Request::post(format!("/v3/{path}")).header("host", &self.address);
        let request = token.into_iter().fold(request, |request, token| request.header("authorization", token));
        let request = request.body(body.to_string()).map_err(io::Error::other)?;
        self.sender.ready().await.map_err(io::Error::other)?;
        let (head, body) = self.sender.send_request(request).await.map_err(io::Error::other)?.into_parts();
        let body = Limited::new(body, REPLY_BYTES_MAX).collect().await.map_err(io::Error::other)?;
        let reply: Value = serde_json::from_slice(&body.to_bytes()).or(Err(NOT_ETCD))?;
        if head.status.is_success() && reply["header"].is_object() {
            return Ok(reply);
        }
        let words = reply["message"].as_str().ok_or(NOT_ETCD)?.to_owned();
        Err(match head.status.as_u16() {
            400 | 401 if words.contains("auth") || words.contains("user name") => {
                CallError::Login { words, variable: "ETCDCTL_USER" }
            }
            403 => CallError::Refused { words },
            _ => CallError::Failed { words },
        })
    }
}
