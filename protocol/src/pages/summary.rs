//! Page summaries: the facts that a link to a page records about the rows below that link. The order of the fields is
//! part of the disk format.

use serde::{Deserialize, Serialize};

use crate::version::context::{Actor, Context, DOT_BYTES, Dot};
use crate::version::hlc::Hlc;

/// The sums and extremes of some rows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Summary {
    /// The number of rows that have a rank: the rows that readers see.
    pub(crate) count: u64,
    /// The size of the rows in bytes, as the limit of a collection counts it.
    pub(crate) bytes: u64,
    /// The time and the dot of the newest item.
    pub(crate) newest: Option<(Hlc, Dot)>,
    /// The ranges of the rows' dots, sorted by role and actor.
    pub(crate) dots: Vec<DotRange>,
}

/// The lowest and the highest dot that an actor has among some items.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct DotRange {
    pub(crate) role: DotRole,
    pub(crate) actor: Actor,
    pub(crate) first: u64,
    pub(crate) last: u64,
}

/// The kind of data that the dots of a range have written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum DotRole {
    /// The dot wrote a field's text, or an increment of a field's counter.
    Value,
    /// The dot wrote a removal note, which records how much of an actor's increments of a field was removed.
    Removal,
    /// The actor has no count left in some field, and so may drop the removal notes about its increments there.
    Spent,
}

impl Summary {
    pub(crate) fn add_dot(&mut self, role: DotRole, Dot { actor, n }: Dot) {
        self.add_range(DotRange { role, actor, first: n, last: n });
    }

    fn add_range(&mut self, range: DotRange) {
        match self.dots.binary_search_by_key(&(range.role, range.actor), |it| (it.role, it.actor)) {
            Ok(index) => {
                let known = &mut self.dots[index];
                (known.first, known.last) = (known.first.min(range.first), known.last.max(range.last));
            }
            Err(index) => self.dots.insert(index, range),
        }
    }

    /// Adds an encoded summary. Every change does so for each link of its path, so this allocates nothing.
    pub(super) fn add_encoded(&mut self, encoded: &[u8]) -> Option<()> {
        let ((count, bytes, newest, ranges), mut rest) = postcard::take_from_bytes::<(_, _, _, usize)>(encoded).ok()?;
        (self.count, self.bytes) = (self.count.checked_add(count)?, self.bytes.checked_add(bytes)?);
        self.newest = self.newest.max(newest);
        for _ in 0..ranges {
            let (range, behind) = postcard::take_from_bytes(rest).ok()?;
            self.add_range(range);
            rest = behind;
        }
        Some(())
    }

    /// Whether a context is sure to have the dots of all items.
    pub(crate) fn is_covered_by(&self, context: &Context) -> bool {
        self.dots.iter().all(|it| context.covers_all(Dot { actor: it.actor, n: it.first }, it.last))
    }

    /// Whether an item may have a dot in one of these [spans](Context::spans).
    pub(crate) fn may_have(&self, spans: &[(Dot, u64)]) -> bool {
        let meets = |it: &DotRange, (first, last): &(Dot, u64)| {
            it.actor == first.actor && it.first <= *last && first.n <= it.last
        };
        self.dots.iter().any(|it| spans.iter().any(|span| meets(it, span)))
    }

    /// Returns the most bytes that the summary takes on disk and on the wire.
    pub(crate) fn encoded_bytes(&self) -> usize {
        (self.dots.len() + 2) * (DOT_BYTES + 12)
    }
}
