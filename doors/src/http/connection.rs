//! One HTTP connection, and what it may cost.
//!
//! **Promise.** A head has [`HEAD_BYTES_MAX`] at most. A head or a body that takes longer than [`TRANSFER_MAX`] ends
//! the connection. Every byte of an answer counts as the connection's memory until it is written, and the node closes
//! the connection when memory gets scarce.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, HttpBody};
use axum::http::header::{AUTHORIZATION, CONTENT_LENGTH};
use axum::http::{Method, Request};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::FutureExt;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use quorate_node::access::Principal;
use quorate_rpc::net::Stream;
use quorate_server::{Unread, Visit};
use tower_service::Service;

use super::kv::Reading;
use super::login::Logins;
use super::origin;
use super::problem::Problem;
use super::request::Asked;
use super::runtime::{Joining, SharedTimer};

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

/// Any request, on its way through the router.
async fn route(mut request: Request<Incoming>, routes: &Router, logins: &Logins) -> Result<Response, Problem> {
    origin::check(&request, logins.unknown.door.node.config())?;
    let caller = match logins.known(request.uri().path(), request.headers()) {
        Some(caller) => caller,
        None => Box::pin(logins.log_in(request.headers().get(AUTHORIZATION).cloned())).await?,
    };
    // Who has not logged in is the first to lose its place. So is a stream of events, once it has begun.
    let _busy = (caller.principal != Principal::Nobody).then(|| caller.visit.asks());
    request.extensions_mut().insert(caller);
    let Ok(response) = routes.clone().call(request).await;
    Ok(response)
}

/// Answers a request. The cheapest one, the read of a key by a caller who has logged in, goes around the router.
///
/// No work may begin before hyper polls it. hyper may be stuck with the last answer, and the work may take a lock.
fn answer(
    request: Request<Incoming>,
    routes: &Router,
    logins: &Logins,
) -> impl Future<Output = Result<Response, Problem>> {
    let path = request.uri().path();
    let reader = (request.method() == Method::GET && names_key(path)).then(|| logins.known(path, request.headers()));
    let Some(caller) = reader.flatten() else { return Box::pin(route(request, routes, logins)).left_future() };
    let reading = origin::check(&request, caller.door.node.config())
        .and_then(|()| Reading::of(Asked::new(&mut request.into_parts().0, caller)));
    let read = async move {
        let _busy = logins.unknown.visit.asks();
        reading?.answer().await
    };
    read.right_future()
}

fn names_key(path: &str) -> bool {
    let place = path.strip_prefix("/v1/kv/").and_then(|place| place.split_once('/'));
    place.is_some_and(|(bucket, key)| !bucket.is_empty() && !key.is_empty())
}

/// Lets the pieces of an answer count as the connection's memory.
fn count(response: &mut Response, visit: &Arc<Visit>) {
    match response.body().size_hint().exact() {
        Some(length) if length <= SMALL_BYTES as u64 => return,
        // The counting body does not know its length.
        Some(length) => drop(response.headers_mut().insert(CONTENT_LENGTH, length.into())),
        None => {}
    }
    let visit = Arc::clone(visit);
    let count = move |bytes: Bytes| match bytes.len() {
        ..=SMALL_BYTES => bytes,
        length => Bytes::from_owner(Counted { bytes, _held: visit.hold(length) }),
    };
    let body = response.body_mut();
    *body = Body::new(std::mem::take(body).map_frame(move |frame| frame.map_data(&count)));
}

pub(super) async fn serve(stream: Stream, routes: Router, logins: Logins) -> hyper::Result<()> {
    let (routes, logins) = (&routes, &logins);
    let service = service_fn(move |request| {
        answer(request, routes, logins).map(|answer| {
            let mut response = answer.unwrap_or_else(Problem::into_response);
            origin::mark(response.headers_mut());
            count(&mut response, &logins.unknown.visit);
            Ok::<_, Infallible>(response)
        })
    });
    let mut http = http1::Builder::new();
    http.timer(SharedTimer::default()).header_read_timeout(TRANSFER_MAX).max_buf_size(HEAD_BYTES_MAX);
    http.serve_connection(TokioIo::new(Joining(stream)), service).await
}
