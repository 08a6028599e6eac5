//! The server: it accepts connections, runs their pipelines, and parks their blocking commands.

mod blocking;
mod connection;
pub(crate) mod fuzz;

use std::sync::Arc;

use quorate_server::{GatewayConnection, LocalNode};

use self::blocking::Waiters;
use super::commands::session::Session;
use super::engine::Gateway;
use crate::{Bound, Harness};

const WHEN_FULL: &str = "-ERR max number of clients reached\r\n";
const WHEN_PLAIN: &str = "-ERR this node speaks TLS only\r\n";

/// Serves in the background until the node stops. Returns the engine.
pub(crate) fn serve(node: &LocalNode, listeners: Vec<Bound>, harness: Harness) -> Arc<Gateway> {
    let gateway = Arc::new(Gateway::new(node, harness));
    let waiters = Arc::new(Waiters::new(Arc::clone(&gateway)));
    node.set_inbox(Arc::<Gateway>::downgrade(&gateway));
    node.set_command_runner(Arc::<Gateway>::downgrade(&gateway));
    // The node's references are weak, so this task keeps the engine.
    let (kept, has_port) = (Arc::clone(&gateway), !listeners.is_empty());
    tokio::spawn(async move {
        kept.node
            .until_stopped(async { if has_port { kept.watch_members().await } else { std::future::pending().await } })
            .await;
    });
    for Bound { socket, level, .. } in listeners {
        let (gateway, waiters) = (Arc::clone(&gateway), Arc::clone(&waiters));
        let serve = move |GatewayConnection { stream, visit, shown }| {
            let session = Session::new(&gateway, level, visit, shown);
            gateway.pace.clone().run(connection::serve(stream, session, Arc::clone(&waiters)))
        };
        tokio::spawn(node.clone().accept(socket, [WHEN_FULL, WHEN_PLAIN], serve));
    }
    gateway
}
