//! Move rate: how fast a new replica copies partitions. It is in the layout, so it holds on all nodes.

use std::num::NonZeroU64;

use super::{Layout, LayoutRefusal};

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

    /// Whether new replicas copy partitions in bulk, at the move rate. Otherwise anti-entropy alone fills new replicas.
    pub fn has_move_rate(&self) -> bool {
        self.version.has_move_rate()
    }

    pub(super) fn with_move_rate(&self, rate: u64) -> Result<Self, LayoutRefusal> {
        if !self.has_move_rate() {
            return Err(LayoutRefusal::NoMoveRate);
        }
        Ok(self.after(|next| next.move_rate.replace(rate) != Some(rate)).unwrap_or_else(|| self.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ProtocolVersion;

    #[test]
    fn only_a_layout_that_can_encode_the_rate_takes_one() {
        assert_eq!(Layout::default().with_move_rate(7), Err(LayoutRefusal::NoMoveRate));
        let set = Layout::default().finalized(ProtocolVersion::V19).with_move_rate(7).expect("it is finalised");
        let bytes = postcard::to_vec(&set).expect("it encodes");
        assert_eq!(postcard::from_bytes::<Layout>(&bytes).expect("it decodes").move_rate(), NonZeroU64::new(7));
    }
}
