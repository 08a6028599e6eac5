//! channels

#[derive(Default)]
pub(super) struct Channels {}
