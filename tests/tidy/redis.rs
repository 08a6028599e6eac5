//! The shape of `gateway/src/redis`: four folders that import in one direction.

use super::source::{Source, contains_word};
use super::tree::Violation;

/// Each may import those before it.
const FOLDERS: [&str; 4] = ["resp", "engine", "commands", "server"];

/// Files outside the folders, and paths that lead into a later folder.
pub(crate) fn misshapen(sources: &[Source]) -> Vec<Violation> {
    let mut violations = Vec::new();
    for source in sources {
        let Some(path) = source.path.strip_prefix("gateway/src/redis/") else { continue };
        let mut blame = |says: String| violations.push(Violation::of(&source.path, says));
        let Some(layer) = FOLDERS.iter().position(|folder| path.split(['/', '.']).next() == Some(folder)) else {
            blame(format!("belongs into one of {FOLDERS:?}"));
            continue;
        };
        let roots = ["redis::".to_owned(), "super::".repeat(path.split('/').count())];
        let paths = || roots.iter().flat_map(|root| source.code.split(root).skip(1));
        for folder in FOLDERS[layer + 1..].iter().filter(|folder| paths().any(|path| leads_into(path, folder))) {
            blame(format!("imports {folder}, which is built on this folder"));
        }
    }
    violations
}

fn leads_into(path: &str, folder: &str) -> bool {
    let group = path.strip_prefix('{').and_then(|rest| rest.split(';').next());
    group.map_or(path.starts_with(folder), |group| contains_word(group, folder))
}

#[test]
fn a_stray_file_and_an_import_that_runs_back_are_found() {
    let found = |path, text| misshapen(&[Source::new(&format!("gateway/src/redis/{path}"), text)]).len();
    assert_eq!(found("commands/table/a.rs", "use crate::redis::engine::Cell; use super::server::SERVER;"), 0);
    assert_eq!(found("engine/a.rs", "use crate::redis::{resp, server}; use super::super::commands::table;"), 2);
    assert_eq!((found("resp.rs", "use super::engine;"), found("other.rs", "")), (1, 1));
}
