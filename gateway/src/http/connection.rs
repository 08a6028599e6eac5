//! HTTP connection: its time-outs and memory limits.
//!
//! **Promise.** A head has [`HEAD_BYTES_MAX`] at most. A head or a body that takes longer than [`TRANSFER_MAX`] ends
//! the connection, and so does a pause of [`IDLE_MAX`] between requests. Every byte of an answer counts as the
//! connection's memory until it is written, and the node closes the connection when memory gets scarce.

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
use quorate_client::TraceParent;
use quorate_protocol::admission::users::Principal;
use quorate_rpc::net::Stream;
use quorate_server::{ConnectionSlot, Unread};
use tower_service::Service;

use super::kv::Reading;
use super::login::Logins;
use super::origin;
use super::problem::Problem;
use super::request::{ApiRequest, header};
use super::runtime::{Joining, SharedTimer};

const HEAD_BYTES_MAX: usize = 64 << 10;

pub(super) const TRANSFER_MAX: Duration = Duration::from_secs(30);

/// The longest pause between requests, which is longer than load balancers keep an idle connection. If the node closed
/// the connection first, a request on its way would fail.
const IDLE_MAX: Duration = Duration::from_mins(65);

/// Chunks up to this size do not count as memory: hyper keeps only a few.
const SMALL_BYTES: usize = 1 << 10;

/// A chunk of a response that the client has not read yet.
struct Counted {
    bytes: Bytes,
    _held: Unread,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Checks the origin and the login of a request, then routes it.
async fn route(mut request: Request<Incoming>, routes: &Router, logins: &Logins) -> Result<Response, Problem> {
    origin::check(&request, logins.anonymous.gateway.node.config())?;
    let caller = match logins.known(request.uri().path(), request.headers()) {
        Some(caller) => caller,
        None => Box::pin(logins.log_in(request.headers().get(AUTHORIZATION).cloned())).await?,
    };
    // The node first evicts connections that have no login, or only an open event stream.
    let _busy = (caller.principal != Principal::Nobody).then(|| caller.visit.asks());
    request.extensions_mut().insert(Arc::clone(&caller));
    // As the W3C asks, a malformed header is ignored.
    let parent = header(request.headers(), "traceparent").and_then(|it| it.to_str().ok()?.parse().ok());
    let run = |request| TraceParent::within(parent, routes.clone().call(request)).map(|Ok(response)| response);
    caller.gateway.deliveries.once(request, caller.principal.user_name(), run).await
}

/// Answers a request. The cheapest one, the read of a key by a caller who has logged in, goes around the router.
///
/// No work may begin before hyper polls the returned future. hyper may be stuck with the last answer, and the work may
/// take a lock.
fn answer(
    request: Request<Incoming>,
    routes: &Router,
    logins: &Logins,
) -> impl Future<Output = Result<Response, Problem>> {
    let path = request.uri().path();
    let is_traced = logins.anonymous.gateway.node.is_tracing() && header(request.headers(), "traceparent").is_some();
    let reader = (request.method() == Method::GET && !is_traced && names_key(path))
        .then(|| logins.known(path, request.headers()));
    let Some(caller) = reader.flatten() else { return Box::pin(route(request, routes, logins)).left_future() };
    let reading = origin::check(&request, caller.gateway.node.config())
        .and_then(|()| Reading::of(ApiRequest::new(&mut request.into_parts().0, caller)));
    let read = async move {
        let _busy = logins.anonymous.visit.asks();
        reading?.answer().await
    };
    read.right_future()
}

fn names_key(path: &str) -> bool {
    let rest = path.strip_prefix("/v1/kv/").and_then(|rest| rest.split_once('/'));
    rest.is_some_and(|(bucket, key)| !bucket.is_empty() && !key.is_empty())
}

/// Counts the chunks of a response as the connection's memory.
fn count(response: &mut Response, visit: &Arc<ConnectionSlot>) {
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
            count(&mut response, &logins.anonymous.visit);
            Ok::<_, Infallible>(response)
        })
    });
    let (http, stream) = with_limits(stream);
    http.serve_connection(stream, service).await
}

fn with_limits<S>(stream: S) -> (http1::Builder, TokioIo<Joining<S>>) {
    let (mut http, timer) = (http1::Builder::new(), SharedTimer::default());
    http.timer(timer.clone()).header_read_timeout(IDLE_MAX).max_buf_size(HEAD_BYTES_MAX);
    // One read can overfill the buffer, so its size does not limit a head exactly.
    http.max_header_size(HEAD_BYTES_MAX);
    (http, TokioIo::new(Joining(stream, timer)))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncWriteExt, duplex};
    use tokio::time::{Instant, timeout};

    use super::*;

    /// Sends the pieces with a pause behind each. Returns after how many seconds the connection is closed.
    async fn closed_after_s(pieces: &[&str], pause_s: u64) -> u64 {
        let ((mut caller, stream), begun) = (duplex(HEAD_BYTES_MAX), Instant::now());
        let (http, stream) = with_limits(stream);
        let service = service_fn(|_| async { Ok::<_, Infallible>(Response::new(Body::empty())) });
        let mut serving = tokio::spawn(http.serve_connection(stream, service));
        for piece in pieces {
            caller.write_all(piece.as_bytes()).await.expect("it is open");
            timeout(Duration::from_secs(pause_s), &mut serving).await.expect_err("it stays open");
        }
        serving.await.expect("no panic").expect_err("it times out");
        begun.elapsed().as_secs()
    }

    /// hyper counts idle time as part of the next head, so idle connections were closed after 30 seconds.
    #[tokio::test(start_paused = true)]
    async fn an_idle_connection_outlasts_a_load_balancer_and_a_slow_head_does_not() {
        let whole = "GET / HTTP/1.1\r\n\r\n";
        assert_eq!(closed_after_s(&[whole, whole], 600).await, 600 + IDLE_MAX.as_secs());
        assert_eq!(closed_after_s(&["G", "E", "T"], 9).await, TRANSFER_MAX.as_secs());
        assert_eq!(closed_after_s(&[whole, "G", "E"], 9).await, 9 + TRANSFER_MAX.as_secs());
    }
}
