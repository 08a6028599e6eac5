//! Resolvers: every kind of read through a handle gives one value.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_client::{Bucket, Client, FeedEvent, Read, Resolver, TransactionError, Update};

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
