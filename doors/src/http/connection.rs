//! One HTTP connection, and what it may cost.
//!
//! **Promise.** A head has [`HEAD_BYTES_MAX`] at most. A head or a body that takes longer than [`TRANSFER_MAX`] ends
//! the connection. Every byte of an answer counts as the connection's memory until it is written, and the node closes
//! the connection when memory gets scarce.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::http::Request;
use axum::response::IntoResponse;
use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use quorate_client::Level;
use quorate_server::{Unread, Visit};
use tokio::net::TcpStream;
use tower_service::Service;

use super::{Door, origin};

const HEAD_BYTES_MAX: usize = 64 << 10;

pub(super) const TRANSFER_MAX: Duration = Duration::from_secs(30);

/// A piece of an answer that is no larger is not counted: hyper keeps only a few.
const SMALL_BYTES: usize = 1 << 10;

/// What every request of a connection has.
pub(super) struct Caller {
    pub(super) door: Arc<Door>,
    /// The listener's level.
    pub(super) level: Option<Level>,
    pub(super) visit: Arc<Visit>,
}

/// A piece of an answer that waits for its reader.
struct Counted {
    bytes: Bytes,
    _held: Unread,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

pub(super) async fn serve(stream: TcpStream, routes: Router, caller: Caller) -> hyper::Result<()> {
    let caller = Arc::new(caller);
    let service = service_fn(move |mut request: Request<Incoming>| {
        let (visit, busy) = (Arc::clone(&caller.visit), caller.visit.asks());
        request.extensions_mut().insert(Arc::clone(&caller));
        let routed = origin::check(&request, caller.door.node.config()).map(|()| routes.clone().call(request));
        async move {
            let mut response = match routed {
                Ok(routed) => routed.await?,
                Err(problem) => problem.into_response(),
            };
            // A stream of events counts as idle: it is closed when others need a connection.
            drop(busy);
            origin::mark(response.headers_mut());
            let count = move |bytes: Bytes| match bytes.len() {
                ..=SMALL_BYTES => bytes,
                length => Bytes::from_owner(Counted { bytes, _held: visit.hold(length) }),
            };
            Ok::<_, Infallible>(response.map(|body| body.map_frame(move |frame| frame.map_data(&count))))
        }
    });
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(TRANSFER_MAX).max_buf_size(HEAD_BYTES_MAX);
    http.serve_connection(TokioIo::new(stream), service).await
}
