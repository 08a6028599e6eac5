//! The options of the Rust client, where they were dropped in silence. `tests/e2e/clients/test_options.py` tries every
//! pair of an option and an operation.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::TryStreamExt;
use futures::future::{join, try_join_all};
use quorate_client::{
    Bucket, Bytes, Client, Command, End, Error, Expect, Kind, Level, LogError, Outcome, TransactionError,
};
use quorate_protocol::client::idempotency;

use crate::support::cluster::{N1, N2, N3, TestCluster, faulty, spec};

type Tested = Result<(), Box<dyn std::error::Error>>;

const HOUR: Duration = Duration::from_secs(3_600);

async fn text(kv: &Client, key: &str) -> Result<Option<String>, Box<dyn std::error::Error>> {
    let value = kv.get(key).at_level(Level::Linearizable).await?.single()?;
    Ok(value.map(|value| String::from_utf8_lossy(&value).into_owned()))
}

async fn ttl(kv: &Client, key: &str) -> Result<Option<Duration>, Error> {
    Ok(kv.get(key).at_level(Level::Linearizable).await?.ttl())
}

/// A transaction dropped its fence, so a holder that had lost its lock committed.
#[tokio::test]
async fn a_late_holder_commits_nothing() -> Tested {
    let cluster = TestCluster::start(spec(3)).await;
    let kv = cluster.client().await;
    let first = kv.lock("lock").await?;
    let late = kv.fence(&first);
    late.commit().put("report", "old").put("draft", "old").await?;
    first.release().await?;
    let second = kv.lock("lock").await?;
    kv.commit().put("report", "new").delete("draft").incr("runs", 1).fence(&second).await?;

    for key in ["report", "draft", "runs"] {
        let refused = late.commit().put(key, "7").put("other", "late").await.expect_err("it has lost the lock");
        assert!(refused.is_fenced() && refused.outcome() == Outcome::NotApplied, "{key}: {refused}");
        late.put(key, "7").await.expect_err("a transaction has recorded the token");
    }
    let decide = async |t: &mut quorate_client::Transaction| {
        t.hash("other").set("by", "late").await?;
        t.put("report", "late");
        Ok::<_, TransactionError>(())
    };
    assert!(late.transact(decide).await.expect_err("it has lost the lock").is_fenced());
    assert_eq!((text(&kv, "report").await?.as_deref(), text(&kv, "other").await?), (Some("new"), None));
    late.commit().check("report", Expect::value("new")).put("own", "late").await?;
    Ok(())
}

#[tokio::test]
async fn counting_and_expiring_are_one_step() -> Tested {
    let cluster = TestCluster::start(spec(3)).await;
    let kv = cluster.client().await;
    assert_eq!((kv.incr("a", 2).ttl(HOUR).await?, kv.incr("a", 1).await?), (2, 3));
    assert_eq!(kv.append("b", "x").ttl(HOUR).await?, 1);
    let commit = kv.commit().incr("c", 5).expire("c", HOUR).expire("d", HOUR).append("d", "x").expire("absent", HOUR);
    let set = Command::put(Kind::Set, vec!["member".into()]);
    let committed = commit.put("e", "1").expire("e", HOUR).edit("f", set).expire("f", HOUR).await?;
    assert_eq!((committed.number("c"), committed.number("f")), (Some(5), None));
    kv.transact(async |t| {
        t.delete("g").expire("g", HOUR).hash("g").set("user", "kim").await?;
        t.incr("h", 1).expire("h", HOUR);
        assert_eq!(t.number("h").await?, 1);
        Ok::<_, TransactionError>(())
    })
    .await?;
    kv.write_many_for([("i", "1"), ("j", "1")], HOUR).await.into_iter().try_for_each(|written| written.map(drop))?;
    for key in ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j"] {
        assert!(ttl(&kv, key).await?.is_some_and(|left| left > HOUR / 2 && left <= HOUR), "{key}");
    }
    assert_eq!((text(&kv, "absent").await?, kv.hash("g").len().await?), (None, 1));

    kv.commit().incr("a", 1).persist("a").persist("f").expire("e", HOUR).put("e", "2").expire("b", 2 * HOUR).await?;
    assert_eq!([ttl(&kv, "a").await?, ttl(&kv, "e").await?, ttl(&kv, "f").await?], [None; 3]);
    assert!(ttl(&kv, "b").await? > Some(HOUR));
    Ok(())
}

#[tokio::test]
async fn an_option_that_cannot_be_applied_is_refused() -> Tested {
    let cluster = TestCluster::start(spec(3)).await;
    let kv = cluster.client().await;
    let context = kv.put("a", "1").await?.context().clone();
    let logged = kv.commit().push("log", "entry").expire("log", HOUR).await.err();
    let refusals = [
        kv.delete("a").ttl(HOUR).await.err(),
        kv.cas("a").expect(Expect::value("1")).delete().ttl(HOUR).await.err(),
        kv.set_if_greater("a", 5).ttl(HOUR).await.err(),
        kv.persist("a").ttl(HOUR).await.err(),
        kv.edit("a", Command::Delete).ttl(HOUR).await.err(),
        kv.edit("a", Command::Delete).context(&context).await.err(),
        kv.incr("a", 1).idempotency_key("").await.err(),
        logged.and_then(|it| if let TransactionError::Failed { error, .. } = it { Some(error) } else { None }),
    ];
    for (index, refusal) in refusals.into_iter().enumerate() {
        let is_refused =
            |error: &Error| matches!(error, Error::Unsupported { .. }) && error.outcome() == Outcome::NotApplied;
        assert!(refusal.as_ref().is_some_and(is_refused), "{index}: {refusal:?}");
    }
    assert_eq!((text(&kv, "a").await?.as_deref(), text(&kv, "log").await?), (Some("1"), None));
    Ok(())
}

#[tokio::test]
async fn every_level_is_one_word_and_replaces_the_one_before() -> Tested {
    let cluster = TestCluster::start(spec(3)).await;
    let within = Level::within(Duration::from_secs(2));
    let kv = cluster.connect(Client::builder().at_level(within)).await.deadline(HOUR);
    assert_eq!(kv.get("a").await?.level().to_string(), "within:2s");
    assert_eq!(kv.get("a").at_level(Level::Quorum).await?.level(), Level::Quorum);
    assert_eq!(kv.put("a", "1").at_level(Level::EACH_QUORUM).await?.level().to_string(), "each_quorum");
    assert_eq!(kv.get("a").at_level(Level::LOCAL_QUORUM).await?.level().to_string(), "local_quorum");
    assert_eq!(kv.at_level(Level::All).bucket("default").get("a").await?.level(), Level::All);
    assert_eq!(
        [Level::within(Duration::ZERO), Level::within(HOUR * 99)].map(|it| it.to_string()),
        ["quorum", "within:24h"]
    );
    Ok(())
}

/// A fence made a write linearizable, and that write succeeded with a majority although it named `all`.
#[tokio::test]
async fn a_fenced_write_waits_for_the_replicas_of_its_level() -> Tested {
    let mut cluster = TestCluster::start(spec(3)).await;
    let kv = cluster.client().await;
    let fence = kv.put("lock", "held").at_level(Level::Linearizable).await?.token().expect("it is linearizable");
    for (value, level) in [("a", Level::All), ("b", Level::Counts { r: 1, w: 3 })] {
        kv.put("report", value).at_level(level).fence(fence).await?;
        for node in [N1, N2, N3] {
            let read = kv.bucket("default").via(node).get("report").at_level(Level::One).await?;
            assert_eq!(read.single()?.as_deref(), Some(value.as_bytes()), "{node}");
        }
    }
    cluster.stop(N3).await;
    let put = |level| kv.put("report", "c").at_level(level).fence(fence).deadline(Duration::from_secs(2));
    let failed = put(Level::All).await.expect_err("a replica is down");
    assert!(failed.outcome() == Outcome::Unknown && failed.to_string().contains("at all"), "{failed}");
    put(Level::Counts { r: 2, w: 2 }).deadline(HOUR).await?;
    Ok(())
}

#[tokio::test]
async fn an_idempotency_key_applies_a_write_once_from_any_client() -> Tested {
    let cluster = TestCluster::start(spec(3)).await;
    let (kv, other) = (cluster.client().await, cluster.client().await);
    for client in [&kv, &other] {
        assert_eq!(client.incr("sold", 1).idempotency_key("order 1").await?, 1);
        assert_eq!(client.incr("sold", 1).idempotency_key("order 2").await?, 2);
        assert_eq!(client.list("jobs").idempotency_key("order 1").push_many(End::Back, ["a", "b"]).await?, 2);
        assert_eq!(client.list("jobs").idempotency_key("order 2").pop(End::Front).await?.as_deref(), Some(&b"a"[..]));
        assert_eq!(client.log("orders").idempotency_key("order 1").push("milk").await?, 0);
        client.put("state", "paid").idempotency_key("order 1").await?;
        client.append("state", "+").await?;
    }
    assert_eq!(text(&kv, "state").await?.as_deref(), Some("paid++"));
    let (jobs, orders) = (kv.list("jobs").idempotency_key("order 1"), kv.log("orders").idempotency_key("order 1"));
    assert!(matches!(jobs.len().await, Err(Error::Unsupported { .. })));
    assert!(matches!(orders.read(0).await, Err(LogError::Failed(Error::Unsupported { .. }))));
    assert!(matches!(orders.trim(1).await, Err(Error::Unsupported { .. })));

    // The first run changes what the transaction checks.
    let order = |client: &Client| client.commit().check("cart", Expect::Absent).put("cart", "x").incr("stock", -1);
    let all = try_join_all([&kv, &other, &kv].map(|it| order(it).idempotency_key("order 3").into_future())).await?;
    assert_eq!(all.iter().filter(|committed| !committed.is_repeat()).count(), 1);
    assert!(matches!(order(&kv).idempotency_key("order 4").await, Err(TransactionError::Conflict { .. })));
    let claim = async |client: &Client, order: &str| {
        let decide = async |t: &mut quorate_client::Transaction| {
            let is_first = t.claim(order).await?;
            t.incr("stock", -i64::from(is_first));
            Ok::<_, TransactionError>(is_first)
        };
        client.transact(decide).await
    };
    let (first, second) = join(claim(&kv, "order 4"), claim(&other, "order 4")).await;
    assert!(first? != second? && !claim(&kv, "order 3").await?);
    assert_eq!(text(&kv, "stock").await?.as_deref(), Some("-2"));
    let receipt = kv.default_bucket().receipt_key(b"order 4").await?;
    assert!(kv.get(receipt).at_level(Level::Linearizable).await?.ttl() > Some(23 * HOUR));
    Ok(())
}

/// A second write with other content was applied, and a second transaction succeeded and did nothing.
#[tokio::test]
async fn an_idempotency_key_refuses_other_content() -> Tested {
    let cluster = TestCluster::start(spec(3)).await;
    let kv = cluster.client().await;
    let is_reused =
        |error: Error| matches!(error, Error::IdempotencyKeyReused { .. }) && error.outcome() == Outcome::NotApplied;
    kv.put("order", r#"{"id":7,"state":"paid"}"#).idempotency_key("pay").await?;
    kv.put("order", "shipped").at_level(Level::Linearizable).await?;
    kv.put("order", r#"{"state": "paid", "id": 7}"#).ttl(HOUR).idempotency_key("pay").await?;
    assert!(kv.put("order", r#"{"id":8}"#).idempotency_key("pay").await.is_err_and(is_reused));
    assert!(kv.expire("order", HOUR).idempotency_key("keep").await?);
    assert!(kv.persist("order").idempotency_key("keep").await.is_err_and(is_reused));
    assert_eq!(text(&kv, "order").await?.as_deref(), Some("shipped"));

    kv.commit().incr("paid", 5).idempotency_key("pay").await?;
    let other = kv.commit().incr("paid", 900).idempotency_key("pay").await;
    assert!(matches!(other, Err(TransactionError::Failed { error, .. }) if is_reused(error.clone())));
    assert_eq!(text(&kv, "paid").await?.as_deref(), Some("5"));
    Ok(())
}

/// An earlier release, or a cluster that was not finalised, has left the first try in these forms.
#[tokio::test]
async fn a_first_try_without_a_hidden_receipt_is_not_applied_again() -> Tested {
    let cluster = TestCluster::start(spec(3)).await;
    let kv = cluster.client().await;
    let now_ms = kv.now().duration_since(std::time::UNIX_EPOCH)?.as_millis().try_into()?;
    let op = idempotency::named(b"order 1", [&idempotency::words(["INCRBY", "sold", "1"])[..]], None, now_ms);
    assert_eq!(kv.incr("sold", 1).op_id(op).await?, 1);
    assert_eq!(kv.incr("sold", 1).idempotency_key("order 1").await?, 1);
    kv.commit().put_for("idempotency:order 2", "applied", HOUR).await?;
    assert!(kv.commit().incr("sold", 1).idempotency_key("order 2").await?.is_repeat());
    assert_eq!(text(&kv, "sold").await?.as_deref(), Some("1"));
    Ok(())
}

/// Two callers were both told that one name was new.
#[tokio::test]
async fn a_command_merges_only_at_a_named_level_or_in_a_weak_bucket() -> Tested {
    let mut cluster = TestCluster::start(faulty(3)).await;
    let (kv, other) = (cluster.client().await, cluster.client().await);
    for name in (0..30).map(|number| format!("name:{number}")) {
        let (first, second) = join(kv.via(N1).set(&name).add("taken"), other.via(N2).set(&name).add("taken")).await;
        assert_ne!(first?, second?, "{name}");
    }
    let weak = kv.create_bucket("weak").level(Level::One).await?;
    let add = |bucket: &Bucket| bucket.edit("set", Command::put(Kind::Set, vec!["a".into()]));
    assert_eq!(add(&kv.default_bucket()).await?.level(), Level::Linearizable);
    assert_eq!(add(&kv.default_bucket()).at_level(Level::Quorum).await?.level(), Level::Quorum);
    cluster.partition(&[[N1].into(), [N2, N3].into()]).await?;
    assert_eq!(add(&weak.via(N1)).await?.level(), Level::One);
    Ok(())
}

/// A scan ignored its session, and a transaction did not enter it.
#[tokio::test]
async fn scans_and_transactions_keep_the_promise_of_a_session() -> Tested {
    let mut cluster = TestCluster::start(faulty(3)).await;
    let kv = cluster.client().await;
    for key in ["a", "b", "c"] {
        kv.put(key, "old").at_level(Level::All).await?;
    }
    cluster.partition(&[[N1, N2].into(), [N3].into()]).await?;
    let session = kv.session();
    let mine = kv.in_session(&session).via(N1);
    mine.commit().put("a", "new").delete("b").put("bb", "new").await?;

    let behind = mine.at_level(Level::One).via(N3).deadline(Duration::from_millis(500));
    assert!(behind.get("a").await.is_err(), "n3 has only the old value");
    let mut scanned = behind.scan().stream();
    while let Some(read) = scanned.next().await {
        assert!(read.as_ref().map_or(true, |read| read.key() == "c"), "{read:?} is older than the session");
    }

    let near = mine.at_level(Level::One);
    assert_eq!(near.keys().page_keys(1).stream().try_collect::<Vec<_>>().await?, ["a", "bb", "c"]);
    assert_eq!(near.keys().reverse().limit(2).stream().try_collect::<Vec<_>>().await?, ["c", "bb"]);
    assert_eq!(near.keys().prefix("b").stream().try_collect::<BTreeSet<_>>().await?, [Bytes::from("bb")].into());
    Ok(())
}

/// Each count renewed the expiry, so a steady user's counter never began anew.
#[tokio::test]
async fn a_count_with_a_time_to_live_keeps_the_expiry_of_the_first_count() -> Result<(), Box<dyn std::error::Error>> {
    let cluster = TestCluster::start(spec(1)).await;
    let kv = cluster.client().await;
    let expiry = async |key| {
        let read = kv.get(key).at_level(Level::Linearizable).await.expect("the node serves");
        read.siblings()[0].body().expires_ms().expect("it expires")
    };
    kv.incr("a", 1).ttl(HOUR).await?;
    let first = expiry("a").await;
    kv.incr("a", 1).ttl(2 * HOUR).await?;
    kv.incr("a", 1).ttl(2 * HOUR).idempotency_key("third").await?;
    assert_eq!(kv.commit().incr_for("a", 1, 2 * HOUR).incr_for("b", 1, HOUR).await?.number("a"), Some(4));
    assert_eq!(expiry("a").await, first);
    assert!(expiry("b").await >= first);
    kv.commit().incr_for("a", 1, HOUR).expire("a", 2 * HOUR).await?;
    assert!(expiry("a").await > first + 1_000_000, "`expire` sets the expiry anew");
    Ok(())
}
