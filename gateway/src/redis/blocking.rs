//! blocking

#[derive(Default)]
pub(super) struct Waiters {}
