//! Move rate: how fast a new replica copies partitions. It is in the layout, so it holds on all nodes.

use std::num::NonZeroU64;

use super::Layout;

/// About a quarter of a gigabit link.
const DEFAULT_BYTES_PER_SECOND: u64 = 32 << 20;

impl Layout {
    /// Most bytes that one node copies in a second. None if there is no limit.
    pub fn move_rate(&self) -> Option<NonZeroU64> {
        NonZeroU64::new(self.move_rate.unwrap_or(DEFAULT_BYTES_PER_SECOND))
    }

    /// The bytes that a node copies in a second, where the limit or else the default is a good guess.
    pub(crate) fn copied_in_a_second(&self) -> u64 {
        self.move_rate().map_or(DEFAULT_BYTES_PER_SECOND, u64::from)
    }

    pub(super) fn with_move_rate(&self, rate: u64) -> Self {
        self.after(|next| next.move_rate.replace(rate) != Some(rate)).unwrap_or_else(|| self.clone())
    }
}
