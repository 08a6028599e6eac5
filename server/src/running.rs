//! The handle of a running node, for whoever has started the node.

use std::fmt;
use std::sync::Arc;

use futures::future::BoxFuture;
use quorate_config::Config;
use quorate_rpc::net::Network;

use crate::clock::micros;
use crate::local_node::LocalNode;
use crate::node::Server;
use crate::server::{NEWCOMERS, ServeError, stop};
use crate::sizes::Sizes;

/// A node that was started. Clones are the same node.
#[derive(Clone)]
pub struct Running(Arc<Server>);

impl Running {
    pub(crate) fn new(server: Arc<Server>) -> Self {
        Self(server)
    }

    /// Returns the handle by which gateways call the node.
    #[must_use]
    pub fn local_node(&self) -> LocalNode {
        LocalNode::new(Arc::clone(&self.0))
    }

    /// Returns the configuration that the node was started with.
    pub fn config(&self) -> &Config {
        &self.0.config
    }

    /// Returns the network by which the node reaches other nodes.
    pub fn network(&self) -> &Arc<dyn Network> {
        &self.0.network
    }

    /// Whether [`Self::reconfigure`] changes this key of the configuration.
    pub fn can_change(key: &str) -> bool {
        key.starts_with("monitor.")
            || key.starts_with("trace.")
            || matches!(key, "node.requests_in_flight_max" | "node.connections_max" | "tls.trust_users_for")
    }

    /// Applies the settings of `config` that can change while the node runs, see `can_change`.
    pub fn reconfigure(&self, config: &Config) {
        let (server, wanted) = (&self.0, Sizes::of(config).clients);
        *server.reloaded.lock() = Some(config.render());
        server.node.env.monitor.configure(&config.monitor);
        server.node.env.tracer.configure(&config.trace, server);
        server.node.in_flight.set_limit(config.node.requests_in_flight_max);
        server.node.set_trust_period(micros(config.tls.trust_users_for));
        let clients = server.shares.room_for(wanted, server.config.cluster.nodes.len() + NEWCOMERS);
        if clients < wanted {
            tracing::warn!(clients, "node.connections_max needs more open files (ulimit -Hn, or LimitNOFILE=)");
        }
        server.connections.set_clients_max(clients);
    }

    /// Sets the metric that says whether the last reload was refused.
    pub fn note_reload(&self, is_refused: bool) {
        self.0.metrics.monitor.reload_refused.set(is_refused.into());
    }

    /// Finishes the requests in flight, and closes the store.
    ///
    /// # Errors
    /// The store could not be closed; the next start recovers it.
    pub fn stop(self) -> BoxFuture<'static, Result<(), ServeError>> {
        // Boxed, so that the caller's crate does not compile the node again.
        Box::pin(async move { stop(&self.0).await })
    }
}

impl fmt::Debug for Running {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Running").field(&self.0.node.me()).finish()
    }
}
