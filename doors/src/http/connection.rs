//! One HTTP connection, and what it may cost.
//!
//! **Promise.** A head has [`HEAD_BYTES_MAX`] at most. A head or a body that takes longer than [`TRANSFER_MAX`] ends
//! the connection. Every byte of an answer counts as the connection's memory until it is written, and the node closes
//! the connection when memory gets scarce.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::http::header::{AUTHORIZATION, CONTENT_LENGTH};
use axum::http::{Method, Request};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::FutureExt;
use http_body_util::BodyExt;
use hyper::body::{Body, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use quorate_node::access::Principal;
use quorate_rpc::net::Stream;
use quorate_server::Unread;
use tower_service::Service;

use super::login::Logins;
use super::problem::Problem;
use super::request::Asked;
use super::runtime::{Joining, SharedTimer};
use super::{kv, origin};

const HEAD_BYTES_MAX: usize = 64 << 10;

pub(super) const TRANSFER_MAX: Duration = Duration::from_secs(30);

/// A piece of an answer that is no larger is not counted: hyper keeps only a few.
const SMALL_BYTES: usize = 1 << 10;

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

/// Answers a request, or says why it is not looked at.
async fn answer(mut request: Request<Incoming>, routes: &Router, logins: &Logins) -> Result<Response, Problem> {
    origin::check(&request, logins.unknown.door.node.config())?;
    let caller = match logins.known(request.uri().path(), request.headers()) {
        Some(caller) => caller,
        None => Box::pin(logins.log_in(request.headers().get(AUTHORIZATION).cloned())).await?,
    };
    // Who has not logged in is the first to lose its place. So is a stream of events, once it has begun.
    let _busy = (caller.principal != Principal::Nobody).then(|| caller.visit.asks());
    if request.method() == Method::GET && names_key(request.uri().path()) {
        // The router would cost this, the cheapest request, a twentieth more.
        let mut response = kv::get(Asked::new(&mut request.into_parts().0, caller)).await.into_response();
        let length = response.body().size_hint().exact();
        response.headers_mut().extend(length.map(|length| (CONTENT_LENGTH, length.into())));
        return Ok(response);
    }
    request.extensions_mut().insert(caller);
    let Ok(response) = Box::pin(routes.clone().call(request)).await;
    Ok(response)
}

fn names_key(path: &str) -> bool {
    let place = path.strip_prefix("/v1/kv/").and_then(|place| place.split_once('/'));
    place.is_some_and(|(bucket, key)| !bucket.is_empty() && !key.is_empty())
}

pub(super) async fn serve(stream: Stream, routes: Router, logins: Logins) -> hyper::Result<()> {
    let (routes, logins) = (&routes, &logins);
    let service = service_fn(move |request: Request<Incoming>| {
        // It must not begin before hyper polls it. hyper may be stuck with the last answer, and it may take a lock.
        answer(request, routes, logins).map(|answer| {
            let mut response = answer.unwrap_or_else(Problem::into_response);
            let visit = Arc::clone(&logins.unknown.visit);
            origin::mark(response.headers_mut());
            let count = move |bytes: Bytes| match bytes.len() {
                ..=SMALL_BYTES => bytes,
                length => Bytes::from_owner(Counted { bytes, _held: visit.hold(length) }),
            };
            Ok::<_, Infallible>(response.map(|body| body.map_frame(move |frame| frame.map_data(&count))))
        })
    });
    let mut http = http1::Builder::new();
    http.timer(SharedTimer::default()).header_read_timeout(TRANSFER_MAX).max_buf_size(HEAD_BYTES_MAX);
    http.serve_connection(TokioIo::new(Joining(stream)), service).await
}
