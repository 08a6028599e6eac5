//! A client of Valkey or Redis in any mode.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_rpc::net::Network;

use super::Topology;
use super::resp::{Connection, NOT_RESP, Value};
use crate::compare::store::request::Endpoint;
use crate::compare::store::session::{Call, Op, Reply, Route};
use crate::compare::store::{CallError, node_at};

/// The time for which a client trusts its Sentinel's answer before asking again. This stands in for a subscription.
const PRIMARY_KNOWN_FOR: Duration = Duration::from_millis(500);
/// The Lua script for compare-and-set. The script returns the value that it found; the empty text stands for an absent
/// key.
const CAS: &str = "local found = redis.call('GET', KEYS[1]) \
    if (found or '') == ARGV[1] then redis.call('SET', KEYS[1], ARGV[2]) end return found";

pub(in crate::compare::store) struct Client {
    topology: Arc<Topology>,
    network: Arc<dyn Network>,
    /// The idle connections, by address. A connection in use is taken out, so that no late reply answers the next
    /// command.
    idle: BTreeMap<String, Connection>,
    primary: Option<(Endpoint, Instant)>,
}

impl Client {
    pub(in crate::compare::store) fn new(topology: Arc<Topology>, network: Arc<dyn Network>) -> Self {
        Self { topology, network, idle: BTreeMap::new(), primary: None }
    }

    pub(in crate::compare::store) async fn call(
        &mut self,
        call: Call<'_>,
        is_sent: &mut bool,
    ) -> Result<Reply, CallError> {
        let reads_nearby = call.op == Op::Read && call.route == Route::Mode && matches!(call.mode, "replica" | "wait");
        let server = match reads_nearby || call.route == Route::Local {
            true => self.topology.servers[call.node].clone(),
            false => self.primary(call.node).await?,
        };
        let mut connection = self.take(&server).await?;
        *is_sent = true;
        let reply = match call.op {
            Op::Read => Reply::Ok(connection.ask(&["GET", call.key]).await?.text().map(str::to_owned)),
            Op::Write { value } => connection.ask(&["SET", call.key, value]).await.map(|_| Reply::Ok(None))?,
            Op::Cas { expect, value } => {
                let found = connection.ask(&["EVAL", CAS, "1", call.key, expect.unwrap_or_default(), value]).await?;
                if found.text() == expect { Reply::Ok(None) } else { Reply::Conflict(found.text().map(str::to_owned)) }
            }
        };
        let replicas = match call.mode {
            "wait" => self.topology.servers.len() - 1,
            "sentinel-wait" => self.topology.servers.len() / 2,
            _ => 0,
        };
        if replicas > 0 && call.op != Op::Read && call.route != Route::Local && reply == Reply::Ok(None) {
            wait(&mut connection, replicas, call.timeout_ms).await?;
        }
        self.idle.insert(server.address, connection);
        Ok(reply)
    }

    /// Fails unless all Sentinels name the same primary, and could replace that primary.
    pub(in crate::compare::store) async fn check_sentinels(&mut self) -> Result<(), CallError> {
        let (topology, mut first) = (Arc::clone(&self.topology), None);
        for (at, sentinel) in topology.sentinels.iter().enumerate() {
            if !topology.behind.is_empty() {
                // Before Redis 7 this is refused, and failover is only slower.
                let _ = self.ask(sentinel, &Vec::from_iter(super::launch::SHORT_TIMERS.split(' '))).await;
            }
            self.ask(sentinel, &["SENTINEL", "CKQUORUM", &topology.service]).await?;
            let named = self.named_by(sentinel).await?.address;
            let replicas = self.ask(sentinel, &["SENTINEL", "REPLICAS", &topology.service]).await?;
            let linked = replicas.items().iter().filter(|it| it.field("master-link-status") == Some("ok"));
            if *first.get_or_insert(named.clone()) != named || linked.count() + 1 < topology.servers.len() {
                return Err(CallError::Behind { node: node_at(at) });
            }
        }
        Ok(())
    }

    async fn primary(&mut self, node: usize) -> Result<Endpoint, CallError> {
        let topology = Arc::clone(&self.topology);
        match &self.primary {
            _ if topology.sentinels.is_empty() => Ok(topology.servers[topology.primary].clone()),
            Some((known, since)) if since.elapsed() < PRIMARY_KNOWN_FOR => Ok(known.clone()),
            _ => {
                let named = self.named_by(&topology.sentinels[node % topology.sentinels.len()]).await?;
                self.primary = Some((named.clone(), Instant::now()));
                Ok(named)
            }
        }
    }

    async fn named_by(&mut self, sentinel: &Endpoint) -> Result<Endpoint, CallError> {
        let topology = Arc::clone(&self.topology);
        let reply = self.ask(sentinel, &["SENTINEL", "GET-MASTER-ADDR-BY-NAME", &topology.service]).await?;
        let [Value::Text(host), Value::Text(port)] = reply.items() else { return Err(NOT_RESP) };
        let address = format!("{host}:{port}");
        Ok(topology.behind.get(&address).cloned().unwrap_or(Endpoint { address, ..topology.servers[0].clone() }))
    }

    async fn ask(&mut self, endpoint: &Endpoint, words: &[&str]) -> Result<Value, CallError> {
        let mut connection = self.take(endpoint).await?;
        let reply = connection.ask(words).await?;
        self.idle.insert(endpoint.address.clone(), connection);
        Ok(reply)
    }

    async fn take(&mut self, endpoint: &Endpoint) -> Result<Connection, CallError> {
        match self.idle.remove(&endpoint.address) {
            Some(connection) => Ok(connection),
            None => Connection::open(&*self.network, endpoint).await,
        }
    }
}

/// Waits until `replicas` replicas have the last write. The primary already has the write, so no failure here is a
/// refusal.
async fn wait(connection: &mut Connection, replicas: usize, timeout_ms: u64) -> Result<(), CallError> {
    let words = match connection.ask(&["WAIT", &replicas.to_string(), &timeout_ms.to_string()]).await {
        Ok(count) if count.text().and_then(|count| count.parse().ok()) >= Some(replicas) => return Ok(()),
        Ok(_) => format!("fewer than {replicas} replicas acknowledged"),
        Err(error) => error.to_string(),
    };
    Err(CallError::Failed { words })
}
