//! Resolvers: every kind of read through a handle gives one value.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_client::{Bucket, Client, Expect, FeedEvent, Read, Resolver, TransactionError, Update};

use crate::support::cluster::{TestCluster, spec};
use crate::support::wait::PATIENCE;

type Tested<T = ()> = Result<T, Box<dyn std::error::Error>>;

/// The value of `key` by each kind of read.
async fn read_in_every_way(bucket: &Bucket, key: &str) -> Tested<Vec<Option<Vec<u32>>>> {
    let Update::Key(watched) = bucket.watch(key).stream().next().await.ok_or("no update")?? else { panic!("no key") };
    let mut pages = bucket.feed().prefix(key).pages();
    let fed = loop {
        let mut events = pages.next().await.ok_or("no page")??.events.into_iter();
        let whole = events.find_map(|event| if let FeedEvent::Key(_, read) = event { Some(read) } else { None });
        if let Some(read) = whole.filter(|read| read.siblings().len() == 2) {
            break read;
        }
    };
    let scanned = bucket.scan().prefix(key).stream().next().await.ok_or("no key")??;
    let reads = [bucket.get(key).await?, bucket.read_many([key]).await.remove(0)?, scanned, watched, fed];
    assert!(reads.iter().all(|read| read.siblings().len() == 2), "the siblings stay visible");
    let mut values = reads.iter().map(Read::json).collect::<Result<Vec<_>, _>>()?;
    values.push(bucket.clone().json().get(key).await?);
    values.push(bucket.snapshot([key]).await?.json(key)?);
    values.push(bucket.transact(async |t| t.json(key).await).await?);
    Ok(values)
}

#[tokio::test]
async fn every_read_uses_the_resolver_of_its_client_or_bucket() -> Tested {
    let cluster = TestCluster::start(spec(3)).await;
    let plain = cluster.client().await.create_bucket("carts").feed(Duration::from_secs(3_600)).await?;
    for items in [[1], [2]] {
        plain.put_json("cart", &items).concurrent().at_level(quorate_client::Level::All).await?;
    }
    let read = plain.get("cart").await?;
    assert!(read.single().is_err());
    assert!(matches!(plain.transact(async |t| t.get("cart").await).await, Err(TransactionError::Siblings(_))));

    let kv = cluster.connect(Client::builder().deadline(PATIENCE).resolver(Resolver::newest())).await;
    let newest = serde_json::from_slice(&read.siblings()[1].value)?;
    assert_eq!(read_in_every_way(&kv.bucket("carts"), "cart").await?, vec![Some(newest); 8]);

    let union = Resolver::merge_json(|all: Vec<BTreeSet<u32>>| all.into_iter().flatten().collect());
    assert_eq!(read_in_every_way(&kv.bucket("carts").resolver(union), "cart").await?, vec![Some(vec![1, 2]); 8]);

    let count = plain.clone().resolver(Resolver::merge(|values| values.len()));
    assert_eq!(count.get("cart").await?.single()?.as_deref(), Some(&b"2"[..]));
    let of_other_type = plain.resolver(Resolver::merge_json(|texts: Vec<String>| texts.concat()));
    assert!(of_other_type.get("cart").await?.single().is_err(), "no value is dropped");
    Ok(())
}

#[tokio::test]
async fn a_compare_and_set_with_the_value_of_the_resolver_succeeds() -> Tested {
    let cluster = TestCluster::start(spec(3)).await;
    let plain = cluster.client().await.default_bucket();
    for (key, items) in [("bytes", [1]), ("bytes", [2]), ("typed", [1]), ("typed", [2])] {
        plain.put_json(key, &items).concurrent().at_level(quorate_client::Level::All).await?;
    }
    let carts = plain.clone().resolver(Resolver::merge_json(|all: Vec<Vec<u32>>| all.concat()));
    let swap =
        async |bucket: &Bucket, expected: &str| bucket.cas("bytes").expect(Expect::value(expected)).set("[]").await;
    assert!(!swap(&plain, "[1,2]").await?.is_applied() && !swap(&carts, "[2]").await?.is_applied());
    assert!(swap(&carts, "[1,2]").await?.is_applied());
    assert_eq!(plain.get("bytes").await?.single()?.as_deref(), Some(&b"[]"[..]));

    let typed = plain.json::<Vec<u32>>().resolve_all_with(|all| all.concat());
    assert!(!typed.cas("typed", Expect::value("[2]"), None).await?.is_applied());
    assert!(typed.cas("typed", Expect::value("[1,2]"), None).await?.is_applied());
    assert_eq!(typed.get("typed").await?, None);
    Ok(())
}
