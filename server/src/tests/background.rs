//! What goes on behind an answer, and what if there is too much of it.

use quorate_node::service::write;
use quorate_protocol::Level;

use super::{N1, N2, N3, TestCluster, TestNode, put};

/// n1 of three, which takes the others for up; they never answer.
async fn among_the_silent() -> TestNode {
    let mut cluster = TestCluster::of(3, &["coordination.hint_after=10s"]).await;
    let n1 = cluster.start(N1);
    for peer in [N2, N3] {
        let peer = n1.server.links.peer(peer).expect("a member");
        peer.answered(quorate_protocol::membership::incarnation::IncarnationId(1), &n1.server.node.sync_now);
        peer.connect_to_nothing();
        peer.member.update(|detector| detector.compared(n1.server.node.now()));
    }
    n1
}

fn hints(n1: &TestNode) -> (u64, u64) {
    let kept_for = |peer| n1.server.store.hint_load(peer).count;
    (kept_for(N2), kept_for(N3))
}

#[tokio::test]
async fn a_write_waits_for_silent_replicas_behind_its_answer() {
    let n1 = among_the_silent().await;
    write(&n1.server.node, put("k", "v", Level::One)).await.expect("n1 has it");
    assert_eq!((n1.server.node.env.background.len(), hints(&n1)), (1, (0, 0)));
    assert!(n1.server.node.memory.background.held() > 0, "it is counted");
}

#[tokio::test]
async fn a_write_that_finds_no_room_behind_its_answer_keeps_its_hints_at_once() {
    let n1 = among_the_silent().await;
    let quarter = crate::sizes::Sizes::of(&n1.server.config).requests / 4;
    let _taken = n1.server.node.memory.background.take(quarter).expect("nothing goes on yet");
    write(&n1.server.node, put("k", "v", Level::One)).await.expect("n1 has it");
    assert_eq!((n1.server.node.env.background.len(), hints(&n1)), (0, (1, 1)));
    assert_eq!(n1.server.metrics.cut_short.get(), 1);
}

/// Heartbeats that came more often than hints were looked for once put off the looking for ever.
#[tokio::test]
async fn a_sign_of_life_that_changes_nothing_wakes_nobody() {
    let n1 = among_the_silent().await;
    let peer = n1.server.links.peer(N2).expect("a member");
    let mut watch = peer.watch();
    assert!(*watch.borrow_and_update());
    peer.answered(quorate_protocol::membership::incarnation::IncarnationId(1), &n1.server.node.sync_now);
    assert!(!watch.has_changed().expect("it is there"));
}
