//! Which members the node reaches, and where their gateways listen.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use quorate_client::NodeId;
use quorate_rpc::kv::{Doors, Local};
use tokio::time::sleep;

use crate::cached::with_timeout;
use crate::clients::Clients;
use crate::redis::engine::Gateway;

/// How often the gateway checks which members the node reaches.
const POLL_EVERY: Duration = Duration::from_millis(250);

#[derive(Default)]
pub(crate) struct Members {
    /// The addresses at which each member listened when it was last reached.
    pub(crate) addresses: Mutex<BTreeMap<NodeId, Doors>>,
    /// The last result of [`Gateway::is_cut_off`], so that not every command computes it.
    pub(crate) was_cut_off: AtomicBool,
}

impl Gateway {
    /// Whether the node reaches no majority of the members.
    pub(crate) fn is_cut_off(&self) -> bool {
        let layout = self.node.layout();
        let reached = layout.active_members().filter(|node| self.node.reaches(*node)).count();
        let is_cut_off = 2 * reached <= layout.active_members().count();
        self.members.was_cut_off.store(is_cut_off, Ordering::Relaxed);
        is_cut_off
    }

    /// Keeps [`Members`] current. A member is asked for its addresses each time that it comes into reach.
    pub(crate) async fn watch_members(&self) {
        let mut answered = Vec::new();
        loop {
            if self.is_cut_off() {
                self.client.refresh().await;
            }
            let mut others = self.node.layout().others(self.node.id());
            self.members.addresses.lock().retain(|node, _| others.contains(node));
            answered.retain(|node| self.node.reaches(*node));
            others.retain(|node| self.node.reaches(*node) && !answered.contains(node));
            if !others.is_empty() {
                // A temporary client: its connections close with it, and free their connection slots.
                let client = &Clients::new(&self.node).of(&self.node.principal());
                let ask = |node| async move { Some((node, with_timeout(client, client.doors_of(node)).await?)) };
                for (node, addresses) in join_all(others.into_iter().map(ask)).await.into_iter().flatten() {
                    self.members.addresses.lock().insert(node, addresses);
                    answered.push(node);
                }
            }
            sleep(POLL_EVERY).await;
        }
    }
}
