//! The metrics endpoint of a command that runs as a service.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;
use axum::http::header::CONTENT_TYPE;
use axum::routing::get;
use prometheus_client::encoding::text::encode;
use prometheus_client::registry::Registry;
use quorate_server::{METRICS_MEDIA_TYPE, spawn_http};
use tokio::net::TcpListener;

use crate::error::CliError;

#[derive(Debug, thiserror::Error)]
#[error("cannot serve metrics at {address}: {error}")]
struct ListenError {
    address: SocketAddr,
    error: io::Error,
}

/// Serves `/metrics` until the process ends, and says where.
pub(crate) async fn serve(registry: Registry, address: SocketAddr) -> Result<(), CliError> {
    let refused = |error| CliError::usage(ListenError { address, error });
    let listener = TcpListener::bind(address).await.map_err(refused)?;
    let address = listener.local_addr().map_err(refused)?;
    let registry = Arc::new(registry);
    let render = move || {
        let mut text = String::new();
        encode(&mut text, &registry).expect("a string takes any text");
        std::future::ready(([(CONTENT_TYPE, METRICS_MEDIA_TYPE)], text))
    };
    spawn_http(listener, Router::new().route("/metrics", get(render)), Box::pin(std::future::pending()));
    super::note(format_args!("metrics: http://{address}/metrics"));
    Ok(())
}
