//! Consistency levels: their help text.

use quorate_protocol::{Level, Scope, ScopedLevel};

/// The default of most commands.
pub(crate) const BUCKETS_OWN: &str = "the bucket's own level";

/// What each level promises with the usual three replicas, and which one is the default.
pub(crate) fn help(default: &str) -> String {
    const REPLICAS: u8 = 3;
    let levels = [Level::Any, Level::One, Level::Quorum, Level::All, Level::Counts { r: 2, w: 1 }, Level::Linearizable];
    let scoped = [Scope::Local, Scope::Each].map(|scope| ScopedLevel::new(Level::Quorum, scope));
    let levels = levels.into_iter().map(ScopedLevel::from).chain(scoped);
    let lines = Vec::from_iter(levels.map(|level| format!("{level}: {}", level.describe(REPLICAS))));
    format!(
        "How many replicas must take part [default: {default}]. With 3 home replicas per key:\n\n{}",
        lines.join("\n\n")
    )
}
