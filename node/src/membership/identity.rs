//! The identity check: what a node serves until its peers accept its data directory. [`IdentityCheck`] has the rule.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_protocol::membership::identity::{IdentityCheck, Verdict};
use quorate_protocol::membership::layout::Layout;
use quorate_protocol::replica::Refusal;
use quorate_ring::NodeId;

use crate::task::{Signal, lock};
use crate::{Env, Node};

/// The state of the identity check: whether the peers have accepted this data directory.
#[derive(Debug)]
pub struct Identity {
    check: Mutex<IdentityCheck>,
    /// A copy of the verdict, so that requests need no lock.
    is_accepted: AtomicBool,
    changed: Signal,
    /// A peer has refused an earlier process, and none was accepted since.
    pub was_refused: bool,
}

impl Identity {
    pub(crate) fn new(check: IdentityCheck, was_refused: bool) -> Self {
        Self {
            is_accepted: check.refusal().is_none().into(),
            check: check.into(),
            changed: Signal::default(),
            was_refused,
        }
    }

    /// See [`IdentityCheck::verdict`].
    #[inline]
    pub fn verdict(&self) -> Result<Verdict, Refusal> {
        if self.is_accepted.load(Ordering::Acquire) { Ok(Verdict::Accepted) } else { lock(&self.check).verdict() }
    }

    /// Returns whether the node is provisional, and so serves only the weak levels.
    pub fn is_provisional(&self) -> bool {
        self.verdict() == Ok(Verdict::Provisional)
    }

    /// Why the node serves no strict request at present, if so.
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
    let (regions, mut others) = (layout.regions(), layout.active_others(me));
    others.retain(|other| regions.of(me).is_some_and(|own| regions.of(*other) == Some(own)));
    others
}

impl<E: Env> Node<E> {
    /// Fails unless the peers have accepted this node.
    pub(crate) fn serves(&self) -> Result<(), Refusal> {
        self.identity.refusal().map_or(Ok(()), Err)
    }

    /// Fails unless the peers have accepted this node. A provisional node passes too if `is_weak` returns true.
    #[inline]
    pub(crate) fn serves_if(&self, is_weak: impl FnOnce() -> bool) -> Result<(), Refusal> {
        (self.identity.verdict()? == Verdict::Accepted || is_weak()).then_some(()).ok_or(Refusal::NotVouched)
    }

    /// Lets the node become provisional. Call this after the time-out, once every peer was dialled.
    pub fn serve_alone(&self) {
        let (layout, me) = (self.layout(), self.me());
        let is_gone = layout.is_going(me) && layout.is_given_up(me);
        if !is_gone && !self.identity.was_refused {
            self.identity.update(IdentityCheck::serve_alone);
        }
    }
}
