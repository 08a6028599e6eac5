//! The identity check: a node serves only while its peers accept its data directory. [`IdentityCheck`] has the rule.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_protocol::membership::identity::IdentityCheck;
use quorate_protocol::membership::layout::Layout;
use quorate_protocol::replica::Refusal;
use quorate_ring::NodeId;

use crate::task::{Signal, lock};
use crate::{Env, Node};

/// What the peers have said about this data directory.
#[derive(Debug)]
pub struct Identity {
    check: Mutex<IdentityCheck>,
    /// A copy of the verdict, so that requests need no lock.
    is_accepted: AtomicBool,
    changed: Signal,
}

impl Identity {
    pub(crate) fn new(check: IdentityCheck) -> Self {
        Self { is_accepted: check.refusal().is_none().into(), check: check.into(), changed: Signal::default() }
    }

    /// Why the node is neither coordinator nor replica at present, if so.
    #[inline]
    pub fn refusal(&self) -> Option<Refusal> {
        if self.is_accepted.load(Ordering::Acquire) { None } else { lock(&self.check).refusal() }
    }

    /// Whether all peers among these nodes have accepted this process.
    pub fn is_accepted_by(&self, nodes: impl IntoIterator<Item = NodeId>) -> bool {
        lock(&self.check).is_accepted_by(nodes)
    }

    /// Gives the check the result of a handshake, a time-out, or new members.
    pub fn update<T>(&self, change: impl FnOnce(&mut IdentityCheck) -> T) -> T {
        let mut check = lock(&self.check);
        let result = change(&mut check);
        self.is_accepted.store(check.refusal().is_none(), Ordering::Release);
        self.changed.raise();
        result
    }

    /// Waits until the node serves. Only one task may wait.
    pub async fn accepted(&self) {
        while self.refusal().is_some() {
            self.changed.raised().await;
        }
    }
}

/// The other members in the region of a node.
pub(crate) fn neighbours(layout: &Layout, me: NodeId) -> BTreeSet<NodeId> {
    let (regions, mut others) = (layout.regions(), layout.others(me));
    others.retain(|other| regions.of(me).is_some_and(|own| regions.of(*other) == Some(own)));
    others
}

impl<E: Env> Node<E> {
    /// Fails unless the identity check lets this node serve.
    pub(crate) fn serves(&self) -> Result<(), Refusal> {
        self.identity.refusal().map_or(Ok(()), Err)
    }
}
