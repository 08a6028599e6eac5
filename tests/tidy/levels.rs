//! The table of levels, against the lists that cannot be made from it: in prose, in other languages, and the checker's.

use std::path::Path;

use quorate_checker::level::{Access, Promise, bound, copies};
use quorate_protocol::Level;
use quorate_protocol::quorum::ladder::examples;

use super::tree::Violation;

/// Each file with a list, and the levels that it leaves out or writes as a pattern.
const LISTS: [(&str, &[&str]); 8] = [
    ("cli/src/demo/command.rs", &[]),
    ("config/src/setting.rs", &["any"]),
    ("docs/reference/configuration.toml", &["any"]),
    ("docs/manual/levels.md", &[]),
    ("gateway/src/console/faults/lanes.js", &["any", "rXwY", "all"]),
    ("gateway/src/console/parts.js", &["any", "rXwY"]),
    ("gateway/src/http/request.rs", &[]),
    ("typescript/src/options.ts", &["rXwY"]),
];

/// The files that lack one of these levels.
pub(crate) fn unlisted(levels: &[(&str, &str)]) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (path, exceptions) in LISTS {
        let text = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).expect("it is there");
        for (name, example) in levels.iter().filter(|(name, _)| !exceptions.contains(name)) {
            if !text.contains(name.trim_end_matches('T')) && !text.contains(example) {
                violations.push(Violation::of(path, format!("add the level {name} to its list")));
            }
        }
    }
    violations
}

#[test]
fn a_new_level_is_missed_in_every_list() {
    assert_eq!(unlisted(&[("two_regions", "two_regions")]).len(), LISTS.len());
}

#[test]
fn the_checker_reads_each_level_as_nodes_do() {
    for level in examples().filter(|it| *it != Level::LocalQuorum) {
        let name = level.to_string();
        assert_eq!(bound(&name), level.bound().map(|it| it.micros() * 1_000), "{name}");
        let is_known = copies(&name, Access::Write, 3).is_some() || Promise::of_level(&name) == Promise::Linearizable;
        assert!(is_known || level.base() == Level::Any, "lab/checker/src/level.rs lacks {name}");
    }
}
