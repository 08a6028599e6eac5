//! Requests while a node goes from one layout to the next.

use std::sync::Arc;

use quorate_node::service;
use quorate_protocol::Level;
use quorate_protocol::membership::layout::LayoutChange;

use super::chain::three;
use super::put;

/// The peers must get the new layout with the first request that names it, or they refuse that request.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_succeeds_between_the_switch_to_a_layout_and_its_announcement() {
    let [n1, _n2, _n3] = three(&[]).await;
    let next = n1.server.node.layout().changed(&LayoutChange::Pause(true)).expect("moves can be paused");
    n1.server.node.switch(&Arc::new(next), &[]).await;
    // A forwarded write is not forwarded again.
    service::forwarded(&n1.server.node, put("k", "v", Level::Quorum)).await.expect("all replicas are up");
}
