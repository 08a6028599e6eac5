//! The Rust driver of the scenarios that all clients share. `tests/e2e/clients/test_scenarios.py` describes its JSON
//! lines.

mod attempts;
mod calls;
mod values;

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error as StdError;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use quorate_client::{
    Body, Bucket, BucketError, Cas, Change, Client, Conflict, ConnectError, CreateBucket, Error, Expect, Fate, Items,
    Level, Outcome, Read, Session, Token, TraceParent, Transaction, TransactionError, Update, Write,
};
use serde::Deserialize;
use serde_json::{Value, json};

type Fallible<T> = Result<T, Box<dyn StdError>>;

#[derive(Default, Deserialize)]
#[serde(default)]
struct Request {
    op: String,
    seeds: String,
    authority: Option<String>,
    user: Option<String>,
    password: String,
    bucket: Option<String>,
    level: Option<String>,
    timeout_ms: u64,
    session: bool,
    key: String,
    value: String,
    context: Option<String>,
    token: Option<String>,
    ttl_ms: Option<u64>,
    operation: Option<String>,
    by: i64,
    to: String,
    times: usize,
    tasks: usize,
    calls: Vec<calls::Call>,
    fence: Option<String>,
    traceparent: Option<String>,
    via: Option<String>,
    resolve: Option<String>,
    json: bool,
    replicas: Option<u8>,
    feed_ms: Option<u64>,
    attempts: Vec<attempts::Attempt>,
}

#[derive(Default)]
struct Driver {
    client: Option<Client>,
    session: Session,
    /// The sessions that `attempts` uses, by name.
    sessions: BTreeMap<String, Session>,
    watch: Option<Items<Update>>,
    last_error: Option<Box<Error>>,
}

#[tokio::main]
async fn main() -> Fallible<()> {
    let mut driver = Driver::default();
    for line in std::io::stdin().lines() {
        let request: Request = serde_json::from_str(&line?)?;
        let parent = request.traceparent.as_deref().map(str::parse).transpose()?;
        match TraceParent::within(parent, driver.run(request)).await {
            Ok(result) => println!("{}", json!({ "ok": result })),
            Err(error) => {
                println!("{}", failure(&*error).ok_or_else(|| error.to_string())?);
                driver.last_error = error.downcast().ok();
            }
        }
    }
    Ok(())
}

impl Driver {
    async fn run(&mut self, request: Request) -> Fallible<Value> {
        if request.op == "connect" {
            let builder = Client::builder().seeds(&request.seeds).connect_timeout(Duration::from_secs(10));
            let builder = request.authority.iter().fold(builder, |builder, file| builder.authority(file));
            let builder = request.user.iter().fold(builder, |builder, user| builder.password(user, &request.password));
            self.client = Some(builder.connect().await?);
            return Ok(Value::Null);
        }
        let client = self.client.as_ref().ok_or("connect first")?;
        let (name, feed) = (&request.key, request.feed_ms.map(Duration::from_millis));
        let deadline = Duration::from_millis(request.timeout_ms);
        match request.op.as_str() {
            "attempts" => {
                for name in request.attempts.iter().filter_map(attempts::Attempt::session) {
                    self.sessions.entry(name.to_owned()).or_default();
                }
                return Ok(join_all(request.attempts.iter().map(|it| it.answer(client, &self.sessions))).await.into());
            }
            "create_bucket" => {
                let level = request.level.as_deref().map(str::parse::<Level>).transpose()?;
                let create = level.into_iter().fold(client.create_bucket(name), CreateBucket::level);
                let create = request.replicas.into_iter().fold(create, CreateBucket::replicas);
                feed.into_iter().fold(create, CreateBucket::feed).deadline(deadline).await?;
            }
            "enable_feed" => client.enable_feed(name, feed.unwrap_or_default()).deadline(deadline).await?,
            _ => return self.run_in(self.bucket(client, &request)?, request).await,
        }
        Ok(Value::Null)
    }

    /// The handle with the options of a request.
    fn bucket(&self, client: &Client, request: &Request) -> Fallible<Bucket> {
        let kv = client.bucket(request.bucket.as_deref().unwrap_or("default"));
        let kv = request.via.as_deref().map(str::parse).transpose()?.into_iter().fold(kv, Bucket::via);
        let kv = request.resolve.iter().map(|name| values::resolver(name, request.json)).fold(kv, Bucket::resolver);
        let kv = request.level.as_deref().map(str::parse).transpose()?.into_iter().fold(kv, Bucket::at_level);
        let kv = kv.deadline(Duration::from_millis(request.timeout_ms));
        let kv = if request.session { kv.session(&self.session) } else { kv };
        Ok(request.fence.as_deref().map(str::parse::<Token>).transpose()?.into_iter().fold(kv, Bucket::fence))
    }

    async fn run_in(&mut self, kv: Bucket, request: Request) -> Fallible<Value> {
        let (key, ttl) = (&request.key, request.ttl_ms.map(Duration::from_millis));
        Ok(match request.op.as_str() {
            "get" => {
                let read = kv.get(key).await?;
                let (token, ttl_ms) = (read.token().map(|it| it.to_string()), read.ttl().map(|it| it.as_millis()));
                let context = read.context().to_string();
                json!({ "values": texts(&read), "context": context, "token": token, "ttl_ms": ttl_ms })
            }
            "put" | "delete" => {
                let body = if request.op == "put" { Body::Value(request.value.into()) } else { Body::Tombstone };
                let context = request.context.as_deref().map(str::parse).transpose()?;
                let write = context.iter().fold(kv.write(key, body), Write::context);
                json!(ttl.into_iter().fold(write, Write::ttl).await?.context().to_string())
            }
            "merge" => {
                let read = kv.get(key).await?;
                let merged = Vec::from_iter(BTreeSet::from_iter(texts(&read).join(",").split(','))).join(",");
                kv.put(key, merged.clone()).context(read.context()).await?;
                json!(merged)
            }
            "cas" => {
                let expect =
                    request.token.as_deref().map(str::parse).transpose()?.map_or(Expect::Absent, Expect::Token);
                match ttl.into_iter().fold(kv.cas(key).expect(expect).set(request.value), Change::ttl).await? {
                    Cas::Applied { token } => json!({ "applied": true, "token": token.to_string() }),
                    Cas::Conflict { current } => json!({ "applied": false, "token": current.token.to_string() }),
                }
            }
            "incr" => {
                let op = request.operation.as_deref().map(str::parse).transpose()?;
                json!(op.into_iter().fold(kv.incr(key, request.by), Change::op_id).await?)
            }
            "count" => json!(try_join_all((0..request.tasks).map(|_| count(&kv, &request))).await?.concat()),
            "transfer" => json!(try_join_all((0..request.tasks).map(|_| transfer(&kv, &request))).await?),
            "call" => request.calls[0].on(&kv).await?,
            "transaction" => kv.transact(async |it| in_order(it, &request.calls).await).await?,
            "reads" if request.json => values::json_reads(&kv, key).await?,
            "reads" => values::reads(&kv, key).await?,
            "json_writes" => values::json_writes(&kv, key, &serde_json::from_str(&request.value)?).await?,
            "settle" => {
                let error = self.last_error.as_ref().ok_or("fail first")?;
                json!(matches!(error.settle(&kv).await?, Fate::Applied { .. }))
            }
            "watch" => {
                self.watch = Some(kv.watch_prefix(key).stream());
                Value::Null
            }
            "next" => loop {
                let update = self.watch.as_mut().ok_or("watch first")?.next().await.ok_or("the watch has ended")??;
                if let Update::Key(read) = update {
                    break json!({ "key": String::from_utf8_lossy(read.key()), "values": texts(&read) });
                }
            },
            op => return Err(format!("there is no operation {op}").into()),
        })
    }
}

async fn in_order(transaction: &mut Transaction, calls: &[calls::Call]) -> Fallible<Value> {
    let mut results = Vec::new();
    for call in calls {
        results.push(call.within(transaction).await?);
    }
    Ok(results.into())
}

async fn count(kv: &Bucket, request: &Request) -> Result<Vec<i64>, Error> {
    let (mut sums, mut unknown) = (Vec::new(), None);
    while sums.len() < request.times {
        match unknown.take().into_iter().fold(kv.incr(&request.key, 1), Change::op_id).await {
            Ok(sum) => sums.push(sum),
            Err(error) if error.is_retryable() => unknown = error.op().filter(|_| error.outcome() == Outcome::Unknown),
            Err(error) => return Err(error),
        }
    }
    Ok(sums)
}

#[expect(clippy::result_large_err, reason = "programs match the fields of `TransactionError`, so none can be boxed")]
async fn transfer(kv: &Bucket, Request { key, to, by, .. }: &Request) -> Result<bool, TransactionError> {
    kv.transact(async |transaction| {
        let left = transaction.number(key).await? - by;
        if left >= 0 {
            transaction.put(key, left.to_string()).incr(to, *by);
        }
        Ok(left >= 0)
    })
    .await
}

fn texts(read: &Read) -> Vec<String> {
    read.values().map(|value| String::from_utf8_lossy(value).into_owned()).collect()
}

/// None if the error is not the client's.
fn failure(error: &(dyn StdError + 'static)) -> Option<Value> {
    let (outcome, op) = match (error.downcast_ref::<Error>(), error.downcast_ref::<TransactionError>()) {
        (Some(error), _) => (error.outcome(), error.op()),
        (_, Some(error)) => (error.outcome(), None),
        _ if error.is::<ConnectError>() || error.is::<BucketError>() || error.is::<Conflict>() => {
            (Outcome::NotApplied, None)
        }
        _ => return None,
    };
    let class = if outcome == Outcome::Unknown { "OutcomeUnknown" } else { "NotApplied" };
    Some(json!({ "error": class, "message": error.to_string(), "operation": op.map(|op| op.to_string()) }))
}
