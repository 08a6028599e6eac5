//! `[coordination]`: how this node treats the requests it coordinates.

use std::time::Duration;

use crate::reader::{Decoder, Subtable};
use crate::setting::{MILLISECOND, SECOND};

/// How the node coordinates requests. Section `[coordination]`.
#[derive(Clone, Debug, PartialEq)]
pub struct Coordination {
    /// `coordination.hedge_after`: how long a read waits for the replicas it asked before it asks a further one. Less
    /// than `deadline_max`. Choose a little more than the usual slowest answer (p99): less asks twice without need,
    /// more lets one slow replica be felt.
    pub hedge_after: Duration,
    /// `coordination.background_repair_chance`: among the reads that ask fewer than all replicas, the share that also
    /// checks the other replicas after the answer and repairs the stale ones, 0 to 1. A higher share repairs sooner and
    /// costs reads; strict levels always repair what they saw.
    pub background_repair_chance: f64,
    /// `coordination.hint_after`: how long a write waits for the acknowledgement of a replica before it keeps a hint
    /// for that replica. Less than `deadline_max`. Replicas known to be down get their hint at once.
    pub hint_after: Duration,
    /// `coordination.deadline_max`: the longest deadline that a client may ask for; longer deadlines are shortened to
    /// this one. The setting bounds how long a stuck request counts as in flight.
    pub deadline_max: Duration,
}

impl Coordination {
    pub(crate) fn read(decoder: &mut Decoder, subtable: Subtable) -> Self {
        const SHORTEST: Duration = MILLISECOND;
        const LONGEST: Duration = Duration::from_mins(10);
        let mut table = decoder.table("coordination", "[coordination]", subtable);
        let coordination = Self {
            hedge_after: table.key("hedge_after").within(SHORTEST, LONGEST).or(30 * MILLISECOND),
            background_repair_chance: table.key("background_repair_chance").within(0.0, 1.0).or(0.01),
            hint_after: table.key("hint_after").within(SHORTEST, LONGEST).or(SECOND),
            deadline_max: table.key("deadline_max").within(SHORTEST, LONGEST).or(30 * SECOND),
        };
        table.finish();
        let deadline = ("coordination.deadline_max", &coordination.deadline_max);
        decoder.less_than(("coordination.hedge_after", &coordination.hedge_after), deadline);
        decoder.less_than(("coordination.hint_after", &coordination.hint_after), deadline);
        coordination
    }
}
