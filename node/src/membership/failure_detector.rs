//! Failure detector: whether a peer is up, and whether this node has caught up with it since either was unreachable.
//!
//! **Rules.**
//! - *Upon a response of the peer*: it is up. If it was down, start an anti-entropy sync at once.
//! - *Upon a heartbeat that is due*: check for a sign of life since the last one. The peer is down when the silent
//!   intervals add up to the time-out. The detector counts intervals, not time, because a paused process sees no signs.
//! - *Upon a broken connection*: the peer is down.
//! - *Upon its notice that it stops*: send that process no new requests. It still answers those in flight.
//! - *After either node was unreachable*: a replica forwards blind writes until every majority includes itself or a
//!   replica that it has synced with. A blind write replaces only what its coordinator has. So a delete at a replica
//!   that lacks acknowledged writes would leave them alive.

use quorate_protocol::Tick;
use quorate_protocol::membership::incarnation::IncarnationId;
use quorate_protocol::quorum::level::majority;
use quorate_ring::{NodeId, PreferenceList};

use crate::task::Signal;

/// Time-outs of silence after which the node reconnects. TCP backs off, so after a partition an old connection may stay
/// silent for as long as the partition lasted. A new connection does not.
const TIMEOUTS_MAX: u64 = 4;

/// A peer with which every sync fails must not keep a node unready.
const FIRST_SYNCS_MAX: u8 = 5;

/// Shorter round-trip times count as equal, and so do longer ones for a proposer. In microseconds.
const RTT_MICROS_MIN: u64 = 500;
pub(crate) const RTT_MICROS_MAX: u64 = 50_000;

/// The failure detector for one peer.
#[derive(Clone, Copy, Debug)]
pub struct FailureDetector {
    every_micros: u64,
    timeout_micros: u64,
    /// The round trip to a peer in another region.
    distance_micros: u64,
    /// The process of the peer that answers, if one does.
    answering: Option<IncarnationId>,
    /// The last incarnation of the peer that announced that it is stopping.
    stopping: Option<IncarnationId>,
    /// The peer has given a sign of life since it was last down.
    is_alive: bool,
    /// The incarnation of the peer that has shown that it considers this node up, since the peer was last down.
    used_by: Option<IncarnationId>,
    /// Heartbeats since the last sign of life.
    silent_beats: u64,
    /// The time when the last heartbeat was due.
    last_beat: Option<Tick>,
    /// The last time when either this node or the peer was known to be unreachable.
    interrupted: Option<Tick>,
    /// The time when the last complete anti-entropy sync with the peer began.
    synced: Option<Tick>,
    /// How many more syncs with the peer a restarted node tries before it calls itself ready.
    first_syncs_left: u8,
}

impl FailureDetector {
    /// A detector for a peer that has not answered yet. A heartbeat is due every `every_micros`.
    #[must_use]
    pub fn new(every_micros: u64, timeout_micros: u64) -> Self {
        Self {
            every_micros,
            timeout_micros,
            distance_micros: 0,
            answering: None,
            stopping: None,
            is_alive: false,
            used_by: None,
            silent_beats: 0,
            last_beat: None,
            interrupted: None,
            synced: None,
            first_syncs_left: FIRST_SYNCS_MAX,
        }
    }

    /// Sets the round trip to a peer in another region.
    pub fn set_distance(&mut self, micros: u64) {
        self.distance_micros = micros;
    }

    /// The time-out, and two round trips.
    #[must_use]
    pub fn timeout_micros(&self) -> u64 {
        self.timeout_micros.saturating_add(2 * self.distance_micros)
    }

    /// The peer has answered a hello.
    pub fn greeted(&mut self) {
        self.is_alive = true;
    }

    /// A process of the peer has answered a heartbeat.
    pub fn answered(&mut self, incarnation: IncarnationId, sync_now: &Signal) {
        self.is_alive = true;
        if self.answering.replace(incarnation).is_none() {
            sync_now.raise();
        }
    }

    /// Notes that an incarnation of the peer considers this node up: one of the peer's own heartbeats was answered.
    pub fn uses_this_node(&mut self, incarnation: IncarnationId) {
        (self.is_alive, self.used_by) = (true, Some(incarnation));
    }

    /// A process of the peer is about to stop.
    pub fn stopping(&mut self, incarnation: IncarnationId) {
        self.stopping = Some(incarnation);
    }

    /// Notes that a heartbeat is due. `had_sign` says whether the peer has given a sign of life since the last
    /// heartbeat.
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

    /// Notes that the peer does not answer.
    pub fn lost(&mut self, now: Tick) {
        (self.answering, self.interrupted) = (None, Some(now));
        (self.is_alive, self.used_by) = (false, None);
    }

    /// Whether the peer answers, and so requests under way may wait for it.
    #[must_use]
    pub fn answers(&self) -> bool {
        self.answering.is_some()
    }

    /// The process of the peer that answers, if one does.
    pub(crate) fn answering(&self) -> Option<IncarnationId> {
        self.answering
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

    /// Whether each of the two nodes considers the other up.
    #[must_use]
    pub fn is_mutual(&self) -> bool {
        self.is_up() && self.used_by == self.answering
    }

    /// Whether the peer has given no sign of life for the length of the time-out.
    #[must_use]
    pub fn is_silent(&self) -> bool {
        self.every_micros.saturating_mul(self.silent_beats) >= self.timeout_micros()
    }

    /// Returns whether the peer has been silent for so long that a new connection is worth trying.
    #[must_use]
    pub fn needs_new_connection(&self) -> bool {
        self.every_micros.saturating_mul(self.silent_beats) >= self.timeout_micros().saturating_mul(TIMEOUTS_MAX)
    }

    /// Notes a complete anti-entropy sync: this node has all that the peer held at `began`.
    pub fn compared(&mut self, began: Tick) {
        self.synced = Some(began);
    }

    /// Notes the end of a sync. A sync that `has_pulled` may have left out keys, such as undecided ones.
    pub fn sync_ended(&mut self, has_pulled: bool) {
        self.first_syncs_left = if has_pulled { 0 } else { self.first_syncs_left.saturating_sub(1) };
    }

    /// Returns whether this process has yet to pull from the peer the writes that the node missed while it was stopped.
    #[must_use]
    pub fn awaits_first_sync(&self) -> bool {
        self.first_syncs_left > 0
    }

    /// Returns the time when the last complete sync began, if that was after the last interruption.
    #[must_use]
    pub fn synced_at(&self) -> Option<Tick> {
        self.synced.filter(|synced| Some(*synced) > self.interrupted)
    }

    /// Whether this node has synced with the peer since the last interruption.
    #[must_use]
    pub fn has_caught_up(&self) -> bool {
        self.synced_at().is_some()
    }
}

/// Returns the sort key that orders replicas for a read by their round-trip time. This node has no such time, and comes
/// first. Times are grouped by powers of two, so that noise does not send all reads to one replica.
#[must_use]
pub fn distance(rtt_micros: Option<u64>) -> impl Ord {
    rtt_micros.map(|micros| (micros / RTT_MICROS_MIN).checked_ilog2())
}

/// Estimates the length of a Paxos round from the round-trip time to the slowest replica. A rejected proposer backs off
/// by this length.
pub fn round_trip(rtt_micros: u64) -> u64 {
    rtt_micros.clamp(RTT_MICROS_MIN, RTT_MICROS_MAX)
}

/// Whether a replica may lack writes that a majority has acknowledged. `has_caught_up` says whether it has caught up
/// with another replica.
#[must_use]
pub fn may_lack_writes(me: NodeId, replicas: &PreferenceList, has_caught_up: impl Fn(NodeId) -> bool) -> bool {
    let count = u8::try_from(replicas.len()).unwrap_or(u8::MAX);
    let caught_up = replicas.iter().filter(|replica| *replica != me && has_caught_up(*replica)).count();
    caught_up < usize::from(count - majority(count))
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_far_peer_may_be_silent_for_two_round_trips_longer() {
        let beats = [0, 500].map(|distance| {
            let mut detector = FailureDetector::new(500, 1_500);
            detector.set_distance(distance);
            (1..10).find(|beat| {
                detector.beat(Tick(beat * 500), false, &Signal::default());
                detector.is_silent()
            })
        });
        assert_eq!(beats, [Some(3), Some(5)]);
    }

    #[test]
    fn an_interruption_is_made_up_for_by_a_comparison_that_began_after_it() {
        let (mut detector, sync_now) = (FailureDetector::new(50, 100), Signal::default());
        let mut after = |change: &dyn Fn(&mut FailureDetector)| {
            change(&mut detector);
            detector.has_caught_up()
        };
        assert!(!after(&|_| {}), "this process has only begun");
        assert!(after(&|detector| detector.compared(Tick(10))));
        assert!(!after(&|detector| detector.lost(Tick(20))));
        assert!(!after(&|detector| detector.compared(Tick(15))));
        assert!(after(&|detector| detector.compared(Tick(25))));
        assert!(after(&|detector| detector.beat(Tick(30), true, &sync_now)));
        assert!(after(&|detector| detector.beat(Tick(129), true, &sync_now)));
        assert!(!after(&|detector| detector.beat(Tick(229), true, &sync_now)), "this process did not run");
        assert!(sync_now.raised().now_or_never().is_some());
    }

    #[test]
    fn a_peer_is_up_from_its_answer_until_it_has_been_silent_for_the_time_out() {
        let (mut detector, sync_now) = (FailureDetector::new(50, 100), Signal::default());
        assert!(!detector.is_up());
        detector.answered(IncarnationId(1), &sync_now);
        assert!(detector.is_up() && sync_now.raised().now_or_never().is_some());
        let silent = (1..=8).map(|beat| {
            detector.beat(Tick(beat * 50), false, &sync_now);
            (detector.is_up(), detector.needs_new_connection())
        });
        let silent: Vec<_> = silent.collect();
        assert_eq!(
            [silent[0], silent[1], silent[6], silent[7]],
            [(true, false), (false, false), (false, false), (false, true)]
        );
    }

    #[test]
    fn one_of_three_homes_and_two_of_five_must_be_made_up_with() {
        let lacks = |replicas: u64, caught_up: u64| {
            let list = PreferenceList::new((1..=replicas).map(NodeId).collect::<Vec<_>>()).expect("distinct");
            may_lack_writes(NodeId(1), &list, |replica| replica.0 <= 1 + caught_up)
        };
        assert_eq!([lacks(1, 0), lacks(2, 0), lacks(3, 0), lacks(3, 1)], [false, false, true, false]);
        assert_eq!([lacks(5, 1), lacks(5, 2)], [true, false]);
    }
}
