//! The operations `reads` and `json_writes`: each way to read one value, and each way to write JSON.

use futures::TryStreamExt;
use quorate_client::{
    Bucket, Bytes, Expect, FeedEvent, Read, Resolver, TransactionError, TypedEvent, TypedUpdate, Update,
};
use serde_json::{Value, json};

use crate::Fallible;

pub(crate) fn resolver(name: &str, is_json: bool) -> Resolver {
    match name {
        "newest" => Resolver::newest(),
        _ if is_json => Resolver::merge_json(Value::Array),
        _ => Resolver::merge(|values| values.concat()),
    }
}

pub(crate) async fn reads(kv: &Bucket, key: &str) -> Fallible<Value> {
    let text = |value: Option<Bytes>| value.map(|it| String::from_utf8_lossy(&it).into_owned());
    let single = |read: Option<Read>| Fallible::Ok(text(read.ok_or("nothing was read")?.single()?));
    let watched = kv.watch(key).stream().try_next().await?;
    let (mut pages, mut fed) = (kv.feed().prefix(key).pages(), None);
    while fed.is_none() {
        let events = pages.try_next().await?.ok_or("the feed has ended")?.events;
        fed = events.into_iter().find_map(|it| if let FeedEvent::Key(_, read) = it { Some(read) } else { None });
    }
    Ok(json!({
        "get": single(Some(kv.get(key).await?))?,
        "read_many": single(kv.read_many([key]).await.pop().transpose()?)?,
        "scan": single(kv.scan().prefix(key).stream().try_next().await?)?,
        "watch": single(if let Some(Update::Key(read)) = watched { Some(read) } else { None })?,
        "feed": single(fed)?,
        "snapshot": text(kv.snapshot([key]).await?.value(key).cloned()),
        "transaction": text(kv.transact(async |it| it.get(key).await).await?),
    }))
}

pub(crate) async fn json_reads(kv: &Bucket, key: &str) -> Fallible<Value> {
    let typed = kv.clone().json::<Value>();
    let watched = typed.watch(key).try_next().await?;
    let (mut pages, mut fed) = (typed.feed(|all| all.prefix(key)), None);
    while fed.is_none() {
        let events = pages.try_next().await?.ok_or("the feed has ended")?.events;
        fed = events.into_iter().find_map(|it| if let TypedEvent::Key(_, _, value) = it { Some(value) } else { None });
    }
    Ok(json!({
        "get": typed.get(key).await?,
        "read_many": typed.read_many([key]).await.pop().transpose()?,
        "scan": typed.scan(|all| all.prefix(key)).try_next().await?.map(|(_, value)| value),
        "watch": if let Some(TypedUpdate::Key(_, value)) = watched { value } else { None },
        "feed": fed.transpose()?,
        "snapshot": kv.snapshot([key]).await?.json::<Value>(key)?,
        "transaction": kv.transact(async |it| it.json::<Value>(key).await).await?,
    }))
}

pub(crate) async fn json_writes(kv: &Bucket, prefix: &str, value: &Value) -> Fallible<Value> {
    let (typed, key) = (kv.clone().json::<Value>(), |way: &str| format!("{prefix}{way}."));
    typed.set(key("put"), value).await?;
    typed.set_many([(key("put_many"), value)]).await.pop().transpose()?;
    typed.cas(key("cas"), Expect::Absent, Some(value)).await?;
    typed.update(key("update"), |_| value.clone()).await?;
    kv.commit().put_json(key("commit"), value).await?;
    kv.transact(async |it| {
        it.put_json(key("transaction"), value);
        Ok::<_, TransactionError>(())
    })
    .await?;
    Ok(Value::Null)
}
