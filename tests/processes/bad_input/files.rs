//! Files from Windows are read like clean ones, and files beyond a limit get a short refusal.

use tokio::process::Command;

use crate::support::cli::{Ran, finish, quorate};
use crate::support::cluster::{BINARY, TestCluster, spec};
use crate::support::turns::heavy_turn;

const CONFIGURATION: &str = "[cluster]\nid = \"shop\"\nreplicas = 1\n[[cluster.node]]\nid = \"n1\"\n\
    address = \"127.0.0.1:7400\"\n[node]\nid = \"n1\"\ndata_dir = \"data\"\n";
const OPERATION: &str = r#"{"process":1,"op":"write","key":"k","value":"v","call":0,"return":1,"outcome":"ok"}"#;
const TRANSACTION: &str = r#"{"process":1,"call":0,"return":1,"outcome":"ok","reads":[],"writes":[]}"#;
const CHECK_CONFIGURATION: [&str; 4] = ["config", "check", "--config", "/dev/stdin"];

/// As Notepad, PowerShell and an old Mac save a text.
fn spellings(text: &str) -> [Vec<u8>; 3] {
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    [
        windows.clone().into(),
        windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        text.replace('\n', "\r").into(),
    ]
}

/// Runs a script in 2 GiB of address space, and expects a short refusal. `q` is the binary.
async fn refused(cluster: &TestCluster, script: &str) -> Ran {
    let mut shell = Command::new("sh");
    shell.args([
        "-c",
        &format!("q() {{ ulimit -v 2097152; exec \"$0\" --timeout 20s \"$@\"; }}; {script}"),
        BINARY.as_str(),
    ]);
    // Each thread takes address space.
    shell.env("QUORATE_CLUSTER", cluster.seeds()).env("TOKIO_WORKER_THREADS", "2").env("MALLOC_ARENA_MAX", "2");
    shell.current_dir(cluster.dir()).kill_on_drop(true);
    let ran = finish(shell, b"").await;
    assert!(ran.stderr.len() + ran.stdout.len() < 16 << 10, "{script} floods");
    ran.exits(2)
}

#[tokio::test]
async fn configurations_and_histories_are_read_however_they_were_saved() {
    for bytes in spellings(CONFIGURATION) {
        finish(quorate(&CHECK_CONFIGURATION), &bytes).await.exits(0);
    }
    for bytes in [OPERATION, TRANSACTION].iter().flat_map(|line| spellings(&format!("\n{line}\n\n"))) {
        finish(quorate(&["check", "/dev/stdin"]), &bytes).await.exits(0);
    }
    for (line, cause) in [("secret\u{a0}= \"hush\"", "U+00A0"), ("secret = “hush”", "U+201C")] {
        let ran = finish(quorate(&CHECK_CONFIGURATION), line.as_bytes()).await.exits(2).says(cause);
        assert!(!ran.stderr.contains("hush"), "{ran}");
    }
}

#[tokio::test]
async fn steps_and_entries_are_read_however_they_were_saved() {
    let cluster = TestCluster::start(spec(1)).await;
    for bytes in spellings("append a ë\n\nAppend a 5\n") {
        cluster.cli_with(&["txn"], &bytes).await.exits(0);
    }
    assert_eq!(cluster.cli(&["get", "a"]).await.text(), "ë5ë5ë5");
    cluster.cli_with(&["txn"], "\nput a “5”".as_bytes()).await.exits(2).says("line 2").says("typographic quote");
    cluster.cli_with(&["log", "push", "l"], &spellings("tea\n")[1]).await.exits(0);
    cluster.cli_with(&["log", "push", "l", "--verbatim"], b"milk\r\n").await.exits(0);
    assert_eq!(cluster.cli(&["log", "read", "l", "--output", "raw"]).await.text(), "tea\nmilk\r\n");
}

/// A dump went to the bucket that it came from, whatever `--bucket` said. A key with a line break looked like two.
#[tokio::test]
async fn a_load_says_what_it_does_and_a_record_is_printed_as_one_line() {
    let cluster = TestCluster::start(spec(1)).await;
    let record = r#"{"bucket":"old","key":"a\nb","value":"c\td\r"}"#;
    let dry = cluster.cli_with(&["load", "-", "--bucket", "default", "--dry-run"], record.as_bytes()).await;
    dry.exits(0).says("read stdin as JSON lines, in UTF-8: 1 record for bucket default");
    let two = format!("{record}\n{}", record.replace("old", "other"));
    cluster.cli_with(&["load", "-", "--bucket", "default"], two.as_bytes()).await.exits(2).says("several buckets");
    assert_eq!(cluster.cli(&["count"]).await.text(), "0\n");
    cluster.cli_with(&["load", "-", "--bucket", "default"], record.as_bytes()).await.exits(0);
    for command in [&["scan"][..], &["dump"], &["mget", "a\nb"], &["watch", "a\nb", "--once"]] {
        assert_eq!(cluster.cli(command).await.exits(0).text(), "a\\nb\tc\\td\\r\n");
    }
    assert_eq!(cluster.cli(&["scan", "--output", "raw"]).await.text(), "a\\nb\tc\td\r\n");
    assert_eq!(cluster.cli(&["keys"]).await.text(), "a\\nb\n");
    assert_eq!(cluster.cli(&["snapshot", "a\nb"]).await.text().lines().count(), 2);
    let (load, table) = (["load", "-", "--format", "csv", "--keep-last"], b"code,id\nNO,1\nNO,2\n");
    cluster.cli_with(&load[..4], table).await.exits(2).says("--keep-last");
    let repeating = cluster.cli_with(&load, table).await.exits(0);
    assert!(repeating.text().ends_with("only 1 key\n"), "{repeating}");
    cluster.cli(&["put", "json", r#""a\"b""#]).await.exits(0);
    assert_eq!(cluster.cli(&["mget", "json"]).await.text(), "json\t\"a\\\"b\"\n");
}

/// These aborted, took minutes, or printed megabytes.
#[tokio::test]
async fn input_beyond_a_limit_gets_a_short_refusal() {
    let _turn = heavy_turn().await;
    let cluster = TestCluster::start(spec(1)).await;
    let configuration = format!("q {}", CHECK_CONFIGURATION.join(" "));
    let nested = format!("a={}1{}", format!("{{{}a=", "a.".repeat(78)).repeat(78), "}".repeat(78));
    let reads = TRANSACTION.replace("[]", &format!("[{}]", [r#"{"key":"a"}"#; 9].join(",")));
    for (script, limit) in [
        ("truncate -s 3G a.csv; q load a.csv", "limit of 8 MiB"),
        ("q load - < /dev/zero", "limit of 256 MiB"),
        ("seq -s, 100000 | q load - --format csv", "limit of 16384 columns"),
        (r#"(echo '{"siblings":['; yes '{},' | head -99999) | tr -d '\n' | q load -"#, "a list of at most 1024"),
        ("q check /dev/zero", "limit of 4.0 MiB"),
        (&format!("yes '{OPERATION}' | q check /dev/stdin --size-max 1MiB"), "limit of 1.0 MiB"),
        (&format!("yes '{TRANSACTION}{:9999}' | q check /dev/stdin", ""), "--size-max"),
        (&format!("yes '{reads}' | q check /dev/stdin --size-max 1MiB"), "limit of 32768 reads and writes"),
        (&format!("echo '{nested}' | {configuration}"), "unknown key a"),
        ("q config check --config /dev/zero", "limit of 1 MiB"),
        (&format!("yes '# comment' | {configuration}"), "limit of 1 MiB"),
        (&format!("(echo a=; yes [ | head -50000) | tr -d '\\n' | {configuration}"), "not valid TOML"),
        (&format!("seq -f 'a%g = 1' 500 | {configuration}"), "more errors are not shown"),
        ("q get a --session /dev/zero", "limit of 192 MiB"),
        ("q get a --authority /dev/zero", "limit of 16 MiB"),
        ("seq -f 'put k%g 1' 100000 | q txn", "1 to 1024 keys"),
        ("yes 'push log 1' | head -150000 | q txn", "entries"),
        ("q snapshot $(seq 50000)", "1 to 1024 keys"),
    ] {
        refused(&cluster, script).await.says(limit);
    }
}
