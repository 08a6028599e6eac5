//! Why a linearizable read of an expired value runs a round.
//!
//! Without a round, a read would call a value expired if the clocks of a majority say so, and later operations would
//! take the highest clock of their majority. That needs clocks that never go back. But the members' clocks can be wrong
//! for a while. A replica that remembers its highest reading then harms later values. One that forgets it at a restart
//! brings a value back.
//!
//! All values here are written with the same time to live. The true time stands still.

use stateright::{Checker, Model, Property};

const TRUE_MS: u8 = 0;
const TTL_MS: u8 = 1;
const WRONG_MS: u8 = 9;

/// How a read finds that a value has expired.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Rule {
    /// By its own node's clock, and a round removes the value.
    Round,
    /// By the highest readings of a majority, which the replicas keep in memory.
    ReadingsInMemory,
    /// The same, but the replicas store those readings.
    ReadingsOnDisk,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct World {
    is_clock_wrong: bool,
    highest_ms: [u8; 3],
    expires_ms: Option<u8>,
    /// Whether the clocks were right ever since the last write.
    was_always_right: bool,
    /// Whether a read has missed the last write's value.
    was_missed: bool,
    has_come_back: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    SetClocks,
    Restart(usize),
    Write,
    /// A read of all replicas but this one.
    ReadWithout(usize),
}

const NO_RETURN: &str = "a value that a read has missed does not come back";
const NO_EARLY_END: &str = "while the clocks are right, a new value does not expire early";

impl Model for Rule {
    type State = World;
    type Action = Step;

    fn init_states(&self) -> Vec<World> {
        vec![World::default()]
    }

    fn actions(&self, _: &World, steps: &mut Vec<Step>) {
        steps.extend([Step::SetClocks, Step::Write]);
        steps.extend((0..3).flat_map(|replica| [Step::Restart(replica), Step::ReadWithout(replica)]));
    }

    fn next_state(&self, world: &World, step: Step) -> Option<World> {
        let (mut next, now_ms) = (world.clone(), if world.is_clock_wrong { WRONG_MS } else { TRUE_MS });
        match step {
            Step::SetClocks => (next.is_clock_wrong, next.was_always_right) = (!world.is_clock_wrong, false),
            Step::Restart(replica) if *self == Self::ReadingsInMemory => next.highest_ms[replica] = 0,
            Step::Restart(_) => {}
            Step::Write => {
                (next.expires_ms, next.was_always_right) = (Some(now_ms + TTL_MS), !world.is_clock_wrong);
                next.was_missed = false;
            }
            Step::ReadWithout(left_out) => {
                let expires_ms = world.expires_ms?;
                let asked = [1, 2].map(|further| (left_out + further) % 3);
                let [one, other] = asked.map(|replica| {
                    next.highest_ms[replica] =
                        if *self == Self::Round { now_ms } else { world.highest_ms[replica].max(now_ms) };
                    next.highest_ms[replica] >= expires_ms
                });
                let needs_round = one != other || (one && *self == Self::Round);
                next.expires_ms = world.expires_ms.filter(|_| !needs_round);
                next.has_come_back |= world.was_missed && !(one || other);
                next.was_missed |= one || other;
            }
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(NO_RETURN, |_, world: &World| !world.has_come_back),
            Property::always(NO_EARLY_END, |rule, world: &World| {
                // Readings in memory harm values too, but a restart ends that.
                *rule == Self::ReadingsInMemory || !(world.was_always_right && world.was_missed)
            }),
        ]
    }
}

fn broken(rule: Rule) -> Vec<&'static str> {
    let checker = rule.checker().spawn_bfs().join();
    [NO_RETURN, NO_EARLY_END].into_iter().filter(|name| checker.discovery(name).is_some()).collect()
}

#[test]
fn only_a_round_keeps_both_rules() {
    assert!(broken(Rule::Round).is_empty());
    assert_eq!(broken(Rule::ReadingsInMemory), [NO_RETURN]);
    assert_eq!(broken(Rule::ReadingsOnDisk), [NO_EARLY_END]);
}
