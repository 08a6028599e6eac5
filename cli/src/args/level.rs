//! Consistency levels: their help text.

use quorate_protocol::quorum::ladder;

/// Describes the default level of most commands.
pub(crate) const BUCKETS_OWN: &str = "the bucket's own level";

/// Returns the help text that says what each level promises with the usual three replicas, and which level is the
/// default.
pub(crate) fn help(default: &str) -> String {
    const REPLICAS: u8 = 3;
    let lines = Vec::from_iter(ladder::examples().map(|level| format!("{level}: {}", level.describe(REPLICAS))));
    format!(
        "How many replicas must take part [default: {default}]. With 3 home replicas per key:\n\n{}",
        lines.join("\n\n")
    )
}
