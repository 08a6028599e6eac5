//! Cancelling: a call that is dropped at any `await` leaves no lock and no held key.

use std::task::Poll;
use std::time::Duration;

use futures::StreamExt;
use futures::future::poll_fn;
use quorate_client::{Client, Level, Outcome, TransactionError};

use crate::support::cluster::{N1, N2, N3, TestCluster, spec};
use crate::support::wait::{eventually, seen};

/// Longer than a test waits, so a lock that stays is noticed.
const TTL: Duration = Duration::from_secs(3_600);

/// Drops a call when it is woken for the `polls`th time. False if it has ended before that.
async fn cancel_after(mut polls: usize, call: impl IntoFuture) -> bool {
    let mut call = std::pin::pin!(call.into_future());
    poll_fn(|context| match polls.checked_sub(1) {
        None => Poll::Ready(true),
        Some(left) => {
            polls = left;
            call.as_mut().poll(context).map(|_| false)
        }
    })
    .await
}

async fn until_no_lock(kv: &Client) {
    eventually("every lock is released", async || {
        let held = kv.keys().prefix("lock:").at_level(Level::Linearizable).count().await;
        seen(matches!(held, Ok(0)), held)
    })
    .await;
}

/// A task that was cancelled while it took a lock left that lock held.
#[tokio::test]
async fn a_call_that_is_cancelled_at_any_await_leaves_nothing_held() {
    let cluster = TestCluster::start(spec(3)).await;
    let kv = cluster.client().await;
    let hold = async |name: String| {
        let lease = kv.lock(name).ttl(TTL).await.expect("it is free");
        let moved = kv
            .fence(&lease)
            .commit()
            .incr(format!("a:{}", lease.token()), -1)
            .incr(format!("b:{}", lease.token()), 1)
            .await;
        moved.expect("it holds the lock");
        lease.release().await.expect("nodes are there");
    };
    let transfer = async |t: &mut quorate_client::Transaction| {
        let half = t.number("from").await? / 2 + 1;
        t.incr("from", -half).incr("to", half);
        Ok::<_, TransactionError>(())
    };
    let mut polls = 0;
    while cancel_after(polls, hold(format!("lock:{polls}"))).await | cancel_after(polls, kv.transact(transfer)).await {
        polls += 1;
    }
    assert!(polls >= 4, "it was cancelled at only {polls} places");
    // A scan alone could come before the write of a cancelled attempt.
    for number in 0..polls {
        drop(kv.lock(format!("lock:{number}")).wait_at_most(crate::support::wait::PATIENCE).await.expect("it is free"));
    }
    until_no_lock(&kv).await;
    let both = kv.snapshot(["from", "to"]).await.expect("no key is held");
    let [from, to] = ["from", "to"].map(|key| both.json::<i64>(key).expect("a number").unwrap_or(0));
    assert_eq!(from + to, 0);
}

#[tokio::test]
async fn a_release_that_fails_is_finished_when_the_nodes_are_back() {
    let mut cluster = TestCluster::start(spec(3)).await;
    let kv = cluster.client().await;
    let hurried = kv.deadline(Duration::from_secs(1));
    let lease =
        eventually("the lock is taken", async || hurried.lock("lock:a").ttl(TTL).await.map_err(|it| it.to_string()))
            .await;
    for node in [N1, N2, N3] {
        cluster.stop(node).await;
    }
    assert_eq!(lease.release().await.expect_err("no node answers").outcome(), Outcome::Unknown);
    for node in [N1, N2, N3] {
        cluster.resume(node).await.expect("it was stopped");
    }
    until_no_lock(&kv).await;
}

/// A stream that its program had stopped polling kept the session's turn on a key, so the session's next call timed
/// out.
#[tokio::test]
async fn a_stream_that_is_left_in_the_middle_of_a_read_blocks_no_key_of_its_session() {
    let cluster = TestCluster::start(spec(3)).await;
    let kv = cluster.client().await;
    let kv = kv.in_session(&kv.session());
    kv.set("key").add("member").await.expect("nodes are there");
    for polls in 1..5 {
        let mut streams = [
            kv.scan().stream().map(drop).boxed(),
            kv.watch("key").stream().map(drop).boxed(),
            kv.set("key").stream().map(drop).boxed(),
        ];
        for stream in &mut streams {
            cancel_after(polls, stream.next()).await;
            kv.get("key").await.expect("the stream holds no key");
        }
    }
}
