//! scripts

#[derive(Default)]
pub(super) struct Scripts {}
