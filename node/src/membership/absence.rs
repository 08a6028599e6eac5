//! Peer absence: the total time for which a peer has been unreachable. Self-healing replaces a peer that is absent for
//! too long.
//!
//! Outages add up until the peer has stayed up for a while.
//!
//! **Promise.** The total survives a restart of the peer, and a restart of this node. So healing also replaces a node
//! that keeps crashing, and a node that dies during a rolling restart.

use quorate_protocol::Tick;
use quorate_protocol::membership::layout::Contact;

/// The time for which this node has missed one peer.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Absence {
    /// The sum of the outages, in microseconds.
    pub(crate) micros: u64,
    /// The name of what kept healing from replacing the peer, at this node's last look during this outage.
    pub(crate) obstacle: Option<&'static str>,
    counted_at: Option<Tick>,
}

impl Absence {
    /// Counts the time since the last call, and returns the contact that healing goes by. `unchanged` has the time
    /// since the peer came or went. An absence ends when the peer has been up for `ends_after` microseconds.
    pub(crate) fn count(&mut self, now: Tick, unchanged: Contact, ends_after: u64) -> Contact {
        let passed = self.counted_at.replace(now).map_or(0, |last| now.since(last)).min(unchanged.micros);
        if unchanged.is_up {
            self.micros = if unchanged.micros >= ends_after { 0 } else { self.micros };
            self.obstacle = None;
            return unchanged;
        }
        self.micros = self.micros.saturating_add(passed);
        Contact { is_up: false, micros: self.micros }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outages_add_up_until_the_peer_stays_up() {
        let mut absence = Absence { micros: 100, ..Absence::default() };
        let mut at = |now, is_up, micros| absence.count(Tick(now), Contact { is_up, micros }, 50).micros;
        assert_eq!([at(0, false, 0), at(30, false, 30), at(40, true, 0), at(89, true, 49)], [100, 130, 0, 49]);
        assert_eq!([at(95, false, 0), at(105, false, 10), at(110, true, 0), at(160, true, 50)], [130, 140, 0, 50]);
        assert_eq!([at(170, false, 0), at(175, false, 5)], [0, 5]);
    }
}
