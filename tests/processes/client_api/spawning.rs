//! Every future and stream of the Rust client can be spawned, also with borrowed arguments and iterators.
//!
//! Each function here borrows its arguments, as the helper of a web handler does, and runs in a task. Rust often cannot
//! prove such a future `Send` although it is, so only compiling it shows that.

use std::path::Path;
use std::time::Duration;

use futures::FutureExt;
use quorate_client::cluster::{LayoutChange, LayoutRequest};
use quorate_client::{Barrier, Client, End, Expect, Level, LogError, TransactionError};

use crate::support::cluster::{N1, TestCluster, spec};

type Tested = Result<(), Box<dyn std::error::Error + Send + Sync>>;

const HOUR: Duration = Duration::from_secs(3_600);

async fn keys(kv: &Client, key: &str, others: &[String]) -> Tested {
    kv.put(key, key).await?;
    kv.put_json(key, others).await?;
    kv.get(key).await?;
    kv.cas(key).expect(Expect::Absent).set(key).in_full().await?;
    kv.delete(key).await?;
    let op = kv.incr(key, 1).in_full().await?.op();
    kv.outcome(key, op).await?;
    kv.pin(key).await?;
    kv.token(key).await?;
    kv.write_many(others.iter().map(|other| (other.as_str(), key))).await;
    kv.write_many_for(others.iter().map(|other| (other, other)), HOUR).await;
    kv.read_many(others).await;
    kv.default_bucket().read_many(others.iter().map(|other| other.as_str())).await;
    kv.keys().prefix(key).count().await?;
    kv.scan().prefix(key).stream().next().await.transpose()?;
    kv.watch(key).stream().next().await.transpose()?;
    kv.watch_prefix(key).changes().next().await.transpose()?;
    kv.get("").await.expect_err("no key is empty").settle(&kv.default_bucket()).await?;
    kv.session().publish(&kv.default_bucket(), Barrier::All).await?;
    let lease = kv.lock(format!("lock:{key}")).await?;
    lease.ends_within(HOUR).await;
    assert!(lease.lost().now_or_never().is_none());
    tokio::select! { () = lease.lost() => {}, () = async {} => {} }
    Ok(lease.release().await?)
}

async fn collections(kv: &Client, key: &str, names: &[String]) -> Tested {
    let (hash, set, sorted, list) = (kv.hash("hash"), kv.set("set"), kv.sorted_set("sorted"), kv.list("list"));
    hash.set_many(names.iter().map(|name| (name.as_str(), key))).await?;
    let _ = (hash.set(key, "1").await?, hash.set_if_absent(key, key).await?, hash.incr(key, 1).await?);
    let _ = (hash.get(key).await?, hash.all().await?, hash.remove(key).await?, hash.stream().next().await);
    let _ = (hash.len().await?, hash.is_empty().await?);
    set.add_many(names.iter().map(|name| name.as_str())).await?;
    let _ = (set.add(key).await?, set.contains(key).await?, set.members().await?, set.remove(key).await?);
    set.pop().await?;
    sorted.add_many(names.iter().map(|name| (name.as_str(), 1.0))).await?;
    let _ = (sorted.add(key, 2.0).await?, sorted.incr(key, 1.0).await?, sorted.score(key).await?);
    let _ = (sorted.rank(End::Front, key).await?, sorted.range(0, -1).await?, sorted.remove(key).await?);
    let _ = (sorted.range_by_score(End::Back, &0.0.., 5).await?, sorted.pop(End::Front).await?);
    list.push_many(End::Back, names.iter().map(|name| name.as_str())).await?;
    let _ = (list.push(End::Back, key).await?, list.set(0, key).await?, list.trim(0, 1).await?);
    let _ = (list.range(0, -1).await?, list.pop(End::Back).await?, list.stream().next().await);
    Ok(())
}

async fn transactions(kv: &Client, key: &str, others: &[String]) -> Tested {
    kv.transact(async |t| {
        for other in others.iter().map(|other| other.as_str()) {
            t.get(other).await?;
        }
        t.read(key).await?;
        let _ = (t.claim(key).await?, t.json::<u32>(key).await?, t.hash("cart").set(key, key).await?);
        t.number(key).await
    })
    .await?;
    let id = kv.commit().incr(key, 1).await?.id();
    kv.commit().incr(key, 1).outcome(id).await?;
    kv.snapshot(others.iter().map(|other| other.as_str())).await?;
    TransactionError::Aborted.settle(&kv.default_bucket()).await?;

    let log = kv.log("log");
    let _ = (log.push(key).await?, log.push_all(others.iter().map(|other| other.as_str())).await?);
    let _ = (log.read(0).await?, log.follow(0).next().await?);
    let consumer = log.consumer(key);
    consumer.catch_up(async |t, _| Ok::<_, LogError>(_ = t.number(key).await?)).await?;
    log.push(key).await?;
    let stop = || LogError::from(TransactionError::Aborted);
    let stopped = consumer.run(async |t, _| t.number(key).await.map_err(LogError::from).and(Err(stop()))).await;
    stopped.expect_err("it stops");
    log.force_trim(log.check_trim(1).await?).await?;
    Ok(log.trim(1).await?)
}

async fn typed(kv: &Client, key: &str, others: &[String]) -> Tested {
    let bucket = kv.create_bucket(key).await?;
    kv.enable_feed(key, HOUR).await?;
    let _ = (bucket.feed().page().await?, bucket.feed().pages().next().await);
    let lists = bucket.at_level(Level::Linearizable).json::<Vec<String>>();
    let value = others.to_vec();
    let _ = (lists.set(key, &value).await?, lists.put(key, &value, None).await?);
    let _ = (lists.get(key).await?, lists.read(key).await?, lists.cas(key, Expect::Absent, Some(&value)).await?);
    lists.update(key, |old| [old.unwrap_or_default(), others.to_vec()].concat()).await?;
    lists.set_many(others.iter().map(|other| (other.as_str(), &value))).await;
    lists.read_many(others.iter().map(|other| other.as_str())).await;
    let _ = (lists.scan(|all| all.prefix(key)).next().await, lists.watch(key).next().await);
    let _ = (lists.watch_prefix(key).next().await, lists.feed(|all| all).next().await);
    Ok(())
}

async fn nodes(seeds: &str) -> Tested {
    Client::connect(seeds).await?.close().await;
    let kv = Client::builder().seeds(seeds).operator().deadline(HOUR).connect().await?;
    let _ = (kv.refresh().await, kv.status_of(N1).await?, kv.partitions_of(N1).await?, kv.doors_of(N1).await?);
    drop(kv.audit_restore(N1, "backup 1", true).await);
    let _ = (kv.metrics_of(N1).await?, kv.compare(N1).await?, kv.scrub(N1).await?, kv.versions_of(N1).await?);
    let _ = (kv.lag(N1).await?, kv.activity_of(N1).await?, kv.move_progress_of(N1).await?, kv.layout_of(N1).await?);
    let _ = (kv.usage_by(N1).await?, kv.audit_of(N1).await?);
    let _ = (kv.view_of(N1).await?, kv.links_of(N1).await?, kv.diagnostics_of(N1).await?, kv.stretched(HOUR));
    let _ = kv.copy_of(N1, kv.topology().buckets[0].id, "key".into()).await;
    let change = LayoutChange::Finalize(kv.versions_of(N1).await?.binary);
    let _ = kv.change_layout(N1, LayoutRequest::new(change, kv.ring().epoch(), None)).await?;
    Ok(())
}

/// The manual's transaction, and `read_many(&keys)`, did not compile inside `tokio::spawn`.
#[tokio::test]
async fn every_call_runs_in_a_task() -> Tested {
    let cluster = TestCluster::start(spec(3)).await;
    let (kv, seeds) = (cluster.client().await, cluster.seeds());
    let task = async move {
        let (key, others) = ("kim".to_owned(), ["a".to_owned(), "b".to_owned()]);
        keys(&kv, &key, &others).await?;
        collections(&kv, &key, &others).await?;
        transactions(&kv, &key, &others).await?;
        typed(&kv, &key, &others).await?;
        nodes(&seeds).await
    };
    tokio::spawn(task).await?
}

/// The sources of the client below a folder, without its cluster for tests.
fn sources(folder: &Path) -> String {
    let paths = std::fs::read_dir(folder).expect("a folder").map(|entry| entry.expect("an entry").path());
    let text = |path: std::path::PathBuf| match path.file_stem().and_then(|it| it.to_str()) {
        Some("testing") => String::new(),
        _ if path.is_dir() => sources(&path),
        _ => std::fs::read_to_string(path).expect("a text"),
    };
    paths.map(text).collect()
}

#[test]
fn no_public_future_or_stream_is_left_out() {
    let (client, here) =
        (sources(&Path::new(env!("CARGO_MANIFEST_DIR")).join("client/src")), include_str!("spawning.rs"));
    for (at, _) in client.match_indices("    pub ") {
        let signature = client[at..].split(['{', ';']).next().unwrap_or_default().trim();
        let is_asynchronous = signature.starts_with("pub async fn ")
            || (signature.starts_with("pub fn ")
                && ["-> BoxFuture", "-> Items"].iter().any(|it| signature.contains(it)));
        if !is_asynchronous || client[..at].ends_with("#[doc(hidden)]\n") {
            continue;
        }
        let name = signature.split("fn ").nth(1).and_then(|it| it.split(['(', '<']).next()).expect("a name");
        let is_called = here.contains(&format!(".{name}(")) || here.contains(&format!(".{name}::<"));
        assert!(is_called, "call `{signature}` in a task");
    }
}
