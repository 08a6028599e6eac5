//! What a client tells nodes that they need not remember any more.

use std::time::Duration;

use quorate_client::{Level, Outcome, Reason};
use quorate_protocol::api::failure::Failure;
use quorate_protocol::paxos::Confirmation;

use crate::fake::{Cluster, Script};

#[tokio::test]
async fn a_request_takes_along_that_the_one_before_was_answered() {
    let mut cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    client.incr("n", 1).await.expect("answered");
    client.put("k", "v").at_level(Level::Linearizable).await.expect("answered");
    client.incr("n", 1).await.expect("answered");
    let (_, first) = cluster.next_change().await;
    let (_, second) = cluster.next_write().await;
    let (_, third) = cluster.next_change().await;
    let of = |op: quorate_client::OpId| Some(Confirmation { lane: op.lane, seq: op.seq });
    assert_eq!([first.confirmed, second.confirmed, third.confirmed], [None, of(first.op), of(second.op)]);
}

/// A short-lived client has no next request.
#[tokio::test]
async fn a_client_that_is_closed_confirms_what_is_left() {
    let mut cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    client.put("k", "v").await.expect("eventual writes need no confirmation");
    let full = client.incr("n", 1).in_full().await.expect("answered");
    client.clone().close().await;
    let confirmed = cluster.confirmed();
    assert_eq!(confirmed.len(), 1, "{confirmed:?}");
    assert_eq!(confirmed[0].1.client, full.op().client);
    assert_eq!(confirmed[0].1.confirmed, [Confirmation { lane: full.op().lane, seq: full.op().seq }]);
    client.close().await;
    assert_eq!(cluster.confirmed().len(), 1, "once");
}

#[tokio::test]
async fn a_client_that_does_nothing_more_confirms_soon() {
    let mut cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    client.incr("n", 1).await.expect("answered");
    drop(client);
    let deadline = tokio::time::Instant::now() + Duration::from_secs(10);
    while cluster.confirmed().is_empty() {
        assert!(tokio::time::Instant::now() < deadline, "nothing was confirmed");
        // waits for: the confirmation to arrive
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// The first sending may still be on its way: only what its key remembers keeps it from being applied a second time.
/// That goes for what comes later on the lane, too.
#[tokio::test]
async fn an_operation_is_not_confirmed_while_a_sending_of_it_is_outstanding() {
    let mut cluster = Cluster::start(2).await;
    let client = cluster.client().await;
    cluster.script([Script::Break]);
    client.incr("n", 1).await.expect("the second node does it");
    let outstanding = cluster.next_change().await.1.op;
    client.incr("n", 1).await.expect("answered");
    client.clone().close().await;
    assert_eq!(cluster.confirmed(), []);
    let last = client.incr("n", 1).in_full().await.expect("answered").op();
    assert_ne!(last.lane, outstanding.lane, "the lane is given up");
    client.close().await;
    assert_eq!(cluster.confirmed().len(), 1);
}

/// A key that has forgotten many operations takes one from a slow clock for old. It was not applied, so the client asks
/// again by itself.
#[tokio::test]
async fn an_operation_that_its_key_takes_for_old_is_sent_again_under_a_later_name() {
    let mut cluster = Cluster::start(1).await;
    let client = cluster.client().await;
    let horizon_ms = 9_000_000_000_000;
    cluster.script([Script::Fail(Failure::refused(Reason::OpIdTooOld { horizon_ms }))]);
    assert_eq!(client.incr("n", 1).await.expect("answered"), 1);
    let (first, second) = (cluster.next_change().await.1, cluster.next_change().await.1);
    assert!(first.op.issued_ms <= horizon_ms && second.op.issued_ms > horizon_ms, "{first:?} {second:?}");
    assert!(!second.attempt.is_retry());
    let unknown = Failure { outcome: Outcome::Unknown, ..Failure::refused(Reason::OpIdTooOld { horizon_ms }) };
    cluster.script([Script::Fail(unknown)]);
    assert_eq!(client.incr("n", 1).await.expect_err("it may have been applied").outcome(), Outcome::Unknown);
}
