//! Whether a peer is up, and whether this node has what the peer was told while the two had no contact.
//!
//! **Rules.**
//! - *Upon an answer of the peer*: it is up. If it was not, compare with it at once.
//! - *Upon a heartbeat that is due*: look whether there was a sign of life since the last one. After so many looks
//!   without one as the time-out has intervals, the peer is down. Looks are counted, not time: while this process does
//!   not run, it cannot see a sign either.
//! - *Upon a broken connection*: the peer is down.
//! - *Upon its notice that it stops*: send that process no new requests. It still answers those under way.
//! - *After an absence*, of either node: a home replica leaves blind writes to another one, until it has compared with
//!   so many that every majority includes one of them or itself alone. A blind write replaces what its coordinator has.
//!   A delete coordinated by a replica that lacks acknowledged writes would leave them alive.

use quorate_protocol::Tick;
use quorate_protocol::membership::incarnation::IncarnationId;
use quorate_protocol::quorum::level::majority;
use quorate_ring::{NodeId, PreferenceList};

use crate::task::Signal;

/// Silence, in time-outs, after which a connection is given up and made anew. When a partition ends, TCP may stay
/// silent for as long again as the partition has lasted, since it tries ever more seldom; a new connection does not.
const TIMEOUTS_MAX: u64 = 4;

/// Shorter round-trip times count as equal, and so do longer ones for a proposer. In microseconds.
const RTT_MICROS_MIN: u64 = 500;
const RTT_MICROS_MAX: u64 = 50_000;

/// Contact with one peer.
#[derive(Clone, Copy, Debug)]
pub struct FailureDetector {
    every_micros: u64,
    timeout_micros: u64,
    /// The process of the peer that answers, if one does.
    answering: Option<IncarnationId>,
    /// The last process of the peer that said that it stops.
    stopping: Option<IncarnationId>,
    /// It has shown that it lives, since it was last down.
    is_alive: bool,
    /// The process of the peer that has shown that it takes this node for up, since the peer was last down.
    used_by: Option<IncarnationId>,
    /// Heartbeats since the last sign of life.
    silent_beats: u64,
    /// When the last heartbeat was due.
    last_beat: Option<Tick>,
    /// When it was last known to be interrupted.
    interrupted: Option<Tick>,
    /// When the last comparison began after which this node had all that the peer held.
    compared: Option<Tick>,
}

impl FailureDetector {
    /// With a peer that has not answered yet. A heartbeat is due every so often.
    #[must_use]
    pub fn new(every_micros: u64, timeout_micros: u64) -> Self {
        Self {
            every_micros,
            timeout_micros,
            answering: None,
            stopping: None,
            is_alive: false,
            used_by: None,
            silent_beats: 0,
            last_beat: None,
            interrupted: None,
            compared: None,
        }
    }

    /// The peer has answered a hello.
    pub fn greeted(&mut self) {
        self.is_alive = true;
    }

    /// A process of the peer has answered a heartbeat.
    pub fn answered(&mut self, run: IncarnationId, sync_now: &Signal) {
        self.is_alive = true;
        if self.answering.replace(run).is_none() {
            sync_now.raise();
        }
    }

    /// A process of the peer takes this node for up: it has had an answer to a heartbeat of its own.
    pub fn uses_this_node(&mut self, run: IncarnationId) {
        (self.is_alive, self.used_by) = (true, Some(run));
    }

    /// A process of the peer is about to stop.
    pub fn stopping(&mut self, run: IncarnationId) {
        self.stopping = Some(run);
    }

    /// A heartbeat is due. The peer has given a sign of life since the last one, or not.
    pub fn beat(&mut self, now: Tick, had_sign: bool, sync_now: &Signal) {
        self.silent_beats = if had_sign { 0 } else { self.silent_beats.saturating_add(1) };
        let was_paused = self.last_beat.replace(now).is_some_and(|last| now.since(last) >= self.timeout_micros);
        if was_paused {
            self.interrupted = Some(now);
            sync_now.raise();
        }
        if self.is_silent() {
            (self.is_alive, self.used_by) = (false, None);
            if self.answers() {
                self.lost(now);
            }
        }
    }

    /// The peer does not answer.
    pub fn lost(&mut self, now: Tick) {
        (self.answering, self.interrupted) = (None, Some(now));
        (self.is_alive, self.used_by) = (false, None);
    }

    /// Whether the peer answers, and so requests under way may wait for it.
    #[must_use]
    pub fn answers(&self) -> bool {
        self.answering.is_some()
    }

    /// Whether the peer takes new requests.
    #[must_use]
    pub fn is_up(&self) -> bool {
        self.answers() && !self.is_stopping()
    }

    /// Whether the process that answers is about to stop.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.answers() && self.answering == self.stopping
    }

    /// Whether the peer is up, or is about to be.
    #[must_use]
    pub fn is_alive(&self) -> bool {
        self.is_alive && !self.is_stopping()
    }

    /// Whether each of the two nodes takes the other for up.
    #[must_use]
    pub fn is_mutual(&self) -> bool {
        self.is_up() && self.used_by == self.answering
    }

    /// Whether it has given no sign of life for the time-out.
    #[must_use]
    pub fn is_silent(&self) -> bool {
        self.every_micros.saturating_mul(self.silent_beats) >= self.timeout_micros
    }

    /// Whether it has given none for so long that a new connection is worth trying.
    #[must_use]
    pub fn needs_new_connection(&self) -> bool {
        self.every_micros.saturating_mul(self.silent_beats) >= self.timeout_micros.saturating_mul(TIMEOUTS_MAX)
    }

    /// This node has all that the peer held at this time.
    pub fn compared(&mut self, began: Tick) {
        self.compared = Some(began);
    }

    /// When they last compared, if that was since the last interruption.
    #[must_use]
    pub fn synced_at(&self) -> Option<Tick> {
        self.compared.filter(|compared| Some(*compared) > self.interrupted)
    }

    /// Whether they have compared since the last interruption.
    #[must_use]
    pub fn has_caught_up(&self) -> bool {
        self.synced_at().is_some()
    }
}

/// Orders replicas for a read by their round-trip time: this node, which has none, comes first. Times are grouped by
/// powers of two, so that noise between equals does not send everybody to one replica.
#[must_use]
pub fn distance(rtt_micros: Option<u64>) -> impl Ord {
    rtt_micros.map(|micros| (micros / RTT_MICROS_MIN).checked_ilog2())
}

/// What a round takes with this round-trip time to the slowest replica: the measure of how long a beaten proposer waits.
pub fn round_trip(rtt_micros: u64) -> u64 {
    rtt_micros.clamp(RTT_MICROS_MIN, RTT_MICROS_MAX)
}

/// Whether a home replica may lack writes that a majority has acknowledged. `has_caught_up` says so of its contact with
/// another one.
#[must_use]
pub fn may_lack_writes(me: NodeId, homes: &PreferenceList, has_caught_up: impl Fn(NodeId) -> bool) -> bool {
    let replicas = u8::try_from(homes.len()).unwrap_or(u8::MAX);
    let made_up = homes.iter().filter(|home| *home != me && has_caught_up(*home)).count();
    made_up < usize::from(replicas - majority(replicas))
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn an_interruption_is_made_up_for_by_a_comparison_that_began_after_it() {
        let (mut contact, compare) = (FailureDetector::new(50, 100), Signal::default());
        let mut after = |change: &dyn Fn(&mut FailureDetector)| {
            change(&mut contact);
            contact.has_caught_up()
        };
        assert!(!after(&|_| {}), "this process has only begun");
        assert!(after(&|contact| contact.compared(Tick(10))));
        assert!(!after(&|contact| contact.lost(Tick(20))));
        assert!(!after(&|contact| contact.compared(Tick(15))));
        assert!(after(&|contact| contact.compared(Tick(25))));
        assert!(after(&|contact| contact.beat(Tick(30), true, &compare)));
        assert!(after(&|contact| contact.beat(Tick(129), true, &compare)));
        assert!(!after(&|contact| contact.beat(Tick(229), true, &compare)), "this process did not run");
        assert!(compare.raised().now_or_never().is_some());
    }

    #[test]
    fn a_peer_is_up_from_its_answer_until_it_has_been_silent_for_the_time_out() {
        let (mut contact, compare) = (FailureDetector::new(50, 100), Signal::default());
        assert!(!contact.is_up());
        contact.answered(IncarnationId(1), &compare);
        assert!(contact.is_up() && compare.raised().now_or_never().is_some());
        let silent = (1..=8).map(|beat| {
            contact.beat(Tick(beat * 50), false, &compare);
            (contact.is_up(), contact.needs_new_connection())
        });
        let silent: Vec<_> = silent.collect();
        assert_eq!(
            [silent[0], silent[1], silent[6], silent[7]],
            [(true, false), (false, false), (false, false), (false, true)]
        );
    }

    #[test]
    fn one_of_three_homes_and_two_of_five_must_be_made_up_with() {
        let lacks = |homes: u64, made_up: u64| {
            let list = PreferenceList::new((1..=homes).map(NodeId).collect::<Vec<_>>()).expect("distinct");
            may_lack_writes(NodeId(1), &list, |home| home.0 <= 1 + made_up)
        };
        assert_eq!([lacks(1, 0), lacks(2, 0), lacks(3, 0), lacks(3, 1)], [false, false, true, false]);
        assert_eq!([lacks(5, 1), lacks(5, 2)], [true, false]);
    }
}
