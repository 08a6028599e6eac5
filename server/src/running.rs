//! A node that runs, as the rest of its process sees it. The doors are built on this.

use std::fmt;
use std::io::Write;
use std::sync::Arc;

use futures::future::BoxFuture;
use quorate_config::Config;
use quorate_node::layout::Layout;
use quorate_protocol::BucketProperties;
use quorate_ring::NodeId;
use quorate_rpc::kv::{KeyValueRequest, KeyValueResponse, Local, Topology};
use quorate_rpc::tarpc::ServerError;
use quorate_rpc::transport;
use tokio::net::{TcpListener, TcpStream};

use crate::accept::{ACCEPT_PAUSE, take_permit};
use crate::connections::{Guest, Visit};
use crate::node::Node;
use crate::server::{ServeError, stop};
use crate::service::KvService;

/// A node that was started. Clones are the same node.
#[derive(Clone)]
pub struct Running(KvService);

impl Running {
    pub(crate) fn new(node: Arc<Node>) -> Self {
        Self(KvService { node, is_operators: false })
    }

    /// What it was started with.
    pub fn config(&self) -> &Config {
        &self.0.node.config
    }

    /// Members, buckets and the homes of keys, as far as it has heard.
    pub fn layout(&self) -> Arc<Layout> {
        self.0.node.placement.layout()
    }

    /// Whether a member answers it. It answers itself.
    pub fn reaches(&self, member: NodeId) -> bool {
        member == self.id() || self.0.node.peers.peer(member).is_some_and(|peer| peer.is_up())
    }

    /// The time from which a time to live counts, in milliseconds since 1970.
    pub fn now_ms(&self) -> u64 {
        self.0.node.clock.latest_ms()
    }

    /// Whether it was started with `--enable-faults`.
    pub fn faults_enabled(&self) -> bool {
        self.0.node.faults_enabled
    }

    /// Why it should get no requests at present, in words, if so.
    pub fn why_not_ready(&self) -> Option<String> {
        self.0.node.why_not_ready()
    }

    /// Serves each caller in a task of its own, until the node stops. Callers are clients like any other: they share
    /// the places and the memory of [`Visit`]s, and lose them by the same rules. One that finds no place is told
    /// `when_full`.
    pub async fn accept<F>(
        self,
        listener: TcpListener,
        when_full: &'static str,
        serve: impl Fn(TcpStream, Arc<Visit>) -> F,
    ) where
        F: Future + Send + 'static,
    {
        let node = &self.0.node;
        while let Some(accepted) = node.stopping.run_until_cancelled(listener.accept()).await {
            let Ok((stream, caller)) =
                accepted.inspect_err(|error| tracing::warn!(%error, "connection could not be accepted"))
            else {
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let mut place = node.connections.enter(Guest::Newcomer, caller).await;
            if take_permit(node, Guest::Client, &mut place).is_err() {
                let _it_may_have_left = stream.into_std().and_then(|mut stream| stream.write(when_full.as_bytes()));
                continue;
            }
            let _its_first_read_tells = transport::prepare(&stream);
            let (serving, stopping) = (serve(stream, Arc::clone(place.visit())), node.stopping.child_token());
            tokio::spawn(async move {
                tokio::select! {
                    biased;
                    () = place.visit().told_to_leave() => {}
                    _ = serving => {}
                    () = stopping.cancelled() => {}
                }
            });
        }
    }

    /// Finishes the requests in flight, and closes the store.
    ///
    /// # Errors
    /// The store could not be closed; the next start recovers it.
    pub async fn stop(self) -> Result<(), ServeError> {
        stop(&self.0.node).await
    }
}

impl Local for Running {
    fn id(&self) -> NodeId {
        self.0.node.me()
    }

    fn tick(&self) -> u64 {
        self.0.node.clock.tick().0
    }

    fn topology(&self) -> Topology {
        self.0.node.placement.wire()
    }

    fn is_current(&self, bucket: &BucketProperties) -> bool {
        self.0.node.placement.bucket(bucket.id).is_some_and(|current| *current == *bucket)
    }

    fn call(&self, request: KeyValueRequest) -> BoxFuture<'_, Result<KeyValueResponse, ServerError>> {
        self.0.begin(request)
    }
}

impl fmt::Debug for Running {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Running").field(&self.id()).finish()
    }
}
