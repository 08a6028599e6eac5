//! A program as the users of 24db7df wrote it. It needs three nodes, and the empty buckets `carts` and `till`.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_client::{
    AskFate, AttemptOptions, Bucket, BucketInfo, Cas, Change, Changed, Client, ClientBuilder, ClientId, Compare,
    Conflict, ConnectError, Context, ContextTextError, Current, DEADLINE_MAX, Dot, Error, Expect, Expecting,
    FailedSeed, Fate, Get, InFull, InvalidTopology, Items, JsonBucket, KeyText, Keys, Level, LineProblem, LinkError,
    NodeId, NotAppliedWhy, OpId, OpIdTextError, Operation, Outcome, Read, Reason, Receipt, ReplicaReport,
    ReplicaStatus, SCAN_CONCURRENCY_MAX, SESSION_KEYS_MAX, Scan, SeedError, Session, SessionTextError, Sibling, Status,
    Subject, Token, TokenTextError, Topology, TypedError, TypedRead, UPDATE_TRIES_MAX, UnknownWhy, Unreached, Updated,
    Verb, Write, Written, blocking,
};

type Ended = Result<(), Box<dyn std::error::Error + Send + Sync>>;

const _: () = assert!(SESSION_KEYS_MAX >= 65_536 && UPDATE_TRIES_MAX >= 8 && DEADLINE_MAX.as_secs() >= 86_400);

fn settings(seeds: &str, deadline: Duration) -> ClientBuilder {
    let attempts = AttemptOptions { sendings_max: 20, ..AttemptOptions::default() };
    Client::builder().seeds(seeds).level(Level::Quorum).deadline(deadline).connect_timeout(deadline).attempts(attempts)
}

pub(crate) async fn run(seeds: &str, deadline: Duration) -> Ended {
    let kv: Client = settings(seeds, deadline).connect().await?;
    cluster(&kv).await?;
    siblings(&kv, deadline).await?;
    sessions(&kv).await?;
    changes(&kv, deadline).await?;
    fates(&kv, deadline).await?;
    typed(kv.default_bucket()).await?;
    scans(kv.bucket("carts"), deadline).await?;
    errors(&kv, settings(seeds, deadline)).await
}

async fn cluster(kv: &Client) -> Ended {
    assert!(kv.refresh().await);
    let topology: &Topology = &kv.topology();
    let carts: &BucketInfo = topology.buckets.iter().find(|bucket| bucket.name == "carts").ok_or("no carts")?;
    assert_eq!((carts.replicas, carts.level, carts.siblings_max, carts.blind_writes), (3, Level::Quorum, 16, true));
    assert_eq!(kv.bucket(&carts.name).name(), "carts");
    assert!(carts.name.starts_with("cart") && carts.name == format!("cart{}", 's') && carts.name == *"carts");
    assert_eq!(kv.nodes(), [1, 2, 3].map(NodeId));
    assert_eq!(kv.ring().preference_list(3, b"k").map(|homes| homes.len()), Some(3));
    let Status { node, peers, writable, .. } = kv.status_of(NodeId(2)).await?;
    assert_eq!((node, peers.len(), writable), (NodeId(2), 2, true));
    assert!(kv.metrics_of(node).await?.contains("quorate_unsent_answer_bytes"));
    Ok(())
}

async fn siblings(kv: &Client, deadline: Duration) -> Ended {
    let put: Write = kv.put("cart", Box::<[u8]>::from(*b"milk"));
    let milk: Written = put.level(Level::All).deadline(deadline).await?;
    let client: ClientId = milk.op().client;
    assert_eq!(client, kv.id());
    kv.put("cart", String::from("eggs")).concurrent().await?;
    let get: Get = kv.get("cart");
    let read: Read = get.level(Level::All).deadline(deadline).await?;
    let conflict: Conflict = read.single().expect_err("two values");
    let Sibling { dot, .. } = conflict.siblings().iter().find(|one| one.value == "milk").ok_or("no milk")?;
    let dot: Dot = *dot;
    assert_eq!((Some(dot), KeyText(conflict.key()).to_string()), (milk.dot(), "\"cart\"".to_owned()));
    let receipt: &Receipt = read.receipt();
    assert!(receipt.replicas.iter().all(|report: &ReplicaReport| report.status == ReplicaStatus::Answered));

    let context: Context = conflict.context().to_string().parse()?;
    let both = kv.put("cart", b"both".to_vec()).context(&context).await?;
    kv.put("cart", &b"both"[..]).context(&context).op_id(both.op()).await?;
    assert_eq!(kv.get("cart").await?.values().collect::<Vec<_>>(), ["both"]);
    kv.delete("cart").context(both.context()).await?;
    assert_eq!(kv.get("cart").await?.single()?, None);
    Ok(())
}

async fn sessions(kv: &Client) -> Ended {
    let session: Session = kv.session();
    kv.put("mine", "1").level(Level::One).session(&session).await?;
    let session: Session = session.to_string().parse()?;
    assert_eq!((session.len(), Session::new().is_empty()), (1, true));
    let far = kv.default_bucket().via(NodeId(3)).level(Level::One).session(&session);
    assert_eq!(far.get("mine").await?.single()?.ok_or("not found")?, "1");
    Ok(())
}

async fn changes(kv: &Client, deadline: Duration) -> Ended {
    let compare: Compare = kv.cas("owner");
    let expecting: Expecting = compare.expect(Expect::Absent);
    let change: Change<Cas> = expecting.set("kim");
    let Cas::Applied { token } = change.deadline(deadline).await? else { panic!("the key was absent") };
    let Cas::Conflict { current } = kv.cas("owner").expect(Expect::value("lee")).set("max").await? else {
        panic!("the key has another value")
    };
    let current: Current = current;
    assert_eq!(current.single().ok_or("no value")?, "kim");
    let token: Token = token.to_string().parse()?;
    assert_eq!(kv.get("owner").level(Level::Linearizable).await?.token(), Some(token));
    assert!(kv.cas("owner").expect(token).delete().await?.is_applied());
    assert_eq!((kv.incr("n", 2).await?, kv.append("n", "0").await?, kv.set_if_greater("n", 7).await?), (2, 2, 20));
    Ok(())
}

async fn fates(kv: &Client, deadline: Duration) -> Ended {
    let in_full: InFull<i64> = kv.incr("visits", 1).in_full();
    let changed: Changed<i64> = in_full.await?;
    assert_eq!((changed.value, changed.receipt().level), (1, Level::Linearizable));
    let op: OpId = changed.op().to_string().parse()?;

    let never = OpId { client: ClientId(7), ..op };
    let ask: AskFate = kv.outcome("visits", never);
    assert_eq!(ask.clone().deadline(deadline).await?, Fate::Unknown(UnknownWhy::NotContained));
    assert_eq!(ask.settle().await?, Fate::NotApplied(NotAppliedWhy::Settled));
    let late = kv.incr("visits", 1).op_id(never).await.expect_err("it was settled");
    assert_eq!((late.reason(), late.outcome()), (Some(&Reason::Fenced), Outcome::NotApplied));
    assert!(matches!(late.reason(), Some(&Reason::Fenced)) && late.advice().is_some());
    Ok(())
}

async fn typed(bucket: Bucket) -> Ended {
    let sets: JsonBucket<BTreeSet<u32>> = bucket.clone().json().resolve_with(|a, b| &a | &b);
    bucket.put("set", "[1]").await?;
    bucket.put("set", "[2]").concurrent().await?;
    let TypedRead { value, context: _, siblings, token } = sets.read("set").await?;
    assert_eq!((value, siblings, token), (Some([1, 2].into()), 2, None));
    let Updated { value, written: _ } = sets.update("set", |set| &set.unwrap_or_default() | &[3].into()).await?;
    assert!(sets.cas("set", sets.expect_value(&value)?, Some(&[4].into())).await?.is_applied());
    assert_eq!(sets.get("set").await?, Some([4].into()));
    let numbers = bucket.json::<u32>().resolve_all_with(|all| all.into_iter().sum());
    assert!(matches!(numbers.get("set").await, Err(TypedError::Decode { .. })));
    Ok(())
}

async fn scans(carts: Bucket, deadline: Duration) -> Ended {
    for key in ["a", "b", "c"] {
        carts.put(key, key).await?;
    }
    let scan: Scan = carts.scan().level(Level::All).deadline(deadline).page_keys(2).concurrency(SCAN_CONCURRENCY_MAX);
    let (mut reads, mut values): (Items<Read>, _) = (scan.stream(), BTreeSet::new());
    while let Some(read) = reads.next().await {
        values.extend(read?.single()?);
    }
    let keys: Keys = carts.keys().level(Level::All).deadline(deadline).page_keys(2);
    let (mut keys, mut listed) = (keys.stream(), BTreeSet::new());
    while let Some(key) = keys.next().await {
        listed.insert(key?);
    }
    assert_eq!((values.len(), &values), (3, &listed));
    Ok(())
}

async fn errors(kv: &Client, settings: ClientBuilder) -> Ended {
    let error: Error = kv.bucket("nowhere").keys().stream().next().await.ok_or("no item")?.expect_err("no bucket");
    assert!(matches!(error.operation(), Operation { verb: Verb::List, .. }) && !Verb::List.is_mutation());
    assert!(matches!(error.reason(), Some(Reason::UnknownBucket { .. })));
    assert!(!error.is_retryable() && !error.is_session_behind() && error.replicas().is_empty());
    assert!(error.op().is_none() && error.context().is_none());
    let error = kv.status_of(NodeId(9)).await.expect_err("no member");
    assert_eq!(error.operation().subject, Subject::Node(NodeId(9)));
    let unreached = Unreached { node: NodeId(9), error: LinkError::Broken.into() };
    assert!(Error::Unreachable { operation: error.operation().clone().into(), nodes: vec![unreached] }.is_retryable());

    let Err(ConnectError::NoSeedAnswered { seeds }) = settings.cluster("another").connect().await else {
        panic!("the cluster has another name")
    };
    let is_of_link = |FailedSeed { address: _, error }: &FailedSeed| matches!(error, SeedError::Link(_));
    assert!(seeds.len() == 3 && seeds.iter().all(is_of_link));
    assert!(SeedError::from(InvalidTopology::NoAddress { node: NodeId(9) }).to_string().contains("n9"));
    assert!(matches!("x".parse::<Context>(), Err(ContextTextError::NotAContext)));
    assert!(matches!("x".parse::<OpId>(), Err(OpIdTextError { text }) if text == "x"));
    assert!(matches!("x".parse::<Token>(), Err(TokenTextError { text }) if text == "x"));
    let damaged = format!("{}x\n", Session::new()).parse::<Session>();
    assert!(matches!(damaged, Err(SessionTextError::Damaged { problem: LineProblem::Parts, .. })));
    Ok(())
}

pub(crate) fn run_blocking(seeds: &str, deadline: Duration) -> Ended {
    assert!(matches!(blocking::Client::connect(""), Err(blocking::StartError::Connect(ConnectError::NoSeeds))));
    let kv = blocking::Client::from_builder(settings(seeds, deadline))?;
    assert_eq!((kv.nodes().len(), kv.topology().addresses.len()), (3, 3));
    assert_eq!(kv.status_of(NodeId(1))?.node, NodeId(1));
    assert!(kv.metrics_of(NodeId(1))?.contains("quorate_requests_total"));

    let session = kv.session();
    let put: blocking::Call<Write> = kv.put("b", "1").level(Level::All).deadline(deadline).session(&session);
    let written = put.send()?;
    kv.put("b", "1").op_id(written.op()).send()?;
    let shared = kv.clone();
    std::thread::spawn(move || shared.put("b", "2").concurrent().send()).join().expect("no panic")?;
    let read = kv.get("b").level(Level::All).deadline(deadline).session(&session).send()?;
    assert_eq!(read.siblings().len(), 2);
    kv.delete("b").context(read.context()).send()?;

    assert!(kv.cas("b").expect(Expect::Absent).set("1").deadline(deadline).session(&session).send()?.is_applied());
    assert_eq!((kv.incr("b", 1).send()?, kv.append("b", "0").send()?), (2, 2));
    let changed = kv.set_if_greater("b", 30).in_full().send()?;
    let never = OpId { client: ClientId(7), ..changed.op() };
    assert_eq!(kv.outcome("b", never).settle().deadline(deadline).send()?, Fate::NotApplied(NotAppliedWhy::Settled));
    assert!(kv.incr("b", 1).op_id(never).send().is_err());
    assert!(kv.cas("b").expect(changed.token()).delete().send()?.is_applied());
    till(kv.bucket("till").level(Level::All).deadline(deadline).session(&session))
}

fn till(till: blocking::Bucket) -> Ended {
    till.put("a", "1").send()?;
    assert!(till.cas("b").expect(Expect::Absent).set("1").send()?.is_applied());
    assert_eq!((till.incr("b", 1).send()?, till.append("b", "0").send()?), (2, 2));
    let changed = till.set_if_greater("b", 30).in_full().send()?;
    let never = OpId { client: ClientId(7), ..changed.op() };
    assert_eq!(till.outcome("b", never).send()?, Fate::Unknown(UnknownWhy::NotContained));
    assert_eq!(till.keys(|keys| keys.page_keys(1)).collect::<Result<BTreeSet<_>, _>>()?.len(), 2);
    till.delete("a").send()?;
    assert_eq!(till.get("a").send()?.single()?, None);
    let reads: blocking::Iter<Read> = till.scan(|scan| scan.level(Level::Linearizable).concurrency(2));
    let [only] = &reads.collect::<Result<Vec<_>, _>>()?[..] else { panic!("one key has a value") };
    assert_eq!(only.single()?.ok_or("no value")?, "30");

    let counts: blocking::JsonBucket<u32> = till.json(|counts| counts.resolve_with(u32::max));
    counts.put("n", &1, None)?;
    assert_eq!(counts.update("n", |n| n.unwrap_or(0) + 1)?.value, 2);
    assert_eq!((counts.get("n")?, counts.read("n")?.siblings), (Some(2), 1));
    assert!(counts.cas("n", counts.expect_value(&2)?, None)?.is_applied());
    Ok(())
}
