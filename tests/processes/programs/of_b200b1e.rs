//! The Rust examples of the README and the manual of b200b1e, as one program. It needs three nodes, and the buckets
//! `orders` and `reports`.

use std::time::Duration;

use quorate_client::{Client, Level, Outcome, Resolver, Session, TransactionError, Update};
use serde::{Deserialize, Serialize};

type Ended = Result<(), Box<dyn std::error::Error + Send + Sync>>;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Order {
    item: String,
}

pub(crate) async fn run(seeds: &str, deadline: Duration) -> Ended {
    let kv = Client::connect(seeds).await?.resolver(Resolver::newest()).deadline(deadline);
    first_program(&kv).await?;
    typed_values(&kv).await?;
    locks(&kv).await?;
    transactions(&kv).await?;
    types(&kv).await?;
    ranges_and_watches(&kv).await?;
    kv.close().await;
    Ok(())
}

async fn first_program(kv: &Client) -> Ended {
    kv.put("cart:7", "bread").await?;
    let cart = kv.get("cart:7").at_level(Level::Quorum).await?.single()?;
    assert_eq!(cart.as_deref(), Some(&b"bread"[..]));

    let sell = || kv.incr("sold", 1).idempotency_key("order 17");
    let sold = match sell().await {
        Ok(sold) => sold,
        Err(error) if error.outcome() == Outcome::NotApplied => return Err(error.into()),
        Err(_may_be_applied) => sell().await?,
    };
    assert_eq!((sold, sell().await?), (1, 1));
    Ok(())
}

async fn typed_values(kv: &Client) -> Ended {
    let order = Order { item: "tea".into() };
    let orders = kv.bucket("orders").json::<Order>();
    orders.set("17", &order).ttl(Duration::from_secs(86_400)).await?;
    let found: Option<Order> = orders.get("17").await?;
    assert_eq!(found.as_ref(), Some(&order));
    let mut newest = orders.scan(|all| all.reverse().limit(10));
    let mut scanned = Vec::new();
    while let Some((key, order)) = newest.next().await.transpose()? {
        scanned.push((key, order));
    }
    assert_eq!(scanned, [("17".into(), order)]);

    let later = kv.create_bucket("later").level(Level::Linearizable).feed(Duration::from_secs(3600)).await?;
    assert_eq!(later.name(), "later");
    Ok(())
}

async fn locks(kv: &Client) -> Ended {
    let lease = kv.lock("report").ttl(Duration::from_secs(100)).await?;
    kv.put("report:today", "..").fence(&lease).await?;
    let reports = kv.bucket("reports").fence(&lease);
    reports.commit().put("today", "..").incr("count", 1).await?;
    tokio::select! {
        done = reports.incr("count", 1) => assert_eq!(done?, 2),
        () = lease.lost() => return Err("the lock is lost".into()),
    }
    lease.release().await?;
    Ok(())
}

async fn transactions(kv: &Client) -> Ended {
    kv.incr("kim", 15).await?;
    for is_expected in [true, false] {
        let paid = kv
            .transact(async |t| {
                let balance = t.number("kim").await?;
                if balance >= 10 {
                    t.incr("kim", -10).incr("shop", 10);
                }
                Ok::<_, TransactionError>(balance >= 10)
            })
            .await?;
        assert_eq!(paid, is_expected);
    }
    for is_repeat in [false, true] {
        let committed = kv.commit().incr("stock", -1).incr("sold", 1).idempotency_key("order 17").await?;
        assert_eq!(committed.is_repeat(), is_repeat);
        kv.transact(async |t| {
            if t.claim("order 18").await? {
                t.incr("stock", -1).incr("sold", 1);
            }
            Ok::<_, TransactionError>(())
        })
        .await?;
    }
    assert_eq!(kv.incr("stock", 0).await?, -2);
    Ok(())
}

async fn types(kv: &Client) -> Ended {
    let cart = kv.hash("cart:8").at_level(Level::One);
    cart.set("milk", 1).await?;
    let best = kv.sorted_set("scores").range(-10, -1).await?;
    assert!(best.is_empty());
    Ok(())
}

async fn ranges_and_watches(kv: &Client) -> Ended {
    kv.put("user:1", "kim").await?;
    let mut users = kv.default_bucket().scan().prefix("user:").limit(100).stream();
    let mut names = Vec::new();
    while let Some(user) = users.next().await {
        names.extend(user?.single()?);
    }
    let session = Session::new();
    let mut updates = kv.default_bucket().watch_prefix("user:").session(&session).stream();
    while let Some(update) = updates.next().await {
        match update? {
            Update::Key(read) => names.extend(read.single()?),
            Update::UpToDate => break,
        }
    }
    assert_eq!(names, ["kim", "kim"]);
    Ok(())
}
