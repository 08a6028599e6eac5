//! One client of another store: which node it asks, how long it waits, and what a failure means.
//!
//! **Promise.** A write is sent at most once. It counts as not applied only if it was never sent, or the store refused
//! it.
//!
//! - *Upon a call*: ask the node that the client lives beside.
//! - *Upon a node that does not answer*: prefer the next one on the same side for a while. If nothing can have been
//!   applied, ask that one at once.

use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use tokio::time::{Instant, timeout, timeout_at};

use super::adapter::Adapter;
use super::{CallError, Driver, PATIENCE, etcd, node_at, valkey};
use crate::answer::Ending;
use crate::cluster::Sides;

/// How long a client avoids a node that did not answer.
const AVOID_FOR: Duration = Duration::from_secs(1);

/// An operation on a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "op", rename_all = "lowercase")]
pub(super) enum Op<'a> {
    Read,
    Write { value: &'a str },
    Cas { expect: Option<&'a str>, value: &'a str },
}

/// How a call finds the data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Route {
    /// The call is routed as the mode says. Only such calls are measured.
    Mode,
    /// The call goes to this node alone. A read returns the node's own copy.
    Local,
    /// A read returns the newest value that the store has.
    Latest,
}

/// One call to one node. Adapters receive this structure as it is.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Call<'a> {
    #[serde(flatten)]
    pub(super) op: Op<'a>,
    pub(super) key: &'a str,
    pub(super) mode: &'a str,
    pub(super) route: Route,
    pub(super) node: usize,
    pub(super) address: &'a str,
    pub(super) timeout_ms: u64,
}

/// An answer, with the value that a read or a conflict found.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Reply {
    Ok(Option<String>),
    Conflict(Option<String>),
}

/// A call without an answer.
#[derive(Debug)]
pub(super) struct Failure {
    pub(super) ending: Ending,
    pub(super) error: CallError,
}

/// All that a client needs to reach a store in one mode.
#[derive(Clone, Debug)]
pub(super) struct Access {
    pub(super) driver: Driver,
    pub(super) mode: String,
    pub(super) addresses: Vec<String>,
    pub(super) sides: Sides,
}

/// A client, with one call at a time.
pub(super) struct Session {
    access: Access,
    client: Client,
    home: usize,
    deadline: Duration,
    avoided_until: Vec<Instant>,
}

enum Client {
    Valkey(valkey::Client),
    Etcd(etcd::Client),
    Adapter(Arc<Adapter>),
}

impl Session {
    /// Creates a client beside the node at the index `home`. The client connects at its first call.
    pub(super) fn new(access: &Access, home: usize, deadline: Duration) -> Self {
        let network = access.sides.network(node_at(home));
        let client = match access.driver.clone() {
            Driver::Valkey(topology) => Client::Valkey(valkey::Client::new(topology, network)),
            Driver::Etcd(members) => Client::Etcd(etcd::Client::new(members, network)),
            Driver::Adapter(adapter) => Client::Adapter(adapter),
        };
        let avoided_until = vec![Instant::now(); access.addresses.len()];
        Self { access: access.clone(), client, home, deadline, avoided_until }
    }

    pub(super) async fn call(&mut self, op: Op<'_>, key: &str, route: Route) -> Result<Reply, Failure> {
        let until = Instant::now() + self.deadline;
        let mut failure = Failure { ending: Ending::NotApplied, error: CallError::Timeout };
        for node in self.candidates(route) {
            match self.attempt(op, key, route, node, until).await {
                Ok(reply) => return Ok(reply),
                Err(failed) => failure = failed,
            }
            let is_silent = matches!(failure.error, CallError::Io(_) | CallError::Timeout);
            if is_silent {
                self.avoided_until[node] = Instant::now() + AVOID_FOR;
            }
            if !is_silent || failure.ending == Ending::Unknown || Instant::now() >= until {
                break;
            }
        }
        Err(failure)
    }

    /// The nodes to ask, in order.
    fn candidates(&self, route: Route) -> Vec<usize> {
        if route == Route::Local {
            return vec![self.home];
        }
        let (all, now) = ((self.home..self.avoided_until.len()).chain(0..self.home), Instant::now());
        let mut near = Vec::from_iter(all.filter(|at| !self.access.sides.parts(node_at(self.home), node_at(*at))));
        near.sort_by_key(|at| self.avoided_until[*at] > now);
        near
    }

    async fn attempt(
        &mut self,
        op: Op<'_>,
        key: &str,
        route: Route,
        node: usize,
        until: Instant,
    ) -> Result<Reply, Failure> {
        let timeout_ms = u64::try_from((until - Instant::now()).as_millis()).unwrap_or(u64::MAX).max(1);
        let Access { mode, addresses, .. } = &self.access;
        let call = Call { op, key, mode, route, node, address: &addresses[node], timeout_ms };
        let mut is_sent = false;
        let calling = async {
            match &mut self.client {
                Client::Valkey(client) => client.call(call, &mut is_sent).await,
                Client::Etcd(client) => client.call(call, &mut is_sent).await,
                Client::Adapter(adapter) => adapter.call(call, &mut is_sent).await,
            }
        };
        timeout_at(until, calling).await.unwrap_or(Err(CallError::Timeout)).map_err(|error| {
            let is_refused = matches!(error, CallError::Refused { .. } | CallError::Login { .. });
            let may_apply = is_sent && !is_refused && op != Op::Read;
            Failure { ending: if may_apply { Ending::Unknown } else { Ending::NotApplied }, error }
        })
    }
}

/// Gives a deadline to a call that is not measured.
pub(super) async fn patiently<T>(call: impl Future<Output = Result<T, CallError>>) -> Result<T, CallError> {
    timeout(PATIENCE, call).await.unwrap_or(Err(CallError::Timeout))
}
