//! Metrics and health over HTTP, for scrapers and orchestrators.
//!
//! - `/metrics`: `OpenMetrics` text, for Prometheus;
//! - `/healthz`: the process runs;
//! - `/readyz`: the node takes requests: its peers know it by its data directory and
//!   [use it](quorate_node::membership::readiness), its store takes writes and it is not stopping. Its query can ask
//!   for more: `connected`, `level` and `bucket`.
//!
//! A connection stays open until another needs its slot: see [`crate::admission::connections`].

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::Router;
use axum::extract::{RawQuery, State};
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse;
use axum::routing::get;
use futures::FutureExt;
use futures::future::{BoxFuture, Fuse};
use quorate_node::admission::connections::CallerKind;
use quorate_protocol::BucketName;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use crate::admission::connections::Permit;
use crate::net::accept::ACCEPT_PAUSE;
use crate::node::Server;

/// The media type of the metrics. Under `text/plain`, scrapers would miss the type and the help of every counter.
pub const METRICS_MEDIA_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Serves until the node stops.
pub(crate) async fn run(server: Arc<Server>, listener: TcpListener) {
    let stopping = server.stopping.clone();
    let listener = Scrapers { server: Some(Arc::clone(&server)), listener };
    let routes = Router::new()
        .route("/metrics", get(metrics))
        .route("/healthz", get(|| async { "ok\n" }))
        .route("/readyz", get(ready))
        .with_state(server);
    serve(listener, routes, stopping.cancelled_owned().boxed()).await;
}

/// Serves `routes` in the background `until` that future ends, for a process that is not a node, or not yet.
pub fn spawn_http(listener: TcpListener, routes: Router, until: BoxFuture<'static, ()>) {
    tokio::spawn(serve(Scrapers { server: None, listener }, routes, until));
}

/// Serves `routes` on `listener`. This is the only call of `axum::serve`, because each type of listener compiles HTTP/1
/// and HTTP/2 again.
async fn serve(listener: Scrapers, routes: Router, until: BoxFuture<'static, ()>) {
    if let Err(error) = axum::serve(listener, routes).with_graceful_shutdown(until).await {
        tracing::error!(%error, "metrics are no longer served");
    }
}

/// Serves the two probes on a copy of `listener` while the node has no data directory. `/readyz` says what it is
/// `waiting` for. Ends when the sender is dropped.
pub(crate) fn run_while_waiting(listener: &TcpListener, waiting: watch::Receiver<String>) -> io::Result<()> {
    let listener = TcpListener::from_std(listener.as_fd().try_clone_to_owned()?.into())?;
    let mut ended = waiting.clone();
    let not_ready = move || {
        let why = format!("the data directory is empty: {}\n", *waiting.borrow());
        async move { (StatusCode::SERVICE_UNAVAILABLE, why) }
    };
    let routes = Router::new().route("/healthz", get(|| async { "ok\n" })).route("/readyz", get(not_ready));
    let has_ended = async move { drop(ended.wait_for(|_| false).await) };
    spawn_http(listener, routes, has_ended.boxed());
    Ok(())
}

async fn metrics(State(server): State<Arc<Server>>) -> impl IntoResponse {
    ([(CONTENT_TYPE, METRICS_MEDIA_TYPE)], server.inspect(true, Server::render_metrics).await)
}

async fn ready(State(server): State<Arc<Server>>, RawQuery(query): RawQuery) -> (StatusCode, String) {
    match why_not_ready(&server, &query.unwrap_or_default()) {
        Ok(Some(why)) => (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")),
        Ok(None) => (StatusCode::OK, "ready\n".to_owned()),
        Err(wrong) => (StatusCode::BAD_REQUEST, format!("{wrong}\n")),
    }
}

fn why_not_ready(server: &Server, query: &str) -> Result<Option<String>, Box<dyn std::error::Error>> {
    let asked = |name: &str| query.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='));
    let level = asked("level").map(|level| level.replace("%40", "@").parse()).transpose()?;
    let mut why = server.why_not_ready(level);
    if asked("connected").map_or(Ok(false), str::parse)? && server.node.is_in_minority() {
        why.get_or_insert_with(|| "this node reaches fewer than half of the members".to_owned());
    }
    let Some(level) = level else { return Ok(why) };
    let (layout, name) = (server.node.layout(), asked("bucket").unwrap_or(BucketName::DEFAULT));
    let bucket = layout.buckets().values().find(|it| it.name.as_str() == name).ok_or("there is no such bucket")?;
    Ok(why.or(server.why_not_at(bucket, level)?))
}

/// A listener that gives each connection a slot of the node, if there is one.
struct Scrapers {
    server: Option<Arc<Server>>,
    listener: TcpListener,
}

impl axum::serve::Listener for Scrapers {
    type Io = Scraper;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Scraper, SocketAddr) {
        loop {
            match self.listener.accept().await {
                Ok((stream, caller)) => {
                    let Some(server) = &self.server else {
                        return (Scraper { stream, evicted: Fuse::terminated(), _permit: None }, caller);
                    };
                    let permit = server.connections.enter(CallerKind::Scraper, caller).await;
                    let slot = Arc::clone(permit.slot());
                    let evicted = async move { slot.evicted().await }.boxed().fuse();
                    return (Scraper { stream, evicted, _permit: Some(permit) }, caller);
                }
                Err(error) => {
                    tracing::warn!(%error, "connection for metrics could not be accepted");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

/// A scraper's connection, which breaks when it is evicted.
struct Scraper {
    stream: TcpStream,
    evicted: Fuse<BoxFuture<'static, ()>>,
    _permit: Option<Permit>,
}

impl Scraper {
    /// The stream, unless the connection was evicted.
    fn stream(&mut self, cx: &mut Context<'_>) -> io::Result<Pin<&mut TcpStream>> {
        match self.evicted.poll_unpin(cx) {
            Poll::Ready(()) => Err(io::ErrorKind::ConnectionAborted.into()),
            Poll::Pending => Ok(Pin::new(&mut self.stream)),
        }
    }
}

impl AsyncRead for Scraper {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.stream(cx)?.poll_read(cx, buffer)
    }
}

impl AsyncWrite for Scraper {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.stream(cx)?.poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream(cx)?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
