//! Clients at all nodes share a few keys. A command that was refused must have no effect, and one of unknown outcome at
//! most one.

use std::cell::RefCell;
use std::ops::Range;
use std::time::Duration;

use futures::future::{join, join_all, join3};
use quorate_checker::search::Task;
use quorate_client::NodeId;
use quorate_gateway::import::Value;
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use tokio::time::timeout;

use super::connection::{Connection, Outcome, now_ms, pause};
use super::model::{self, Atomic, SCRIPT};
use super::{Tally, faults};
use crate::cluster::{Cluster, N1, NODES};

const CLIENTS: u64 = 6;
const LOAD_MS: u64 = 8_000;

/// Each unknown outcome may double the search, so clients stop after so many.
const UNKNOWN_MAX: usize = 6;

/// A flush that goes key by key multiplies the search, so only so many clients send any.
const FLUSHERS: u64 = 2;

const STRINGS: [&str; 3] = ["k1", "k2", "k3"];
const LISTS: [&str; 2] = ["l1", "l2"];

/// A run uses about half of these. `$a` and `$b` are strings, `$l` and `$m` lists, and `$v` is unique.
const COMMANDS: [&str; 20] = [
    "GET $a",
    "MGET k1 k2 k3",
    "MULTI;GET $a;LRANGE $l 0 -1;EXEC",
    "SET $a $v",
    "APPEND $a $v",
    "GETSET $a $v",
    "SETNX $a $v",
    "GETDEL $a",
    "DEL $a",
    "DEL $a $b",
    "MSET $a $v $b $v",
    "MULTI;APPEND $a $v;GET $b;RPUSH $l $v;EXEC",
    "MULTI;KEYS k*;SET $a $v;EXEC",
    "MULTI;KEYS k*;DEL $a;EXEC",
    "WATCH $a;GET $a|MULTI;APPEND $a $v;SET $b $v;EXEC",
    "EVAL $script 1 $a $b $v",
    "RPUSH $l $v",
    "BLPOP $l $seconds",
    "BLMOVE $l $m LEFT RIGHT $seconds",
    "FLUSHDB",
];

type History = RefCell<Vec<Task<Atomic>>>;

pub(super) async fn run(cluster: &Cluster, seed: u64, tally: &Tally) -> Result<(), String> {
    let (mut random, history) = (SmallRng::seed_from_u64(seed), History::default());
    let mix = Vec::from_iter(COMMANDS.sample(&mut random, COMMANDS.len() / 2).copied());
    if mix.contains(&"FLUSHDB") && random.random_ratio(1, 6) {
        fill(cluster).await;
    }
    let until_ms = now_ms() + LOAD_MS;
    let clients = (0..CLIENTS).map(|id| client((id, SmallRng::from_rng(&mut random)), &mix, until_ms, &history, tally));
    let load = join(join_all(clients), join_all(NODES.map(|node| observe(node, until_ms, &history, tally))));
    let wakes = join_all(NODES.map(|node| is_woken(node, random.random_range(0..LOAD_MS), tally)));
    let (_, full, woken) = join3(load, faults::inject(cluster, seed, until_ms), wakes).await;
    let last = "MULTI;MGET k1 k2 k3;LRANGE l1 0 -1;LRANGE l2 0 -1;EXEC";
    while !record(&mut Connection::open(N1, tally).await, last, &history).await {
        pause(200).await;
    }
    if woken.contains(&false) {
        return Err("a client goes on waiting beside its entry".to_owned());
    }
    // Most deletes are atomic on a full disk too, and that search is far smaller.
    let history = history.take();
    model::judge(history.clone())
        .or_else(|_| model::judge(history.into_iter().flat_map(|task| key_by_key(task, &full)).collect()))
}

/// Adds so many keys that the first flush clears the bucket.
async fn fill(cluster: &Cluster) {
    let client = cluster.client().await;
    for keys in Vec::from_iter(0..1_030).chunks(206) {
        let puts = keys.iter().map(|key| client.put(key.to_string(), "").into_future());
        assert!(join_all(puts).await.iter().all(Result::is_ok));
    }
}

async fn client((id, mut random): (u64, SmallRng), mix: &[&str], until_ms: u64, history: &History, tally: &Tally) {
    let mix = Vec::from_iter(mix.iter().filter(|form| id < FLUSHERS || **form != "FLUSHDB"));
    let (mut strings, mut lists, mut count) = (STRINGS, LISTS, 0);
    let mut connection = Connection::open(NODES[random.random_range(0..3)], tally).await;
    while now_ms() < until_ms && history.borrow().iter().filter(|task| task.end.is_none()).count() < UNKNOWN_MAX {
        strings.shuffle(&mut random);
        lists.shuffle(&mut random);
        count += 1;
        let (unique, seconds) = (format!("{id}.{count},"), format!("0.{:03}", random.random_range(1..400)));
        let names = ["$a", "$b", "$l", "$m", "$v", "$seconds", "$script"];
        let words = names.into_iter().zip([strings[0], strings[1], lists[0], lists[1], &unique, &seconds, SCRIPT]);
        let form = mix.choose(&mut random).expect("there are commands").to_string();
        let commands = words.fold(form, |all, (name, it)| all.replace(name, it));
        if !record(&mut connection, &commands, history).await {
            pause(200).await;
            connection = Connection::open(NODES[random.random_range(0..3)], tally).await;
        }
        pause(random.random_range(0..100)).await;
    }
}

/// No write holds it up, so it also reads at a node that is cut off.
async fn observe(node: NodeId, until_ms: u64, history: &History, tally: &Tally) {
    let reads = ["MGET k1 k2 k3", "MULTI;GET k1;EXEC", "MULTI;GET k2;EXEC"];
    for read in reads.iter().cycle().take_while(|_| now_ms() < until_ms) {
        record(&mut Connection::open(node, tally).await, read, history).await;
        pause(400).await;
    }
}

/// Returns whether the commands were answered.
async fn record(connection: &mut Connection, commands: &str, history: &History) -> bool {
    let (mut operation, (before, commands)) = (Atomic::new(), commands.split_once('|').unwrap_or(("", commands)));
    if let Some((watch, get)) = before.split_once(';') {
        let Outcome::Answered(_) = connection.ask(watch).await else { return false };
        let Outcome::Answered(seen) = connection.ask(get).await else { return false };
        // If EXEC commits, the key still has this value.
        operation.push((get.to_owned(), Some(seen)));
    }
    let (call, queued) = (now_ms(), commands.strip_prefix("MULTI;").and_then(|it| it.strip_suffix(";EXEC")));
    let (replies, end) = match connection.ask(commands).await {
        Outcome::NotApplied => return false,
        Outcome::Unknown => (Vec::new(), None),
        Outcome::Answered(Value::Nil) if !before.is_empty() => return true,
        Outcome::Answered(Value::List(replies)) if queued.is_some() => (replies, Some(now_ms())),
        Outcome::Answered(reply) => (vec![reply], Some(now_ms())),
    };
    let mut replies = replies.into_iter();
    operation.extend(queued.unwrap_or(commands).split(';').map(|command| (command.to_owned(), replies.next())));
    if end.is_some() || !model::only_reads(&operation) {
        history.borrow_mut().push(Task { operation, call, end, unordered: false });
    }
    end.is_some()
}

/// The manual's exception: on a full disk, a delete of several keys is not atomic.
fn key_by_key(task: Task<Atomic>, full: &[Range<u64>]) -> Vec<Task<Atomic>> {
    let was_full = full.iter().any(|full| task.call <= full.end && task.end.is_none_or(|end| full.start <= end));
    let keys = match Vec::from_iter(task.operation[0].0.split(' '))[..] {
        ["FLUSHDB"] if was_full => [&STRINGS[..], &LISTS].concat(),
        ["DEL", one, other] if was_full => vec![one, other],
        _ => return vec![task],
    };
    keys.iter().map(|key| Task { operation: vec![(format!("DEL {key}"), None)], ..task }).collect()
}

/// A client waits at a node, and another pushes at the next. Their database is never flushed.
async fn is_woken(node: NodeId, after_ms: u64, tally: &Tally) -> bool {
    let pop = async { Connection::open(node, tally).await.ask(&format!("SELECT 1;BLPOP {node} 0")).await };
    let push = async {
        pause(after_ms).await;
        let (next, push) = (NODES[node.0 as usize % 3], format!("SELECT 1;RPUSH {node} entry"));
        while !matches!(Connection::open(next, tally).await.ask(&push).await, Outcome::Answered(_)) {
            pause(200).await;
        }
    };
    join(timeout(Duration::from_secs(60), pop), push).await.0.is_ok()
}
