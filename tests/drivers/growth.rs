//! Growth: a request costs what it touches, whatever the size of the cluster.
//!
//! Each kind of request runs at 3 and at 30 nodes in three zones, with 256 partitions. The test prints the counts, and
//! compares them. `GROWTH_NODES=100` prints the counts of another size, and compares nothing.

mod meter;

use std::rc::Rc;
use std::time::Duration;

use futures::TryStreamExt;
use futures::future::try_join_all;
use quorate_client::{Bucket, Client, Items, Level, Staleness, Update};
use quorate_gateway::Harness;
use quorate_protocol::api::snapshot::{Query, Selection, SnapshotId, SnapshotReply, SnapshotRequest};

use self::meter::{Cost, Meter, STEP, until_quiet};
use crate::cluster::{Cluster, N1, Shape, Weather, run};
use crate::redis::connection::{Connection, Outcome, pause};

const NODES: u64 = 30;
const ZONES: u64 = 3;
const KEYS: u32 = 4_000;

/// How often a small request is measured.
const TIMES: u32 = 30;

const BACKUP_ATTEMPTS: u32 = 10;

/// No anti-entropy sync falls into a measurement, and no request is hedged. The heartbeat interval follows.
const SETTINGS: &str = r#"
[coordination]
hedge_after = "500ms"
background_repair_chance = 0.0
[redis]
address = "0.0.0.0:6379"
level = "quorum"
[peer]
compare_every = "1h"
heartbeat_timeout = "10m"
"#;

/// A heartbeat interval, in seconds, that is longer than all measurements together.
const NO_HEARTBEAT: u64 = 180;

/// A heartbeat interval, in seconds, that is longer than the measurement of the idle cluster.
const LATE_HEARTBEAT: u64 = 20;

fn key(number: u32) -> String {
    format!("user:{number:05}")
}

/// Returns what the idle cluster spends in a second, and the cost of each kind of request.
fn costs(
    (nodes, partitions): (u64, u16),
    heartbeat_seconds: u64,
    work: impl AsyncFnOnce(&Cluster, &mut Meter) + 'static,
) -> (Cost, Vec<(&'static str, Cost)>) {
    let settings = format!("{SETTINGS}heartbeat_interval = \"{heartbeat_seconds}s\"\n").leak();
    let shape = Shape { nodes, partitions, zones: ZONES, settings, step: STEP, ..Shape::THREE };
    let (done, costs) = std::sync::mpsc::channel();
    let weather = Weather { latency_ms: (0, 0), ..Weather::calm(1) };
    run(weather, shape, Some(Rc::new(Harness::default)), async move |cluster| {
        let mut meter = Meter::new(&cluster, ZONES).await;
        work(&cluster, &mut meter).await;
        done.send((meter.idle, meter.costs)).expect("the test waits for it");
    });
    costs.recv().expect("the simulation has ended")
}

async fn all_kinds(cluster: &Cluster, meter: &mut Meter) {
    let client = cluster.client_of(Client::builder().zone("z1".parse().expect("a zone")).hedging(false)).await;
    let bucket = client.default_bucket().deadline(Duration::from_secs(20));
    let pairs = (0..KEYS).map(|number| (key(number), vec![7; 100]));
    assert!(bucket.clone().at_level(Level::All).write_many(pairs).await.iter().all(Result::is_ok));
    points(&bucket, meter).await;
    until_quiet().await;
    scans(&bucket, meter).await;
    redis(meter).await;
    until_quiet().await;
    watches(&client, &bucket, meter).await;
    backup(&cluster.client_of(Client::builder().deadline(Duration::from_secs(30))).await, meter).await;
    feed(cluster, &client, &bucket, meter).await;
}

async fn points(bucket: &Bucket, meter: &mut Meter) {
    for (kind, level) in [("get at one", Level::One), ("get", Level::Quorum)] {
        meter
            .measure(kind, TIMES, async |number| drop(bucket.get(key(number)).at_level(level).await.expect("read")))
            .await;
    }
    let put = async |number| drop(bucket.put(key(number), vec![8; 100]).await.expect("written"));
    meter.measure("put", TIMES, put).await;
    meter
        .measure("increment", TIMES, async |number| _ = bucket.incr(format!("n:{number}"), 1).await.expect("added"))
        .await;
    let counter =
        async |number| drop(bucket.get(format!("n:{number}")).at_level(Level::Linearizable).await.expect("read"));
    meter.measure("linearizable get", TIMES, counter).await;
    let transfer = async |number| {
        bucket.commit().incr(format!("from:{number}"), -1).incr(format!("to:{number}"), 1).await.expect("committed");
    };
    meter.measure("transaction of 2 keys", TIMES, transfer).await;
}

async fn scans(bucket: &Bucket, meter: &mut Meter) {
    let expect =
        async |count, keys: Items<_>| assert_eq!(keys.try_collect::<Vec<_>>().await.expect("read").len(), count);
    let from = |number: u32| bucket.scan().prefix("user:").after(key(100 + 500 * number));
    meter.measure("scan of 1,000", 3, async |number| expect(1_000, from(number).limit(1_000).stream()).await).await;
    let back = |number: u32| bucket.scan().prefix("user:").before(key(KEYS - 500 * number)).reverse().limit(1_000);
    meter.measure("scan of 1,000, backwards", 3, async |number| expect(1_000, back(number).stream()).await).await;
    let at_one = async |number| expect(1_000, from(number).at_level(Level::One).limit(1_000).stream()).await;
    meter.measure("scan of 1,000 at one", 3, at_one).await;
    let ten = async |number: u32| expect(10, bucket.scan().prefix(format!("user:01{number:02}")).stream()).await;
    meter.measure("scan of a prefix of 10", 10, ten).await;
    let count = async |_| assert_eq!(bucket.keys().prefix("user:").count().await.expect("counted"), u64::from(KEYS));
    meter.measure("count of 4,000", 1, count).await;
}

async fn ask(connection: &mut Connection, command: String) {
    assert!(matches!(connection.ask(&command).await, Outcome::Answered(_)), "{command}");
}

/// A node that forwards a write needs a recent reading of the replica's clock, which a heartbeat brings.
async fn forwarded_write(_: &Cluster, meter: &mut Meter) {
    pause(LATE_HEARTBEAT * 1_000 / 2).await;
    let mut connection = Connection::open(N1, &Rc::default()).await;
    meter.measure("Redis SET", TIMES, async |number| ask(&mut connection, format!("SET s:{number} v")).await).await;
}

async fn redis(meter: &mut Meter) {
    let (mut worker, mut other) =
        (Connection::open(N1, &Rc::default()).await, Connection::open(N1, &Rc::default()).await);
    meter.measure("Redis GET", TIMES, async |number| ask(&mut other, format!("GET {}", key(number))).await).await;
    meter
        .measure("Redis KEYS of 10", 10, async |number| ask(&mut other, format!("KEYS user:01{number:02}*")).await)
        .await;
    meter
        .measure("Redis SCAN of 10", 10, async |number| {
            ask(&mut other, format!("SCAN 0 MATCH user:01{number:02}*")).await
        })
        .await;
    let pop = async |_| {
        let push = async {
            pause(40).await;
            ask(&mut other, "RPUSH jobs a".to_owned()).await;
        };
        tokio::join!(ask(&mut worker, "BLPOP jobs 0".to_owned()), push);
    };
    meter.measure("Redis RPUSH and BLPOP", 10, pop).await;
    assert!(meter.sum(&["quorate_watches"]).await <= 3.0, "a pop waits only at the replicas of its key");
}

async fn until_up_to_date(updates: &mut Items<Update>) {
    while !matches!(updates.try_next().await.expect("it goes on"), Some(Update::UpToDate)) {}
}

async fn watches(client: &Client, bucket: &Bucket, meter: &mut Meter) {
    let mut narrow = [bucket.watch(key(1)).stream(), bucket.watch_prefix("{cart}:").stream()];
    for updates in &mut narrow {
        until_up_to_date(updates).await;
        assert!(tokio::time::timeout(Duration::from_millis(50), updates.next()).await.is_err(), "nothing has changed");
    }
    assert!(meter.sum(&["quorate_watches"]).await <= 6.0, "a key and a tag have three replicas each");
    drop(narrow);
    meter
        .measure("start of a watch of 1,000", 1, async |_| {
            until_up_to_date(&mut bucket.watch_prefix("user:01").stream()).await
        })
        .await;
    let mut updates = bucket.watch_prefix("user:00").stream();
    until_up_to_date(&mut updates).await;
    let change = async |number| {
        bucket.put(key(number), vec![9; 100]).await.expect("written");
        updates.try_next().await.expect("it goes on");
    };
    meter.measure("put that a watch reports", TIMES, change).await;
    let scanned = meter.sum(&["quorate_keys_scanned_total"]).await;
    let create = async {
        client.create_bucket("other").await.expect("created");
        pause(1_500).await;
    };
    tokio::select! {
        () = create => {}
        update = updates.next() => panic!("an unrelated bucket has disturbed the watch: {update:?}"),
    }
    assert_eq!(meter.sum(&["quorate_keys_scanned_total"]).await as u64, scanned as u64);
}

/// Reads all partitions of a snapshot, as a backup does. Returns whether every call was served.
async fn copy(client: &Client, id: SnapshotId) -> bool {
    let call = async |request| client.cluster_snapshot(N1, id, request).await;
    let begun = call(SnapshotRequest::Begin { level: Level::Quorum, hold_micros: 1_000_000 }).await;
    let Ok(SnapshotReply::Begun { layout, .. }) = begun else { return false };
    let keyspace = layout.keyspace(client.topology().buckets[0].id).expect("the default bucket");
    let page = |partition| call(SnapshotRequest::Read((keyspace, partition), Query::Page(Selection::After(None))));
    let mut is_whole = true;
    for partitions in Vec::from_iter(layout.partitions().iter()).chunks(4) {
        is_whole = is_whole && try_join_all(partitions.iter().copied().map(page)).await.is_ok();
    }
    call(SnapshotRequest::End).await.is_ok() && is_whole
}

/// A snapshot has a real thread and real time limits. So the simulated time must not outrun the real one, and on a
/// busy machine the measurement may have to be made again.
async fn backup(client: &Client, meter: &mut Meter) {
    let in_real_time = async || {
        loop {
            // waits for: the snapshot's thread
            std::thread::sleep(STEP);
            pause(STEP.as_millis() as u64).await;
        }
    };
    for attempt in 0..BACKUP_ATTEMPTS {
        let mut is_served = true;
        let work = async |number: u32| is_served &= copy(client, SnapshotId((2 * attempt + number).into())).await;
        tokio::select! {
            () = meter.measure("backup of 4,000", 1, work) => {}
            () = in_real_time() => {}
        }
        if is_served {
            return;
        }
        meter.costs.pop();
    }
    panic!("no backup has succeeded");
}

async fn feed(cluster: &Cluster, client: &Client, bucket: &Bucket, meter: &mut Meter) {
    client.enable_feed("default", Duration::from_secs(3_600)).await.expect("enabled");
    let mut cursor = bucket.feed().skip_existing().page().await.expect("a page").cursor;
    // Two nodes send each other the new layout until they have exchanged a message. Heartbeats do that within a second,
    // but this cluster has none. So each node builds one page.
    for node in cluster.nodes() {
        cursor = bucket.clone().via(node).feed().after(cursor).page().await.expect("a page").cursor;
    }
    let mut consume = async |number| {
        bucket.put(key(number), vec![10; 100]).await.expect("written");
        let page = bucket.feed().after(cursor.clone()).page().await.expect("a page");
        assert!(page.is_up_to_date && !page.events.is_empty());
        cursor = page.cursor;
    };
    // The first pages bring the replicas' checkpoints to the cursor.
    for number in 100..110 {
        consume(number).await;
    }
    until_quiet().await;
    meter.measure("put and its page of the feed", 10, consume).await;
    let (within, key) = ("within:2s".parse::<Level>().expect("a level"), key(1));
    let is_alone = async || {
        let read = bucket.clone().via(N1).get(&key).at_level(within).await.expect("read");
        matches!(read.staleness(), Some(Staleness::Local { .. }))
    };
    while !is_alone().await {
        pause(100).await;
    }
    let read = async |_| {
        assert!(is_alone().await, "one replica answers, whichever node is asked");
        pause(100).await;
    };
    meter.measure("get within 2 s, ten a second", 20, read).await;
}

/// What a kind of request may need in a large cluster, beyond what it needs with three nodes.
#[derive(Default)]
struct Allowed {
    /// Operations on one key that may go to a replica first, where each of three nodes is a replica itself.
    forwards: f64,
    /// How often every node is asked.
    rounds: f64,
    /// Partitions that are read one by one, from two replicas each.
    partitions: f64,
}

fn allowed(kind: &str) -> Allowed {
    let (forwards, rounds, partitions) = match kind {
        // The client knows the replicas.
        "get at one" | "get" | "linearizable get" | "put" | "increment" => (0, 0, 0),
        "Redis GET" | "Redis SET" | "put that a watch reports" => (1, 0, 0),
        "transaction of 2 keys" => (2, 0, 0),
        // The pop tries before and after each replica's news.
        "Redis RPUSH and BLPOP" => (9, 0, 0),
        // The key's replicas poll each other meanwhile.
        "get within 2 s, ten a second" => (12, 0, 0),
        // One round finds the quiet partitions. The others go to the replicas and witnesses of the changed one.
        "put and its page of the feed" => (3, 2, 0),
        "count of 4,000" => (0, 5, 0),
        "backup of 4,000" => (0, 3, 256),
        // All other kinds are ordered scans.
        _ => (0, 1, 0),
    };
    Allowed { forwards: forwards.into(), rounds: rounds.into(), partitions: partitions.into() }
}

fn check(kind: &str, few: Cost, many: Cost, nodes: f64) {
    let Allowed { forwards, rounds, partitions } = allowed(kind);
    let at_most =
        |what: &str, count: f64, limit: f64| assert!(count <= limit, "{kind}: {count:.1} {what}, for {limit:.1}");
    // Three nodes also save messages by sending those of several keys together: all those of a transaction.
    let groups_of_replicas = if kind == "transaction of 2 keys" { 2.0 } else { 1.0 };
    let messages = groups_of_replicas * few.messages + 3.0 + 6.0 * forwards + 2.0 * nodes * rounds + 4.0 * partitions;
    at_most("messages", many.messages, messages);
    // The coordinator of a scan has no copy of its own any more, and each node reads a little more than its share.
    let (bytes, records) = if rounds > 0.0 { (4.0, 1.75) } else { (1.1, 1.0) };
    // With three nodes a scan reads one replica, and sends no key. So the measure is what one peer would send, and
    // what all replicas of the level would read.
    let (few_bytes, few_records) = match kind {
        "scan of 1,000 at one" => (110.0 * few.records, few.records),
        "count of 4,000" | "Redis KEYS of 10" | "Redis SCAN of 10" => (23.0 * few.records, 2.0 * few.records),
        _ if kind.starts_with("scan") || kind.starts_with("start of a watch") => {
            (184.0 * few.records, 2.0 * few.records)
        }
        _ => (few.bytes, few.records),
    };
    at_most("bytes", many.bytes, bytes * few_bytes + 50.0 + 600.0 * forwards + 300.0 * nodes * rounds);
    at_most("records", many.records, records * few_records + 0.5 + 2.0 * forwards + nodes * rounds / 2.0);
    if partitions == 0.0 {
        at_most("hops", many.hops, few.hops + 0.5 + forwards + 1.5 * rounds);
    }
    if kind.starts_with("scan of 1,000") {
        at_most("records", many.records, 3_500.0);
        at_most("records at three nodes", few.records, 1_100.0);
    }
    if kind.ends_with("at one") {
        // The idle cluster sends a few bytes at other moments than it was measured to.
        at_most("bytes across zones", many.bytes_across_zones, 50.0 + many.bytes / 100.0);
    }
}

#[test]
#[ignore = "slow without optimisation; `make test-long` runs it"]
fn requests_cost_about_as_much_at_thirty_nodes_as_at_three() {
    let nodes = std::env::var("GROWTH_NODES").map_or(NODES, |nodes| nodes.parse().expect("a number"));
    let [few, many] = [3, nodes].map(|nodes| {
        [costs((nodes, 256), NO_HEARTBEAT, all_kinds).1, costs((nodes, 256), LATE_HEARTBEAT, forwarded_write).1]
            .concat()
    });
    let all = || few.iter().zip(&many).map(|((kind, few), (_, many))| (kind, *few, *many));
    all().for_each(|(kind, few, many)| println!("{kind}\n  {:>3} nodes: {few:.1?}\n  {nodes:>3} nodes: {many:.1?}", 3));
    all().filter(|_| nodes == NODES).for_each(|(kind, few, many)| check(kind, few, many, nodes as f64));
}

#[test]
fn an_idle_cluster_sends_no_more_with_more_partitions() {
    let after_a_layout = async |cluster: &Cluster, meter: &mut Meter| {
        let client = cluster.client().await;
        meter
            .measure("layout", 1, async |number| {
                drop(client.create_bucket(&format!("b{number}")).await.expect("created"))
            })
            .await;
        meter.idle = Meter::new(cluster, ZONES).await.idle;
    };
    let [(few, _), (many, _)] = [64, 1_024].map(|partitions| costs((7, partitions), NO_HEARTBEAT, after_a_layout));
    assert!(many.bytes <= 1.1 * few.bytes && few.bytes > 0.0, "{few:?} {many:?}");
}
