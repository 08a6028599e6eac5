//! Valkey and Redis: one primary with asynchronous replicas, and optionally Sentinels that replace the primary.
//!
//! Neither promises linearizability, with or without `WAIT`, and a failover may lose acknowledged writes. Only a
//! primary that syncs each write and is never replaced is held to durability. That is known only of one started here.

mod client;
mod launch;
mod resp;

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_rpc::net::Tcp;

pub(super) use client::Client;
pub(super) use launch::launch;

use super::request::{Endpoint, Login};
use super::session::patiently;
use super::{Driver, InvalidStore, Mode, Promise, Store, StoreError, local};
use resp::{Connection, Value};

/// Where the servers and Sentinels are.
#[derive(Debug, Default)]
pub(super) struct Topology {
    servers: Vec<Endpoint>,
    /// The primary's position, if there are no Sentinels to ask.
    primary: usize,
    sentinels: Vec<Endpoint>,
    /// The Sentinels' name for the primary.
    service: String,
    /// The server behind each proxy's address. Empty unless the store was started here.
    behind: BTreeMap<String, Endpoint>,
}

pub(super) async fn find(name: &str, endpoints: &[Endpoint], nodes: usize) -> Result<Store, StoreError> {
    let is_own = endpoints.is_empty();
    let (topology, version) = match is_own {
        true => (Topology::default(), local::version(name, &format!("{name}-server")).await?),
        false => survey(endpoints).await?,
    };
    let nodes = if is_own { nodes } else { topology.servers.len() };
    let is_fixed = topology.sentinels.is_empty();
    let fails_over = !is_fixed || (is_own && nodes >= 3);
    let promise = if is_own { Promise::Durable } else { Promise::WrittenValues };
    let modes = [
        ("primary", promise, is_fixed),
        ("replica", promise, nodes > 1),
        ("wait", promise, nodes > 1),
        ("sentinel", Promise::WrittenValues, fails_over),
        ("sentinel-wait", Promise::WrittenValues, fails_over && nodes > 1),
    ];
    let possible = modes.into_iter().filter(|(.., is_possible)| *is_possible);
    let modes = possible.map(|(name, promise, _)| Mode { name: name.to_owned(), promise }).collect();
    let running = (!is_own).then(|| topology.servers.iter().map(|server| server.address.clone()).collect());
    Ok(Store { name: name.to_owned(), version, modes, nodes, running, driver: Driver::Valkey(Arc::new(topology)) })
}

/// Asks each endpoint for its role, and returns the topology. Also returns a server version.
async fn survey(endpoints: &[Endpoint]) -> Result<(Topology, Option<String>), StoreError> {
    let password = ["VALKEYCLI_AUTH", "REDISCLI_AUTH"].into_iter().find_map(|name| std::env::var(name).ok());
    let usual = endpoints[0].login.clone().or(password.map(|password| Login { user: String::new(), password }));
    let (mut topology, mut version, mut primaries) = (Topology::default(), None, 0);
    for Endpoint { address, login, path } in endpoints.iter().cloned() {
        let plain = Endpoint { address, login: login.or(usual.clone()), path: String::new() };
        // Unlike ROLE and INFO, every user may say HELLO.
        let hello = ask(&plain, &["HELLO", "2"]).await?;
        version = hello.field("version").map(str::to_owned);
        match hello.field("mode") {
            Some("cluster") => return Err(InvalidStore::Sharded { address: plain.address }.into()),
            Some("sentinel") => {
                topology.sentinels.push(plain);
                if !path.is_empty() {
                    topology.service = path;
                }
            }
            _ => {
                if hello.field("role") == Some("master") {
                    (topology.primary, primaries) = (topology.servers.len(), primaries + 1);
                }
                let path = topology.servers.first().map_or(path, |first| first.path.clone());
                topology.servers.push(Endpoint { path, ..plain });
            }
        }
    }
    match topology.sentinels.first().cloned() {
        Some(sentinel) => discover(&mut topology, &sentinel).await?,
        None if primaries == 1 => {}
        None => return Err(InvalidStore::Primaries { primaries }.into()),
    }
    Ok((topology, version))
}

/// Asks a Sentinel for the primary's name, and for the servers unless the user has named them.
async fn discover(topology: &mut Topology, sentinel: &Endpoint) -> Result<(), StoreError> {
    let watched = ask(sentinel, &["SENTINEL", "MASTERS"]).await?;
    let name = |primary: &Value| primary.field("name").unwrap_or_default().to_owned();
    let meant = watched.items().iter().filter(|it| topology.service.is_empty() || name(it) == topology.service);
    let [primary] = Vec::from_iter(meant)[..] else {
        return Err(InvalidStore::Service { known: watched.items().iter().map(name).collect() }.into());
    };
    topology.service = name(primary);
    if topology.servers.is_empty() {
        let replicas = ask(sentinel, &["SENTINEL", "REPLICAS", &topology.service]).await?;
        let up = replicas.items().iter().filter(|it| it.field("flags").is_some_and(|flags| !flags.contains("down")));
        let address = |server: &Value| Some(format!("{}:{}", server.field("ip")?, server.field("port")?));
        let addresses = std::iter::once(primary).chain(up).filter_map(address);
        topology.servers = addresses.map(|address| Endpoint { address, ..sentinel.clone() }).collect();
    }
    Ok(())
}

async fn ask(endpoint: &Endpoint, words: &[&str]) -> Result<Value, StoreError> {
    let reply = patiently(async { Connection::open(&Tcp, endpoint).await?.ask(words).await }).await;
    reply.map_err(|source| StoreError::Connect { address: endpoint.address.clone(), source })
}
