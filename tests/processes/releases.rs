//! What earlier releases have stored opens whole. `tests/releases/README.md` describes the fixtures.

use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::cli::{Ran, run};
use crate::support::cluster::{TestCluster, room_for, spec};
use crate::support::server::Server;
use crate::support::turns::heavy_turn;
use crate::support::wait::{eventually, seen};

/// Where all nodes of fixtures listen, each on an address of its own.
const PORT: u16 = 24600;

/// The files of a release, unpacked.
struct Fixture {
    release: &'static str,
    home: TempDir,
    /// Further options of each node.
    options: Vec<String>,
}

impl Fixture {
    fn unpack(release: &'static str, archive: &str) -> Self {
        let fixture = Self { release, home: tempfile::tempdir().expect("a temporary directory"), options: Vec::new() };
        let tar = Command::new("tar").arg("xzf").arg(fixture.file(archive)).current_dir(fixture.home.path()).status();
        assert!(tar.expect("tar runs").success());
        fixture
    }

    /// Sets the clocks of the nodes to a time, in seconds since 1970.
    fn at(self, seconds: i64) -> Self {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_secs().cast_signed();
        let faults = json!({"links": {}, "skew_ms": (seconds - now) * 1_000});
        Self { options: vec!["--enable-faults".into(), format!("--initial-faults={faults}")], ..self }
    }

    fn file(&self, name: &str) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/releases").join(self.release).join(name)
    }

    fn path(&self, name: &str) -> String {
        self.home.path().join(name).to_str().expect("a path in UTF-8").to_owned()
    }

    /// Gives the whole path of each file that an argument names, such as `./backups`.
    fn arguments(&self, words: &[&str]) -> Vec<String> {
        words.iter().map(|&word| word.strip_prefix("./").map_or_else(|| word.into(), |name| self.path(name))).collect()
    }

    fn expected(&self) -> Vec<Value> {
        let text = fs::read_to_string(self.file("expected.jsonl")).expect("readable");
        let expected: Vec<Value> = text.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
        assert!(expected.len() > 20, "only {} things are expected", expected.len());
        expected
    }

    /// Makes a node take its unpacked directory for the one that it has left. A copy would wait for all its peers.
    fn forget_place(&self, node: &str) {
        let path = self.path(&format!("{node}/identity"));
        let old: Value = serde_json::from_str(&fs::read_to_string(&path).expect("readable")).expect("JSON");
        let fields = ["format", "cluster", "node", "nonce"].map(|name| (name, old[name].to_string()));
        let text = |crc32c: u32, [open, colon, comma, close]: [&str; 4]| {
            let all = fields.iter().cloned().chain([("place", "null".to_owned()), ("crc32c", crc32c.to_string())]);
            let all = Vec::from_iter(all.map(|(name, value)| format!("\"{name}\"{colon}{value}")));
            [open, &all.join(comma), close].concat()
        };
        let crc32c = crc32c::crc32c(text(0, ["{", ":", ",", "}"]).as_bytes());
        fs::write(path, text(crc32c, ["{\n  ", ": ", ",\n  ", "\n}\n"])).expect("writable");
    }

    fn spawn(&self, node: &str) -> Server {
        let (config, data_dir) = (self.path(&format!("{node}.toml")), self.path(node));
        let arguments = ["server", "--config", &config, "--set", &format!("node.data_dir={data_dir:?}")];
        let arguments = Vec::from_iter(arguments.into_iter().chain(self.options.iter().map(String::as_str)));
        Server::spawn(&arguments, Path::new(&self.path(&format!("{node}.log"))))
    }

    /// Starts the nodes from n1 on, one for each address, and waits until each has served at `level`.
    async fn start(&self, addresses: &[String], level: &str) -> Vec<Server> {
        let mut servers = Vec::from_iter((1..=addresses.len()).map(|node| self.spawn(&format!("n{node}"))));
        for address in addresses {
            eventually("the node serves", async || {
                servers.iter_mut().for_each(|server| assert!(server.runs(), "{}", server.log()));
                let ran = run(&["get", "absent", "--level", level, "--cluster", address]).await;
                seen(ran.code == Some(3), ran.to_string())
            })
            .await;
        }
        servers
    }
}

fn words(list: &Value) -> Vec<&str> {
    list.as_array().into_iter().flatten().map(|word| word.as_str().expect("text")).collect()
}

fn sorted(mut words: Vec<&str>) -> Value {
    words.sort_unstable();
    json!(words)
}

fn token(text: &Value) -> Vec<u64> {
    text.as_str().expect("a token").split('.').map(|number| number.parse().expect("a number")).collect()
}

/// Whether a command has answered as a line of `expected.jsonl` says.
fn is_as_expected(ran: &Ran, expected: &Value) -> bool {
    let fits = |(field, wanted): (&String, &Value)| match field.as_str() {
        "what" | "run" | "exit" | "waits" | "in_backup" => true,
        "prints" => ran.text().trim() == wanted,
        "lines" => sorted(ran.text().lines().collect()) == *wanted,
        "has_line" => ran.text().lines().any(|line| line == wanted),
        "result" => ran.json()["result"] == *wanted,
        "token" => token(&ran.json()["token"]) >= token(wanted),
        "values" => {
            let answer = ran.json();
            let siblings = answer["siblings"].as_array().into_iter().flatten();
            sorted(siblings.map(|sibling| sibling["value"].as_str().expect("text")).collect()) == *wanted
        }
        other => panic!("{other} is no field of expected.jsonl"),
    };
    ran.code.map(i64::from) == Some(expected["exit"].as_i64().unwrap_or(0))
        && expected.as_object().expect("an object").iter().all(fits)
}

async fn verify(fixture: &Fixture, seeds: &str, expected: &Value) {
    let arguments = fixture.arguments(&words(&expected["run"]));
    let arguments =
        Vec::from_iter(arguments.iter().map(String::as_str).chain(["--cluster", seeds, "--timeout", "20s"]));
    let look = async || {
        let ran = run(&arguments).await;
        if is_as_expected(&ran, expected) { Ok(()) } else { Err(format!("expected {expected}\n{ran}")) }
    };
    if expected["waits"] == true {
        eventually("the answer is as expected", look).await;
    } else {
        look().await.unwrap_or_else(|wrong| panic!("{wrong}"));
    }
}

/// Waits for the addresses of a fixture's nodes, which the test of another checkout may be using. They are free for
/// this test until it drops the first value.
async fn claim(network: &str) -> (impl Sized, [String; 3]) {
    let (turn, room) = (heavy_turn().await, room_for(3).await);
    let listen = async || TcpListener::bind(format!("{network}.9:{PORT}")).map_err(|error| error.to_string());
    let listener = eventually("no other test uses the addresses", listen).await;
    ((listener, room, turn), [1, 2, 3].map(|node| format!("{network}.{node}:{PORT}")))
}

/// Whether a line of `expected.jsonl` holds only for the seven days that the fixture's change feed is kept.
fn ages(expected: &Value) -> bool {
    words(&expected["run"]).contains(&"./followed.cursor")
}

/// Starts the nodes of a release on their data and asks them everything that does not [age](ages). Then kills them: the
/// next start, too, must find the data.
async fn opens_whole(release: &'static str, network: &str) -> Fixture {
    let (_claim, addresses) = claim(network).await;
    let fixture = Fixture::unpack(release, "cluster.tar.gz");
    let (seeds, mut expected) = (addresses.join(","), fixture.expected());
    expected.retain(|expected| !ages(expected));
    for expected in [&expected[..], &expected[..1]] {
        let servers = fixture.start(&addresses, "all").await;
        for expected in expected {
            verify(&fixture, &seeds, expected).await;
        }
        for server in servers {
            let log = server.kill().await;
            assert!(!log.contains("ERROR") && !log.contains("not served"), "{log}");
        }
    }
    fixture
}

#[tokio::test]
async fn directories_of_format_1_are_converted_and_hold_everything() {
    let fixture = opens_whole("24db7df", "127.81.1").await;
    let read = |name: &str| fs::read_to_string(fixture.path(name)).expect("readable");
    assert!(read("n1/identity").contains("\"format\": 16,") && read("n1/identity.1").contains("\"format\": 1,"));
    assert!(!read("n1.log").contains("converting"), "only the first start converts");
}

#[tokio::test]
async fn directories_of_format_12_hold_everything() {
    opens_whole("81f9de0", "127.81.12").await;
}

#[tokio::test]
async fn directories_of_format_13_hold_everything() {
    opens_whole("fe43e6c", "127.81.13").await;
}

#[tokio::test]
async fn directories_of_format_14_hold_everything() {
    opens_whole("4fd0f34", "127.81.14").await;
}

#[tokio::test]
async fn directories_of_format_15_hold_everything() {
    let fixture = opens_whole("b200b1e", "127.81.15").await;
    let identity = fs::read_to_string(fixture.path("n1/identity")).expect("readable");
    assert!(identity.contains("\"format\": 15,"), "the last release still opens it");
}

#[tokio::test]
async fn a_saved_cursor_goes_on_while_its_feed_is_kept_and_is_told_of_the_gap_afterwards() {
    const DAY: i64 = 86_400;
    for (release, network, written) in
        [("4fd0f34", "127.81.14", 1_798_972_428), ("b200b1e", "127.81.15", 1_799_187_060)]
    {
        let (_claim, addresses) = claim(network).await;
        let (fixture, seeds) = (Fixture::unpack(release, "cluster.tar.gz").at(written + 6 * DAY), addresses.join(","));
        let (saved, copy) = (fixture.path("followed.cursor"), fixture.path("copy.cursor"));
        fs::copy(&saved, &copy).expect("writable");
        let servers = fixture.start(&addresses, "all").await;
        verify(&fixture, &seeds, &fixture.expected().into_iter().find(ages).expect("a saved cursor")).await;
        for server in servers {
            server.kill().await;
        }

        let fixture = fixture.at(written + 8 * DAY);
        let _servers = fixture.start(&addresses, "all").await;
        eventually("the nodes have removed the old entries", async || {
            fs::copy(&copy, &saved).expect("writable");
            let ran = run(&["feed", "--bucket", "followed", "--once", "--cursor", &saved, "--cluster", &seeds]).await;
            seen(ran.code == Some(1) && ran.to_string().contains("the feed has a gap"), ran.to_string())
        })
        .await;
    }
}

#[tokio::test]
async fn a_backup_of_format_1_is_restored_whole() {
    is_restored_whole("81f9de0", &["./backups"]).await;
}

#[tokio::test]
async fn a_backup_of_format_2_is_restored_whole() {
    is_restored_whole("fe43e6c", &["./backups"]).await;
    is_restored_whole("4fd0f34", &["./backups"]).await;
    is_restored_whole("b200b1e", &["./backups"]).await;
}

#[tokio::test]
async fn an_encrypted_backup_of_format_3_is_restored_whole() {
    for release in ["4fd0f34", "b200b1e"] {
        is_restored_whole(release, &["./encrypted", "--identity", "./backup.key"]).await;
    }
}

async fn is_restored_whole(release: &'static str, source: &[&str]) {
    let _turn = heavy_turn().await;
    let fixture = Fixture::unpack(release, "backup.tar.gz");
    let cluster = TestCluster::start(spec(3)).await;
    let restore = fixture.arguments(&[&["backup", "restore"], source].concat());
    cluster.cli(&Vec::from_iter(restore.iter().map(String::as_str))).await.exits(0);
    let mut expected = fixture.expected();
    expected.retain(|expected| expected["in_backup"] == true);
    assert!(expected.len() > 10, "only {} things are in the backup", expected.len());
    for mut expected in expected {
        // A restored key begins a new chain.
        expected.as_object_mut().expect("an object").remove("token");
        verify(&fixture, &cluster.seeds(), &expected).await;
    }
}

#[tokio::test]
async fn a_directory_of_an_unknown_format_is_refused_untouched() {
    let fixture = Fixture::unpack("81f9de0", "cluster.tar.gz");
    let (directory, identity) = (fixture.path("n1"), fixture.path("n1/identity"));
    fs::write(&identity, r#"{"format": 99, "planets": []}"#).expect("writable");
    fs::remove_file(fixture.path("n1/lock")).expect("removed");
    // A later release may use this name, too.
    fs::create_dir(fixture.path("n1/db.next")).expect("writable");
    let list = || Command::new("find").args([&directory, "-printf", "%p %s %C@\\n"]).output().expect("find runs");
    let before = list();
    let (config, data_dir) = (fixture.path("n1.toml"), format!("node.data_dir={directory:?}"));
    let free = TcpListener::bind("127.81.99.1:0").and_then(|listener| listener.local_addr()).expect("a free port");
    let listen = format!("node.listen={free}");
    for more in [&[][..], &["--init"]] {
        let start = ["server", "--config", &config, "--set", &data_dir, "--set", &listen];
        run(&[&start, more].concat()).await.exits(1).says("was written in format 99 by another version");
    }
    assert!(before.status.success());
    assert_eq!(String::from_utf8_lossy(&list().stdout), String::from_utf8_lossy(&before.stdout));
}

/// Waits for a line of a node's log, and kills the node.
async fn kill_at(mut server: Server, line: &str) {
    eventually("the node logs the step", async || {
        assert!(server.runs(), "{}", server.log());
        seen(server.log().contains(line), server.log())
    })
    .await;
    server.kill().await;
}

/// Formats 12 to 14 have one step of their own, which replaces the file `identity`. The indexes and the even ring
/// follow while the node serves. The unit tests of the store kill it after each page of an index, and at each step of
/// format 1.
async fn is_migrated_through_kills_and_with_a_member_down(release: &'static str, network: &str) {
    let (_claim, addresses) = claim(network).await;
    let (fixture, seeds) = (Fixture::unpack(release, "cluster.tar.gz"), addresses.join(","));

    ["n1", "n2"].into_iter().for_each(|node| fixture.forget_place(node));

    // n1 was killed while it wrote the new identity. It is killed again after that step, and n2 after its indexes.
    fs::write(fixture.path("n1/identity.new"), "{\n  \"format\": 1").expect("writable");
    kill_at(fixture.spawn("n1"), "the data directory is migrated").await;
    kill_at(fixture.spawn("n2"), "the name index is complete").await;

    let two = fixture.start(&addresses[..2], "linearizable").await;
    run(&["cas", "migrated", "--expect", "absent", "--set", "yes", "--cluster", &seeds]).await.exits(0);
    assert!(run(&["node", "heal-after", "--cluster", &seeds]).await.exits(0).text().contains("down for 30m"));
    assert!(!fs::read_to_string(fixture.path("n3/identity")).expect("readable").contains("\"format\": 16,"));
    for server in two {
        server.kill().await;
    }

    let _servers = fixture.start(&addresses, "all").await;
    let client = quorate_client::Client::builder().seeds(&seeds).operator().connect().await.expect("all are up");
    eventually("the members agree on the even ring", async || {
        let layout = client.layout_of(quorate_client::NodeId(1)).await.map_err(|error| error.to_string())?;
        seen(layout.is_some_and(|layout| layout.evened().is_none()), "it is not even".to_owned())
    })
    .await;
    run(&["del", "migrated", "--cluster", &seeds]).await.exits(0);
    for expected in fixture.expected().iter().filter(|expected| expected["in_backup"] == true) {
        verify(&fixture, &seeds, expected).await;
    }
}

#[tokio::test]
async fn a_migration_of_formats_12_to_14_survives_kills_and_a_member_that_is_down() {
    for (release, network) in [("81f9de0", "127.81.12"), ("fe43e6c", "127.81.13"), ("4fd0f34", "127.81.14")] {
        is_migrated_through_kills_and_with_a_member_down(release, network).await;
    }
}

#[tokio::test]
async fn an_old_directory_of_another_node_is_not_migrated() {
    let fixture = Fixture::unpack("4fd0f34", "cluster.tar.gz");
    let identity = || fs::read_to_string(fixture.path("n2/identity")).expect("readable");
    let (before, data_dir) = (identity(), format!("node.data_dir={:?}", fixture.path("n2")));
    let free = TcpListener::bind("127.81.98.1:0").and_then(|listener| listener.local_addr()).expect("a free port");
    let start =
        ["server", "--config", &fixture.path("n1.toml"), "--set", &data_dir, "--set", &format!("node.listen={free}")];
    run(&start).await.exits(1).says("n2");
    assert_eq!(identity(), before);
}
