//! Locks: who holds one, who has lost it, and that a late holder does no harm.

use std::num::NonZeroU16;
use std::process::Stdio;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use quorate_client::{Client, LockError, Outcome, Update};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};

use crate::support::cli::{Beside, quorate};
use crate::support::cluster::{BINARY, TestCluster, spec};
use crate::support::metrics::Metrics;
use crate::support::wait::PATIENCE;

/// What DDIA warns of: the holder stands still, its lease ends, another one takes the lock and writes, and the first
/// one writes as if nothing had happened.
#[tokio::test]
async fn a_holder_that_stood_still_overwrites_nothing() {
    let cluster = TestCluster::start(spec(3)).await;
    let write = |value| format!("{} put report {value} --timeout 20s --fence \"$QUORATE_FENCE\"", *BINARY);
    let late = format!("echo held; read line; {}", write("late"));
    let mut first = quorate(&["lock", "job", "--ttl", "900ms", "--", "sh", "-c", &late]);
    first.env("QUORATE_CLUSTER", cluster.seeds()).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut first = first.spawn().expect("the binary starts");
    let mut said = BufReader::new(first.stdout.take().expect("piped")).lines();
    assert_eq!(said.next_line().await.expect("text").as_deref(), Some("held"));
    let process = Pid::from_raw(i32::try_from(first.id().expect("it runs")).expect("a process id"));
    kill(process, Signal::SIGSTOP).expect("it runs");

    cluster.cli(&["lock", "job", "--", "sh", "-c", &write("new")]).await.exits(0);
    first.stdin.take().expect("piped").write_all(b"go on\n").await.expect("the command reads");
    let mut errors = BufReader::new(first.stderr.take().expect("piped")).lines();
    let refused = errors.next_line().await.expect("text").expect("the write is refused");
    assert!(refused.contains("a later holder of the lock has changed the key"), "{refused}");
    kill(process, Signal::SIGCONT).expect("it runs");
    assert_eq!(first.wait().await.expect("it ends").code(), Some(1));
    assert_eq!(cluster.cli(&["get", "report", "--output", "raw"]).await.exits(0).text(), "new");
}

#[tokio::test]
async fn a_command_ends_if_the_process_that_holds_its_lock_is_killed() {
    let cluster = TestCluster::start(spec(1)).await;
    // Only a grandchild that ignores SIGTERM keeps the pipe open.
    let stubborn = "(trap '' TERM; echo held; exec sleep 600) & exec >&-; wait";
    let mut holder = quorate(&["lock", "job", "--ttl", "6s", "--", "sh", "-c", stubborn]);
    let mut holder = holder.env("QUORATE_CLUSTER", cluster.seeds()).stdout(Stdio::piped()).spawn().expect("it starts");
    let mut said = BufReader::new(holder.stdout.take().expect("piped")).lines();
    assert_eq!(said.next_line().await.expect("text").as_deref(), Some("held"));
    holder.kill().await.expect("it runs");
    let end = tokio::time::timeout(Duration::from_mins(1), said.next_line()).await;
    assert_eq!(end.expect("the command goes on without the lock").expect("text"), None);
}

#[tokio::test]
async fn a_command_runs_under_a_lock_and_ends_with_it() {
    let cluster = TestCluster::start(spec(3)).await;
    let lock = async |options: &[&str], command: &str| {
        cluster.cli(&[&["lock"], options, &["--", "sh", "-c", command]].concat()).await
    };
    lock(&["job", "--output", "json"], "exit 42").await.exits(42).says("\"token\":");
    lock(&["job"], "kill -9 $$").await.exits(137);
    cluster.cli(&["lock", "job", "--", "/no/such/program"]).await.exits(2).says("cannot run /no/such/program");
    // Each of them has released it.
    let held = format!("{0} lock job --wait 0s -- true; test $? = 4 && {0} get job --level linearizable", *BINARY);
    let told = lock(&["job", "--wait", "0s"], &held).await.exits(0).says("\"job\" is held by \"process");
    assert!(told.text().starts_with("process "), "{told}");

    // Somebody deletes it; the command does not care about SIGTERM.
    let stubborn = format!("trap '' TERM; {} del job --level linearizable >&2; while :; do sleep 1; done", *BINARY);
    let lost = lock(&["job", "--ttl", "1500ms"], &stubborn).await.exits(1);
    lost.says("the lock job was lost, and the command was stopped");

    // What the command has started is stopped with it, however stubborn it is.
    let place = tempfile::tempdir().expect("a temporary directory");
    let sign = place.path().join("it lives");
    let child = format!("(trap '' TERM; while :; do touch '{}'; sleep 0.05; done) & wait", sign.display());
    let loses = format!("{child} & {} del job --level linearizable >&2; wait", *BINARY);
    lock(&["job", "--ttl", "1500ms"], &loses).await.exits(1);
    std::fs::remove_file(&sign).expect("it has lived");
    // waits for: the next sign of life
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert!(!sign.exists(), "a process goes on without the lock");

    cluster.cli(&["put", "data", "1"]).await.exits(0);
    lock(&["data"], "true").await.exits(2).says("\"data\" is no lock: its value does not expire");
    // Data that expires looks like a lock that is held.
    cluster.cli(&["put", "session", "kim", "--ttl", "1h"]).await.exits(0);
    lock(&["session", "--wait", "0s"], "true").await.exits(4).says("\"session\" is held by \"kim\"");
    lock(&["job", "--ttl", "0s"], "true").await.exits(2).says("a value lives for 1 ms to 36500 days");
    cluster.cli(&["put", "k", "v", "--level", "quorum", "--fence", "1.1.1.1.1"]).await.exits(2);
}

#[tokio::test]
async fn programs_hold_locks_lose_them_and_share_permits() {
    let cluster = TestCluster::start(spec(3)).await;
    let kv = cluster.client().await;
    let brief = Duration::from_millis(600);
    let first = kv.lock("leader").ttl(brief).holder("10.0.0.1:80").await.expect("it is free");
    let leader = kv.get("leader").at_level(quorate_client::Level::Linearizable);
    assert_eq!(leader.await.expect("a value").single().expect("one").as_deref(), Some(&b"10.0.0.1:80"[..]));
    // waits for: two renewals
    tokio::time::sleep(brief * 2).await;
    assert!(!first.left().is_zero(), "it was renewed");
    let taken = kv.lock("leader").wait_at_most(Duration::ZERO).await;
    assert!(matches!(taken, Err(LockError::Taken { .. })), "{taken:?}");
    kv.put("table", "a").fence(&first).await.expect("it holds the lock");

    let token = first.token();
    first.release().await.expect("nodes are there");
    let second = kv.lock("leader").await.expect("it is free");
    assert!(second.token() > token);
    let guarded = kv.default_bucket().fence(&second);
    guarded.delete("table").await.expect("it holds the lock");
    let late = kv.put("table", "late").fence(token).await.expect_err("a later holder has deleted it");
    assert_eq!(late.outcome(), Outcome::NotApplied, "{late}");
    kv.cas("table").expect(quorate_client::Expect::Absent).set("late").fence(token).await.expect_err("as well");
    let metrics = Metrics::read(cluster.cli(&["status", "--metrics"]).await.exits(0).text());
    assert_eq!(metrics.sum("quorate_writes_fenced_total"), 2.0);
    kv.delete("leader").at_level(quorate_client::Level::Linearizable).await.expect("nodes are there");
    second.lost().await;

    let permits = || kv.lock("jobs").permits(NonZeroU16::new(2).expect("two")).wait_at_most(Duration::ZERO);
    let (one, other) = (permits().await.expect("free"), permits().await.expect("free"));
    assert_ne!(one.name(), other.name());
    assert!(permits().await.is_err());
    let name = one.name().clone();
    one.release().await.expect("nodes are there");
    assert_eq!(permits().await.expect("free again").name(), &name);
}

#[tokio::test]
async fn a_leader_that_stood_still_steps_back_and_may_lead_again() {
    let cluster = TestCluster::start(spec(3)).await;
    let leads = async |program: &mut Beside| while !program.line().await.ends_with(" leads") {};
    let mut first = Beside::example("leader", &cluster);
    leads(&mut first).await;
    first.signal(Signal::SIGSTOP);
    let mut second = Beside::example("leader", &cluster);
    leads(&mut second).await;
    first.signal(Signal::SIGCONT);
    while !first.line().await.ends_with(" waits to lead") {}
    drop(second);
    leads(&mut first).await;
}

#[tokio::test]
async fn a_job_that_stood_still_overwrites_nothing_and_its_program_goes_on() {
    let cluster = TestCluster::start(spec(3)).await;
    let (kv, mut program) = (cluster.client().await, Beside::example("semaphore", &cluster));
    // On a busy machine a job may be done before it is stopped.
    let (permit, told) = loop {
        let line = program.line().await;
        program.signal(Signal::SIGSTOP);
        let (_, name) = line.split_once(" runs under ").unwrap_or_else(|| panic!("{line}"));
        let permit = kv.lock(name).await.expect("it expires");
        let result = format!("result:{name}");
        kv.put(&result, "newer").fence(&permit).await.expect("it holds the permit");
        program.signal(Signal::SIGCONT);
        let told = program.line().await;
        if !told.ends_with(" is done") {
            let left = kv.get(&result).at_level(quorate_client::Level::Linearizable).await.expect("all nodes are up");
            assert!(left.values().eq(["newer"].iter()), "{left:?}");
            break (permit, told);
        }
    };
    assert!(told.contains("a later holder of the lock has changed the key"), "{told}");
    permit.release().await.expect("all nodes are up");
    assert!(program.line().await.contains(" runs under "));
}

/// A method of locks was called `wait` too, and hid the one that blocks.
#[tokio::test]
async fn a_program_without_async_has_locks_watches_batches_and_expiry() {
    use quorate_client::blocking::Wait;

    let cluster = TestCluster::start(spec(1)).await;
    let (seeds, hour) = (cluster.seeds(), Duration::from_secs(3_600));
    let program = move || {
        let kv = Client::builder().seeds(&seeds).deadline(PATIENCE).connect().wait().expect("it runs").default_bucket();
        let lease = kv.lock("worker:7").ttl(hour).holder("here").wait().expect("it is free");
        assert!(kv.write_many([("a", "1"), ("b", "2")]).wait().iter().all(Result::is_ok));
        kv.put("a", "3").ttl(hour).fence(&lease).wait().expect("it holds the lock");
        let reads = kv.read_many(["a", "b"]).wait();
        assert!(reads.iter().flatten().map(|read| read.ttl().is_some()).eq([true, false]));

        let mut updates = kv.watch_prefix("worker:").stream();
        let mut values = std::iter::from_fn(|| updates.next().wait())
            .filter_map(|update| if let Ok(Update::Key(read)) = update { Some(read.values().len()) } else { None });
        assert_eq!(values.next(), Some(1));
        drop(lease);
        assert_eq!(values.next(), Some(0), "the key lives as long as its lease");
    };
    tokio::task::spawn_blocking(program).await.expect("no panic");
}
