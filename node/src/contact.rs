//! Whether this node has what a peer was told while the two had no contact.
//!
//! A blind write replaces what its coordinator has. A home replica that was away lacks writes that the others have
//! acknowledged: a delete that it coordinated would leave them alive.
//!
//! **Rule.** After an absence a home replica leaves blind writes to another one, until it has compared with so many
//! that every majority includes one of them or itself alone.

use quorate_protocol::Tick;
use quorate_protocol::level::majority;
use quorate_ring::{NodeId, PreferenceList};

/// Contact with one peer.
#[derive(Clone, Copy, Debug, Default)]
pub struct Contact {
    /// When it was last looked after.
    looked: Option<Tick>,
    /// When it was last known to be interrupted.
    interrupted: Option<Tick>,
    /// When the last comparison began after which this node had all that the peer held.
    compared: Option<Tick>,
}

impl Contact {
    /// A heartbeat is due. If none was for as long as a peer may be silent, this process did not run: true.
    pub fn look(&mut self, now: Tick, timeout_micros: u64) -> bool {
        let did_not_run = self.looked.replace(now).is_some_and(|looked| now.since(looked) >= timeout_micros);
        if did_not_run {
            self.interrupt(now);
        }
        did_not_run
    }

    /// The peer does not answer.
    pub fn interrupt(&mut self, now: Tick) {
        self.interrupted = Some(now);
    }

    /// This node has all that the peer held at this time.
    pub fn compared(&mut self, began: Tick) {
        self.compared = Some(began);
    }

    /// When they last compared, if that was since the last interruption.
    #[must_use]
    pub fn compared_at(&self) -> Option<Tick> {
        self.compared.filter(|compared| Some(*compared) > self.interrupted)
    }

    /// Whether they have compared since the last interruption.
    #[must_use]
    pub fn is_made_up(&self) -> bool {
        self.compared_at().is_some()
    }
}

/// Whether a home replica may lack writes that a majority has acknowledged. `is_made_up` says so of its contact with
/// another one.
#[must_use]
pub fn may_lack_writes(me: NodeId, homes: &PreferenceList, is_made_up: impl Fn(NodeId) -> bool) -> bool {
    let replicas = u8::try_from(homes.len()).unwrap_or(u8::MAX);
    let made_up = homes.iter().filter(|home| *home != me && is_made_up(*home)).count();
    made_up < usize::from(replicas - majority(replicas))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interruption_is_made_up_for_by_a_comparison_that_began_after_it() {
        let mut contact = Contact::default();
        let mut after = |change: &dyn Fn(&mut Contact)| {
            change(&mut contact);
            contact.is_made_up()
        };
        assert!(!after(&|_| {}), "this process has only begun");
        assert!(after(&|contact| contact.compared(Tick(10))));
        assert!(!after(&|contact| contact.interrupt(Tick(20))));
        assert!(!after(&|contact| contact.compared(Tick(15))));
        assert!(after(&|contact| contact.compared(Tick(25))));
        assert!(after(&|contact| assert!(!contact.look(Tick(30), 100))));
        assert!(after(&|contact| assert!(!contact.look(Tick(129), 100))));
        assert!(!after(&|contact| assert!(contact.look(Tick(229), 100), "this process did not run")));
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
