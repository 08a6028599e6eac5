//! The project's rules that a machine can check, each as one test.
//!
//! **Promise.** A change that breaks one of these rules fails here, with the file, the line and what to do instead.
//! Every rule has a second test beside it, in its module, which shows that the rule can fail.
//!
//! | rules | module |
//! |---|---|
//! | who may import whom; which crate may name which library; what a pure crate may never reach | `imports.rs` |
//! | the folders of the node, and the size of its seam | `node.rs` |
//! | the folders of the Redis gateway | `redis.rs` |
//! | words: impure calls in pure crates, leftovers, unwraps, sleeping tests | `words.rs` |
//! | sizes of files, functions and lines, module docs | `sizes.rs` |
//! | manifests, lint settings, one build for binary and tests, what the client brings | `manifests.rs` |
//! | links of pages, and the tests that they name | `links.rs` |
//! | lists of levels that cannot be made from their table | `levels.rs` |
//! | the manual's list of what needs a finalised upgrade | `versions.rs` |
//! | the lengths of README and the Manual, the tables of contents | `pages.rs` |
//! | what all of them read: the files, and Rust without comments and strings | `tree.rs`, `source.rs` |
//!
//! The rules read text and `cargo metadata`, not types: a crate can get round them with enough will. Clippy, which
//! knows types, stands behind them with the `clippy.toml` of each pure crate.
//!
//! **Deliberately missing.** What Clippy and rustfmt check already, and everything that needs taste.

mod tidy {
    pub(crate) mod imports;
    pub(crate) mod levels;
    pub(crate) mod links;
    pub(crate) mod manifests;
    pub(crate) mod node;
    pub(crate) mod pages;
    pub(crate) mod redis;
    pub(crate) mod sizes;
    pub(crate) mod source;
    pub(crate) mod tree;
    pub(crate) mod versions;
    pub(crate) mod words;
}

use tidy::imports::Graph;
use tidy::tree::{Tree, Violation};
use tidy::{imports, levels, links, manifests, node, pages, redis, sizes, versions, words};

/// Fails with one line per violation.
#[track_caller]
fn none(violations: &[Violation]) {
    let lines: Vec<String> = violations.iter().map(ToString::to_string).collect();
    assert!(lines.is_empty(), "{} violations (CONTRIBUTING.md says why):\n{}", lines.len(), lines.join("\n"));
}

#[test]
fn imports_go_strictly_downward() {
    none(&imports::not_downward(&Graph::of_workspace()));
}

#[test]
fn the_folders_of_the_redis_gateway_import_in_one_direction() {
    none(&redis::misshapen(&Tree::read().sources));
}

#[test]
fn the_node_has_layered_folders_and_a_small_seam() {
    none(&node::misshapen(&Tree::read().sources));
}

#[test]
fn libraries_with_one_home_are_depended_on_there_only() {
    none(&imports::astray(&Graph::of_workspace()));
}

#[test]
fn libraries_with_one_home_are_named_there_only() {
    none(&imports::named_astray(&Tree::read().sources));
}

#[test]
fn pure_crates_reach_no_clock_runtime_or_randomness() {
    none(&imports::impure(&Graph::of_workspace()));
}

#[test]
fn pure_crates_call_nothing_impure() {
    none(&words::impure(&Tree::read().sources));
}

#[test]
fn planted_bugs_live_in_code_that_ships() {
    none(&words::planted_in_simulator(&Tree::read().sources));
}

#[test]
fn each_planted_bug_is_one_line() {
    let bugs: Vec<_> = quorate_protocol::Defect::ALL.iter().map(|bug| format!("Defect::{bug:?}")).collect();
    none(&words::not_planted_once(&Tree::read().sources, &bugs));
}

#[test]
fn nothing_is_left_over() {
    none(&words::leftovers(&Tree::read().sources));
}

#[test]
fn lints_are_silenced_with_a_reason() {
    none(&words::silenced(&Tree::read().sources));
}

#[test]
fn only_tests_unwrap() {
    none(&words::unwraps(&Tree::read().sources));
}

#[test]
fn tests_wait_for_events() {
    none(&words::sleeping_tests(&Tree::read().sources));
}

#[test]
fn no_file_names_a_machine() {
    none(&words::machine_paths(&Tree::read().texts));
}

#[test]
fn files_and_functions_are_short() {
    none(&sizes::too_long(&Tree::read().sources));
}

#[test]
fn lines_end_at_120_columns() {
    none(&sizes::too_wide(&Tree::read().texts));
}

#[test]
fn every_file_says_what_it_is() {
    none(&sizes::undocumented(&Tree::read().sources));
}

#[test]
fn every_manifest_follows_the_workspace() {
    none(&manifests::apart(&Tree::read().texts));
}

#[test]
fn lint_settings_are_the_same_everywhere() {
    none(&manifests::lax(&Tree::read().texts));
}

#[test]
fn tests_and_binary_share_one_build() {
    none(&manifests::rebuilt(&manifests::Features::of_binary(), &manifests::Features::of_tests()));
}

#[test]
fn the_client_asks_little_of_a_program() {
    let [full, bare] = ["--all-features", "--no-default-features"].map(|it| manifests::Features::of_client(&[it]));
    none(&manifests::imposed(&full, &bare));
}

#[test]
fn pages_are_short_and_listed() {
    none(&pages::unwieldy(&Tree::read().texts));
}

#[test]
fn links_lead_to_files_and_name_tests_that_are_there() {
    none(&links::broken(&Tree::read().texts));
}

#[test]
fn every_list_of_levels_follows_their_table() {
    none(&levels::unlisted(&quorate_protocol::quorum::ladder::LEVELS));
}

#[test]
fn the_manual_lists_what_the_version_gates_withhold() {
    none(&versions::unlisted(include_str!("../docs/manual/upgrade.md")));
}
