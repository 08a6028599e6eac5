//! The shop on a throwaway cluster. The variable QUORATE names the binary `quorate`, unless that is on PATH.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::{Request, StatusCode};
use quorate_client::testing::Cluster;
use quorate_client::{Bucket, Inapplicable, TransactionError};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use shop::{Order, Product, REPORT_LOCK, Report, Shop, ShopError};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tower::ServiceExt;

/// Far more than anything takes, and less than the time after which a forgotten lock would expire.
const PATIENCE: Duration = Duration::from_secs(45);
const PAUSE: Duration = Duration::from_millis(20);

const PRODUCTS: [&str; 2] = ["cap", "poster"];
const STOCK: u32 = 100_000;

/// A server of the shop, with a client of its own.
async fn server(cluster: &Cluster) -> Shop {
    let client = cluster.client_builder().connect_timeout(PATIENCE).connect().await.expect("the nodes run");
    Shop::open(&client).await.expect("the bucket is created")
}

/// The shop's keys, to check them.
async fn keys(cluster: &Cluster) -> Bucket {
    let client = cluster.client_builder().connect_timeout(PATIENCE).deadline(PATIENCE).connect().await;
    client.expect("the nodes run").bucket("shop")
}

async fn all<T: serde::Serialize + DeserializeOwned + Send + 'static>(kv: &Bucket, prefix: &str) -> BTreeMap<u64, T> {
    let (mut found, mut entries) = (BTreeMap::new(), kv.clone().json().scan(|all| all.prefix(prefix)));
    while let Some((key, value)) = entries.next().await.transpose().expect("the scan succeeds") {
        found.insert(String::from_utf8_lossy(&key[prefix.len()..]).parse().expect("a number"), value);
    }
    found
}

/// Sends a request, such as `PUT /orders/7`, until the answer is not 503.
async fn send(app: &Router, line: &str, body: &Value) -> (StatusCode, Value) {
    let (method, path) = line.split_once(' ').expect("a method and a path");
    let sending = async {
        loop {
            let request = Request::builder().method(method).uri(path).header("content-type", "application/json");
            let request = request.body(Body::from(body.to_string())).expect("a valid request");
            let Ok(response) = app.clone().oneshot(request).await;
            let status = response.status();
            let body = to_bytes(response.into_body(), usize::MAX).await.expect("a whole body");
            if status != StatusCode::SERVICE_UNAVAILABLE {
                return (status, serde_json::from_slice(&body).unwrap_or_default());
            }
            println!("{line}: {}", String::from_utf8_lossy(&body));
            // waits for: the cluster to serve the request
            sleep(PAUSE).await;
        }
    };
    timeout(PATIENCE, sending).await.unwrap_or_else(|_| panic!("{line} did not succeed in time"))
}

/// Hangs up on a request after a quarter of a millisecond, and twice as late each time, until the answer arrives first.
/// Hanging up drops the handler, as axum does when a connection closes.
async fn send_impatiently(app: &Router, line: &str, body: &Value) -> (StatusCode, Value) {
    let mut wait = Duration::from_micros(250);
    loop {
        match timeout(wait, send(app, line, body)).await {
            Ok(answer) => return answer,
            Err(_hung_up) => wait *= 2,
        }
    }
}

fn order(number: u64) -> Value {
    json!({"product": PRODUCTS[number as usize % 2], "quantity": 1 + number % 3})
}

#[tokio::test]
async fn an_order_is_placed_once_and_only_if_the_stock_suffices() {
    let cluster = Cluster::builder().options(["--nodes", "1"]).start().await.expect("the node starts");
    let app = server(&cluster).await.routes();
    let caps = |quantity| json!({"product": "cap", "quantity": quantity});
    for (line, body, is_refused) in [
        ("PUT /orders/1", caps(2), true),
        ("PUT /products/cap", json!({"stock": 3}), false),
        ("PUT /orders/1", caps(2), false),
        ("PUT /orders/1", caps(2), false),
        ("PUT /products/cap", json!({"stock": 3}), false),
        ("PUT /orders/1", caps(1), true),
        ("PUT /orders/2", caps(2), true),
        ("PUT /orders/2", caps(1), false),
    ] {
        assert_eq!(send(&app, line, &body).await.0.is_client_error(), is_refused, "{line} {body}");
    }
    assert_eq!(send(&app, "GET /products/cap", &Value::Null).await.1, json!({"stock": 0, "sold": 3}));
    assert_eq!(send(&app, "POST /reports", &Value::Null).await.1["sold"], json!({"cap": 3}));
}

#[tokio::test]
async fn a_server_that_has_lost_the_lock_stores_no_report() {
    let cluster = Cluster::builder().options(["--nodes", "1"]).start().await.expect("the node starts");
    let (shop, kv) = (server(&cluster).await, keys(&cluster).await);
    let lost = kv.lock(REPORT_LOCK).await.expect("the lock is free");
    kv.delete(REPORT_LOCK).await.expect("as if the lock had expired");
    let (_, newer) = send(&shop.clone().routes(), "POST /reports", &Value::Null).await;
    let late = shop.report(&lost).await.expect_err("a later holder has written");
    let is_fenced = |error: &_| matches!(error, TransactionError::Inapplicable { why: Inapplicable::LockLost, .. });
    assert!(matches!(&late, ShopError::Transaction(error) if is_fenced(error)), "{late}");
    assert_eq!(newer["number"], all::<Report>(&kv, "report:").await.len());
}

/// What the customers and the accountants of a test have done.
#[derive(Default)]
struct Progress {
    numbers: AtomicU64,
    orders: AtomicU64,
    reports: AtomicU64,
    is_over: AtomicBool,
}

impl Progress {
    async fn customer(self: Arc<Self>, app: Router) {
        while !self.is_over.load(Ordering::SeqCst) {
            let number = self.numbers.fetch_add(1, Ordering::SeqCst);
            let (status, _) = send_impatiently(&app, &format!("PUT /orders/{number}"), &order(number)).await;
            assert!(status.is_success(), "order {number}: {status}");
            self.orders.fetch_add(1, Ordering::SeqCst);
        }
    }

    async fn accountant(self: Arc<Self>, app: Router) {
        while !self.is_over.load(Ordering::SeqCst) {
            assert_eq!(send_impatiently(&app, "POST /reports", &Value::Null).await.0, StatusCode::OK);
            self.reports.fetch_add(1, Ordering::SeqCst);
        }
    }

    /// Waits for some more orders, and one more report.
    async fn more(&self) {
        let done = || [&self.orders, &self.reports].map(|count| count.load(Ordering::SeqCst));
        let [orders, reports] = done();
        let waiting = async {
            while done()[0] < orders + 4 || done()[1] == reports {
                // waits for: the shop to make progress
                sleep(PAUSE).await;
            }
        };
        timeout(PATIENCE, waiting).await.expect("the shop goes on");
    }
}

#[tokio::test]
async fn the_books_stay_exact_while_nodes_fail_and_requests_are_cancelled() {
    let cluster = Cluster::start().await.expect("the nodes start");
    let servers = [server(&cluster).await.routes(), server(&cluster).await.routes()];
    for name in PRODUCTS {
        send(&servers[0], &format!("PUT /products/{name}"), &json!({"stock": STOCK})).await;
    }
    let (progress, mut people) = (Arc::new(Progress::default()), JoinSet::new());
    for app in servers.iter().cycle().take(3) {
        people.spawn(Arc::clone(&progress).customer(app.clone()));
    }
    for app in &servers {
        people.spawn(Arc::clone(&progress).accountant(app.clone()));
    }
    progress.more().await;
    cluster.kill("n1").await.expect("it runs");
    progress.more().await;
    cluster.restart("n1").await.expect("it starts");
    cluster.pause("n2").await.expect("it runs");
    progress.more().await;
    cluster.resume("n2").await.expect("it is paused");
    cluster.kill("n3").await.expect("it runs");
    progress.more().await;
    cluster.restart("n3").await.expect("it starts");
    progress.is_over.store(true, Ordering::SeqCst);
    people.join_all().await;

    let kv = keys(&cluster).await;
    let lease = kv.lock(REPORT_LOCK).wait_at_most(PATIENCE).await.expect("no cancelled request has kept the lock");
    let last = server(&cluster).await.report(&lease).await.expect("the last report is stored");
    let orders = all::<Order>(&kv, "order:").await;
    assert!(orders.keys().copied().eq(0..progress.orders.load(Ordering::SeqCst)), "each order is there");
    for name in PRODUCTS {
        let Product { stock, sold } = kv.clone().json().get(format!("product:{name}")).await.unwrap().unwrap();
        let ordered: u32 = orders.values().filter(|it| it.product == name).map(|it| it.quantity.get()).sum();
        assert_eq!((stock + sold, sold, last.sold[name]), (STOCK, ordered, ordered.into()), "{name}");
    }
    let reports = all::<Report>(&kv, "report:").await;
    assert!(reports.keys().copied().eq(1..=last.number), "reports have no gaps");
    for name in PRODUCTS {
        assert!(reports.values().map(|report| report.sold.get(name)).is_sorted(), "no report goes back: {reports:?}");
    }
    println!("{} orders, {} reports", orders.len(), reports.len());
}
