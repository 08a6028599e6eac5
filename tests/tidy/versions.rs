//! The rows "not finalised" of `docs/manual/upgrade.md` are the sentences of the table of version gates.

use std::collections::BTreeSet;

use quorate_protocol::ProtocolVersion;

use super::tree::Violation;

const PAGE: &str = "docs/manual/upgrade.md";

fn row((_, missed): &(ProtocolVersion, &str)) -> String {
    format!("| not finalised | {missed} |")
}

/// The rows that the page lacks, and those that no gate has.
pub(crate) fn unlisted(page: &str) -> Vec<Violation> {
    let wanted = BTreeSet::from_iter(ProtocolVersion::MISSED_BEFORE.iter().map(row));
    let found =
        BTreeSet::from_iter(page.lines().filter(|line| line.starts_with("| not finalised |")).map(str::to_owned));
    let lacking = wanted.difference(&found).map(|row| format!("lacks this row: {row}"));
    let stray = found.difference(&wanted).map(|row| format!("has a row that is not in features.rs: {row}"));
    lacking.chain(stray).map(|says| Violation::of(PAGE, says)).collect()
}

#[test]
fn a_changed_row_is_found() {
    let page = Vec::from_iter(ProtocolVersion::MISSED_BEFORE.iter().map(row)).join("\n");
    assert_eq!(unlisted(&page).len(), 0);
    assert_eq!(unlisted(&page.replace("never expire", "expire")).len(), 2);
}
