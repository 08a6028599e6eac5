//! The concurrency limit: how many client requests a node works on at a time.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use quorate_protocol::Level;
use quorate_protocol::api::failure::{Failure, Reason};

use super::large_requests::QueueEntry;
use crate::admission::memory::Reservation;
use crate::env::Event;
use crate::{Env, Node};

/// Counts the requests in flight.
#[derive(Debug)]
pub struct InFlight {
    count: Arc<AtomicUsize>,
    limit: AtomicUsize,
    is_closed: AtomicBool,
}

impl InFlight {
    pub(crate) fn new(limit: usize) -> Self {
        Self { count: Arc::default(), limit: limit.into(), is_closed: false.into() }
    }

    /// Returns the number of requests in flight.
    pub fn count(&self) -> usize {
        self.count.load(Ordering::SeqCst)
    }

    /// Changes the limit. Requests in flight go on.
    pub fn set_limit(&self, limit: usize) {
        self.limit.store(limit, Ordering::Relaxed);
    }

    /// Refuses all further requests, because the process stops.
    pub fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
    }
}

/// A request's share of the node's limits, which is released when the permit is dropped. The default permit holds
/// nothing, and is for the node's own requests.
#[derive(Debug, Default)]
pub struct Permit {
    count: Option<Arc<AtomicUsize>>,
    /// The memory reserved for the values that the request carries.
    memory: Reservation,
    /// The request's entry in the admission queue, if the request is large.
    pub(crate) queue_entry: Option<QueueEntry>,
}

impl Permit {
    /// Adds memory for the values of the request.
    pub(crate) fn with_memory(mut self, node: &Node<impl Env>, bytes: usize) -> Result<Self, Failure> {
        self.memory = reserve(node, bytes)?;
        Ok(self)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        if let Some(count) = &self.count {
            count.fetch_sub(1, Ordering::SeqCst);
        }
    }
}

/// Lets a client's request in, or refuses it at once.
pub(crate) fn admit(node: &Node<impl Env>) -> Result<Permit, Failure> {
    node.serves()?;
    admit_weak(node)
}

/// Admits a request that a provisional node may serve. If the request has a level, [`admit_level`] must follow.
pub(crate) fn admit_weak(node: &Node<impl Env>) -> Result<Permit, Failure> {
    node.identity.verdict()?;
    let InFlight { count, limit, is_closed } = &node.in_flight;
    // Counted first: a process that closes, and then sees no request, has missed none.
    let one_more = |others| (others < limit.load(Ordering::Relaxed)).then_some(others + 1);
    let counted = count.try_update(Ordering::SeqCst, Ordering::SeqCst, one_more).ok();
    let permit =
        counted.map(|_| Permit { count: Some(Arc::clone(count)), memory: Reservation::default(), queue_entry: None });
    if is_closed.load(Ordering::SeqCst) {
        return Err(Reason::ShuttingDown.into());
    }
    let permit = permit.ok_or_else(|| overloaded(node))?;
    node.client_load.note();
    Ok(permit)
}

/// Checks that the node serves a level. The last quarter of the concurrency limit is kept for local levels, because
/// other requests pile up when a link to a region is cut.
#[inline]
pub(crate) fn admit_level(node: &Node<impl Env>, level: Level) -> Result<(), Failure> {
    node.serves_if(|| !level.is_strict())?;
    let may_cross = node.peers.has_far() && !level.is_local_in(node.region_of(node.me()));
    let limit = node.in_flight.limit.load(Ordering::Relaxed);
    if may_cross && node.in_flight.count() > limit - limit / 4 { Err(overloaded(node)) } else { Ok(()) }
}

/// Reserves memory for a request, or refuses it at once.
pub(crate) fn reserve(node: &Node<impl Env>, bytes: usize) -> Result<Reservation, Failure> {
    node.memory.requests.take(bytes).ok_or_else(|| overloaded(node))
}

/// Counts a refusal for overload, and returns the `Overloaded` failure.
pub(super) fn overloaded(node: &Node<impl Env>) -> Failure {
    node.env.observe(Event::Overloaded);
    Reason::Overloaded.into()
}
