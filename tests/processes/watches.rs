//! Following keys while nodes die, and going on days later.

use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use quorate_client::{Items, Level, Read, Session, Update};
use tokio::time::timeout;

use crate::support::cluster::{N1, N2, N3, TestCluster, spec};
use crate::support::wait::{PATIENCE, eventually, seen};

/// What is told until all is told: keys with their only value.
async fn told(updates: &mut Items<Update>) -> Vec<(String, Option<String>)> {
    let mut told = Vec::new();
    while let Update::Key(read) = next(updates).await {
        told.push(shown(&read));
    }
    told.sort();
    told
}

async fn next(updates: &mut Items<Update>) -> Update {
    let update = timeout(PATIENCE, updates.next()).await.expect("something is told");
    update.expect("it has no end").unwrap_or_else(|error| panic!("{error}"))
}

/// What a key is told to hold, next.
async fn change(updates: &mut Items<Update>) -> (String, Option<String>) {
    loop {
        if let Update::Key(read) = next(updates).await {
            return shown(&read);
        }
    }
}

fn shown(read: &Read) -> (String, Option<String>) {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (text(read.key()), read.single().expect("one value").map(|value| text(&value)))
}

fn holds(key: &str, value: Option<&str>) -> (String, Option<String>) {
    (key.to_owned(), value.map(str::to_owned))
}

#[tokio::test]
async fn the_last_state_of_every_key_is_told_although_nodes_die() {
    let mut cluster = TestCluster::start(spec(3)).await;
    let kv = cluster.client().await;
    kv.put("user:1", "a").await.expect("a majority is there");
    kv.put("other", "x").await.expect("a majority is there");
    let mut updates = kv.default_bucket().watch_prefix("user:").stream();
    assert_eq!(told(&mut updates).await, [holds("user:1", Some("a"))]);
    let mut one = kv.watch("user:2").at_level(Level::Linearizable).stream();
    assert_eq!(told(&mut one).await, [], "there is nothing yet");

    for (node, value) in [(N1, "b"), (N2, "c"), (N3, "d")] {
        cluster.kill(node).expect("it runs");
        kv.put("user:2", value).at_level(Level::Linearizable).await.expect("a majority is there");
        assert_eq!(change(&mut updates).await, holds("user:2", Some(value)));
        assert_eq!(change(&mut one).await, holds("user:2", Some(value)));
        cluster.restart(node).await.expect("it starts");
        cluster.until_sees(if node == N1 { N2 } else { N1 }, node, true).await;
    }
    // Consensus takes in what is there, which changes nothing for readers.
    kv.get("user:1").at_level(Level::Linearizable).await.expect("a majority is there");
    kv.delete("user:2").at_level(Level::All).await.expect("all are there");
    assert_eq!(change(&mut updates).await, holds("user:2", None));
    assert_eq!(change(&mut one).await, holds("user:2", None));
    kv.put("user:3", "brief").ttl(Duration::from_secs(1)).await.expect("a majority is there");
    assert_eq!(change(&mut updates).await, holds("user:3", Some("brief")));
    assert_eq!(change(&mut updates).await, holds("user:3", None), "it has expired");
}

/// After thirty failed reads a watch forgot what it had told, and told the old value of another replica.
#[tokio::test]
async fn a_watch_does_not_go_back_while_the_only_replica_with_its_state_is_down() {
    let mut cluster = TestCluster::start(spec(3)).await;
    let kv = cluster.client().await;
    kv.put("k", "old").at_level(Level::All).await.expect("all are there");
    for node in [N2, N3] {
        cluster.kill(node).expect("it runs");
        cluster.until_sees(N1, node, false).await;
    }
    let new = kv.default_bucket().via(N1).put("k", "new").at_level(Level::One).await.expect("one is there");
    let mut updates = kv.default_bucket().deadline(Duration::from_millis(100)).watch("k").at_level(Level::One).stream();
    assert_eq!(change(&mut updates).await, holds("k", Some("new")));
    cluster.kill(N1).expect("it runs");
    cluster.start_again(N2).expect("it starts");
    cluster.restart(N3).await.expect("it starts");
    assert_eq!(timeout(Duration::from_secs(18), change(&mut updates)).await.ok(), None);
    cluster.restart(N1).await.expect("it starts");
    kv.put("k", "newest").context(new.context()).await.expect("a majority is there");
    assert_eq!(change(&mut updates).await, holds("k", Some("newest")));
}

#[tokio::test]
async fn a_session_goes_on_where_its_last_watch_has_ended() {
    let cluster = TestCluster::start(spec(3)).await;
    let kv = cluster.client().await;
    // At `all`: a blind write at a replica that still lacks the one before would leave both.
    for key in ["a", "b", "c"] {
        kv.put(key, "1").at_level(Level::All).await.expect("all are there");
    }
    let watched = |session: &Session| kv.default_bucket().watch_prefix("").session(session).stream();
    let session = Session::new();
    assert_eq!(told(&mut watched(&session)).await.len(), 3);
    for value in ["2", "3", "4"] {
        kv.put("a", value).at_level(Level::All).await.expect("all are there");
    }
    kv.delete("b").at_level(Level::All).await.expect("all are there");
    kv.put("d", "1").at_level(Level::All).await.expect("all are there");
    let session: Session = session.to_string().parse().expect("it was written down");
    let mut updates = watched(&session);
    let mut news = Vec::new();
    while let Update::Key(read) = next(&mut updates).await {
        news.push((shown(&read), read.unseen()));
    }
    news.sort();
    let first = (holds("a", Some("4")), 3);
    assert_eq!(news[..2], [first, (holds("b", None), 1)], "two changes were skipped");
    assert_eq!((news.len(), &news[2].0), (3, &holds("d", Some("1"))));
    assert_eq!(told(&mut watched(&session)).await, [], "nothing new");
}

#[tokio::test]
async fn the_command_line_follows_keys_and_refuses_what_none_can_be() {
    let cluster = TestCluster::start(spec(3)).await;
    cluster.cli(&["put", "k", "1"]).await.exits(0);
    assert_eq!(cluster.cli(&["watch", "k", "--changes", "1"]).await.exits(0).text(), "k\t1\n");
    let json = cluster.cli(&["watch", "--prefix=", "--once", "--output", "json"]).await.exits(0).json();
    assert_eq!((&json["key"], &json["value"]), (&"k".into(), &"1".into()), "{json}");
    let long = "p".repeat(2_048);
    cluster
        .cli(&["watch", "--prefix", &long])
        .await
        .exits(2)
        .says("the prefix has 2048 bytes; at most 1024 are allowed");
    cluster.cli(&["watch", "k", "--bucket", "nowhere"]).await.exits(2).says("no bucket is called \"nowhere\"");
    cluster.cli(&["watch", "k", "--level", "any"]).await.exits(2).says("any");
    cluster.cli(&["watch"]).await.exits(2);
}

#[tokio::test]
async fn ten_thousand_watchers_cost_little_memory_and_no_work_while_nothing_changes() {
    let cluster = TestCluster::start(spec(1)).await;
    let process = cluster.node(N1).expect("it is there").pid().expect("it runs");
    // Its bytes in memory, and its processor time in hundredths of a second.
    let used = || {
        let stat = std::fs::read_to_string(format!("/proc/{process}/stat")).expect("it runs");
        let fields: Vec<&str> = stat.rsplit_once(") ").expect("it has a name").1.split(' ').collect();
        let [user, system, pages] = [11, 12, 21].map(|place| fields[place].parse::<u64>().expect("a number"));
        (pages * 4_096, user + system)
    };
    let (empty, _) = used();
    let mut watches = Vec::new();
    for client in 0..20 {
        let kv = cluster.client().await;
        let mut own: Vec<_> = (0..500).map(|key| kv.watch(format!("k{client}.{key}")).stream()).collect();
        join_all(own.iter_mut().map(told)).await;
        watches.extend(own);
    }
    let mut changes: FuturesUnordered<_> = watches.iter_mut().map(change).collect();
    // At first the node may still be receiving the watches, or do work of its own.
    eventually("the node is idle for five seconds", async || {
        let (_, before) = used();
        assert!(timeout(Duration::from_secs(5), changes.next()).await.is_err(), "nothing has changed");
        let spent = used().1 - before;
        seen(spent < 25, spent)
    })
    .await;
    assert!(used().0 - empty < 100_000_000);
    cluster.client().await.put("k7.77", "new").await.expect("it runs");
    assert_eq!(changes.next().await, Some(holds("k7.77", Some("new"))));
}
