//! The server: it accepts connections, runs their pipelines, and parks their blocking commands.

mod blocking;
mod connection;
pub(crate) mod fuzz;

use std::sync::Arc;

use quorate_server::{GatewayConnection, LocalNode};

use self::blocking::Waiters;
use super::commands::session::Session;
use super::engine::Gateway;
use crate::clients::Clients;
use crate::{Bound, Harness};

const WHEN_FULL: &str = "-ERR max number of clients reached\r\n";
const WHEN_PLAIN: &str = "-ERR this node speaks TLS only\r\n";

/// Serves in the background until the node stops.
pub(crate) fn serve(node: &LocalNode, clients_with_hidden: &Arc<Clients>, listeners: Vec<Bound>, harness: Harness) {
    let gateway = Arc::new(Gateway::new(node, clients_with_hidden, harness));
    let waiters = Arc::new(Waiters::new(Arc::clone(&gateway)));
    node.set_inbox(Arc::<Gateway>::downgrade(&gateway));
    if !listeners.is_empty() {
        let gateway = Arc::clone(&gateway);
        tokio::spawn(async move { gateway.node.until_stopped(gateway.watch_members()).await });
    }
    for Bound { socket, level, .. } in listeners {
        let (gateway, waiters) = (Arc::clone(&gateway), Arc::clone(&waiters));
        let serve = move |GatewayConnection { stream, visit, shown }| {
            let session = Session::new(&gateway, level, visit, shown);
            gateway.pace.clone().run(connection::serve(stream, session, Arc::clone(&waiters)))
        };
        tokio::spawn(node.clone().accept(socket, [WHEN_FULL, WHEN_PLAIN], serve));
    }
}
