//! Connection slots: incoming connections and the memory that they hold. [`connections`] decides which to evict.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_node::admission::connections;
use quorate_node::admission::connections::{Activity, CallerKind, Full, Network, others_max};
use quorate_protocol::limits::FRAME_BYTES_MAX;
use quorate_rpc::frame::Watch;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::clock::micros;
use crate::metrics::{Metrics, WhyClosed};
use crate::until::run_until;

/// Most evicted connections that are still open. Beyond that, new ones wait.
pub(crate) const LEAVING_MAX: usize = 32;

/// Most bytes of one connection that wait for its reader: a few of the longest answers, so that a quick reader never
/// meets the limit.
pub(crate) const UNSENT_BYTES_MAX: usize = 4 * FRAME_BYTES_MAX;

/// The memory that even the smallest request reserves until its answer is written: for its task, table entries and
/// receipt.
pub(crate) const REQUEST_BYTES: usize = 4 << 10;

/// How often the log says that all slots of clients are taken.
const WARN_EVERY: Duration = Duration::from_secs(10);

/// All incoming connections of a node.
#[derive(Debug)]
pub(crate) struct Connections {
    open: Mutex<Open>,
    clients_max: AtomicUsize,
    /// The highest limit on clients so far. `sockets` has permits for that many clients.
    clients_peak: AtomicUsize,
    bytes_max: usize,
    /// The bytes of memory that all connections hold.
    bytes: AtomicUsize,
    sockets: Arc<Semaphore>,
    metrics: Arc<Metrics>,
}

#[derive(Debug, Default)]
struct Open {
    by_kind: BTreeMap<CallerKind, BTreeMap<u64, Arc<ConnectionSlot>>>,
    entered: u64,
    /// The time when the log last said that all client slots are taken.
    warned: Option<Instant>,
}

/// The slot of one incoming connection.
#[derive(Debug)]
pub struct ConnectionSlot {
    connections: Arc<Connections>,
    caller: SocketAddr,
    begun: Instant,
    /// Microseconds from `begun` to the connection's last request; 0 if the connection has sent none.
    asked: AtomicU64,
    /// Cloned for each request under way.
    requests: Arc<()>,
    /// The bytes of memory that the connection holds in total. `buffer_bytes` is the part in the buffers of its
    /// transport.
    bytes: AtomicUsize,
    buffer_bytes: AtomicUsize,
    eviction: CancellationToken,
}

/// Holds a connection slot until the permit is dropped.
pub(crate) struct Permit {
    slot: Arc<ConnectionSlot>,
    kind: CallerKind,
    number: u64,
    _socket: OwnedSemaphorePermit,
}

impl Connections {
    /// An empty table with slots for `clients_max` clients and `members` peers, which share `bytes_max` of memory.
    pub(crate) fn new(clients_max: usize, members: usize, bytes_max: usize, metrics: Arc<Metrics>) -> Arc<Self> {
        let sockets = clients_max + others_max(members) + LEAVING_MAX;
        Arc::new(Self {
            open: Mutex::default(),
            clients_max: clients_max.into(),
            clients_peak: clients_max.into(),
            bytes_max,
            bytes: AtomicUsize::new(0),
            sockets: Arc::new(Semaphore::new(sockets)),
            metrics,
        })
    }

    pub(crate) fn clients_max(&self) -> usize {
        self.clients_max.load(Ordering::Relaxed)
    }

    /// Changes the limit on client connections. Clients beyond a lowered limit stay connected.
    pub(crate) fn set_clients_max(&self, limit: usize) {
        self.sockets.add_permits(limit.saturating_sub(self.clients_peak.fetch_max(limit, Ordering::Relaxed)));
        self.clients_max.store(limit, Ordering::Relaxed);
    }

    /// Takes a slot for a new connection. Waits only for evicted connections to close.
    ///
    /// # Panics
    /// If `kind` is that of a client: a client enters as a newcomer first.
    pub(crate) async fn enter(self: &Arc<Self>, kind: CallerKind, caller: SocketAddr) -> Permit {
        let socket = Arc::clone(&self.sockets).acquire_owned().await.expect("the semaphore is never closed");
        let slot = Arc::new(ConnectionSlot {
            connections: Arc::clone(self),
            caller,
            begun: Instant::now(),
            asked: AtomicU64::new(0),
            requests: Arc::new(()),
            bytes: AtomicUsize::new(0),
            buffer_bytes: AtomicUsize::new(0),
            eviction: CancellationToken::new(),
        });
        let mut open = self.open.lock();
        self.free_slot(&mut open, kind).expect("only clients are refused");
        open.entered += 1;
        let number = open.entered;
        open.by_kind.entry(kind).or_default().insert(number, Arc::clone(&slot));
        drop(open);
        Permit { slot, kind, number, _socket: socket }
    }

    /// Evicts a connection of this kind, if no slot is free.
    fn free_slot(&self, open: &mut Open, kind: CallerKind) -> Result<(), Full> {
        let slots = open.by_kind.entry(kind).or_default();
        let now = Instant::now();
        let limit = self.clients_max();
        if kind == CallerKind::Client && slots.len() >= limit && open.warned.is_none_or(|at| now - at >= WARN_EVERY) {
            open.warned = Some(now);
            tracing::warn!(
                limit,
                "node.connections_max is reached: a new client displaces an idle one, or is refused; raise the \
                 setting, or share connections"
            );
        }
        let activities = slots.iter().map(|(number, slot)| (*number, slot.activity(now)));
        let leaves = connections::choose_eviction(kind, limit, activities)?;
        let Some(slot) = leaves.and_then(|number| slots.remove(&number)) else { return Ok(()) };
        slot.eviction.cancel();
        self.metrics.connection_closed(WhyClosed::Place);
        tracing::debug!(guest = ?kind, "connection closed: others need its place");
        Ok(())
    }

    /// Evicts the connections whose bytes have waited longest, until the rest is within the limit.
    fn free_memory(&self) {
        let (mut open, now) = (self.open.lock(), Instant::now());
        // Evicted connections are not listed; their bytes are freed soon.
        let mut held: usize = open.slots().map(|(.., slot)| slot.bytes.load(Ordering::Relaxed)).sum();
        while held > self.bytes_max {
            let Some((kind, number, _)) = open.slots().max_by_key(|(.., slot)| slot.activity(now).burden()) else {
                return;
            };
            let Some(slot) = open.by_kind.get_mut(&kind).and_then(|slots| slots.remove(&number)) else { return };
            let bytes = slot.bytes.load(Ordering::Relaxed);
            held -= bytes.min(held);
            slot.eviction.cancel();
            self.metrics.connection_closed(WhyClosed::Memory);
            tracing::warn!(
                guest = ?kind,
                bytes,
                "connection closed: it does not finish its requests, or does not read its answers"
            );
        }
    }

    /// Returns the bytes of memory that all connections hold.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }
}

impl Open {
    fn slots(&self) -> impl Iterator<Item = (CallerKind, u64, &Arc<ConnectionSlot>)> {
        self.by_kind.iter().flat_map(|(kind, slots)| slots.iter().map(|(number, slot)| (*kind, *number, slot)))
    }
}

impl Permit {
    /// Moves the connection to a slot of another kind, once its caller is known.
    ///
    /// # Errors
    /// [`Full`] if no slot of that kind can be freed. The connection keeps its old slot.
    pub(crate) fn assign(&mut self, kind: CallerKind) -> Result<(), Full> {
        let connections = &self.slot.connections;
        let mut open = connections.open.lock();
        connections.free_slot(&mut open, kind)?;
        // A connection that was evicted meanwhile gets no new slot.
        if let Some(slot) = open.by_kind.get_mut(&self.kind).and_then(|slots| slots.remove(&self.number)) {
            open.by_kind.entry(kind).or_default().insert(self.number, slot);
        }
        self.kind = kind;
        Ok(())
    }

    /// Returns the slot of this permit's connection.
    pub(crate) fn slot(&self) -> &Arc<ConnectionSlot> {
        &self.slot
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        if let Some(slots) = self.slot.connections.open.lock().by_kind.get_mut(&self.kind) {
            slots.remove(&self.number);
        }
    }
}

impl ConnectionSlot {
    /// Returns the address that the connection comes from.
    pub fn caller(&self) -> SocketAddr {
        self.caller
    }

    /// Returns the bytes of memory that all connections of the node may hold together.
    pub fn shared_bytes_max(&self) -> usize {
        self.connections.bytes_max
    }

    /// Returns the network address under which the connection is counted.
    pub(crate) fn network(&self) -> Network {
        Network::of(match self.caller {
            SocketAddr::V4(caller) => caller.ip().to_ipv6_mapped().to_bits(),
            SocketAddr::V6(caller) => caller.ip().to_bits(),
        })
    }

    /// Waits until the node evicts this connection, for its slot or its memory.
    pub(crate) async fn evicted(&self) {
        self.eviction.cancelled().await;
    }

    /// Runs `work` until the connection is evicted or the node stops.
    pub(crate) async fn until_evicted(&self, stopping: &CancellationToken, work: Pin<&mut impl Future>) {
        run_until(stopping.run_until_cancelled(self.evicted()), work).await;
    }

    /// Begins a request. The token marks the connection as busy. Keep the reservation until the answer is written.
    pub fn asks(self: &Arc<Self>) -> (Arc<()>, Unread) {
        self.asked.store(micros(self.begun.elapsed()).max(1), Ordering::Relaxed);
        (Arc::clone(&self.requests), self.hold(REQUEST_BYTES))
    }

    fn activity(&self, now: Instant) -> Activity {
        let asked = self.asked.load(Ordering::Relaxed);
        Activity {
            from: self.network(),
            has_asked: asked > 0,
            quiet_for: micros(now - self.begun).saturating_sub(asked),
            is_busy: Arc::strong_count(&self.requests) > 1,
            bytes: self.bytes.load(Ordering::Relaxed),
        }
    }

    /// Reserves memory for an answer until it is written, unless too many bytes wait already.
    pub(crate) fn take(self: &Arc<Self>, bytes: usize) -> Option<Unread> {
        if self.bytes.load(Ordering::Relaxed) + bytes > UNSENT_BYTES_MAX {
            self.connections.metrics.answers_refused.inc();
            return None;
        }
        self.connections.metrics.unsent_answer_bytes.inc_by(bytes as i64);
        let mut reservation = self.hold(bytes);
        reservation.answer_bytes = bytes;
        Some(reservation)
    }

    /// Reserves memory even beyond the connection's limit.
    pub fn hold(self: &Arc<Self>, bytes: usize) -> Unread {
        self.add(bytes);
        Unread { slot: Arc::clone(self), bytes, answer_bytes: 0 }
    }

    fn add(&self, bytes: usize) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        let all = self.connections.bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        if all > self.connections.bytes_max {
            self.connections.free_memory();
        }
    }

    fn give_back(&self, bytes: usize) {
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
        self.connections.bytes.fetch_sub(bytes, Ordering::Relaxed);
    }
}

impl Watch for ConnectionSlot {
    fn moved(&self) {}

    fn holds(&self, bytes: usize) {
        let before = self.buffer_bytes.swap(bytes, Ordering::Relaxed);
        if bytes > before {
            self.add(bytes - before);
        } else {
            self.give_back(before - bytes);
        }
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.connections.bytes.fetch_sub(*self.bytes.get_mut(), Ordering::Relaxed);
    }
}

/// A memory reservation for an answer that waits for its reader.
#[derive(Debug)]
pub struct Unread {
    slot: Arc<ConnectionSlot>,
    bytes: usize,
    /// The part of `bytes` that counts in the metric `unsent_answer_bytes`.
    answer_bytes: usize,
}

impl Unread {
    /// Reserves `bytes` more, and returns the total.
    pub fn grow(&mut self, bytes: usize) -> usize {
        self.slot.add(bytes);
        self.bytes += bytes;
        self.bytes
    }
}

impl Drop for Unread {
    fn drop(&mut self) {
        self.slot.give_back(self.bytes);
        if self.answer_bytes > 0 {
            self.slot.connections.metrics.unsent_answer_bytes.dec_by(self.answer_bytes as i64);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use quorate_node::admission::connections::{IDLE_MIN, NEWCOMERS_MAX, OF_A_NODE_MAX, OPERATORS_MAX};
    use quorate_ring::NodeId;
    use tokio::time::advance;

    use super::*;
    use crate::metrics::times;

    const MIB: usize = 1 << 20;

    fn connections(clients_max: usize) -> Arc<Connections> {
        let metrics = Arc::new(Metrics::new(std::iter::empty(), times::histogram()));
        Connections::new(clients_max, 3, 4 * MIB, metrics)
    }

    fn from(address: [u8; 4]) -> SocketAddr {
        (address, 7400).into()
    }

    async fn connect(connections: &Arc<Connections>, kind: CallerKind) -> Result<Permit, Full> {
        let mut permit = connections.enter(CallerKind::Newcomer, from([10, 0, 0, 1])).await;
        permit.assign(kind).map(|()| permit)
    }

    fn is_evicted(permit: &Permit) -> bool {
        permit.slot().evicted().now_or_never().is_some()
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_takes_the_place_of_whoever_has_asked_nothing_or_been_idle_for_longest() {
        let connections = connections(3);
        let mut clients = Vec::new();
        for _ in 0..3 {
            clients.push(connect(&connections, CallerKind::Client).await.expect("there is a place"));
            advance(Duration::from_millis(1)).await;
        }
        drop((clients[0].slot().asks(), clients[2].slot().asks()));
        let fourth = connect(&connections, CallerKind::Client).await.expect("one has asked nothing");
        assert_eq!(clients.iter().map(is_evicted).collect::<Vec<_>>(), [false, true, false]);
        let under_way = (clients[0].slot().asks(), fourth.slot().asks());
        assert!(connect(&connections, CallerKind::Client).await.is_err(), "two are busy, and one was a moment ago");
        advance(Duration::from_micros(IDLE_MIN)).await;
        let fifth = connect(&connections, CallerKind::Client).await.expect("one has become idle");
        assert!(is_evicted(&clients[2]) && !is_evicted(&clients[0]) && !is_evicted(&fourth));
        drop((under_way, fifth));
    }

    /// 1,022 idle clients once took every slot: neither restarted nodes nor operators could connect.
    #[tokio::test(start_paused = true)]
    async fn nodes_and_operators_find_a_place_when_no_client_does_and_take_none_from_each_other() {
        let connections = connections(1);
        let client = connect(&connections, CallerKind::Client).await.expect("there is a place");
        let under_way = client.slot().asks();
        assert!(connect(&connections, CallerKind::Client).await.is_err());
        let (n2, n3) = (CallerKind::Node(NodeId(2)), CallerKind::Node(NodeId(3)));
        let of_n3 = connect(&connections, n3).await.expect("always");
        let mut of_n2 = Vec::new();
        for _ in 0..=OF_A_NODE_MAX {
            of_n2.push(connect(&connections, n2).await.expect("always"));
        }
        assert!(is_evicted(&of_n2[0]) && !is_evicted(&of_n2[1]) && !is_evicted(&of_n3));
        for _ in 0..2 * OPERATORS_MAX {
            connect(&connections, CallerKind::Operator).await.expect("always");
        }
        assert!(!is_evicted(&client) && !is_evicted(&of_n3));
        drop(under_way);
    }

    #[tokio::test]
    async fn callers_who_say_nothing_make_place_for_those_who_come_after_them() {
        let (connections, stranger) = (connections(1), from([203, 0, 113, 9]));
        let mut node = connections.enter(CallerKind::Newcomer, from([10, 0, 0, 2])).await;
        let mut silent = Vec::new();
        for _ in 0..2 * NEWCOMERS_MAX {
            silent.retain(|permit| !is_evicted(permit));
            silent.push(connections.enter(CallerKind::Newcomer, stranger).await);
        }
        assert!(!is_evicted(&node), "a stranger who calls again and again drives away himself");
        node.assign(CallerKind::Node(NodeId(2))).expect("always");
        drop(silent);
        assert_eq!(connections.open.lock().slots().count(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn upon_too_much_memory_the_connection_goes_whose_bytes_have_waited_the_longest() {
        let connections = connections(3);
        let mut clients = Vec::new();
        for _ in 0..3 {
            clients.push(connect(&connections, CallerKind::Client).await.expect("there is a place"));
        }
        // An unfinished request, an answer that nobody reads, and a client that does as it should.
        clients[0].slot().holds(2 * MIB);
        let _unread = clients[1].slot().take(MIB).expect("there is room");
        advance(Duration::from_secs(1)).await;
        drop(clients[2].slot().asks());
        advance(Duration::from_millis(1)).await;
        let answer = clients[2].slot().take(MIB).expect("there is room");
        assert!(!clients.iter().any(is_evicted), "all of it is in use, and no more");
        let another = clients[2].slot().take(MIB).expect("others make room");
        assert_eq!(clients.iter().map(is_evicted).collect::<Vec<_>>(), [true, false, false]);
        clients.remove(0);
        drop((answer, another));
        assert_eq!(connections.bytes(), MIB, "what the closed one held is given back");
    }
}
