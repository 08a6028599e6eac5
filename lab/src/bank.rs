//! A bank: clients move money between accounts, and one sums all accounts. The sum must never change.
//!
//! Every transaction is recorded for the checker. At the end the clients are killed, even in the middle of a
//! transaction.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorate_checker::history::Outcome;
use quorate_checker::transactions::{Access, Transaction};
use quorate_client::{Bucket, Client, Commit, Committed, Level, NodeId, Token, TransactionError};
use quorate_protocol::paxos;
use rand::seq::IndexedRandom;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::cluster::{Cluster, ClusterError};

/// The most accounts that one transaction reads. A sum over more accounts would hold up the transfers.
const ACCOUNTS_AT_ONCE: usize = 128;

/// The initial balance of each account.
pub const BALANCE: i64 = 100;

/// How long a fault lasts, and how long the calm after the fault lasts.
const FAULT: Duration = Duration::from_secs(3);

/// Pause of a client after a failure, and of the one who sums.
const PAUSE: Duration = Duration::from_millis(100);

/// The plan of a bank run.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// The number of accounts, at least two. The accounts are summed only if one transaction can read them all.
    pub accounts: u32,
    /// The number of clients that transfer money.
    pub clients: u32,
    /// The duration of the run.
    pub duration: Duration,
    /// Whether the first account is part of every transfer.
    pub is_hot: bool,
    /// Whether a transfer reads both accounts and puts their new balances, instead of incrementing them.
    pub reads_first: bool,
}

/// The results of a bank run.
#[derive(Debug, Default)]
pub struct Report {
    /// Every transaction.
    pub history: Vec<Transaction>,
    /// How long each committed transfer took, including all its attempts.
    pub transfers: Vec<Duration>,
    /// The sums of all accounts, one for each time that they were summed.
    pub sums: Vec<i64>,
}

#[derive(Clone)]
struct Teller {
    process: u64,
    bucket: Bucket,
    plan: Plan,
    begin: Instant,
    report: Arc<Mutex<Report>>,
}

fn account(number: u32) -> String {
    format!("account:{number}")
}

fn access(key: &str, token: Option<Token>, value: Option<i64>) -> Access {
    let version =
        token.filter(|token| paxos::Token::from(*token).seq > 0).and_then(|it| it.to_string().try_into().ok());
    Access { key: key.to_owned(), version, value: value.map(|value| value.to_string()) }
}

fn number(value: &[u8]) -> Option<i64> {
    paxos::state::number(value).ok()
}

/// Opens the accounts, and lets the clients work.
///
/// # Errors
/// The accounts could not be opened.
pub async fn run(bucket: Bucket, plan: Plan, opened: impl FnOnce()) -> Result<Report, TransactionError> {
    let teller = Teller { process: 0, bucket, plan, begin: Instant::now(), report: Arc::default() };
    let all: Vec<String> = (0..plan.accounts).map(account).collect();
    for some in all.chunks(ACCOUNTS_AT_ONCE) {
        let commit = some.iter().fold(teller.bucket.commit(), |commit, key| commit.put(key, BALANCE.to_string()));
        let written = |done: &Committed| some.iter().map(|key| access(key, done.token(key), Some(BALANCE))).collect();
        teller.record(commit, some, |done| (Vec::new(), written(done))).await?;
    }
    opened();
    let mut clients = JoinSet::new();
    for process in 1..=u64::from(plan.clients) {
        clients.spawn(Teller { process, ..teller.clone() }.transfer_for_ever());
    }
    if all.len() <= ACCOUNTS_AT_ONCE {
        clients.spawn(teller.clone().sum_for_ever(all));
    }
    sleep(plan.duration).await;
    clients.shutdown().await;
    Ok(std::mem::take(&mut teller.report.lock()))
}

impl Teller {
    fn now(&self) -> u64 {
        u64::try_from(self.begin.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    /// Commits and records a transaction that writes `keys`. `did` returns the transaction's reads and writes.
    async fn record(
        &self,
        commit: Commit,
        keys: &[String],
        did: impl FnOnce(&Committed) -> (Vec<Access>, Vec<Access>),
    ) -> Result<Committed, TransactionError> {
        let (process, call, writes) =
            (self.process, self.now(), keys.iter().map(|key| access(key, None, None)).collect());
        let at = {
            let history = &mut self.report.lock().history;
            history.push(Transaction {
                process,
                call,
                end: None,
                outcome: Outcome::Unknown,
                reads: Vec::new(),
                writes,
            });
            history.len() - 1
        };
        let committed = commit.await;
        let recorded = &mut self.report.lock().history[at];
        recorded.end = Some(self.now());
        match &committed {
            Ok(done) => (recorded.outcome, (recorded.reads, recorded.writes)) = (Outcome::Ok, did(done)),
            Err(error) if error.outcome() == quorate_client::Outcome::NotApplied => recorded.outcome = Outcome::Fail,
            Err(_) => {}
        }
        committed
    }

    async fn transfer_for_ever(self) {
        loop {
            let from = if self.plan.is_hot { 0 } else { rand::random_range(0..self.plan.accounts) };
            let to = (from + rand::random_range(1..self.plan.accounts)) % self.plan.accounts;
            let amount = rand::random_range(-5..=5_i64);
            let (keys, began) = ([account(from), account(to)], Instant::now());
            let mut transferred = self.transfer(&keys, [-amount, amount]).await;
            let mut longest = 1.0_f64;
            while let Err(TransactionError::Conflict { .. }) = transferred {
                sleep(Duration::from_millis(2).mul_f64(longest * rand::random::<f64>())).await;
                (longest, transferred) = (128_f64.min(2.0 * longest), self.transfer(&keys, [-amount, amount]).await);
            }
            match transferred {
                Ok(_) => self.report.lock().transfers.push(began.elapsed()),
                Err(_) => sleep(PAUSE).await,
            }
        }
    }

    async fn transfer(&self, keys: &[String; 2], amounts: [i64; 2]) -> Result<Committed, TransactionError> {
        let mut commit = self.bucket.commit();
        if !self.plan.reads_first {
            let did = |done: &Committed| {
                let of_key = |(key, by): (&String, i64)| {
                    let (token, sum) = (done.token(key)?, done.number(key)?);
                    let before = paxos::Token { seq: paxos::Token::from(token).seq - 1, ..token.into() };
                    Some((access(key, Some(before.into()), Some(sum - by)), access(key, Some(token), Some(sum))))
                };
                let unknown = || (Vec::new(), keys.iter().map(|key| access(key, None, None)).collect());
                keys.iter().zip(amounts).map(of_key).collect::<Option<_>>().unwrap_or_else(unknown)
            };
            return self.record(commit.incr(&keys[0], amounts[0]).incr(&keys[1], amounts[1]), keys, did).await;
        }
        let get = |key| self.bucket.get(key).at_level(Level::Linearizable).into_future();
        let (mut reads, mut sums) = (Vec::new(), Vec::new());
        for ((key, by), read) in
            keys.iter().zip(amounts).zip(<[_; 2]>::from(tokio::try_join!(get(&keys[0]), get(&keys[1]))?))
        {
            let (token, balance) =
                (read.token().expect("it is linearizable"), read.single()?.and_then(|it| number(&it)));
            let sum = balance.unwrap_or(0) + by;
            commit = commit.check(key, token).put(key, sum.to_string());
            reads.push(access(key, Some(token), balance));
            sums.push(sum);
        }
        let written = |done: &Committed| {
            keys.iter().zip(sums).map(|(key, sum)| access(key, done.token(key), Some(sum))).collect()
        };
        self.record(commit, keys, |done| (reads, written(done))).await
    }

    async fn sum_for_ever(self, all: Vec<String>) {
        loop {
            let balance = |done: &Committed, key| done.value(key).and_then(|value| number(value));
            let read =
                |done: &Committed| all.iter().map(|key| access(key, done.token(key), balance(done, key))).collect();
            if let Ok(done) = self.record(self.bucket.snapshot(&all), &[], |done| (read(done), Vec::new())).await {
                self.report.lock().sums.push(all.iter().filter_map(|key| balance(&done, key)).sum());
            }
            sleep(PAUSE).await;
        }
    }
}

/// Kills, pauses and cuts off one node after the other, and ends with a whole cluster. `tell` is told each fault.
///
/// # Errors
/// A node cannot be killed, paused, cut off or brought back.
pub async fn break_things(
    cluster: &mut Cluster,
    duration: Duration,
    tell: impl Fn(String),
) -> Result<(), ClusterError> {
    let (end, nodes) = (Instant::now() + duration, cluster.nodes().map(|node| node.id()).collect::<Vec<NodeId>>());
    for turn in (0..).take_while(|_| Instant::now() < end) {
        let left = || FAULT.min(end.saturating_duration_since(Instant::now()));
        sleep(left() / 3).await;
        let node = *nodes.choose(&mut rand::rng()).expect("a cluster has nodes");
        tell(format!("{node} is {}", ["killed", "paused", "cut off"][turn % 3]));
        match turn % 3 {
            0 => drop(cluster.kill(node)?),
            1 => cluster.pause(node).await?,
            _ => {
                cluster
                    .partition(&[BTreeSet::from([node]), nodes.iter().copied().filter(|it| *it != node).collect()])
                    .await?
            }
        }
        sleep(left()).await;
        match turn % 3 {
            0 => cluster.restart(node).await?,
            1 => cluster.resume(node).await?,
            _ => cluster.heal().await?,
        }
    }
    Ok(())
}

/// Returns how long it takes until no node knows of a key that is held or undecided, or `None` if that takes longer
/// than `within`.
pub async fn released(client: &Client, within: Duration) -> Option<Duration> {
    let since = Instant::now();
    while since.elapsed() < within {
        let mut is_free = true;
        for node in client.nodes() {
            is_free &= client
                .metrics_of(node)
                .await
                .is_ok_and(|text| text.lines().any(|line| line == "quorate_lin_undecided 0"));
        }
        if is_free {
            return Some(since.elapsed());
        }
        sleep(PAUSE).await;
    }
    None
}
