//! What operations carry: siblings, contexts, typed values, scans.

use std::collections::BTreeSet;

use quorate_client::{Client, Context, Error, Items, Level, Outcome, Reason, TypedError};
use quorate_protocol::api::failure::Failure;
use quorate_rpc::kv::WriteContext;

use crate::fake::{Cluster, SINGLE, Script, Seen};

#[tokio::test]
async fn siblings_are_told_and_resolved_with_the_context_of_their_read() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client().await;
    assert_eq!(client.get("k").await.expect("answered").single().expect("no conflict"), None);
    client.put("k", "a").concurrent().await.expect("answered");
    client.put("k", "b").concurrent().await.expect("answered");

    let read = client.get("k").await.expect("answered");
    let conflict = read.single().expect_err("two values");
    assert_eq!(
        conflict.to_string(),
        "\"k\" has 2 siblings; merge them and put the result with the context of this read"
    );
    assert_eq!(read.values().map(|value| &value[..]).collect::<Vec<_>>(), [b"a", b"b"]);

    let context: Context = read.context().to_string().parse().expect("its own text");
    let written = client.put("k", "ab").context(&context).await.expect("answered");
    let read = client.get("k").await.expect("answered");
    assert_eq!(read.single().expect("resolved").as_deref(), Some(&b"ab"[..]));
    assert_eq!(written.dot(), Some(read.siblings()[0].dot));
    client.delete("k").context(written.context()).await.expect("answered");
    assert_eq!(client.get("k").await.expect("answered").single().expect("no conflict"), None);
}

#[tokio::test]
async fn a_write_without_a_context_is_blind() {
    let mut cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    client.put("k", "a").await.expect("answered");
    assert_eq!(cluster.next_write().await.1.context, WriteContext::Blind);
}

#[tokio::test]
async fn an_update_merges_siblings_and_replaces_what_it_has_read() {
    let mut cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    let union = |a: BTreeSet<String>, b: BTreeSet<String>| &a | &b;
    let carts = client.default_bucket().at_level(Level::Quorum).json::<BTreeSet<String>>().resolve_with(union);
    let add = |item: &'static str| {
        move |cart: Option<BTreeSet<String>>| {
            let mut cart = cart.unwrap_or_default();
            cart.insert(item.to_owned());
            cart
        }
    };
    carts.update("7", add("milk")).await.expect("answered");
    client.put("7", r#"["eggs"]"#).concurrent().await.expect("answered");
    let updated = carts.update("7", add("flour")).await.expect("answered");
    let expected = ["eggs", "flour", "milk"].map(str::to_owned).into();
    assert_eq!(updated.value, expected);
    let read = carts.read("7").await.expect("answered");
    assert_eq!((read.value, read.siblings), (Some(expected), 1));
}

#[tokio::test]
async fn an_update_reads_again_when_the_key_had_too_many_siblings_and_stops_when_it_does_not_know() {
    let mut cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    let numbers = client.default_bucket().at_level(Level::Quorum).json::<u32>().resolve_with(u32::max);
    let sealed = client.get("k").await.expect("answered").context().sealed().clone();
    let too_many = Failure::refused(Reason::TooManySiblings { siblings_max: 2, context: sealed });
    cluster.script([Script::Do, Script::Fail(too_many)]);
    let mut calls = 0;
    let updated = numbers.update("k", |number| {
        calls += 1;
        number.unwrap_or(0) + 1
    });
    assert_eq!(updated.await.expect("the second try").value, 1);
    assert_eq!(calls, 2);

    let mut unknown = Failure::refused(Reason::InvalidContext);
    unknown.outcome = Outcome::Unknown;
    cluster.script([Script::Do, Script::Fail(unknown)]);
    let error = numbers.update("k", |_| 5).await.expect_err("unknown");
    assert_eq!(error.outcome(), Outcome::Unknown);
}

#[tokio::test]
async fn siblings_without_a_resolver_and_values_of_another_type_are_typed_errors() {
    let mut cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    let numbers = client.default_bucket().at_level(Level::Quorum).json::<u32>();
    client.put("text", "\"three\"").await.expect("answered");
    let error = numbers.get("text").await.expect_err("no number");
    assert!(matches!(error, TypedError::Decode { .. }), "{error}");
    for value in ["1", "2"] {
        client.put("two", value).concurrent().await.expect("answered");
    }
    let error = numbers.update("two", |_| 3).await.expect_err("two values");
    assert!(matches!(&error, TypedError::Conflict(conflict) if conflict.siblings().len() == 2), "{error}");
    assert_eq!(numbers.resolve_all_with(|all| all.into_iter().sum()).get("two").await.expect("answered"), Some(3));
}

async fn filled(cluster: &mut Cluster, keys: usize) -> Client {
    let client = cluster.client().await;
    for index in 0..keys {
        client.put(format!("key{index:03}"), index.to_string()).await.expect("answered");
    }
    client.delete("key007").await.expect("answered");
    cluster.rest();
    client
}

async fn all<T>(mut found: Items<T>) -> Vec<T> {
    let mut all = Vec::new();
    while let Some(item) = found.next().await {
        all.push(item.expect("answered"));
    }
    all
}

#[tokio::test]
async fn a_scan_reads_every_key_that_has_a_value_once_and_in_order() {
    let mut cluster = Cluster::start(3).await;
    let client = filled(&mut cluster, 100).await;
    let reads = all(client.default_bucket().scan().page_keys(5).stream()).await;
    let found: Vec<String> = reads.iter().map(|read| String::from_utf8(read.key().to_vec()).expect("text")).collect();
    let expected: Vec<String> =
        (0..100).filter(|number| *number != 7).map(|number| format!("key{number:03}")).collect();
    assert_eq!(found, expected);
    for read in reads {
        let value = read.single().expect("no conflict").expect("present");
        assert_eq!(read.key(), &format!("key{:0>3}", String::from_utf8_lossy(&value)));
    }
    let pages = cluster.rest().into_iter().filter(|seen| matches!(seen, Seen::Scan)).count();
    assert_eq!(pages, 100 / 5);
}

#[tokio::test]
async fn a_long_count_goes_on_partition_by_partition_and_counts_each_key_once() {
    let mut cluster = Cluster::start(3).await;
    let client = filled(&mut cluster, 400).await;
    let keys = || client.default_bucket().keys().page_keys(1).after("key009");
    assert_eq!(keys().count().await.expect("answered"), 390);
    assert_eq!(keys().prefix("key3").count().await.expect("answered"), 100);
}

/// The cursor is a key: another client, or one that was started again, goes on with it.
#[tokio::test]
async fn a_scan_goes_on_behind_any_key() {
    let mut cluster = Cluster::start(3).await;
    let client = filled(&mut cluster, 40).await;
    let keys = || client.default_bucket().keys().page_keys(3);
    let first = all(keys().prefix("key01").limit(4).stream()).await;
    assert_eq!(first, ["key010", "key011", "key012", "key013"]);
    cluster.rest();
    let other = cluster.client().await;
    let rest = all(other.default_bucket().keys().prefix("key01").after("key013").stream()).await;
    assert_eq!(rest, ["key014", "key015", "key016", "key017", "key018", "key019"]);
    assert_eq!(all(keys().after("key038x").stream()).await, ["key039"], "no such key is needed");
    assert_eq!(keys().count().await.expect("answered"), 39);
    // A cursor that comes from another bucket is a place like any other.
    assert_eq!(all(client.bucket(SINGLE).keys().after("key013").stream()).await.len(), 0);
}

#[tokio::test]
async fn a_range_that_no_key_can_be_in_is_refused_and_nothing_is_sent() {
    let mut cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    cluster.rest();
    let keys = || client.default_bucket().keys();
    let refused = [
        (keys().prefix("p".repeat(2_048)), "the prefix has 2048 bytes; at most 1024 are allowed"),
        (keys().after("k".repeat(1_025)), "the key has 1025 bytes; at most 1024 are allowed"),
        (keys().limit(0), "a limit of 0 asks for nothing; give at least 1, or no limit to get all keys"),
    ];
    for (scan, why) in refused {
        let mut found = scan.stream();
        let error = found.next().await.expect("an item").expect_err(why);
        assert!(matches!(error, Error::Invalid { .. }) && error.to_string().contains(why), "{error}");
        assert!(found.next().await.is_none());
    }
    assert!(!cluster.rest().iter().any(|seen| matches!(seen, Seen::Scan)));
}

#[tokio::test]
async fn a_scan_ends_with_the_page_that_fails_and_names_it() {
    let mut cluster = Cluster::start(1).await;
    let client = filled(&mut cluster, 40).await;
    cluster.script([Script::Do, Script::Fail(Failure::refused(Reason::InvalidContext))]);
    let mut keys = client.default_bucket().keys().prefix("key").page_keys(10).stream();
    for _ in 0..9 {
        keys.next().await.expect("an item").expect("answered");
    }
    let error = keys.next().await.expect("an item").expect_err("the second page");
    assert!(error.to_string().starts_with("scan keys that begin with \"key\" at quorum: "), "{error}");
    assert!(keys.next().await.is_none());
}

#[tokio::test]
async fn a_scan_of_a_bucket_nobody_knows_ends_at_once() {
    let mut cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    let mut reads = client.bucket("nowhere").scan().stream();
    let error = reads.next().await.expect("an item").expect_err("no such bucket");
    assert!(matches!(error.reason(), Some(Reason::UnknownBucket { .. })), "{error}");
    assert!(reads.next().await.is_none());
}

#[cfg(feature = "blocking")]
#[test]
fn a_program_without_async_does_the_same() {
    use quorate_client::blocking::Wait;

    let mut cluster = Cluster::start(3).wait();
    let client = cluster.client().wait();
    let written = client.put("k", "a").wait().expect("answered");
    let threads = (0..4).map(|thread| {
        let client = client.clone();
        std::thread::spawn(move || client.put(format!("t{thread}"), "b").wait().expect("answered"))
    });
    threads.collect::<Vec<_>>().into_iter().for_each(|thread| drop(thread.join().expect("no panic")));
    assert_eq!(client.get("k").wait().expect("answered").single().expect("one").as_deref(), Some(&b"a"[..]));
    client.delete("k").context(written.context()).wait().expect("answered");
    let mut reads = client.bucket("default").scan().stream();
    let found = std::iter::from_fn(|| reads.next().wait()).filter(Result::is_ok).count();
    assert_eq!(found, 4);
    client.close().wait();
}
