//! The operation `attempts`: an operation with options, as `tests/e2e/clients/test_options.py` describes it.
//!
//! Each builder lists the options that it has a method for. Any other option is refused here, as the compiler would.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::str::FromStr;
use std::time::Duration;

use futures::TryStreamExt;
use quorate_client::{
    Bucket, Change, Client, End, Error, FeedEvent, Inapplicable, Level, LockError, Read, Reason, Session, Token,
    TransactionError, TypedError, Update,
};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::{Fallible, texts};

#[derive(Deserialize)]
pub(crate) struct Attempt {
    operation: String,
    bucket: String,
    key: String,
    token: String,
    via: Option<String>,
    wait_ms: u64,
    handle: BTreeMap<String, Value>,
    call: BTreeMap<String, Value>,
}

/// The options of one place that no method has taken yet.
struct Options<'a> {
    left: BTreeMap<String, Value>,
    sessions: &'a BTreeMap<String, Session>,
}

#[derive(Debug, thiserror::Error)]
#[error("there is no method for {0}")]
struct NoMethod(String);

/// Gives a builder those of the named options that are wanted, and fails if others are left.
macro_rules! with {
    ($options:ident, $builder:expr $(, $name:ident)*) => {{
        let builder = $builder;
        $(let builder = with!(@$name $options, builder);)*
        $options.require_none()?;
        builder
    }};
    (@level $o:ident, $b:ident) => { $o.parsed::<Level>("level")?.into_iter().fold($b, |b, it| b.at_level(it)) };
    (@session $o:ident, $b:ident) => { $o.session().into_iter().fold($b, |b, it| b.session(it)) };
    (@fence $o:ident, $b:ident) => { $o.parsed::<Token>("fence")?.into_iter().fold($b, |b, it| b.fence(it)) };
    (@ttl $o:ident, $b:ident) => { $o.time("ttl_ms").into_iter().fold($b, |b, it| b.ttl(it)) };
    (@context $o:ident, $b:ident) => { $o.parsed("context")?.iter().fold($b, |b, it| b.context(it)) };
    (@deadline $o:ident, $b:ident) => { $o.time("timeout_ms").into_iter().fold($b, |b, it| b.deadline(it)) };
    (@op_id $o:ident, $b:ident) => { $o.parsed("op_id")?.into_iter().fold($b, |b, it| b.op_id(it)) };
    (@retry $o:ident, $b:ident) => { $o.parsed("op_id")?.into_iter().fold($b, |b, it| b.retry(it)) };
    (@idempotency_key $o:ident, $b:ident) => {
        $o.parsed::<String>("idempotency_key")?.into_iter().fold($b, |b, it| b.idempotency_key(it))
    };
}

impl<'a> Options<'a> {
    fn parsed<T: FromStr<Err: Display>>(&mut self, name: &str) -> Fallible<Option<T>> {
        let parse = |it: Value| it.as_str().unwrap_or_default().parse().map_err(|error| format!("{name}: {error}"));
        Ok(self.left.remove(name).map(parse).transpose()?)
    }

    fn time(&mut self, name: &str) -> Option<Duration> {
        self.left.remove(name)?.as_u64().map(Duration::from_millis)
    }

    fn session(&mut self) -> Option<&'a Session> {
        self.sessions.get(self.left.remove("session")?.as_str()?)
    }

    fn require_none(&self) -> Result<(), NoMethod> {
        self.left.keys().next().map_or(Ok(()), |name| Err(NoMethod(name.clone())))
    }

    async fn change<T: Send + 'static>(&mut self, change: Change<T>) -> Fallible<T> {
        Ok(with!(self, change, session, fence, ttl, deadline, op_id, idempotency_key).await?)
    }
}

impl Attempt {
    /// The name of its session, if it has one.
    pub(crate) fn session(&self) -> Option<&str> {
        self.handle.get("session").or(self.call.get("session"))?.as_str()
    }

    pub(crate) async fn answer(&self, client: &Client, sessions: &BTreeMap<String, Session>) -> Value {
        let run = Box::pin(self.run(client, sessions));
        match tokio::time::timeout(Duration::from_millis(self.wait_ms), run).await {
            Ok(Ok(result)) => json!({ "ok": result }),
            Ok(Err(error)) => json!({ "error": kind(&*error), "message": error.to_string() }),
            Err(_elapsed) => json!({ "error": "silent" }),
        }
    }

    async fn run(&self, client: &Client, sessions: &BTreeMap<String, Session>) -> Fallible<Value> {
        let [mut handle, mut call] = [&self.handle, &self.call].map(|it| Options { left: it.clone(), sessions });
        let kv =
            self.via.as_deref().map(str::parse).transpose()?.into_iter().fold(client.bucket(&self.bucket), Bucket::via);
        let kv = with!(handle, kv, level, session, fence, deadline);
        match self.operation.as_str() {
            "get" | "read_many" | "scan" | "count" | "watch" | "feed" | "list.range" => self.read(&kv, &mut call).await,
            "lock" | "commit" | "transaction" => self.coordinate(&kv, &mut call).await,
            _ => self.write(&kv, &mut call).await,
        }
    }

    async fn read(&self, kv: &Bucket, call: &mut Options<'_>) -> Fallible<Value> {
        let key = &self.key;
        let reads: Vec<Read> = match self.operation.as_str() {
            "get" => vec![with!(call, kv.get(key), level, session, deadline).await?],
            "read_many" => with!(call, kv).read_many([key]).await.into_iter().collect::<Result<_, _>>()?,
            "scan" => with!(call, kv.scan().prefix(key), level, deadline).stream().try_collect().await?,
            "count" => return Ok(json!(with!(call, kv.keys().prefix(key), level, deadline).count().await?)),
            "watch" => match with!(call, kv.watch(key), level, session).stream().try_next().await? {
                Some(Update::Key(read)) => vec![read],
                _ => Vec::new(),
            },
            "feed" => {
                let mut pages = with!(call, kv.feed().prefix(key)).pages();
                let read = |event| if let FeedEvent::Key(_, read) = event { Some(read) } else { None };
                loop {
                    let page = pages.try_next().await?.ok_or("the feed has ended")?;
                    if let Some(read) = page.events.into_iter().find_map(read) {
                        break vec![read];
                    }
                }
            }
            _ => {
                let entries = with!(call, kv.list(key), level, idempotency_key).range(0, -1).await?;
                return Ok(entries.iter().map(|it| String::from_utf8_lossy(it)).collect());
            }
        };
        Ok(reads.iter().flat_map(texts).collect())
    }

    async fn write(&self, kv: &Bucket, call: &mut Options<'_>) -> Fallible<Value> {
        let key = &self.key;
        Ok(match self.operation.as_str() {
            "put" | "delete" => {
                let write = if self.operation == "put" { kv.put(key, "6") } else { kv.delete(key) };
                with!(call, write, level, session, fence, ttl, context, deadline, op_id, idempotency_key).await?;
                Value::Null
            }
            "cas" => json!(call.change(kv.cas(key).expect(self.token.parse::<Token>()?).set("6")).await?.is_applied()),
            "incr" => json!(call.change(kv.incr(key, 1)).await?),
            "append" => json!(call.change(kv.append(key, "6")).await?),
            "set_if_greater" => json!(call.change(kv.set_if_greater(key, 6)).await?),
            "expire" => json!(call.change(kv.expire(key, Duration::from_hours(1))).await?),
            "persist" => json!(call.change(kv.persist(key)).await?),
            "update" => {
                json!(with!(call, kv.clone().json::<i64>(), ttl).update(key, |it| it.unwrap_or(0) + 1).await?.value)
            }
            "put_many" => {
                let written = match (call.time("ttl_ms"), with!(call, kv)) {
                    (Some(ttl), kv) => kv.write_many_for([(key, "6")], ttl).await,
                    (None, kv) => kv.write_many([(key, "6")]).await,
                };
                json!(written.into_iter().collect::<Result<Vec<_>, _>>()?.len())
            }
            "list.push" => json!(with!(call, kv.list(key), level, idempotency_key).push(End::Back, "6").await?),
            "log.push" => json!(with!(call, kv.log(key), level, idempotency_key).push("6").await?),
            other => return Err(format!("there is no operation {other}").into()),
        })
    }

    async fn coordinate(&self, kv: &Bucket, call: &mut Options<'_>) -> Fallible<Value> {
        let key = &self.key;
        if self.operation == "lock" {
            let lease = with!(call, kv.lock(key), ttl).await?;
            let left_ms = lease.left().as_millis();
            lease.release().await?;
            return Ok(json!(left_ms));
        }
        let ttl = call.time("ttl_ms");
        if self.operation == "commit" {
            let commit = ttl.into_iter().fold(kv.commit().incr(key, 1), |commit, ttl| commit.expire(key, ttl));
            with!(call, commit, fence, deadline, retry, idempotency_key).await?;
            return Ok(Value::Null);
        }
        let name = call.parsed::<String>("idempotency_key")?;
        let done = with!(call, kv).transact(async |transaction| {
            if let Some(name) = &name
                && !transaction.claim(name).await?
            {
                return Ok::<_, TransactionError>(Value::Null);
            }
            let sum = transaction.number(key).await? + 1;
            ttl.into_iter().fold(transaction.put(key, sum.to_string()), |it, ttl| it.expire(key, ttl));
            Ok(Value::Null)
        });
        Ok(done.await?)
    }
}

fn kind(error: &(dyn std::error::Error + 'static)) -> &'static str {
    let of_operation = |error: &Error| match error {
        _ if matches!(error.reason(), Some(Reason::Inapplicable { why: Inapplicable::LockLost, .. })) => "fenced",
        _ if error.is_transient() => "unavailable",
        _ => "refused",
    };
    match (error.downcast_ref(), error.downcast_ref(), error.downcast_ref(), error.downcast_ref()) {
        (Some(error), ..)
        | (_, Some(TypedError::Operation(error)), ..)
        | (_, _, Some(LockError::Operation(error)), _)
        | (.., Some(TransactionError::Failed { error, .. })) => of_operation(error),
        (.., Some(error)) if error.is_fenced() => "fenced",
        (.., Some(error)) if error.is_retryable() => "unavailable",
        _ => "refused",
    }
}
