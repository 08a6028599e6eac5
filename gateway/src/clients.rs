//! Client pool: the gateways call their node through one client for each login, with that login's rights.
//!
//! The node checks the rights of each call, as for any other client. The Redis gateway also checks a command before any
//! part of the command runs (`redis/commands/dispatch/rights.rs`). Its short cuts into the node rely on that check.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_client::Client;
use quorate_protocol::admission::users::Principal;
use quorate_server::LocalNode;

/// Most clients in the pool. A full pool is emptied, and refills on demand.
const KEPT_MAX: usize = 1_024;

pub(crate) struct Clients {
    node: LocalNode,
    kept: Mutex<HashMap<(Principal, usize), Client>>,
}

impl Clients {
    pub(crate) fn new(node: &LocalNode) -> Self {
        Self { node: node.clone(), kept: Mutex::default() }
    }

    pub(crate) fn of(&self, principal: &Principal) -> Client {
        self.nth_of(principal, 0)
    }

    /// Returns the client of a login with this `number`. A login has several clients, because one client takes a
    /// limited number of watches.
    pub(crate) fn nth_of(&self, principal: &Principal, number: usize) -> Client {
        let (mut kept, name) = (self.kept.lock(), (principal.clone(), number));
        if let Some(client) = kept.get(&name) {
            return client.clone();
        }
        let has_space = kept.len() < KEPT_MAX;
        kept.retain(|(principal, _), _| has_space && (*principal == Principal::Nobody || self.node.knows(principal)));
        let builder = Client::builder().network(Arc::clone(self.node.network()));
        let client = builder.inside(Arc::new(self.node.serving(principal.clone())));
        kept.entry(name).or_insert(client.expect("a running node has a possible topology")).clone()
    }
}
