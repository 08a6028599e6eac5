//! Connections to this node, with the places and the memory that they hold. [`connections`] decides which to close.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use futures::{pending, poll};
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

/// Connections that have been told to close and may not have done so yet. Beyond, new ones wait for them.
pub(crate) const LEAVING_MAX: usize = 32;

/// Most bytes of one connection that wait for its reader: a few of the longest answers, so that a quick reader never
/// meets the limit.
pub(crate) const UNSENT_BYTES_MAX: usize = 4 * FRAME_BYTES_MAX;

/// What each request takes until its answer is written, however small both are: its task, its place in tables, and a
/// receipt.
pub(crate) const REQUEST_BYTES: usize = 4 << 10;

/// All connections that others have made to a node.
#[derive(Debug)]
pub(crate) struct Connections {
    open: Mutex<Open>,
    clients_max: usize,
    bytes_max: usize,
    /// What all of them hold.
    bytes: AtomicUsize,
    sockets: Arc<Semaphore>,
    metrics: Arc<Metrics>,
}

#[derive(Debug, Default)]
struct Open {
    by_guest: BTreeMap<CallerKind, BTreeMap<u64, Arc<ConnectionSlot>>>,
    entered: u64,
}

/// One connection.
#[derive(Debug)]
pub struct ConnectionSlot {
    connections: Arc<Connections>,
    caller: SocketAddr,
    begun: Instant,
    /// Microseconds after `begun` at which it last asked for something; 0 if it never has.
    asked: AtomicU64,
    /// Cloned for each request under way.
    requests: Arc<()>,
    /// What it holds altogether, and in the buffers of its transport.
    bytes: AtomicUsize,
    buffer_bytes: AtomicUsize,
    leave: CancellationToken,
}

/// A connection's place, until it is dropped.
pub(crate) struct Permit {
    visit: Arc<ConnectionSlot>,
    guest: CallerKind,
    number: u64,
    _socket: OwnedSemaphorePermit,
}

impl Connections {
    /// None yet. There is room for `clients_max` clients, for `members` other nodes, and for `bytes_max` of what they
    /// hold.
    pub(crate) fn new(clients_max: usize, members: usize, bytes_max: usize, metrics: Arc<Metrics>) -> Arc<Self> {
        let sockets = clients_max + others_max(members) + LEAVING_MAX;
        Arc::new(Self {
            open: Mutex::default(),
            clients_max,
            bytes_max,
            bytes: AtomicUsize::new(0),
            sockets: Arc::new(Semaphore::new(sockets)),
            metrics,
        })
    }

    /// A place for a connection that was just accepted. Waits only for those to close that have been told to.
    ///
    /// # Panics
    /// For a client: it was a newcomer first.
    pub(crate) async fn enter(self: &Arc<Self>, guest: CallerKind, caller: SocketAddr) -> Permit {
        let socket = Arc::clone(&self.sockets).acquire_owned().await.expect("the semaphore is never closed");
        let visit = Arc::new(ConnectionSlot {
            connections: Arc::clone(self),
            caller,
            begun: Instant::now(),
            asked: AtomicU64::new(0),
            requests: Arc::new(()),
            bytes: AtomicUsize::new(0),
            buffer_bytes: AtomicUsize::new(0),
            leave: CancellationToken::new(),
        });
        let mut open = self.open.lock();
        self.make_place(&mut open, guest).expect("only clients are refused");
        open.entered += 1;
        let number = open.entered;
        open.by_guest.entry(guest).or_default().insert(number, Arc::clone(&visit));
        drop(open);
        Permit { visit, guest, number, _socket: socket }
    }

    /// Sees to it that there is a place for one more.
    fn make_place(&self, open: &mut Open, guest: CallerKind) -> Result<(), Full> {
        let visits = open.by_guest.entry(guest).or_default();
        let now = Instant::now();
        let open = visits.iter().map(|(number, visit)| (*number, visit.activity(now)));
        let leaves = connections::make_place(guest, self.clients_max, open)?;
        let Some(visit) = leaves.and_then(|number| visits.remove(&number)) else { return Ok(()) };
        visit.leave.cancel();
        self.metrics.connection_closed(WhyClosed::Place);
        tracing::debug!(?guest, "connection closed: others need its place");
        Ok(())
    }

    /// Has those connections closed whose bytes have waited the longest, until the rest holds no more than allowed.
    fn free_memory(&self) {
        let (mut open, now) = (self.open.lock(), Instant::now());
        // Connections told to close are not listed; their bytes are freed soon.
        let mut held: usize = open.visits().map(|(.., visit)| visit.bytes.load(Ordering::Relaxed)).sum();
        while held > self.bytes_max {
            let Some((guest, number, _)) = open.visits().max_by_key(|(.., visit)| visit.activity(now).burden()) else {
                return;
            };
            let Some(visit) = open.by_guest.get_mut(&guest).and_then(|visits| visits.remove(&number)) else { return };
            let bytes = visit.bytes.load(Ordering::Relaxed);
            held -= bytes.min(held);
            visit.leave.cancel();
            self.metrics.connection_closed(WhyClosed::Memory);
            tracing::warn!(
                ?guest,
                bytes,
                "connection closed: it does not finish its requests, or does not read its answers"
            );
        }
    }

    /// What all connections hold.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }
}

impl Open {
    fn visits(&self) -> impl Iterator<Item = (CallerKind, u64, &Arc<ConnectionSlot>)> {
        self.by_guest.iter().flat_map(|(guest, visits)| visits.iter().map(|(number, visit)| (*guest, *number, visit)))
    }
}

impl Permit {
    /// The caller has identified itself.
    ///
    /// # Errors
    /// [`Full`]; it stays what it was.
    pub(crate) fn assign(&mut self, guest: CallerKind) -> Result<(), Full> {
        let connections = &self.visit.connections;
        let mut open = connections.open.lock();
        connections.make_place(&mut open, guest)?;
        // One that was told to go meanwhile has no place to give up, and gets none.
        if let Some(visit) = open.by_guest.get_mut(&self.guest).and_then(|visits| visits.remove(&self.number)) {
            open.by_guest.entry(guest).or_default().insert(self.number, visit);
        }
        self.guest = guest;
        Ok(())
    }

    /// The connection.
    pub(crate) fn visit(&self) -> &Arc<ConnectionSlot> {
        &self.visit
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        if let Some(visits) = self.visit.connections.open.lock().by_guest.get_mut(&self.guest) {
            visits.remove(&self.number);
        }
    }
}

impl ConnectionSlot {
    /// Where it comes from.
    pub fn caller(&self) -> SocketAddr {
        self.caller
    }

    /// The address that it counts under.
    pub(crate) fn network(&self) -> Network {
        Network::of(match self.caller {
            SocketAddr::V4(caller) => caller.ip().to_ipv6_mapped().to_bits(),
            SocketAddr::V6(caller) => caller.ip().to_bits(),
        })
    }

    /// Waits until others need its place or its memory more.
    pub(crate) async fn told_to_leave(&self) {
        self.leave.cancelled().await;
    }

    /// Does the work of a whole task, until the caller is to leave or the node stops. A task keeps its waker, so it
    /// waits for the two once, and not anew with each request.
    pub(crate) async fn until_told_to_leave(&self, stopping: &CancellationToken, mut work: Pin<&mut impl Future>) {
        let (mut told, mut stopped) = (pin!(self.told_to_leave()), pin!(stopping.cancelled()));
        let _looked_at_below = (poll!(&mut told), poll!(&mut stopped));
        while !self.leave.is_cancelled() && poll!(&mut work).is_pending() && !stopping.is_cancelled() {
            pending!();
        }
    }

    /// It asks for something, for as long as the token is kept. The room is for until the answer is written.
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

    /// Takes room for an answer until it is written, unless too many wait already.
    pub(crate) fn take(self: &Arc<Self>, bytes: usize) -> Option<Unread> {
        if self.bytes.load(Ordering::Relaxed) + bytes > UNSENT_BYTES_MAX {
            self.connections.metrics.answers_refused.inc();
            return None;
        }
        self.connections.metrics.unsent_answer_bytes.inc_by(bytes as i64);
        let mut room = self.hold(bytes);
        room.answer_bytes = bytes;
        Some(room)
    }

    /// Takes room for what cannot be left out.
    pub fn hold(self: &Arc<Self>, bytes: usize) -> Unread {
        self.add(bytes);
        Unread { visit: Arc::clone(self), bytes, answer_bytes: 0 }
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

/// Room for an answer that waits for its reader, until it is dropped.
#[derive(Debug)]
pub struct Unread {
    visit: Arc<ConnectionSlot>,
    bytes: usize,
    /// How many of them count in the metric `unsent_answer_bytes`.
    answer_bytes: usize,
}

impl Unread {
    /// Takes room for so many bytes more; returns for how many it has room then.
    pub fn grow(&mut self, bytes: usize) -> usize {
        self.visit.add(bytes);
        self.bytes += bytes;
        self.bytes
    }
}

impl Drop for Unread {
    fn drop(&mut self) {
        self.visit.give_back(self.bytes);
        if self.answer_bytes > 0 {
            self.visit.connections.metrics.unsent_answer_bytes.dec_by(self.answer_bytes as i64);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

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

    async fn guest(connections: &Arc<Connections>, guest: CallerKind) -> Result<Permit, Full> {
        let mut place = connections.enter(CallerKind::Newcomer, from([10, 0, 0, 1])).await;
        place.assign(guest).map(|()| place)
    }

    fn must_leave(place: &Permit) -> bool {
        place.visit().told_to_leave().now_or_never().is_some()
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_takes_the_place_of_whoever_has_asked_nothing_or_been_idle_for_longest() {
        let connections = connections(3);
        let mut clients = Vec::new();
        for _ in 0..3 {
            clients.push(guest(&connections, CallerKind::Client).await.expect("there is a place"));
            advance(Duration::from_millis(1)).await;
        }
        drop((clients[0].visit().asks(), clients[2].visit().asks()));
        let fourth = guest(&connections, CallerKind::Client).await.expect("one has asked nothing");
        assert_eq!(clients.iter().map(must_leave).collect::<Vec<_>>(), [false, true, false]);
        let under_way = (clients[0].visit().asks(), fourth.visit().asks());
        assert!(guest(&connections, CallerKind::Client).await.is_err(), "two are busy, and one was a moment ago");
        advance(Duration::from_micros(IDLE_MIN)).await;
        let fifth = guest(&connections, CallerKind::Client).await.expect("one has become idle");
        assert!(must_leave(&clients[2]) && !must_leave(&clients[0]) && !must_leave(&fourth));
        drop((under_way, fifth));
    }

    /// 1,022 idle clients once took every place: nodes that were restarted could not come back, and nobody could ask
    /// why.
    #[tokio::test(start_paused = true)]
    async fn nodes_and_operators_find_a_place_when_no_client_does_and_take_none_from_each_other() {
        let connections = connections(1);
        let client = guest(&connections, CallerKind::Client).await.expect("there is a place");
        let under_way = client.visit().asks();
        assert!(guest(&connections, CallerKind::Client).await.is_err());
        let (n2, n3) = (CallerKind::Node(NodeId(2)), CallerKind::Node(NodeId(3)));
        let of_n3 = guest(&connections, n3).await.expect("always");
        let mut of_n2 = Vec::new();
        for _ in 0..=OF_A_NODE_MAX {
            of_n2.push(guest(&connections, n2).await.expect("always"));
        }
        assert!(must_leave(&of_n2[0]) && !must_leave(&of_n2[1]) && !must_leave(&of_n3));
        for _ in 0..2 * OPERATORS_MAX {
            guest(&connections, CallerKind::Operator).await.expect("always");
        }
        assert!(!must_leave(&client) && !must_leave(&of_n3));
        drop(under_way);
    }

    #[tokio::test]
    async fn callers_who_say_nothing_make_place_for_those_who_come_after_them() {
        let (connections, stranger) = (connections(1), from([203, 0, 113, 9]));
        let mut node = connections.enter(CallerKind::Newcomer, from([10, 0, 0, 2])).await;
        let mut silent = Vec::new();
        for _ in 0..2 * NEWCOMERS_MAX {
            silent.retain(|place| !must_leave(place));
            silent.push(connections.enter(CallerKind::Newcomer, stranger).await);
        }
        assert!(!must_leave(&node), "a stranger who calls again and again drives away himself");
        node.assign(CallerKind::Node(NodeId(2))).expect("always");
        drop(silent);
        assert_eq!(connections.open.lock().visits().count(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn upon_too_much_memory_the_connection_goes_whose_bytes_have_waited_the_longest() {
        let connections = connections(3);
        let mut clients = Vec::new();
        for _ in 0..3 {
            clients.push(guest(&connections, CallerKind::Client).await.expect("there is a place"));
        }
        // An unfinished request, an answer that nobody reads, and a client that does as it should.
        clients[0].visit().holds(2 * MIB);
        let _unread = clients[1].visit().take(MIB).expect("there is room");
        advance(Duration::from_secs(1)).await;
        drop(clients[2].visit().asks());
        advance(Duration::from_millis(1)).await;
        let answer = clients[2].visit().take(MIB).expect("there is room");
        assert!(!clients.iter().any(must_leave), "all of it is in use, and no more");
        let another = clients[2].visit().take(MIB).expect("others make room");
        assert_eq!(clients.iter().map(must_leave).collect::<Vec<_>>(), [true, false, false]);
        clients.remove(0);
        drop((answer, another));
        assert_eq!(connections.bytes(), MIB, "what the closed one held is given back");
    }
}
