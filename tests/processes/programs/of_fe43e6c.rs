//! A program as the users of fe43e6c wrote it, with what that release added. It needs three nodes without regions.

use std::time::{Duration, UNIX_EPOCH};

use quorate_client::{
    Bucket, Bytes, Client, End, Items, Kind, Level, Outline, Read, Region, Scope, ScopedLevel, Written,
};

type Ended = Result<(), Box<dyn std::error::Error + Send + Sync>>;

pub(crate) async fn run(seeds: &str, deadline: Duration) -> Ended {
    let settings = Client::builder().seeds(seeds).deadline(deadline).connect_timeout(deadline);
    let kv = settings.clone().hedging(false).affinity(false).connect().await?;
    operate(&settings.clone().operator().connect().await?).await?;
    let region: Region = "eu".parse()?;
    scopes(&settings.region(region).connect().await?, region).await?;
    collections(&kv.default_bucket().level(Level::Linearizable)).await?;
    changes(&kv.default_bucket()).await?;
    kv.close().await;
    Ok(())
}

async fn operate(operator: &Client) -> Ended {
    let node = operator.nodes()[0];
    let versions = operator.versions_of(node).await?;
    assert_eq!(versions.binary, versions.directory);
    assert!(operator.regions().nodes.is_empty() && operator.lag(node).await?.is_empty());
    assert!(operator.scoped_doors_of(node).await?.redis.is_empty());
    assert!(operator.move_progress_of(node).await?.is_some_and(|progress| progress.bytes_per_second == 0));
    assert!(operator.now() > UNIX_EPOCH && operator.default_bucket().now() > UNIX_EPOCH);
    Ok(())
}

async fn scopes(kv: &Client, region: Region) -> Ended {
    let local: ScopedLevel = "local_quorum@eu".parse()?;
    assert_eq!((local.base(), local.scope()), (Level::Quorum, Scope::Region(region)));
    assert_eq!(local.scope().region(), Some(region));
    let bucket = kv.default_bucket().at(ScopedLevel::new(Level::Quorum, Scope::Each));
    assert_eq!(bucket.clone().scope(Scope::Cluster).scoped(Level::All), ScopedLevel::from(Level::All));
    let written: Written = bucket.put("price", 3).scope(Scope::Local).await?;
    let read: Read = bucket.get("price").scope(Scope::Local).await?;
    assert_eq!([written.level().base(), read.level().base()], [Level::Quorum; 2]);
    assert_eq!(bucket.keys().prefix("price").scope(Scope::Local).count().await?, 1);
    assert_eq!(bucket.set("nobody").scope(Scope::Local).len().await?, 0);
    assert_eq!(kv.log("orders").scope(Scope::Local).push("a").await?, 0);
    Ok(())
}

async fn collections(bucket: &Bucket) -> Ended {
    let scores = bucket.sorted_set("scores");
    assert_eq!(scores.add_many([("kim", 1.0), ("lee", 2.0), ("ada", 3.0)]).await?, 3);
    assert_eq!(scores.rank(End::Back, "kim").await?, Some(2));
    assert_eq!(scores.range_by_score(End::Front, 1.5.., 1).await?, [("lee".into(), 2.0)]);
    let mut scored: Items<(Bytes, f64)> = scores.stream();
    assert!(scored.next().await.transpose()?.is_some());

    assert!(bucket.hash("hash").set("milk", 1).await? && bucket.set("set").add("a").await?);
    assert_eq!(bucket.hash("hash").stream().next().await.transpose()?, Some(("milk".into(), "1".into())));
    assert_eq!(bucket.set("set").stream().next().await.transpose()?, Some("a".into()));

    let (list, long) = (bucket.list("list"), ".".repeat(600_000));
    for length in [2, 4] {
        assert_eq!(list.push_many(End::Back, ["a", long.as_str()]).await?, length);
    }
    assert_eq!(list.stream().next().await.transpose()?, Some("a".into()));
    let Outline { kind, entries, bytes, digest: _, .. } = bucket.get("list").await?.outline().ok_or("no outline")?;
    assert!(kind == Kind::List && entries == 4 && bytes > 1 << 20);
    Ok(())
}

async fn changes(bucket: &Bucket) -> Ended {
    let mut changes: Items<Option<Vec<Bytes>>> = bucket.watch_prefix("seat:").scope(Scope::Cluster).changes();
    assert_eq!(changes.next().await.transpose()?, Some(None));
    bucket.put("seat:1", "kim").await?;
    let keys = changes.next().await.ok_or("the watch has ended")??;
    assert!(keys.is_none_or(|keys| keys.contains(&"seat:1".into())));
    Ok(())
}
