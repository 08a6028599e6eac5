//! What the command line promises when things go wrong: signals, unknown outcomes, files that cannot be written, no
//! cluster.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Stdio;

use quorate_client::Level;
use quorate_lab::cluster::{BucketSpec, ClusterSpec};
use tokio::process::{Child, Command};
use tokio::time::timeout;

use crate::support::cli::{Ran, quorate, run};
use crate::support::cluster::{BINARY, N1, N2, N3, TestCluster, spec, unnoticed};
use crate::support::turns::heavy_turn;
use crate::support::wait::{PATIENCE, eventually, seen};

fn text(path: &Path) -> &str {
    path.to_str().expect("a path in UTF-8")
}

async fn signal(child: &Child, name: &str) {
    let pid = child.id().expect("it runs").to_string();
    let sent = Command::new("kill").args([name, &pid]).status().await.expect("kill starts");
    assert!(sent.success(), "kill {name} {pid}");
}

/// What a spreadsheet has exported.
#[tokio::test]
async fn a_load_reads_csv_with_the_keys_in_any_column() {
    let cluster = TestCluster::start(spec(1)).await;
    let rows = b"id,name\n7,Kim\n8,\"Lee, \"\"Bo\"\"\"\n";
    cluster.cli_with(&["load", "-", "--format", "csv", "--key-column", "name"], rows).await.exits(0);
    let lee = cluster.cli(&["get", "Lee, \"Bo\"", "--output", "raw"]).await.exits(0);
    assert_eq!(lee.text(), r#"{"id":"8","name":"Lee, \"Bo\""}"#);
    let wrong = cluster.cli_with(&["load", "-", "--format", "csv", "--key-column", "city"], rows).await.exits(2);
    wrong.says("there is no column \"city\"; there are id, name");
    cluster.cli(&["dump", "--format", "csv"]).await.exits(2).says("CSV is only to load");
}

#[tokio::test]
async fn raw_bytes_of_several_values_are_never_glued_together() {
    let cluster = TestCluster::start(spec(3)).await;
    cluster.cli(&["put", "k", "a", "--level", "all"]).await.exits(0);
    assert_eq!(cluster.cli(&["get", "k", "--output", "raw"]).await.exits(0).text(), "a");
    cluster.cli(&["put", "k", "b", "--concurrent", "--level", "all"]).await.exits(0);
    for command in ["get", "siblings"] {
        let ran = cluster.cli(&[command, "k", "--output", "raw", "--level", "all"]).await.exits(5).says("2 siblings");
        assert_eq!(ran.stdout, b"", "{ran}");
    }
    let table = cluster.cli(&["siblings", "k", "--level", "all"]).await.exits(0);
    let printed: BTreeSet<&str> = table.text().lines().filter_map(|line| line.split_whitespace().last()).collect();
    assert!(printed.contains("a") && printed.contains("b"), "values stand as get prints them: {table}");
}

#[tokio::test]
async fn without_a_cluster_every_command_says_what_to_do() {
    // The port of a listener that is gone: nobody is there.
    let address = std::net::TcpListener::bind("127.0.0.1:0")
        .and_then(|listener| listener.local_addr())
        .expect("a free port")
        .to_string();
    for command in [&["get", "k"][..], &["put", "k", "v"], &["del", "k"], &["status"], &["ring"], &["dump"]] {
        let ran = run(&[command, &["--cluster", &address]].concat()).await.exits(6);
        let ran = ran.says("no node could be reached").says("quorate demo").says("--cluster").says("QUORATE_CLUSTER");
        assert_eq!(ran.stderr.contains("not applied"), ["put", "del"].contains(&command[0]), "{ran}");
        let json = run(&[command, &["--cluster", &address, "--output", "json"]].concat()).await.exits(6).json();
        assert!(
            json["help"].as_str().is_some_and(|help| help.contains("quorate demo")) && json["outcome"] == "not_applied",
            "{json}"
        );
    }
    run(&["get", "k", "--cluster", "nowhere"]).await.exits(2).says("\"nowhere\" is no address").says("QUORATE_CLUSTER");
}

#[tokio::test]
async fn commands_that_ask_no_cluster_do_not_mind_a_wrong_one() {
    let cluster = TestCluster::start(spec(1)).await;
    let config = text(cluster.node(N1).expect("n1").config());
    for arguments in [&["config", "check", "--config", config][..], &["completions", "bash"], &["man"]] {
        let mut command = quorate(arguments);
        let ended = command.env("QUORATE_CLUSTER", "foo").output().await.expect("the binary starts");
        assert!(ended.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&ended.stderr));
    }
}

#[tokio::test]
async fn check_and_server_refuse_the_same_log_filters() {
    let cluster = TestCluster::start(spec(1)).await;
    let config = text(cluster.node(N1).expect("n1").config());
    for wrong in ["a=b=c,,", "inof", "info,"] {
        let set = format!("log.filter={wrong}");
        for command in [&["config", "check"][..], &["server"]] {
            let ran = run(&[command, &["--config", config, "--set", &set]].concat()).await.exits(2);
            ran.says("--set log.filter").says("a word alone must be a level");
        }
    }
    run(&["config", "check", "--config", config, "--set", "log.filter=warn, quorate_server=debug"]).await.exits(0);
}

#[tokio::test]
async fn wrong_arguments_are_told_to_programs_without_the_page_around_them() {
    let json = run(&["gte", "k", "--output", "json"]).await.exits(2).json();
    assert_eq!(
        (&json["error"], &json["outcome"]),
        (&"unrecognized subcommand 'gte'".into(), &"not_applied".into()),
        "{json}"
    );
    assert!(json["help"].as_str().is_some_and(|help| help.contains("'get'")), "{json}");
    run(&["gte", "k"]).await.exits(2).says("'get'");
    run(&["get", "k", "--level", "linear"]).await.exits(2).says("linearizable");
}

#[tokio::test]
async fn a_session_that_cannot_be_kept_is_found_out_before_anything_is_sent() {
    let cluster = TestCluster::start(spec(1)).await;
    let session = cluster.dir().join("missing").join("session");
    cluster.cli(&["put", "k", "v", "--session", text(&session)]).await.exits(2).says("cannot write");
    cluster.cli(&["get", "k"]).await.exits(3);
}

/// A put whose coordinator stored it and then waited in vain for another replica. Its time is enough for the retry to
/// wait until no sending of the first try can begin any more.
async fn unknown_put(cluster: &mut TestCluster) -> Ran {
    cluster.stop(N3).await;
    let ran = cluster.cli(&["put", "k", "it's mine", "--level", "all", "--timeout", "8s"]).await;
    cluster.resume(N3).await.unwrap_or_else(|error| panic!("{error}"));
    cluster.wait_until_connected().await.unwrap_or_else(|error| panic!("{error}"));
    ran.exits(7)
}

#[tokio::test]
async fn an_unknown_outcome_is_retried_by_the_command_that_the_error_shows() {
    let mut cluster = TestCluster::start(ClusterSpec { settings: vec![unnoticed()], ..spec(3) }).await;
    let unknown = unknown_put(&mut cluster).await.says("outcome unknown").says("under its id");
    let shown =
        unknown.stderr.lines().find(|line| line.contains("--op-id")).unwrap_or_else(|| panic!("{unknown}")).trim();
    for _ in 0..2 {
        let shell = Command::new("sh").arg("-c").arg(shown).env("QUORATE_CLUSTER", cluster.seeds()).output();
        let ended = timeout(PATIENCE, shell).await.expect("it ends").expect("a shell");
        assert!(ended.status.success(), "{shown}: {}", String::from_utf8_lossy(&ended.stderr));
        let read = cluster.cli(&["get", "k", "--level", "all", "--output", "json"]).await.exits(0).json();
        assert_eq!(
            (&read["value"], read["siblings"].as_array().map(Vec::len)),
            (&"it's mine".into(), Some(1)),
            "{read}"
        );
        assert!(read["siblings"][0]["operation_id"].as_str().is_some_and(|id| shown.ends_with(id)), "{shown}: {read}");
    }
}

/// Starts a load of many records and waits until it is under way.
async fn loading(cluster: &TestCluster, file: &Path) -> Child {
    let mut command = quorate(&["load", text(file), "--concurrency", "1", "--output", "json"]);
    command.env("QUORATE_CLUSTER", cluster.seeds()).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let before = cluster.metrics(N1).await.sum("quorate_requests_total");
    let child = command.spawn().expect("the binary starts");
    eventually("the load is under way", async || {
        let puts = cluster.metrics(N1).await.sum("quorate_requests_total");
        seen(puts >= before + 20.0, puts)
    })
    .await;
    child
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_load_stopped_by_a_signal_tells_the_counts_and_is_gone_on_with() {
    const RECORDS: u64 = 100_000;
    let cluster = TestCluster::start(spec(1)).await;
    let file = cluster.dir().join("records.tsv");
    let lines: String = (0..RECORDS).map(|number| format!("k{number}\t{number}\n")).collect();
    std::fs::write(&file, lines).expect("written");
    for name in ["-INT", "-TERM"] {
        let child = loading(&cluster, &file).await;
        signal(&child, name).await;
        let ended =
            timeout(PATIENCE, child.wait_with_output()).await.expect("it ends").expect("its output can be read");
        let json: serde_json::Value = serde_json::from_slice(&ended.stdout).expect("the counts");
        let count = |field: &str| json[field].as_u64().unwrap_or_else(|| panic!("{field}: {json}"));
        assert_eq!((ended.status.code(), count("exit")), (Some(1), 1), "{json}");
        assert!(count("stored") >= 20 && count("not_tried") > 0, "{json}");
        assert_eq!(count("stored") + count("not_tried"), RECORDS, "nothing was cut off half done: {json}");
        assert_eq!(count("resume_line"), count("stored") + 1, "{json}");
    }
    // The last records alone are left for the resumed load, so that it ends soon.
    let progress = cluster.dir().join("records.tsv.progress");
    let bytes = std::fs::metadata(&file).expect("written").len();
    let last = format!("k{0}\t{0}\n", RECORDS - 1);
    let saved = format!("{{\"lines\":{},\"bytes\":{},\"file_bytes\":{bytes}}}", RECORDS - 1, bytes - last.len() as u64);
    assert!(progress.exists(), "a load is resumable even if it was not resumed itself");
    std::fs::write(&progress, saved).expect("written");
    let ran = cluster.cli(&["load", text(&file), "--resume"]).await.exits(0);
    assert!(ran.text().starts_with("1 of 1 record stored") && !progress.exists(), "{ran}");
    cluster.cli(&["get", &format!("k{}", RECORDS - 1)]).await.exits(0);
}

#[tokio::test]
async fn a_bench_says_which_keys_it_leaves_and_deletes_them_if_asked_to() {
    let _turn = heavy_turn().await;
    let cluster = TestCluster::start(spec(1)).await;
    let bench = ["bench", "--seconds", "1", "--rate", "100", "--keys", "20", "--clients", "4"];
    cluster.cli(&bench).await.exits(0).says("bench:000000 to bench:000019 stay");
    assert_eq!(cluster.cli(&["dump", "--format", "jsonl"]).await.exits(0).text().lines().count(), 20);
    cluster.cli(&[&bench[..], &["--clean-up"]].concat()).await.exits(0);
    assert_eq!(cluster.cli(&["dump"]).await.exits(0).text(), "");
}

/// `incr` said only that it could not write to stdout, and whoever tried again added twice.
#[tokio::test]
async fn a_change_whose_answer_cannot_be_printed_says_that_it_was_applied() {
    let cluster = TestCluster::start(spec(1)).await;
    let file = cluster.dir().join("records.tsv");
    std::fs::write(&file, "a\t1\n").expect("written");
    for (arguments, done) in [
        (&["put", "k", "1"][..], "stored, but the answer could not be printed"),
        (&["incr", "k"], "added, but"),
        (&["cas", "k", "--expect", "value:2", "--set", "3", "--output", "json"], "set, but"),
        (&["cas", "k", "--expect", "absent", "--set", "4"], "nothing was changed, but"),
        (&["load", text(&file)], "1 of 1 record stored"),
    ] {
        let shell = Command::new("sh")
            .args(["-c", "exec \"$@\" > /dev/full", "sh", BINARY.as_str()])
            .args(arguments)
            .env("QUORATE_CLUSTER", cluster.seeds())
            .output();
        let ended = shell.await.expect("a shell is there");
        let stderr = String::from_utf8_lossy(&ended.stderr);
        assert!(ended.status.code() == Some(1) && stderr.contains(done), "{arguments:?}: {stderr}");
    }
    assert_eq!(cluster.cli(&["get", "k"]).await.exits(0).text(), "3");
}

/// A dump once read at the bucket's own level, and so missed acknowledged writes when it was to rescue them.
#[tokio::test]
async fn a_dump_reads_at_quorum_also_where_the_bucket_is_read_at_one() {
    let weak = BucketSpec { level: Some(Level::One), ..BucketSpec::new("weak") };
    let mut cluster = TestCluster::start(ClusterSpec { buckets: vec![weak], ..spec(3) }).await;
    cluster.cli(&["put", "k", "v", "--bucket", "weak", "--level", "all"]).await.exits(0);
    let dump = ["dump", "--bucket", "weak", "--timeout", "1s"];
    assert_eq!(cluster.cli(&dump).await.exits(0).text(), "k\tv\n");
    for node in [N2, N3] {
        cluster.kill(node).unwrap_or_else(|error| panic!("{error}"));
    }
    cluster.cli(&dump).await.exits(6).says("at quorum");
    assert_eq!(cluster.cli(&[&dump[..], &["--level", "one"]].concat()).await.exits(0).text(), "k\tv\n");
}

#[tokio::test]
async fn server_bench_and_compare_each_say_once_that_the_binary_is_not_optimised() {
    let cluster = TestCluster::start(spec(1)).await;
    let bench = cluster.cli(&["bench", "--seconds", "1", "--rate", "100", "--keys", "20"]).await.exits(0);
    let out = cluster.dir().join("report");
    let out = out.to_str().expect("a path in UTF-8");
    let compare = run(&["compare", "--levels", "one", "--faults", "none", "--seconds", "1", "--out", out]).await;
    let is_unoptimised = BINARY.ends_with("/debug/quorate");
    for said in [cluster.log(N1), bench.stderr, compare.stderr] {
        let notices = said.lines().filter(|line| line.contains("not optimised") && line.contains("`make install`"));
        assert_eq!(notices.count(), usize::from(is_unoptimised), "{said}");
    }
}
