//! HTTP gateway: `/openapi.json` describes its API, and is made from the attributes of its handlers.
//!
//! ```text
//!   connection: limits, memory --> origin: no other web site --> login --> kv, many, watch        keys and values
//!                                                                          cluster, ring, faults  for the console
//!   delivery: a request that arrives twice runs once
//!   request: reads paths, queries and headers        json, problem: what answers look like
//! ```

mod activity;
mod buckets;
mod change;
mod client_id;
mod cluster;
mod command;
mod condition;
mod connection;
mod delivery;
mod entries;
mod faults;
mod feed;
mod json;
mod kv;
mod load;
mod login;
mod many;
mod origin;
mod problem;
mod publish;
mod request;
mod ring;
mod runtime;
mod settle;
mod transaction;
mod watch;
mod workload;

use std::sync::{Arc, LazyLock};

use axum::Router;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::routing::{get, post, put};
use quorate_client::Client;
use quorate_rpc::kv::Local;
use quorate_server::{GatewayConnection, LocalNode};
use tokio::sync::{Mutex, Semaphore};
use utoipa::OpenApi;

use crate::cached::Cached;
use crate::clients::Clients;
use crate::pace::Pace;
use crate::{Bound, console};
use problem::{Everywhere, Problem};

pub use json::compact;
pub(crate) use json::text_or_base64;
pub use request::read_any_request;

const WHEN_FULL: &str =
    "HTTP/1.1 503 Service Unavailable\r\nretry-after: 1\r\ncontent-length: 0\r\nconnection: close\r\n\r\n";

const WHEN_PLAIN: &str = "HTTP/1.1 400 Bad Request\r\nconnection: close\r\n\r\nthis node speaks TLS only: use https\n";

/// The state that all HTTP connections of a node share.
struct Gateway {
    node: LocalNode,
    /// A client with the rights of the node itself, for questions about the cluster.
    client: Client,
    clients: Arc<Clients>,
    /// Runs the Redis commands of `/v1/command`.
    engine: Arc<crate::redis::Gateway>,
    pace: Arc<Pace>,
    deliveries: delivery::Deliveries,
    cluster: Cached<cluster::Cluster>,
    repair: Cached<ring::Repair>,
    /// Allows one change of faults at a time.
    faults_lock: Mutex<()>,
    /// Limits the workloads of the console.
    workloads: Arc<Semaphore>,
}

#[derive(OpenApi)]
#[openapi(
    info(
        title = "Quorate",
        description = "A replicated key-value store with a consistency level on every request. Any node answers for \
                       any key. Status 503 means that nothing was applied, 504 that the outcome is unknown. \
                       A cluster with TLS wants HTTP Basic, a bearer token or a client certificate."
    ),
    paths(
        kv::get, kv::put, kv::delete, many::scan, many::batch, transaction::commit, command::run, entries::entries,
        command::preview, change::change, change::read_log, settle::settle, transaction::receipt, activity::activity,
        client_id::new_client, watch::watch, ring::replicas, cluster::cluster,
        cluster::events, ring::ring, ring::repair, faults::list, faults::set, faults::heal, faults::pause,
        feed::get, feed::post, publish::publish, workload::run, cluster::metrics, cluster::healthz, cluster::readyz,
        buckets::create, buckets::enable_feed,
    ),
    components(schemas(Problem, workload::Probe)),
    modifiers(&Everywhere),
)]
struct Api;

/// Serves in the background until the node stops.
pub(crate) fn serve(node: &LocalNode, engine: Arc<crate::redis::Gateway>, listeners: Vec<Bound>) {
    let clients = Arc::clone(&engine.clients_with_hidden);
    let gateway = Arc::new(Gateway {
        node: node.clone(),
        client: clients.of(&node.principal()),
        clients,
        engine,
        pace: Arc::default(),
        deliveries: delivery::Deliveries::new(node.id()),
        cluster: Cached::default(),
        repair: Cached::default(),
        faults_lock: Mutex::default(),
        workloads: Arc::new(Semaphore::new(workload::WORKLOADS_MAX)),
    });
    for Bound { socket, level, .. } in listeners {
        let (gateway, routes) = (Arc::clone(&gateway), routes());
        let serve = move |GatewayConnection { stream, visit, shown }| {
            let logins = login::Logins::new(&gateway, level, visit, shown);
            Arc::clone(&gateway.pace).run(connection::serve(stream, routes.clone(), logins))
        };
        tokio::spawn(node.clone().accept(socket, [WHEN_FULL, WHEN_PLAIN], serve));
    }
}

fn routes() -> Router {
    static DESCRIPTION: LazyLock<String> = LazyLock::new(|| Api::openapi().to_pretty_json().expect("it is JSON"));
    console::routes()
        .route("/v1/kv/{bucket}/{*key}", get(kv::get).put(kv::put).delete(kv::delete))
        .route("/v1/kv/{bucket}", get(many::scan))
        .route("/v1/batch", post(many::batch))
        .route("/v1/transaction", post(transaction::commit))
        .route("/v1/command", post(command::run))
        .route("/v1/entries/{bucket}/{*key}", get(entries::entries))
        .route("/v1/preview", post(command::preview))
        .route("/v1/change", post(change::change))
        .route("/v1/log/{bucket}/{*key}", get(change::read_log))
        .route("/v1/receipt", get(transaction::receipt))
        .route("/v1/settle", post(settle::settle))
        .route("/v1/activity", get(activity::activity))
        .route("/v1/clients", post(client_id::new_client))
        .route("/v1/feed", get(feed::get).post(feed::post))
        .route("/v1/publish", post(publish::publish))
        .route("/v1/watch", get(watch::watch))
        .route("/v1/buckets/{bucket}", put(buckets::create))
        .route("/v1/buckets/{bucket}/feed", put(buckets::enable_feed))
        .route("/v1/replicas/{bucket}/{*key}", get(ring::replicas))
        .route("/v1/cluster", get(cluster::cluster))
        .route("/v1/cluster/events", get(cluster::events))
        .route("/v1/ring", get(ring::ring))
        .route("/v1/repair", get(ring::repair))
        .route("/v1/faults", get(faults::list).put(faults::set).delete(faults::heal))
        .route("/v1/faults/pause", post(faults::pause))
        .route("/v1/faults/workload", post(workload::run))
        .route("/metrics", get(cluster::metrics))
        .route("/healthz", get(cluster::healthz))
        .route("/readyz", get(cluster::readyz))
        .route("/openapi.json", get(async || ([(CONTENT_TYPE, "application/json")], DESCRIPTION.as_str())))
        .fallback(async || Problem::new(StatusCode::NOT_FOUND, "there is no such path; /openapi.json lists all"))
        .method_not_allowed_fallback(async || {
            Problem::new(StatusCode::METHOD_NOT_ALLOWED, "this path does not take this method")
        })
        // Prepares each route once, and not for each request.
        .with_state(())
}
