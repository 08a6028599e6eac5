//! connections

#[derive(Default)]
pub(super) struct Connections {}
