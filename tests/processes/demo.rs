//! `quorate demo`: scripts of the prompt, and what is left when it ends, however it ends.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::Child;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;

use crate::support::cli::{Ran, finish, quorate, quorate_with_sighup, run};
use crate::support::server::Server;
use crate::support::terminal::Terminal;
use crate::support::turns::heavy_turn;
use crate::support::wait::{PATIENCE, eventually, seen};

/// Demos are clusters that the bound on living nodes does not count, so one place at a time has some.
static ONE: Semaphore = Semaphore::const_new(1);

/// A place for temporary directories that nobody else uses, so that what is left behind can be found.
struct TempRoot {
    directory: TempDir,
    _turn: SemaphorePermit<'static>,
}

impl TempRoot {
    async fn new() -> Self {
        let turn = ONE.acquire().await.expect("the semaphore is never closed");
        Self { directory: tempfile::tempdir().expect("a temporary directory"), _turn: turn }
    }

    fn path(&self) -> &Path {
        self.directory.path()
    }

    /// Processes that were told of a file here.
    fn processes(&self) -> Vec<String> {
        let here = self.path().to_str().expect("a path in UTF-8");
        let commands = std::fs::read_dir("/proc").expect("a proc file system").filter_map(|entry| {
            let command = std::fs::read(entry.ok()?.path().join("cmdline")).ok()?;
            Some(String::from_utf8_lossy(&command).replace('\0', " "))
        });
        commands.filter(|command| command.contains(here)).collect()
    }

    fn entries(&self) -> Vec<std::ffi::OsString> {
        std::fs::read_dir(self.path()).expect("readable").map(|entry| entry.expect("an entry").file_name()).collect()
    }

    fn assert_nothing_left(&self) {
        assert_eq!(self.processes(), Vec::<String>::new());
        assert_eq!(self.entries(), Vec::<std::ffi::OsString>::new());
    }

    /// Runs a demo that reads this script.
    async fn demo(&self, script: &str) -> Ran {
        self.demo_of(&[], script).await
    }

    /// Runs a demo with these options that reads this script.
    async fn demo_of(&self, options: &[&str], script: &str) -> Ran {
        let mut command = quorate(&[&["demo", "--timeout", "20s"], options].concat());
        command.env("TMPDIR", self.path());
        finish(command, script.as_bytes()).await
    }

    /// Kills a demo and waits until its nodes have ended too.
    async fn kill(&self, demo: &mut Child) {
        demo.kill().await.expect("killed");
        eventually("the nodes have ended", async || {
            let processes = self.processes();
            seen(processes.is_empty(), processes)
        })
        .await;
    }

    /// Starts a demo that only holds a cluster, and returns it with a seed of the cluster.
    async fn hold(&self) -> (Child, String) {
        let mut command = quorate_with_sighup(&["demo", "--hold"]);
        command.env("TMPDIR", self.path()).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut demo = command.spawn().expect("the binary starts");
        let mut lines = BufReader::new(demo.stdout.take().expect("stdout is piped")).lines();
        let seed = timeout(PATIENCE, async {
            while let Some(line) = lines.next_line().await.expect("readable") {
                if let Some(seeds) = line.strip_prefix("export QUORATE_CLUSTER=") {
                    return seeds.split(',').next().expect("an address").to_owned();
                }
            }
            panic!("the demo printed no address");
        });
        let seed = seed.await.expect("the demo prints its addresses");
        tokio::spawn(async move { lines.into_inner().read_to_end(&mut Vec::new()).await });
        eventually("the demo's cluster answers", async || {
            let ran = run(&["put", "k", "v", "--cluster", &seed]).await;
            seen(ran.code == Some(0), ran.to_string())
        })
        .await;
        assert_eq!(self.processes().len(), 3, "three nodes were told of a file here");
        (demo, seed)
    }
}

fn signal(process: &Child, name: &str) {
    let id = process.id().expect("it has not ended").to_string();
    let sent = std::process::Command::new("kill").args([name, &id]).status().expect("kill can be run");
    assert!(sent.success());
}

/// What README.md and `docs/manual/try-it.md` show is what a newcomer pastes.
#[tokio::test]
async fn the_commands_of_the_readme_go_as_it_says() {
    let _turn = heavy_turn().await;
    let pages = [include_str!("../../README.md"), include_str!("../../docs/manual/try-it.md")];
    let scripts =
        pages.iter().flat_map(|page| page.split("```text\n").skip(1)).filter_map(|rest| rest.split("```").next());
    let scripts: Vec<&str> = scripts.collect();
    assert_eq!(scripts.len(), 6, "the pages show commands of the demo");
    let place = TempRoot::new().await;
    for script in scripts {
        let options: &[&str] = if script.contains("\nregion ") { &["--regions", "eu,us,ap"] } else { &[] };
        place.demo_of(options, script).await.exits(0);
    }
    place.assert_nothing_left();
}

#[tokio::test]
async fn the_first_example_shows_a_stale_read_a_double_sale_and_one_winner() {
    let script = include_str!("../../README.md").split("```text\n").nth(1).and_then(|rest| rest.split("```").next());
    let place = TempRoot::new().await;
    let ran = place.demo(script.expect("README has an example")).await.exits(0);
    let answers: Vec<&str> = ran.text().split("quorate> ").skip(1).filter_map(|part| part.lines().nth(1)).collect();
    assert_eq!(answers[3..5], ["10", "12"], "{ran}");
    assert_eq!(answers[7..10], ["stored", "stored", "set"], "{ran}");
    assert!(answers[10].contains("conflict") && !ran.text().contains(" 0us"), "{ran}");
}

/// The one with the partition, whose moments do not depend on how busy the machine is.
#[tokio::test]
async fn a_linearizable_read_is_fresh_where_a_read_at_one_is_stale() {
    let place = TempRoot::new().await;
    let script = "\
put stock 5 --level all
partition n1>n3
put stock 4 --via n1 --level linearizable
get stock --via n3 --level one
get stock --via n3 --level linearizable
heal
!cas stock --expect value:5 --set 3
cas stock --expect value:4 --set 3
cas offer --expect absent --set 1 --ttl 90m
ttl offer --level linearizable
incr stock -1 --explain
!outcome 0000000000000000000000000000feed.0.1 --key stock
outcome 0000000000000000000000000000feed.0.1.1700000000000 --key stock --settle
!incr stock -1 --op-id 0000000000000000000000000000feed.0.1.1700000000000
get stock --level linearizable
";
    let ran = place.demo(script).await.exits(0);
    let answer = |line: &str| {
        ran.text().split(&format!("quorate> {line}\n")).nth(1).and_then(|rest| rest.lines().next()).map(str::to_owned)
    };
    assert_eq!(answer("get stock --via n3 --level one").as_deref(), Some("5"), "{ran}");
    assert_eq!(answer("get stock --via n3 --level linearizable").as_deref(), Some("4"), "{ran}");
    assert!(
        ran.text().contains("\"stock\" has another value, token ") && ran.text().contains("never will be"),
        "{ran}"
    );
    assert!(ran.text().contains("expires in 1h "), "{ran}");
    assert_eq!(answer("get stock --level linearizable").as_deref(), Some("2"), "{ran}");
    place.assert_nothing_left();
}

#[tokio::test]
async fn the_script_of_a_killed_node_succeeds_and_leaves_nothing() {
    let place = TempRoot::new().await;
    let script = "put a 1\nget a\nkill n2\nput a 2 --level quorum\n!get a --level all\nget a --level one\nrestart \
        n2\nget a --level all\nstatus\nquit\n";
    let ran = place.demo(script).await.exits(0);
    for line in script.lines() {
        assert!(ran.text().contains(&format!("quorate> {line}\n")), "{line:?} is echoed: {ran}");
    }
    assert!(ran.text().contains("cannot reach n2"), "the failure names the dead node: {ran}");
    assert!(ran.text().contains("what helps: `restart n2`, or a lower level"), "{ran}");
    place.assert_nothing_left();
}

#[tokio::test]
async fn the_prompt_reads_and_writes_many_keys_at_once() {
    let place = TempRoot::new().await;
    let ran = place.demo("!mput a\n!mput '' 0 a 1\nmput b 2 c 3\nmget a c d\n").await.exits(0);
    assert!(ran.text().contains("a    1\nc    3\nd has no value"), "{ran}");
}

/// The news stand behind the command that has brought them about.
#[tokio::test]
async fn the_prompt_follows_keys_and_holds_locks() {
    let place = TempRoot::new().await;
    let script = "\
watch cart
put cart milk
status
put cart bread
status
status
unwatch
lock job
!lock job
put report old --fence 1.1.1.0.1
put report new --fence 1.9.1.0.1
!put report late --fence 1.1.1.0.1
unlock job
lock job
";
    let ran = place.demo(script).await.exits(0);
    for said in ["news: cart is milk", "news: cart is bread", "job is yours, fencing token", "held by \"this prompt\""]
    {
        assert!(ran.text().contains(said), "{said}: {ran}");
    }
    place.assert_nothing_left();
}

#[tokio::test]
async fn a_script_whose_command_fails_or_must_fail_and_does_not_ends_with_a_failure() {
    let place = TempRoot::new().await;
    for script in ["kill n2\nget a --level all\nput b 1\n", "put a 1\n!get a\n", "put a 1\nfrobnicate\n"] {
        let ran = place.demo(script).await;
        assert!(ran.code.is_some_and(|code| code != 0), "{ran}");
    }
    place.assert_nothing_left();
}

#[tokio::test]
async fn faults_of_the_prompt_take_effect() {
    let place = TempRoot::new().await;
    let script = "\
# a key that is not there is no failure
get nothing
put a 1 --level all
level one
partition n1|n2,n3
put a 2 --level quorum
!get a --level all
heal
get a --level all
slow n3 200ms
skew n2 +3s
latency n1-n2 20ms
get a --level quorum
heal
pause n3
put a 3 --level quorum
resume n3
get a --level all
put b 1 --concurrent --level all
put b 2 --concurrent --level all
siblings b --level all
del a
ring a
help
";
    let ran = place.demo(script).await.exits(0);
    assert!(ran.text().contains("\"b\" has 2 values"), "{ran}");
    place.assert_nothing_left();
}

#[tokio::test]
async fn a_partition_is_seen_from_both_of_its_sides() {
    let place = TempRoot::new().await;
    let script = "\
put a before --level all
partition n1|n2,n3
put a majority --level quorum --via n2
get a --level one --via n1
get a --level quorum --via n3
!get a --level quorum --via n1
put a minority --level one --via n1 --concurrent
heal
siblings a --level all
";
    let ran = place.demo(script).await.exits(0);
    let answer = |line: &str| {
        ran.text().split(&format!("quorate> {line}\n")).nth(1).and_then(|rest| rest.lines().next()).map(str::to_owned)
    };
    assert_eq!(answer("get a --level one --via n1").as_deref(), Some("before"), "{ran}");
    assert_eq!(answer("get a --level quorum --via n3").as_deref(), Some("majority"), "{ran}");
    assert_eq!(answer("siblings a --level all").as_deref(), Some("\"a\" has 2 values"), "{ran}");
    assert!(ran.text().contains("what helps: `heal`, or a lower level"), "{ran}");
    place.assert_nothing_left();
}

#[tokio::test]
async fn nodes_come_and_go_at_the_prompt_and_everything_knows_them() {
    let place = TempRoot::new().await;
    let script = "\
put a 1 --level all
!remove n1
!replace n9
!add n2
kill n3
!add
restart n3
add
get a --level all
partition n4|n1,n2,n3
!remove n1
heal
kill n2
replace n2 n7
!add n2
remove n1
!add n1
!kill n1
kill n4
restart n4
get a --level all
status
";
    // Fewer partitions move in less time.
    let ran = place.demo_of(&["--set", "cluster.partitions=16"], script).await.exits(0);
    for said in [
        "2 nodes would stay, and a bucket keeps 3 copies of each key: add a node first",
        "there is no n9; the nodes are n1, n2, n3",
        "n2 is a member already",
        "first `restart n3`, or `replace n3` if it is gone for good",
        "first `heal`",
        "n4 has joined and holds its share of the keys",
        "12 of 48 copies of partitions moved, 25%",
        "n7 has taken the place of n2, which was dead",
        "n2 was a member before",
        "n1 has given its keys to the others",
        "n1 was a member before",
        "there is no n1; the nodes are n3, n4, n7",
        "n4 is dead; seen by n3 and n7",
        "faults: none",
    ] {
        assert!(ran.text().contains(said), "{said:?}: {ran}");
    }
    place.assert_nothing_left();
}

#[tokio::test]
async fn the_prompt_says_what_is_true() {
    let place = TempRoot::new().await;
    let script = "\
resume n1
restart n2
kill n3
put a 1 --level quorum
restart n3
kill n3
restart n3
!slow n3 1000h
!latency n1-n2 2m
!skew n1 400days
skew n1 +1d
put b 1 --concurrent --level all --via n1
put b 2 --concurrent --level all --via n2
siblings b --level all
pause n2
pause n2
!get a --level all
";
    let ran = place.demo(script).await.exits(0);
    for said in [
        "n1 was not paused; connected with n2 and n3",
        "n2 was running and was stopped first; it is back after",
        "no hints were kept for it",
        "1000h",
        "write at most 1m",
        "a clock can be wrong by at most 365 days",
        "n2 is stopped, as it was before:",
        "what helps: `resume n2`, or a lower level",
    ] {
        assert!(ran.text().contains(said), "{said:?}: {ran}");
    }
    let delivered = ["the hint that was kept for it is delivered", "a hint for it is on its way"];
    assert!(delivered.iter().any(|said| ran.text().contains(said)), "{ran}");
    let days: BTreeSet<&str> =
        ran.text().split("    written ").skip(1).filter_map(|rest| rest.split('T').next()).collect();
    assert_eq!(days.len(), 1, "n1's clock is a day ahead, and n1 goes by the others': {ran}");
    place.assert_nothing_left();
}

#[tokio::test]
async fn a_cluster_that_cannot_be_is_a_mistake_on_the_command_line() {
    let place = TempRoot::new().await;
    place.demo_of(&["--nodes", "0"], "").await.exits(2).says("1 to 32 nodes, not 0");
    place.demo_of(&["--nodes", "2", "--replicas", "3"], "").await.exits(2).says("1 to 2 replicas of a key, not 3");
    place.demo_of(&["--latency", "n1-n4=80ms"], "").await.exits(2).says("there is no n4");
    place.demo_of(&["--latency", "n1-n2=80h"], "").await.exits(2).says("write at most 1m");
    place.assert_nothing_left();
    let one = place.demo_of(&["--nodes", "1"], "put a 1\n").await.exits(0);
    assert!(one.text().starts_with("# Console: http://127.0.0.1:"), "{one}");
    assert!(one.text().contains("\n# A cluster of 1 node; "), "{one}");
}

/// Each prefers the ports that the others prefer, and may lose them between choosing and listening.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn demos_that_start_at_the_same_moment_all_come_up() {
    let _turn = heavy_turn().await;
    let place = TempRoot::new().await;
    for _ in 0..3 {
        let demo = || place.demo("put a 1 --level all\nget a --level all\n");
        for ran in <[Ran; 4]>::from(tokio::join!(demo(), demo(), demo(), demo())) {
            ran.exits(0);
        }
    }
    place.assert_nothing_left();
}

#[tokio::test]
async fn a_node_that_was_started_again_by_hand_survives_the_demo_with_its_data() {
    let place = TempRoot::new().await;
    let (mut demo, _) = place.hold().await;
    let directory = place.path().join(place.entries().first().expect("the cluster's directory"));
    let data = directory.join("n2/data");
    let lock = || std::fs::read_to_string(data.join("lock")).unwrap_or_default().trim().to_owned();
    let first = lock();
    let killed = std::process::Command::new("kill").args(["-KILL", &first]).status().expect("kill can be run");
    assert!(killed.success());
    let config = directory.join("n2/quorate.toml");
    let config = config.to_str().expect("a path in UTF-8");
    let log = place.path().join("by-hand.log");
    let mut by_hand = None;
    eventually("n2 runs again", async || {
        // The address may be taken for a moment longer than the process lived.
        let server =
            by_hand.get_or_insert_with(|| Server::spawn(&["server", "--config", config, "--enable-faults"], &log));
        if !server.runs() {
            by_hand = None;
            return Err("it has ended".to_owned());
        }
        seen(server.log().contains("node is listening"), server.log())
    })
    .await;
    let process = lock();
    assert_ne!(process, first);

    signal(&demo, "-TERM");
    let mut said = String::new();
    let stderr = demo.stderr.as_mut().expect("stderr is piped");
    timeout(PATIENCE, stderr.read_to_string(&mut said)).await.expect("it ends").expect("readable");
    let told = format!(
        "n2 still runs as process {process}, which this demo did not start; its data stay in {}",
        data.display()
    );
    assert!(said.contains(&told), "{said}");
    let mut server = by_hand.expect("it runs");
    assert!(server.runs() && data.join("db/CURRENT").exists(), "{}", server.log());
    // Nor does the next demo take it away, while it runs or later.
    place.demo("").await.exits(0);
    drop(server);
    place.demo("").await.exits(0);
    assert!(data.join("db/CURRENT").exists());
}

#[tokio::test]
async fn what_a_killed_demo_left_behind_goes_with_the_next_one() {
    let place = TempRoot::new().await;
    let (mut demo, _) = place.hold().await;
    place.kill(&mut demo).await;
    assert_eq!(place.entries().len(), 1);
    place.demo("").await.exits(0);
    place.assert_nothing_left();
}

#[tokio::test]
async fn signals_end_a_held_cluster_and_leave_nothing() {
    for name in ["-TERM", "-INT", "-HUP"] {
        let place = TempRoot::new().await;
        let (mut demo, seed) = place.hold().await;
        signal(&demo, name);
        timeout(PATIENCE, demo.wait()).await.expect("it ends").expect("its status can be read");
        place.assert_nothing_left();
        run(&["get", "k", "--cluster", &seed]).await.exits(6);
    }
}

#[tokio::test]
async fn the_nodes_do_not_outlive_a_demo_that_was_killed() {
    let place = TempRoot::new().await;
    let (mut demo, _) = place.hold().await;
    place.kill(&mut demo).await;
}

#[tokio::test]
async fn a_demo_in_a_directory_keeps_its_data() {
    let place = TempRoot::new().await;
    let directory = place.path().join("kept");
    let directory = directory.to_str().expect("a path in UTF-8");
    let demo = async |script: &'static str| finish(quorate(&["demo", "--dir", directory]), script.as_bytes()).await;
    demo("put a kept --level all\n").await.exits(0);
    let ran = demo("get a --level all\nadd\nremove n1\n").await.exits(0);
    assert!(ran.text().contains("kept"), "{ran}");
    let (_, new) = ran.text().rsplit_once("export QUORATE_CLUSTER=").expect("other terminals need it");
    let ran = demo("get a --level all\nkill n4\nrestart n4\n").await.exits(0);
    assert!(ran.text().contains("kept") && ran.text().contains(new.trim()), "the new members are back: {ran}");
    assert_eq!(place.processes(), Vec::<String>::new());
    assert!(ran.took < Duration::from_secs(60));
}

/// Ctrl-C once ended the cluster and deleted its data, whatever was on the line.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn at_a_terminal_ctrl_c_clears_the_line_and_asks_before_it_ends_the_cluster() {
    let place = TempRoot::new().await;
    let home = tempfile::tempdir().expect("a temporary directory");
    let mut command = quorate(&["demo", "--timeout", "20s"]);
    command.env("TMPDIR", place.path()).env("XDG_STATE_HOME", home.path());
    let mut terminal = Terminal::of(&mut command);
    let mut demo = command.spawn().expect("the binary starts");
    drop(command);
    terminal.until("quorate> ").await;
    terminal.press("put cart milk\r").await;
    terminal.until("stored").await;
    terminal.until("quorate> ").await;
    terminal.press("del ca\x03").await;
    terminal.until("quorate> ").await;
    terminal.press("\x03").await;
    terminal.until("end the cluster and delete its data? [y/N] ").await;
    terminal.press("\r").await;
    terminal.until("quorate> ").await;
    terminal.press("get c\t\r").await; // Tab writes the rest of the key
    terminal.until("milk\r\n  quorum: ").await;
    terminal.until("quorate> ").await;
    terminal.press("SET a 1\r").await;
    terminal.until("put KEY VALUE").await;
    terminal.until("quorate> ").await;
    terminal.press("add n42\r").await;
    terminal.until("n42 has joined").await;
    terminal.until("quorate> ").await;
    terminal.press("pause n4\t\r").await; // Tab knows the new node
    terminal.until("n42 is stopped").await;
    terminal.until("quorate> ").await;
    terminal.press("\x03").await;
    terminal.until("[y/N] ").await;
    terminal.press("y\r").await;
    let ended = timeout(PATIENCE, demo.wait()).await.expect("it ends").expect("it can be waited for");
    assert_eq!(ended.code(), Some(0));
    place.assert_nothing_left();
    let history =
        std::fs::read_to_string(home.path().join("quorate/history")).expect("lines are kept for the next run");
    assert!(history.contains("put cart milk\n") && !history.contains("del ca"), "{history}");
}

#[tokio::test]
async fn regions_are_killed_restarted_and_grown_and_stay_in_a_kept_directory() {
    let place = TempRoot::new().await;
    let dir = place.path().join("kept").display().to_string();
    let script = "\
put k 1 --level each_quorum --explain
!region xx
!kill xx
!add xx
!level local_quorum@xx
!get k --level local_quorum@xx
kill us
!get k --level each_quorum
put k 2 --level local_quorum
restart us
add us
get k --level each_quorum --via n4
";
    let ran =
        place.demo_of(&["--regions", "eu=2,us=1", "--latency", "eu-us=6ms", "--dir", &dir], script).await.exits(0);
    assert_eq!(ran.text().matches("error: there is no region xx; the regions are eu, us").count(), 5, "{ran}");
    for part in [
        "n3 in us stored the write, from another region",
        "error: get \"k\" at each_quorum",
        "  local_quorum@eu: n1 and n2 have it",
        "plus 6ms from the client in eu to n4 in us",
    ] {
        assert!(ran.text().contains(part), "{part}: {ran}");
    }
    let again = place.demo_of(&["--dir", &dir, "--region", "us"], "region\n").await.exits(0);
    assert!(again.text().contains("the client is in us, with n3 and n4"), "{again}");
}
