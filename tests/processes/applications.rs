//! The page that shows what applications use, typed as it stands.

use std::process::Stdio;

use quorate_ring::NodeId;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::Command;
use tokio::time::timeout;

use crate::support::cluster::{BINARY, N2, TestCluster, spec};
use crate::support::wait::PATIENCE;

const PAGE: &str = include_str!("../../docs/manual/applications.md");

/// What marks the end of a block in the shell's answers.
const DONE: &str = "-- done --";

/// The blocks of the page, with their kind.
fn blocks() -> Vec<(&'static str, &'static str)> {
    let fenced = PAGE.split("```").skip(1).step_by(2);
    fenced.map(|block| block.split_once('\n').expect("a kind and a text")).collect()
}

#[tokio::test]
async fn the_page_of_what_applications_use_goes_as_it_says() {
    let mut cluster = TestCluster::start(spec(3)).await;
    let place = tempfile::tempdir().expect("a temporary directory");
    let binaries = std::path::Path::new(BINARY.as_str()).parent().expect("a binary lies somewhere");
    let path = format!("{}:{}", binaries.display(), std::env::var("PATH").unwrap_or_default());
    let mut shell = Command::new("bash");
    shell.current_dir(place.path()).env("PATH", path).env("QUORATE_CLUSTER", cluster.seeds()).kill_on_drop(true);
    let mut shell = shell.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("there is a shell");
    let mut keys = shell.stdin.take().expect("piped");
    let mut lines = BufReader::new(shell.stdout.take().expect("piped")).lines();
    let mut said = Vec::new();
    for (kind, text) in blocks() {
        if kind == "text" {
            match text.trim() {
                "kill n2" => _ = cluster.kill(N2).expect("it runs"),
                "restart n2" => {
                    cluster.restart(N2).await.expect("it starts");
                    cluster.until_sees(NodeId(1), N2, true).await;
                }
                other => panic!("nobody knows how to {other}"),
            }
            continue;
        }
        keys.write_all(format!("exec 2>&1\n{text}\necho; echo '{DONE}'\n").as_bytes()).await.expect("the shell reads");
        let answers = async {
            // waits for: the end of the block
            while let Some(line) = lines.next_line().await.expect("text") {
                if line == DONE {
                    break;
                }
                said.extend(Some(line).filter(|line| !line.is_empty()));
            }
        };
        assert!(timeout(PATIENCE, answers).await.is_ok(), "{text} does not end: {said:?}");
    }
    let said = said.join("\n");
    for shown in [
        "order:{kim}:3\t3 books\n3 keys printed; to go on: --after='order:{kim}:3'\norder:{kim}:4\t4 books",
        "\n8\n",
        "a later holder of the lock has changed the key",
        "\nnew",
        "has no value",
    ] {
        assert!(said.contains(shown), "{shown:?} is not in {said}");
    }
    let news: Vec<&str> = said.lines().filter(|line| *line == "order:{kim}:1" || line.ends_with("7 books")).collect();
    assert_eq!(news.len(), 2, "{said}");
}
