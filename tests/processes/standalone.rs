//! `quorate server` without a configuration file, and what a newcomer adds to it: nodes, TLS and backups.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::process::Command;

use crate::support::cli::{Ran, finish, quorate};
use crate::support::cluster::room_for;
use crate::support::server::Server;
use crate::support::wait::{eventually, seen};

/// A home directory, and an address on loopback whose ports are all free.
struct Machine {
    home: TempDir,
    host: String,
}

impl Machine {
    fn new() -> Self {
        let [a, b, c] = [(); 3].map(|()| rand::random_range(1..255));
        Self { home: TempDir::new().expect("a directory"), host: format!("127.{a}.{b}.{c}") }
    }

    fn command(&self, line: &str) -> Command {
        let mut command = quorate(&Vec::from_iter(line.replace("HOST", &self.host).split_whitespace()));
        command.current_dir(&self.home).env("HOME", self.home.path()).env_remove("XDG_DATA_HOME");
        command.env("QUORATE_CLUSTER", format!("{0}:7400,{0}:7401", self.host));
        command
    }

    fn start(&self, node: u16, options: &str) -> Server {
        let line = format!("server --node n{node} --set node.listen=HOST:{} {options}", 7399 + node);
        Server::spawn_command(self.command(&line), &self.home.path().join(format!("n{node}.log")))
    }

    async fn run(&self, line: &str) -> Ran {
        finish(self.command(&format!("--timeout 20s {line}")), b"").await
    }

    /// Repeats a command until it succeeds.
    async fn until(&self, line: &str) -> Ran {
        eventually(line, async || {
            let ran = self.run(line).await;
            if ran.code == Some(0) { Ok(ran) } else { Err(ran.to_string()) }
        })
        .await
    }

    /// Sends requests after which the node hangs up, and returns its answers.
    async fn exchange(&self, port: u16, requests: &str) -> String {
        let mut stream = TcpStream::connect((&*self.host, port)).await.expect("the node listens");
        let mut answers = String::new();
        stream.write_all(requests.as_bytes()).await.expect("the node reads");
        stream.read_to_string(&mut answers).await.expect("the node answers");
        answers
    }
}

#[tokio::test]
async fn a_node_without_a_file_keeps_its_data_and_serves_redis_and_http() {
    let (machine, _room) = (Machine::new(), room_for(1).await);
    let server = machine.start(1, "");
    machine.until("put greeting hello").await;
    machine.run("server --set node.listen=HOST:7400").await.exits(1).says("n1 seems to run already");
    machine.run("server --set node.listen=HOST:7409").await.exits(1).says("--set redis.address=");
    let log = server.kill().await;
    assert!(log.contains(machine.home.path().join(".local/share/quorate/n1").to_str().expect("UTF-8")), "{log}");

    let _server = machine.start(1, "");
    assert_eq!(machine.until("get greeting").await.text(), "hello");
    let script = "EVAL \"return redis.call('GET', KEYS[1])\" 1 greeting\r\nQUIT\r\n";
    assert_eq!(machine.exchange(6379, script).await, "$5\r\nhello\r\n+OK\r\n");
    let get = "GET /v1/kv/default/greeting HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
    assert!(machine.exchange(8400, get).await.ends_with("\r\n\r\nhello"));
}

#[tokio::test]
async fn it_grows_into_a_cluster_and_is_rebuilt_when_its_directory_is_lost() {
    let (machine, _room) = (Machine::new(), room_for(3).await);
    let first = machine.start(1, "--set cluster.partitions=16");
    machine.until("put greeting hello").await;
    let _others = [machine.start(2, ""), machine.start(3, "")];
    machine.until("node ok-to-stop n1").await;
    first.kill().await;
    assert_eq!(machine.until("get greeting").await.text(), "hello");

    fs::remove_dir_all(machine.home.path().join(".local/share/quorate/n1")).expect("removed");
    let _rebuilt = machine.start(1, "");
    assert_eq!(machine.until("get greeting --level all").await.text(), "hello");
}

#[tokio::test]
async fn a_backup_brings_a_deleted_key_back() {
    let (machine, _room) = (Machine::new(), room_for(1).await);
    let _server = machine.start(1, "--set cluster.partitions=16");
    machine.until("put greeting hello").await;
    for line in ["backup create b", "del greeting", "backup verify b", "backup restore b --bucket default"] {
        machine.run(line).await.exits(0);
    }
    assert_eq!(machine.run("get greeting").await.text(), "hello");
}

#[tokio::test]
async fn other_accounts_can_read_neither_data_nor_backups_even_if_they_could_before() {
    let (machine, _room) = (Machine::new(), room_for(1).await);
    let entries = || {
        let directories = [".local/share/quorate/n1", "b"].map(|it| fs::read_dir(machine.home.path().join(it)));
        directories.into_iter().flat_map(|it| it.expect("it exists")).map(|entry| entry.expect("it is listed").path())
    };
    for _ in 0..2 {
        let server = machine.start(1, "--set cluster.partitions=16");
        machine.until("put greeting hello").await;
        machine.run("backup create b").await.exits(0);
        server.kill().await;
        for path in entries() {
            let mode = fs::metadata(&path).expect("it exists").permissions().mode();
            assert_eq!(mode & 0o077, 0, "{}", path.display());
            fs::set_permissions(path, fs::Permissions::from_mode(mode | 0o055)).expect("it is ours");
        }
    }
}

#[tokio::test]
async fn a_certificate_must_name_each_listener_and_a_user_needs_the_right() {
    let (machine, _room) = (Machine::new(), room_for(1).await);
    let options = "--set tls.directory=tls --set http.address=127.0.0.1:0";
    let shown = machine.run(&format!("config show --set node.listen=HOST:7400 {options}")).await.exits(0);
    fs::write(machine.home.path().join("n1.toml"), shown.text()).expect("written");
    let check = async || machine.run("config check --config n1.toml").await.exits(0);
    check().await.says("cannot use tls/authority.pem");
    machine.run("cert n1=HOST").await.exits(0);
    assert!(!check().await.says("does not name 127.0.0.1, so HTTP clients").text().contains("ok for"));

    let server = machine.start(1, options);
    eventually("it warns", async || seen(server.log().contains("does not name 127.0.0.1"), server.log())).await;
    machine.until("--certificate tls/admin.pem user add kim --allow read:default").await;
    machine.run("cert n1=HOST,127.0.0.1 kim").await.exits(0);
    assert!(check().await.text().contains("ok for node n1"));
    machine.run("--certificate tls/kim.pem get greeting").await.exits(3);
    machine.run("--certificate tls/kim.pem put greeting hello").await.exits(10);
}
