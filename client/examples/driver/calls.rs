//! The operations `call` and `transaction`: methods by the names that they have in Python.

use std::time::Duration;

use futures::{TryStreamExt, future};
use quorate_client::{
    Bucket, Bytes, End, Fate, FeedEvent, Hash, Items, List, LockError, Log, Scan, Set, SortedSet, Transaction, Update,
};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::{Fallible, texts};

#[derive(Default, Deserialize)]
pub(crate) struct Call {
    method: String,
    args: Vec<Value>,
    options: Value,
}

impl Call {
    fn text(&self, index: usize) -> String {
        self.args.get(index).and_then(Value::as_str).unwrap_or_default().to_owned()
    }

    fn number(&self, index: usize) -> i64 {
        self.args[index].as_i64().unwrap_or_default()
    }

    fn parse<T: serde::de::DeserializeOwned>(&self, index: usize) -> Fallible<T> {
        Ok(T::deserialize(&self.args[index])?)
    }

    fn pairs<T: serde::de::DeserializeOwned>(&self, index: usize) -> Fallible<std::collections::BTreeMap<String, T>> {
        self.parse(index)
    }

    fn range<T: Send + 'static>(&self, scan: Scan<T>) -> Scan<T> {
        let scan = self.options["after"].as_str().into_iter().fold(scan.prefix(self.text(0)), Scan::after);
        let scan = self.options["before"].as_str().into_iter().fold(scan, Scan::before);
        let scan = self.options["limit"].as_u64().into_iter().fold(scan, Scan::limit);
        if self.options["reverse"] == true { scan.reverse() } else { scan }
    }

    pub(crate) async fn on(&self, kv: &Bucket) -> Fallible<Value> {
        let key = self.text(0);
        Ok(match self.method.split_once('.').unwrap_or((&self.method, "")) {
            ("hash", name) => self.on_hash(kv.hash(key), name).await?,
            ("set", name) => self.on_set(kv.set(key), name).await?,
            ("sorted_set", name) => self.on_sorted_set(kv.sorted_set(key), name).await?,
            ("list", name) => self.on_list(kv.list(key), name).await?,
            ("log", name) => self.on_log(kv.log(key), name).await?,
            ("append", _) => json!(kv.append(key, self.text(1)).await?),
            ("set_if_greater", _) => json!(kv.set_if_greater(key, self.number(1)).await?),
            ("expire", _) => json!(kv.expire(key, Duration::from_secs(self.parse(1)?)).await?),
            ("persist", _) => json!(kv.persist(key).await?),
            ("settle", _) => {
                json!(matches!(kv.outcome(key, self.text(1).parse()?).settle().await?, Fate::Applied { .. }))
            }
            ("read_many", _) => {
                let reads = kv.read_many(self.parse::<Vec<String>>(0)?).await.into_iter();
                reads.map(|it| Ok(texts(&it?))).collect::<Fallible<_>>()?
            }
            ("put_many", _) => {
                let written = kv.write_many(self.pairs::<String>(0)?).await.into_iter();
                written.map(|it| Ok(it?.context().to_string())).collect::<Fallible<_>>()?
            }
            ("count", _) => json!(self.range(kv.keys()).count().await?),
            ("keys", _) => all(self.range(kv.keys()).stream(), text).await?,
            ("scan", _) => all(self.range(kv.scan()).stream(), |it| json!(texts(&it))).await?,
            ("update", _) => {
                kv.clone().json::<i64>().update(key, |it| it.unwrap_or(0) + 1).await?;
                Value::Null
            }
            ("commit", _) => kv.commit().incr(key, 1).incr(self.text(1), -1).await.map(|_| Value::Null)?,
            ("lock", _) => {
                let lease = kv.lock(&key).await?;
                let second = kv.lock(&key).wait_at_most(Duration::ZERO).await;
                kv.incr(self.text(1), 1).fence(&lease).await?;
                let token = lease.token().to_string();
                lease.release().await?;
                json!({ "token": token, "excluded": matches!(second, Err(LockError::Taken { .. })) })
            }
            ("watch", _) => {
                let is_key = |it: &Update| future::ok(matches!(it, Update::Key(_)));
                json!(kv.watch(key).stream().try_take_while(is_key).try_collect::<Vec<_>>().await?.len())
            }
            ("feed", _) => {
                let (mut pages, mut keys) = (kv.feed().prefix(key).pages(), Vec::new());
                while let Some(page) = pages.next().await.transpose()? {
                    let key = |it| if let FeedEvent::Key(_, read) = it { Some(text(read.key())) } else { None };
                    keys.extend(page.events.into_iter().filter_map(key));
                    if page.is_up_to_date {
                        break;
                    }
                }
                json!(keys)
            }
            _ => self.unknown()?,
        })
    }

    pub(crate) async fn within(&self, transaction: &mut Transaction) -> Fallible<Value> {
        let key = self.text(0);
        match self.method.split_once('.').unwrap_or((&self.method, "")) {
            ("hash", name) => return self.on_hash(transaction.hash(key), name).await,
            ("set", name) => return self.on_set(transaction.set(key), name).await,
            ("sorted_set", name) => return self.on_sorted_set(transaction.sorted_set(key), name).await,
            ("list", name) => return self.on_list(transaction.list(key), name).await,
            ("get", _) => return Ok(json!(transaction.get(key).await?.map(text))),
            ("read", _) => return Ok(json!(texts(transaction.read(key).await?))),
            ("claim", _) => return Ok(json!(transaction.claim(key).await?)),
            ("expire", _) => transaction.expire(key, Duration::from_secs(self.parse(1)?)),
            ("persist", _) => transaction.persist(key),
            ("put", _) => transaction.put(key, self.text(1)),
            ("delete", _) => transaction.delete(key),
            ("incr", _) => transaction.incr(key, self.number(1)),
            ("append", _) => transaction.append(key, self.text(1)),
            ("push", _) => transaction.push(key, self.text(1)),
            ("bucket", _) => transaction.bucket(&key),
            _ => return self.unknown(),
        };
        Ok(Value::Null)
    }

    async fn on_hash(&self, hash: Hash, name: &str) -> Fallible<Value> {
        let (field, pair) = (self.text(1), |(field, value): (Bytes, Bytes)| json!([text(field), text(value)]));
        Ok(match name {
            "len" => json!(hash.len().await?),
            "set" => json!(hash.set(field, self.text(2)).await?),
            "set_many" => json!(hash.set_many(self.pairs::<String>(1)?).await?),
            "set_if_absent" => json!(hash.set_if_absent(field, self.text(2)).await?),
            "incr" => json!(hash.incr(field, self.number(2)).await?),
            "remove" => json!(hash.remove(field).await?),
            "get" => json!(hash.get(field).await?.map(text)),
            "all" => hash.all().await?.into_iter().map(pair).collect(),
            "scan" => all(hash.stream(), pair).await?,
            _ => self.unknown()?,
        })
    }

    async fn on_set(&self, set: Set, name: &str) -> Fallible<Value> {
        Ok(match name {
            "len" => json!(set.len().await?),
            "add" => json!(set.add_many((1..self.args.len()).map(|it| self.text(it))).await?),
            "remove" => json!(set.remove(self.text(1)).await?),
            "pop" => json!(set.pop().await?.map(text)),
            "contains" => json!(set.contains(self.text(1)).await?),
            "members" => set.members().await?.into_iter().map(text).collect(),
            "scan" => all(set.stream(), text).await?,
            _ => self.unknown()?,
        })
    }

    async fn on_sorted_set(&self, set: SortedSet, name: &str) -> Fallible<Value> {
        let (member, pair) = (self.text(1), |(member, score): (Bytes, f64)| json!([text(member), score]));
        let end = if self.options["highest"] == true { End::Back } else { End::Front };
        Ok(match name {
            "len" => json!(set.len().await?),
            "add" => json!(set.add(member, self.parse(2)?).await?),
            "add_many" => json!(set.add_many(self.pairs::<f64>(1)?).await?),
            "incr" => json!(set.incr(member, self.parse(2)?).await?),
            "remove" => json!(set.remove(member).await?),
            "pop" => json!(set.pop(end).await?.map(pair)),
            "score" => json!(set.score(member).await?),
            "rank" => json!(set.rank(end, member).await?),
            "range" => set.range(self.number(1), self.number(2)).await?.into_iter().map(pair).collect(),
            "range_by_score" => {
                let (scores, limit) = (self.parse::<f64>(1)?..=self.parse(2)?, &self.options["limit"]);
                set.range_by_score(end, scores, usize::deserialize(limit)?).await?.into_iter().map(pair).collect()
            }
            "scan" => all(set.stream(), pair).await?,
            _ => self.unknown()?,
        })
    }

    async fn on_list(&self, list: List, name: &str) -> Fallible<Value> {
        let end = if self.options["front"] == true { End::Front } else { End::Back };
        Ok(match name {
            "len" => json!(list.len().await?),
            "push" => json!(list.push(end, self.text(1)).await?),
            "pop" => json!(list.pop(end).await?.map(text)),
            "set" => json!(list.set(self.number(1), self.text(2)).await?),
            "trim" => json!(list.trim(self.number(1), self.number(2)).await?),
            "range" => list.range(self.number(1), self.number(2)).await?.into_iter().map(text).collect(),
            "scan" => all(list.stream(), text).await?,
            _ => self.unknown()?,
        })
    }

    async fn on_log(&self, log: Log, name: &str) -> Fallible<Value> {
        let pair = |it: quorate_client::Entry| json!([it.position, text(it.value)]);
        Ok(match name {
            "push" => json!(log.push_all((1..self.args.len()).map(|it| self.text(it))).await?),
            "trim" => json!(log.trim(self.parse(1)?).await?),
            "read" => log.read(self.parse(1)?).await?.into_iter().map(pair).collect(),
            "follow" => pair(log.follow(self.parse(1)?).next().await?),
            _ => self.unknown()?,
        })
    }

    fn unknown(&self) -> Fallible<Value> {
        Err(format!("there is no method {}", self.method).into())
    }
}

fn text(bytes: impl AsRef<[u8]>) -> Value {
    json!(String::from_utf8_lossy(bytes.as_ref()))
}

async fn all<T>(items: Items<T>, show: impl Fn(T) -> Value) -> Fallible<Value> {
    Ok(Value::Array(items.map_ok(show).try_collect().await?))
}
