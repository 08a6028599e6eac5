//! Typed values: with expiry, deletes, batches, scans, watches, the feed and transactions.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::TryStreamExt;
use quorate_client::{Error, Expect, Level, Outcome, TransactionError, TypedError, TypedEvent, TypedUpdate};

use crate::support::cluster::{TestCluster, spec};

type Tested = Result<(), Box<dyn std::error::Error>>;

const HOUR: Duration = Duration::from_secs(3_600);

#[tokio::test]
async fn typed_values_work_with_every_kind_of_operation() -> Tested {
    let cluster = TestCluster::start(spec(3)).await;
    let bucket = cluster.client().await.create_bucket("scores").feed(HOUR).await?.at_level(Level::All);
    let scores = bucket.clone().json::<Vec<u32>>();
    scores.set("a", &vec![1]).ttl(HOUR).await?;
    assert!(scores.set_many([("b", &vec![2]), ("c", &vec![3])]).await.iter().all(Result::is_ok));
    scores.delete("c").await?;
    let found: Result<Vec<_>, _> = scores.read_many(["b", "c"]).await.into_iter().collect();
    assert_eq!(found?, [Some(vec![2]), None]);
    let scanned: Vec<_> = scores.scan(|all| all.reverse()).try_collect().await?;
    assert_eq!(scanned, [("b".into(), vec![2]), ("a".into(), vec![1])]);

    let mut updates = scores.watch("b");
    assert_eq!(updates.next().await.ok_or("ended")??, TypedUpdate::Key("b".into(), Some(vec![2])));
    assert_eq!(updates.next().await.ok_or("ended")??, TypedUpdate::UpToDate);
    bucket
        .transact(async |t| {
            let moved: Option<Vec<u32>> = t.json("b").await?;
            t.put_json("d", &moved).delete("b");
            Ok::<_, TransactionError>(())
        })
        .await?;
    assert_eq!(updates.next().await.ok_or("ended")??, TypedUpdate::Key("b".into(), None));

    bucket.put("text", "no JSON").await?;
    let (mut pages, mut fed) = (scores.feed(|all| all), BTreeMap::new());
    while !(fed.get(&b"d"[..]) == Some(&Some(Some(vec![2]))) && fed.get(&b"text"[..]) == Some(&None)) {
        for event in pages.next().await.ok_or("ended")??.events {
            if let TypedEvent::Key(_, key, value) = event {
                fed.insert(key, value.ok());
            }
        }
    }
    assert!(matches!(scores.get("text").await, Err(TypedError::Decode { .. })));
    let read = bucket.get("d").await?;
    assert_eq!(read.siblings()[0].media_type.as_ref().map(|it| it.as_str()), Some("application/json"));
    Ok(())
}

/// An update made a session permanent.
#[tokio::test]
async fn an_update_keeps_the_expiry_unless_it_is_given_one() -> Tested {
    let cluster = TestCluster::start(spec(3)).await;
    let kv = cluster.client().await;
    let expiry = async |key: &str| Ok::<_, Error>(kv.get(key).await?.siblings()[0].expiry.map(|it| it.at_ms));
    for level in [Level::Quorum, Level::Linearizable] {
        let (key, counts) = (&level.to_string(), kv.at_level(level).json::<u32>());
        counts.set(key, &1).ttl(HOUR).await?;
        let first = expiry(key).await?;
        assert_eq!(counts.update(key, |count| count.unwrap_or(0) + 1).await?.value, 2);
        assert!(first.is_some() && expiry(key).await? == first);
        counts.ttl(2 * HOUR).update(key, |_| 3).await?;
        assert!(expiry(key).await? > first);
    }
    for ttl in [2 * HOUR, HOUR] {
        kv.put_json("both", &1).ttl(ttl).concurrent().await?;
    }
    kv.json::<u32>().resolve_with(u32::max).update("both", |_| 2).await?;
    assert!(kv.get("both").await?.ttl() > Some(HOUR), "the later expiry holds");
    Ok(())
}

#[tokio::test]
async fn a_value_that_is_no_json_is_not_written() -> Tested {
    let cluster = TestCluster::start(spec(3)).await;
    let (kv, odd) = (cluster.client().await, BTreeMap::from([((1, 2), 3)]));
    let refusals = [
        kv.put_json("a", &odd).await.err().map(TransactionError::from),
        kv.cas("a").expect(Expect::Absent).set_json(&odd).await.err().map(TransactionError::from),
        kv.commit().put_json("a", &odd).put("b", "1").await.err(),
        kv.transact(async |t| Ok(_ = t.put_json("a", &odd).put("b", "1"))).await.err(),
    ];
    for refusal in refusals {
        assert!(matches!(&refusal, Some(TransactionError::Failed { error: Error::Json { .. }, .. })), "{refusal:?}");
        assert_eq!(refusal.map(|it| it.outcome()), Some(Outcome::NotApplied));
    }
    assert_eq!(kv.keys().count().await?, 0);
    let written = kv.json().set_many([("a", &odd), ("b", &BTreeMap::new())]).await;
    assert!(matches!(written[..], [Err(TypedError::Encode { .. }), Ok(_)]), "{written:?}");
    Ok(())
}
