//! A program as the users of 4fd0f34 wrote it, with what that release added. It needs three nodes without regions, and
//! a change feed on the bucket `carts` only.

use std::time::Duration;

use quorate_client::{
    Barrier, Bucket, Bytes, Client, Cursor, End, Error, Fate, Feed, FeedEvent, FeedPage, FeedProblem, InvalidBarrier,
    InvalidShare, InvalidTraceParent, Items, LogError, PartitionId, Session, Share, Staleness, StalenessBound,
    TraceParent, TransactionError,
};

type Ended = Result<(), Box<dyn std::error::Error + Send + Sync>>;

pub(crate) async fn run(seeds: &str, deadline: Duration) -> Ended {
    let settings = Client::builder().seeds(seeds).deadline(deadline).connect_timeout(deadline);
    let kv = settings.clone().connect().await?;
    let operator = settings.operator().connect().await?;
    assert!(operator.activity_of(operator.nodes()[0]).await?.is_some_and(|activity| activity.is_ok()));
    levels(&kv).await?;
    feed(&kv.bucket("carts")).await?;
    transactions(&kv).await?;
    errors(&kv.default_bucket()).await?;
    ranges(&kv.default_bucket()).await?;
    outages(&kv).await?;
    kv.close().await;
    Ok(())
}

/// Each `parse` takes its type from the method that it is passed to.
async fn levels(kv: &Client) -> Ended {
    kv.put("price", 3).level("all".parse()?).await?;
    assert_eq!(kv.get("price").level("one".parse()?).await?.staleness(), None);
    let _weak: Bucket = kv.default_bucket().level("one".parse()?);
    let bounded = kv.default_bucket().at("within:2s".parse()?);
    let staleness: Staleness = bounded.get("price").await?.staleness().ok_or("no staleness")?;
    assert_eq!((staleness, staleness.name(), staleness.behind_ms()), (Staleness::NoFeed, "no_feed", None));
    let bound = StalenessBound::new(Duration::from_secs(2)).ok_or("no bound")?;
    assert!(bound.micros() == 2_000_000 && bound != StalenessBound::MAX);

    let session = Session::new();
    kv.put("photo", "cat").session(&session).await?;
    session.publish(&kv.default_bucket(), Barrier::All).await?;
    assert_eq!(["each_quorum", "one"].map(str::parse), [Ok(Barrier::EachQuorum), Err(InvalidBarrier)]);

    let parent = TraceParent { trace: 7, span: 9, is_sampled: false };
    let header = format!("00-{:032x}-{:016x}-00", 7, 9);
    assert_eq!([header.as_str(), "none"].map(str::parse), [Ok(parent), Err(InvalidTraceParent)]);
    assert_eq!(TraceParent::within(Some(parent), async { TraceParent::current() }).await, Some(parent));
    Ok(())
}

async fn feed(carts: &Bucket) -> Ended {
    let share: Result<Share, InvalidShare> = Share::new(0, 1);
    let feed: Feed = carts.feed().prefix("cart:").share(share?).report_outages();
    let FeedPage { cursor, is_up_to_date: _, stalled: _, .. } = feed.clone().skip_existing().page().await?;
    let saved: Cursor = cursor.to_string().parse()?;
    assert_eq!("no cursor".parse::<Cursor>().err(), Some(FeedProblem::Damaged));
    carts.put("cart:kim", "tea").await?;
    let mut pages: Items<FeedPage> = feed.after(saved).pages();
    loop {
        for event in pages.next().await.ok_or("the feed has ended")??.events {
            match event {
                FeedEvent::Key(partition, read) => {
                    let PartitionId(number) = partition;
                    assert!(Share::ALL.has(PartitionId(number)));
                    assert_eq!(read.single()?, Some(Bytes::from("tea")));
                    return Ok(());
                }
                FeedEvent::Reset(_) | FeedEvent::Listed(_) | FeedEvent::TooLarge(..) => {}
            }
        }
    }
}

/// The closures change what they have captured, and hold what no other thread may have.
async fn transactions(kv: &Client) -> Ended {
    let (mut runs, mut seen) = (0, Vec::new());
    let local = std::rc::Rc::new("kim");
    kv.transaction(async |t| {
        runs += 1;
        seen.push(t.report_contention().number("stock").await?);
        t.put("stock", 5).put("owner", *local);
        Ok::<_, TransactionError>(())
    })
    .await?;
    assert!(runs >= 1 && seen.len() == runs);

    let mut answers = None;
    let edit = kv.default_bucket();
    edit.transaction(async |t| {
        let is_new = [t.hash("hash").set("milk", 1).await?, t.set("set").add("a").await?];
        let added = t.sorted_set("scores").add_many([("kim", 1.0)]).await?;
        answers = Some((is_new, added, t.list("list").push_many(End::Back, ["a", "b"]).await?));
        Ok::<_, Box<dyn std::error::Error + Send + Sync>>(())
    })
    .await?;
    assert_eq!(answers, Some(([true, true], 1, 2)));
    Ok(())
}

async fn errors(bucket: &Bucket) -> Ended {
    let off: Error = bucket.feed().page().await.err().ok_or("the bucket has a feed")?;
    assert!(matches!(&off, Error::Feed { problem: FeedProblem::Off { .. }, .. }) && !off.is_transient());
    assert!(matches!(off.settle(bucket).await?, Fate::NotApplied(_)));
    let refused: TransactionError = bucket.commit().incr("owner", 1).await.err().ok_or("kim is a number")?;
    assert!(!refused.is_retryable() && matches!(refused.settle(bucket).await?, Fate::NotApplied(_)));
    assert_eq!(bucket.pin("absent").await?, bucket.token("absent").await?);
    bucket.put("fresh", "value").unless_expired().await?;
    Ok(())
}

async fn ranges(bucket: &Bucket) -> Ended {
    for key in ["seat:1", "seat:2", "seat:3"] {
        bucket.put(key, "free").await?;
    }
    assert_eq!(bucket.keys().prefix("seat:").before("seat:3").reverse().count().await?, 2);
    Ok(())
}

async fn outages(kv: &Client) -> Ended {
    let _watch = kv.default_bucket().watch_prefix("seat:").report_outages();
    let _lock = kv.default_bucket().lock("door").on_outage(|error: &Error| eprintln!("{error}"));
    let _follow = kv.log("orders").follow(0).report_outages();
    let _: fn(&LogError) -> bool = LogError::is_transient;
    Ok(())
}
