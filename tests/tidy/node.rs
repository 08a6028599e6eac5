//! The shape of `node/src`: five files, folders without circular imports, and a small seam to the world.

use super::source::{Source, contains_word};
use super::tree::Violation;

const FILES: [&str; 5] = ["env.rs", "lib.rs", "message.rs", "node.rs", "task.rs"];

/// Each may import those before it.
const FOLDERS: [&str; 9] = [
    "membership",
    "replica",
    "admission",
    "coordinator",
    "transaction",
    "repair",
    "reconfiguration",
    "snapshot",
    "service",
];

const SEAM_METHODS_MAX: usize = 50;

/// Files outside the folders, imports of a later folder, and a seam that has grown too large.
pub(crate) fn misshapen(sources: &[Source]) -> Vec<Violation> {
    let mut violations = Vec::new();
    for source in sources {
        let Some(path) = source.path.strip_prefix("node/src/") else { continue };
        let mut blame = |says: String| violations.push(Violation::of(&source.path, says));
        match FOLDERS.iter().position(|folder| path.starts_with(&format!("{folder}/"))) {
            Some(layer) => {
                let later = FOLDERS[layer + 1..].iter().filter(|folder| imports(&source.code, folder));
                later.for_each(|folder| blame(format!("imports {folder}, which is built on this folder")));
            }
            None if !FILES.contains(&path) => blame("belongs into the folder of its mechanism".to_owned()),
            None if path == "env.rs" && source.code.matches("\n    fn ").count() > SEAM_METHODS_MAX => {
                blame(format!("has over {SEAM_METHODS_MAX} methods: a getter is a field of the node"));
            }
            None => {}
        }
    }
    violations
}

fn imports(code: &str, folder: &str) -> bool {
    let mut groups = code.split("crate::{").skip(1).filter_map(|rest| rest.split(';').next());
    contains_word(code, &format!("crate::{folder}")) || groups.any(|group| contains_word(group, folder))
}

#[test]
fn a_stray_file_a_circle_and_a_large_seam_are_found() {
    let found = |path, text: &str| misshapen(&[Source::new(&format!("node/src/{path}"), text)]).len();
    assert_eq!(found("repair/a.rs", "use crate::{Node, replica}; // crate::service"), 0);
    assert_eq!(found("replica/a.rs", "use crate::{Node, repair};\nuse crate::service::read;"), 2);
    assert_eq!((found("task.rs", ""), found("other.rs", "")), (0, 1));
    assert_eq!([50, 51].map(|count| found("env.rs", &"\n    fn a();".repeat(count))), [0, 1]);
}
