//! A program as the users of 81f9de0 wrote it. It needs three nodes, and the empty buckets `carts` and `till`.

use std::collections::BTreeSet;
use std::num::NonZeroU16;
use std::pin::Pin;
use std::time::Duration;

use quorate_client::blocking::Wait;
use quorate_client::{
    AskFate, AttemptOptions, Body, Bucket, BucketProperties, Bytes, Cas, Change, Changed, Client, ClientBuilder,
    ClientId, Collection, Command, Commit, Committed, Compare, Conflict, ConnectError, Consumer, Context,
    ContextTextError, Counter, Current, DEADLINE_MAX, Doors, Dot, End, Entry, Error, Expect, Expecting, Expiry,
    FailedSeed, Fate, Follow, Get, Hash, InFull, Inapplicable, IntoBytes, InvalidTopology, Items, JsonBucket, KeyText,
    Kind, Lease, Level, LineProblem, LinkError, List, Lock, LockError, Log, LogError, MediaType, NodeId, NotAppliedWhy,
    Only, OpId, OpIdTextError, Operation, Outcome, PartitionStatus, Read, Reason, Receipt, ReplicaReport,
    ReplicaStatus, SESSION_KEYS_MAX, Scan, SeedError, Session, SessionTextError, Set, Sibling, SortedSet, Status,
    Subject, Token, TokenTextError, Topology, Transaction, TransactionError, TransactionId, TransactionIdTextError,
    TypedError, TypedRead, UPDATE_TRIES_MAX, UnknownWhy, Unreached, Unreadable, Update, Updated, Verb, WATCHES_MAX,
    Watch, WatchHost, Write, Written,
};

type Ended = Result<(), Box<dyn std::error::Error + Send + Sync>>;

const HOUR: Duration = Duration::from_secs(3_600);

const _: () = assert!(SESSION_KEYS_MAX >= 65_536 && UPDATE_TRIES_MAX >= 8 && WATCHES_MAX >= 512);

/// A value of the program's own.
struct Price(u32);

impl IntoBytes for Price {
    fn into_bytes(self) -> Bytes {
        self.0.into_bytes()
    }
}

#[derive(Debug)]
struct Host;

impl WatchHost for Host {
    fn spawn(&self, request: Pin<Box<dyn Future<Output = ()> + Send>>) {
        tokio::spawn(request);
    }

    fn hold(&self, bytes: usize) -> Box<dyn Send> {
        Box::new(bytes)
    }
}

fn settings(seeds: &str, deadline: Duration) -> ClientBuilder {
    let attempts = AttemptOptions { sendings_max: 20, ..AttemptOptions::default() };
    let builder = Client::builder().seeds(seeds).level(Level::Quorum).attempts(attempts);
    builder.deadline(deadline.min(DEADLINE_MAX)).connect_timeout(deadline)
}

pub(crate) async fn run(seeds: &str, deadline: Duration) -> Ended {
    let kv: Client = settings(seeds, deadline).connect().await?;
    operate(&kv, &settings(seeds, deadline).operator().connect().await?).await?;
    values(&kv).await?;
    changes(&kv).await?;
    collections(&kv).await?;
    transactions(&kv).await?;
    logs(kv.log("orders")).await?;
    locks(&kv).await?;
    scans(kv.bucket("carts")).await?;
    errors(&kv, settings(seeds, deadline)).await?;
    kv.close().await;
    Ok(())
}

async fn operate(kv: &Client, operator: &Client) -> Ended {
    let (node, topology): (NodeId, &Topology) = (kv.nodes()[0], &kv.topology());
    let carts: &BucketProperties = topology.buckets.iter().find(|it| it.name.as_str() == "carts").ok_or("no carts")?;
    let Status { peers, damaged_files, .. } = kv.status_of(node).await?;
    assert_eq!((peers.len(), damaged_files.len()), (2, 0));
    let partitions: Vec<PartitionStatus> = kv.partitions_of(node).await?;
    assert_eq!(partitions.len(), usize::from(kv.ring().partitions().count()));
    assert_eq!(kv.doors_of(node).await?, Doors { redis: Vec::new(), http: None });
    assert_eq!(kv.copy_of(node, carts.id, Bytes::from("a")).await?, Ok(Vec::new()));
    assert!(kv.metrics_of(node).await?.contains("quorate_connection_bytes"));
    let layout = operator.layout_of(node).await?.ok_or("no layout")?;
    assert_eq!((layout.members().len(), layout.buckets().get(&carts.id), layout.is_paused()), (3, Some(carts), false));
    assert!(operator.usage_by(node).await?.is_ok_and(|usage| usage.values().all(|used| used.keys + used.bytes == 0)));
    assert!(operator.audit_of(node).await?.is_ok_and(|acts| acts.iter().all(|act| !act.what.is_empty())));
    operator.compare(node).await?;
    operator.scrub(node).await?;
    Ok(())
}

async fn values(kv: &Client) -> Ended {
    let session: Session = kv.session();
    let put: Write = kv.put("price", Price(3)).ttl(HOUR).session(&session);
    let written: Written = put.await?;
    let (client, dot): (ClientId, Option<Dot>) = (written.op().client, written.dot());
    let get: Get = kv.get("price").session(&session.to_string().parse()?);
    let read: Read = get.level(Level::All).await?;
    let [Sibling { dot: found, expiry: Some(Expiry { left_ms, at_ms: _ }), .. }] = read.siblings() else {
        panic!("one value that expires")
    };
    assert_eq!((client, dot, read.ttl()), (kv.id(), Some(*found), Some(Duration::from_millis(*left_ms))));
    let receipt: &Receipt = read.receipt();
    assert!(receipt.replicas.iter().all(|report: &ReplicaReport| report.status == ReplicaStatus::Answered));

    let (bucket, text) = (kv.default_bucket(), MediaType::try_from("text/plain".to_owned())?);
    bucket.write("price", Body::Value(Bytes::from("4")).typed(Some(text.clone()))).concurrent().await?;
    let conflict: Conflict = kv.get("price").await?.single().expect_err("two values");
    assert!(conflict.siblings().iter().any(|sibling| sibling.media_type.as_ref() == Some(&text)));
    assert_eq!(KeyText(conflict.key()).to_string(), "\"price\"");

    let prices: JsonBucket<u32> = bucket.json().resolve_with(u32::max);
    let TypedRead { value, context, siblings, token: _ } = prices.read("price").await?;
    assert_eq!((value, siblings), (Some(4), 2));
    prices.put("price", &5, Some(&context.to_string().parse::<Context>()?)).await?;
    let Updated { value, written } = prices.update("price", |price| price.unwrap_or(0) + 1).await?;
    kv.delete("price").context(written.context()).await?;
    assert_eq!((value, prices.get("price").await?), (6, None));
    Ok(())
}

async fn changes(kv: &Client) -> Ended {
    let compare: Compare = kv.cas("owner");
    let expecting: Expecting = compare.expect(Expect::Absent);
    let change: Change<Cas> = expecting.set(String::from("kim").as_str()).ttl(HOUR);
    assert!(change.await?.is_applied());
    let Cas::Conflict { current } = kv.cas("owner").expect(Expect::value(7)).delete().await? else {
        panic!("the key has another value")
    };
    let current: Current = current;
    assert_eq!(current.single().ok_or("no value")?, "kim");
    assert!(kv.default_bucket().persist("owner").await? && !kv.default_bucket().expire("nobody", HOUR).await?);
    let wrong = kv.incr("owner", 1).await.expect_err("no number");
    assert_eq!(wrong.reason(), Some(&Reason::Inapplicable { why: Inapplicable::NotANumber }));

    assert_eq!((kv.incr("n", 2).await?, kv.append("n", 0).await?), (2, 2));
    let in_full: InFull<i64> = kv.set_if_greater("n", 7).in_full();
    let changed: Changed<i64> = in_full.await?;
    let never = OpId { client: ClientId(7), ..changed.op() };
    let ask: AskFate = kv.outcome("n", never);
    assert_eq!((changed.value, ask.clone().await?), (20, Fate::Unknown(UnknownWhy::NotContained)));
    assert_eq!(ask.settle().await?, Fate::NotApplied(NotAppliedWhy::Settled));
    let late = kv.incr("n", 1).op_id(never).await.expect_err("it was settled");
    assert_eq!((late.reason(), late.outcome()), (Some(&Reason::Settled), Outcome::NotApplied));
    Ok(())
}

async fn collections(kv: &Client) -> Ended {
    let hash: Hash = kv.hash("hash").level(Level::Linearizable);
    assert!(hash.set("milk", 1).await? && !hash.set_if_absent("milk", 2).await?);
    let bucket = kv.default_bucket().level(Level::Linearizable);
    let added = bucket.edit("hash", Command::Add(Counter::Field("milk".into()), 2)).await?;
    assert_eq!(added.result().ok_or("no result")?, "3");
    let only = Only { if_present: Some(false), toward: None };
    let words = vec!["milk".into(), "9".into()];
    bucket.edit("hash", Command::Put { kind: Kind::Hash, words, only, counts_changed: false }).await?;
    let stored: Collection = bucket.get("hash").await?.siblings()[0].collection().ok_or("no collection")?;
    assert_eq!(stored, Collection { kind: Kind::Hash, words: vec!["milk".into(), "3".into()] });
    assert!(hash.incr("milk", 1).await? == 4 && hash.remove("milk").await? && hash.all().await?.is_empty());

    let set: Set = bucket.set("set");
    assert!(set.add("a").await? && set.contains("a").await? && set.len().await? == 1);
    assert_eq!((set.pop().await?, set.members().await?), (Some("a".into()), BTreeSet::new()));
    let scores: SortedSet = bucket.sorted_set("scores");
    assert!(scores.add("kim", 1.5).await? && scores.incr("kim", 1.0).await? == 2.5);
    assert_eq!(scores.range(0, -1).await?, [("kim".into(), 2.5)]);
    let list: List = bucket.list("list");
    assert_eq!((list.push(End::Back, "a").await?, list.push(End::Front, "b").await?), (1, 2));
    assert_eq!((list.pop(End::Back).await?, list.range(0, -1).await?), (Some("a".into()), vec!["b".into()]));
    Ok(())
}

async fn transactions(kv: &Client) -> Ended {
    let commit: Commit = kv.commit().check("from", Expect::Absent).put("from", 10).incr("to", 0);
    let committed: Committed = commit.clone().await?;
    let id: TransactionId = committed.id().to_string().parse()?;
    assert_eq!((id, committed.number("to")), (committed.id(), Some(0)));
    assert!(matches!(commit.await, Err(TransactionError::Conflict { key }) if key == "from"));
    let transfer = async |transaction: &mut Transaction| {
        let half = transaction.number("from").await? / 2;
        transaction.put("from", half).incr("to", half);
        Ok::<_, TransactionError>(half)
    };
    assert_eq!(kv.transaction(transfer).await?, 5);
    let both = kv.snapshot(["from", "to"]).await?;
    assert_eq!([both.value("from"), both.value("to")], [Some(&Bytes::from("5")); 2]);
    Ok(())
}

async fn logs(log: Log) -> Ended {
    let (first, second) = (log.push("a").await?, log.push("b").await?);
    let mut follow: Follow = log.follow(second);
    assert_eq!(follow.next().await?, Entry { position: second, value: "b".into() });
    let (consumer, mut seen): (Consumer, _) = (log.consumer("till").batch(1), BTreeSet::new());
    let note = async |_: &mut Transaction, entry: &Entry| {
        seen.insert(entry.position);
        Ended::Ok(())
    };
    consumer.until_end(note).await?;
    assert_eq!(seen, [first, second].into());
    log.trim(second).await?;
    assert!(matches!(log.read(first).await, Err(LogError::Unreadable { why: Unreadable::Trimmed { .. }, .. })));
    Ok(())
}

async fn locks(kv: &Client) -> Ended {
    let lock: Lock = kv.lock("leader").holder("kim").ttl(HOUR).permits(NonZeroU16::MIN);
    let lease: Lease = lock.await?;
    let token: Token = lease.token();
    assert!(lease.name() == "leader/1" && lease.left() <= HOUR);
    let second = kv.lock("leader").permits(NonZeroU16::MIN).wait_at_most(Duration::ZERO).await;
    assert!(matches!(second, Err(LockError::Taken { holder, .. }) if holder == "kim"));
    kv.put("plan", "a").fence(&lease).await?;
    assert_eq!(kv.default_bucket().fence(token).append("plan", "b").await?, 2);
    Ok(lease.release().await?)
}

async fn scans(carts: Bucket) -> Ended {
    for written in carts.write_many([("a", 1), ("b", 2), ("c", 3)]).await {
        written?;
    }
    assert!(carts.read_many(["a", "c"]).await.iter().all(|read| read.as_ref().is_ok_and(|it| it.values().len() == 1)));
    let keys: Scan<Bytes> = carts.keys().after("a").page_keys(1);
    assert_eq!(keys.count().await?, 2);
    let scan: Scan<Read> = carts.scan().prefix("c").limit(1).finishing();
    assert_eq!(scan.stream().next().await.ok_or("no key")??.single()?, Some("3".into()));

    let watch: Watch = carts.watch_prefix("b").level(Level::Quorum).host(Host);
    let mut updates: Items<Update> = watch.stream();
    assert!(matches!(updates.next().await, Some(Ok(Update::Key(read))) if read.key() == "b"));
    assert!(matches!(updates.next().await, Some(Ok(Update::UpToDate))));
    Ok(())
}

async fn errors(kv: &Client, settings: ClientBuilder) -> Ended {
    let error: Error = kv.bucket("nowhere").keys().count().await.expect_err("no bucket");
    assert!(matches!(error.operation(), Operation { verb: Verb::Scan, subject: Subject::Keys(_), .. }));
    assert!(!error.is_retryable() && error.retry_after().is_none());
    let unreached = Unreached { node: NodeId(9), error: LinkError::Broken.into() };
    let error = Error::Unreachable { operation: error.operation().clone().into(), nodes: vec![unreached] };
    assert_eq!(TypedError::from(error).outcome(), Outcome::NotApplied);

    let in_the_clear = settings.clone().password("kim", "secret").connect().await;
    assert!(matches!(in_the_clear, Err(ConnectError::NoAuthority)));
    let Err(ConnectError::NoSeedAnswered { seeds }) = settings.cluster("another").connect().await else {
        panic!("the cluster has another name")
    };
    assert!(matches!(&seeds[0], FailedSeed { address: _, error: SeedError::Link(link) } if !link.is_refusal()));
    assert!(SeedError::from(InvalidTopology::NoAddress { node: NodeId(9) }).to_string().contains("n9"));
    assert!(matches!("x".parse::<Context>(), Err(ContextTextError::NotAContext)));
    assert!(matches!("x".parse::<OpId>(), Err(OpIdTextError { text }) if text == "x"));
    assert!(matches!("x".parse::<Token>(), Err(TokenTextError { text }) if text == "x"));
    assert!(matches!("x".parse::<TransactionId>(), Err(TransactionIdTextError { text }) if text == "x"));
    let damaged = format!("{}x\n", Session::new()).parse::<Session>();
    assert!(matches!(damaged, Err(SessionTextError::Damaged { problem: LineProblem::Parts, .. })));
    Ok(())
}

pub(crate) fn run_blocking(seeds: &str, deadline: Duration) -> Ended {
    let kv = settings(seeds, deadline).connect().wait()?;
    kv.bucket("till").put("a", "1").wait()?;
    let mut keys = kv.bucket("till").keys().stream();
    assert_eq!(std::iter::from_fn(|| keys.next().wait()).collect::<Result<Vec<_>, _>>()?, ["a"]);
    kv.close().wait();
    Ok(())
}
