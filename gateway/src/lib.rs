//! Gateways: the Redis protocol and HTTP, for programs in any language. The web console uses the HTTP gateway.
//!
//! **Promise.** A gateway only translates. It sends its requests through the Rust client, so a level means the same
//! through every gateway.
//!
//! ```text
//!   Redis client --> redis/ --+
//!                             +--> quorate_client::Client --(no socket)--> this node's coordinator
//!   curl, console -> http/ ---+
//! ```
//!
//! A request runs at its own level, else at its connection's, else at its listener's, else at its bucket's. A gateway's
//! connections share the connection and memory limits of the node's other clients
//! ([`quorate_server::LocalNode::accept`]). They are encrypted if the other clients' connections are, and the same
//! users log in.

pub mod activity;
mod cached;
mod clients;
mod console;
mod direct;
mod failure;
mod harness;
mod http;
mod idempotency;
pub mod import;
mod pace;
pub mod paging;
mod redis;
mod region_links;
mod safety;
mod sample;
mod session_token;
pub mod staleness;

use std::time::Duration;

use futures::future::join_all;
use quorate_client::Level;
use quorate_config::{Config, Listener};
use quorate_rpc::kv::Doors;
use quorate_rpc::net::{self, Network};
use quorate_server::{Running, ServeError};

pub use harness::{Bug, Harness, Threads};
pub use http::{compact, read_any_request};
pub use redis::{CallError, Said, call, glob_matches, is_collection_command, run_any_commands};
pub use region_links::{RegionLink, region_links};
pub use safety::SafetyFields;

/// Pause after a connection could not be accepted, as when descriptors have run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The listeners of all gateways. They bind before the node starts, so an address in use changes nothing on disk.
pub struct Listeners {
    redis: Vec<Bound>,
    http: Vec<Bound>,
}

struct Bound {
    socket: Box<dyn net::Listener>,
    level: Option<Level>,
    /// The address that the node advertises for this listener.
    address: String,
}

impl Listeners {
    /// Listens where the configuration says.
    ///
    /// # Errors
    /// [`ServeError::Listen`] if an address cannot be bound.
    pub async fn bind(config: &Config, network: &dyn Network) -> Result<Self, ServeError> {
        Ok(Self {
            redis: bind(config, network, &config.redis.listeners).await?,
            http: bind(config, network, &config.http.listeners).await?,
        })
    }

    /// The addresses that the node reports for its gateways.
    pub fn addresses(&self) -> Doors {
        Doors {
            redis: self.redis.iter().map(|bound| (bound.level, bound.address.clone())).collect(),
            http: self.http.first().map(|bound| bound.address.clone()),
        }
    }

    /// Closes every new connection, until the future is dropped. Clients of a waiting node can then try another.
    pub async fn turn_away(&self) {
        let refusing = self.redis.iter().chain(&self.http).map(|bound| async {
            loop {
                if bound.socket.accept().await.is_err() {
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        });
        join_all(refusing).await;
    }

    /// Serves in the background until the node stops. A node without listeners still runs the commands of
    /// `quorate call`.
    pub fn serve(self, node: &Running, harness: Harness) {
        let node = &node.local_node();
        for (door, all) in [("redis", &self.redis), ("http", &self.http)] {
            for Bound { address, level, .. } in all {
                tracing::info!(door, %address, at = level.map(tracing::field::display), "gateway is listening");
            }
        }
        http::serve(node, redis::serve(node, self.redis, harness), self.http);
    }
}

async fn bind(config: &Config, network: &dyn Network, listeners: &[Listener]) -> Result<Vec<Bound>, ServeError> {
    let mut bound = Vec::new();
    for Listener { address, level } in listeners {
        let failed = |source| ServeError::Listen { address: address.clone(), source };
        let socket = network.listen(&address.to_string()).await.map_err(failed)?;
        let local = socket.local_addr().map_err(failed)?;
        let own = config.cluster.node(config.node.id).filter(|_| local.ip().is_unspecified());
        let named = own.map_or(address, |own| &own.address).to_string();
        let (host, _) = named.rsplit_once(':').expect("an address has a port");
        bound.push(Bound { socket, level: *level, address: format!("{host}:{}", local.port()) });
    }
    Ok(bound)
}
