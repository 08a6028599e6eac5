#!/usr/bin/env -S python3 -B
"""Has a released binary write a fixture: make.py BINARY RELEASE. See README.md."""

import json
import shutil
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[2] / "lab/benchmarks"))
from launcher import Launcher, seconds_until

# Each release has a loopback network of its own, which no other test uses.
NETWORKS = {
    "24db7df": "127.81.1",
    "81f9de0": "127.81.12",
    "fe43e6c": "127.81.13",
    "4fd0f34": "127.81.14",
    "b200b1e": "127.81.15",
}
NODES, PORT = (1, 2, 3), 24600
PATIENCE_SECONDS = 60
BUCKETS = """
[[bucket]]
name = "locks"
write_mode = "lin_only"

[[bucket]]
name = "single"
replicas = 1

[[bucket]]
name = "bulk"
"""


class Cluster(Launcher):
    """Three nodes in a directory, and what a later release must find in their data."""

    def __init__(self, binary: Path, network: str, home: Path) -> None:
        super().__init__(home, "fixture", f"{network}.")
        self.binary = binary
        self.expected: list[dict[str, Any]] = []
        # Whether what is written now will be in the backup.
        self.is_backed_up = False
        for node in NODES:
            self.write_configuration(node, NODES, BUCKETS, of_cluster='secret = "no secret: only test data"\n')

    def address(self, node: int, port: int = PORT) -> str:
        return super().address(node, port)

    def metrics_address(self, node: int) -> None:
        """A fixture has no metrics listener."""

    def command(self, *arguments: str) -> list[str]:
        seeds = ",".join(map(self.address, self.processes))
        return [str(self.binary), *arguments, "--cluster", seeds, "--timeout", "20s"]

    def run(self, *arguments: str) -> str:
        command = self.command(*arguments)
        return subprocess.run(command, cwd=self.home, text=True, stdout=subprocess.PIPE, check=True).stdout

    def json(self, *arguments: str) -> dict[str, Any]:
        fields: dict[str, Any] = json.loads(self.run(*arguments, "--output", "json"))
        return fields

    def start(self, node: int, *arguments: str) -> None:
        self.launch(node, [self.binary], arguments)

    def until(self, is_so: Callable[[], bool]) -> None:
        if seconds_until(is_so, PATIENCE_SECONDS, 0.01) is None:
            sys.exit("waited in vain:\n" + "\n".join(self.log(node)[-2000:] for node in self.processes))

    def wait(self, level: str) -> None:
        look = self.command("get", "absent", "--level", level)
        self.until(lambda: subprocess.run(look, capture_output=True, check=False).returncode == 3)

    def expect(self, what: str, run: list[str], **result: object) -> None:
        self.expected.append({"what": what, "run": run, **result})

    def holds(self, what: str, run: list[str], **result: object) -> None:
        """The same of a command that only reads, so it also holds for the restored backup."""
        self.expect(what, run, **result, **({"in_backup": True} if self.is_backed_up else {}))

    def has(self, what: str, key: str, values: list[str], *options: str, **result: object) -> None:
        level = "linearizable" if "token" in result else "all"
        run = ["get", key, *options, "--level", level, "--output", "json"]
        self.holds(what, run, exit=0 if values else 3, values=sorted(values), **result)


def write_eventual(cluster: Cluster) -> None:
    lines = [f"user:{number:03}\tvalue {number}" for number in range(200)]
    (cluster.home / "bulk.tsv").write_text("\n".join(lines) + "\n")
    cluster.run("load", "bulk.tsv", "--bucket", "bulk", "--format", "tsv", "--level", "all")
    cluster.holds("many keys", ["dump", "--bucket", "bulk", "--format", "tsv", "--level", "all"], lines=lines)
    for key in ("plain", "deleted", "missed", "missed delete"):
        cluster.run("put", key, "first", "--level", "all")
    cluster.has("a value", "plain", ["first"])
    cluster.run("del", "deleted", "--level", "all")
    cluster.has("a tombstone", "deleted", [])
    seen = cluster.json("put", "cart", "empty", "--level", "all")["context"]
    for item in ("milk", "tea"):
        cluster.run("put", "cart", item, "--context", seen, "--level", "all")
    cluster.has("siblings", "cart", ["milk", "tea"])
    both = cluster.json("get", "cart", "--level", "all")["context"]
    cluster.expect("an old context", ["put", "cart", "both", "--context", both, "--level", "all"])
    cluster.expect("replaces the siblings", ["get", "cart", "--level", "all", "--output", "json"], values=["both"])


def write_linearizable(cluster: Cluster, bucket: str) -> None:
    where = ["--bucket", bucket]
    token = cluster.json("cas", "lock", "--expect", "absent", "--set", "kim", *where)["token"]
    cluster.has("a lock", "lock", ["kim"], *where, token=token)
    cluster.expect("it is held", ["cas", "lock", "--expect", "absent", "--set", "lee", *where], exit=4)
    take = ["cas", "lock", "--expect", f"token:{token}", "--set", "lee", *where, "--output", "json"]
    cluster.expect("its token counts", take, token=token)
    counted = [cluster.json("incr", "hits", *where) for _ in range(5)][-1]
    cluster.has("a counter", "hits", ["5"], *where, token=counted["token"])
    cluster.expect("the counter goes on", ["incr", "hits", *where], prints="6")
    cluster.run("put", "gone", "first", "--level", "linearizable", *where)
    token = cluster.json("del", "gone", "--level", "linearizable", *where)["token"]
    cluster.has("deleted by agreement", "gone", [], *where)
    again = ["cas", "gone", "--expect", "absent", "--set", "back", *where, "--output", "json"]
    cluster.expect("its token does not go back", again, token=token)


def write_format_12(cluster: Cluster) -> None:
    """What the first release did not have."""
    cluster.run("put", "lasts", "long", "--ttl", "99years", "--level", "all")
    cluster.has("a value that expires late", "lasts", ["long"])
    for write, read, result in (
        (["HSET", "hash", "a", "1"], ["HGETALL", "hash"], [["a", "1"]]),
        (["SADD", "set", "a", "b"], ["SMEMBERS", "set"], ["a", "b"]),
        (["ZADD", "sorted", "2", "a", "1", "b"], ["ZRANGE", "sorted", "0", "9"], ["b", "a"]),
        (["RPUSH", "list", "b", "a"], ["LRANGE", "list", "0", "9"], ["b", "a"]),
    ):
        cluster.run("call", *write, "--level", "all")
        cluster.holds(f"a {write[1]}", ["call", *read, "--level", "all", "--output", "json"], result=result)
    cluster.run("bucket", "create", "visits", "--counts", "merge", "--config", "n1.toml")
    cluster.run("call", "INCRBY", "today", "21", "--bucket", "visits", "--level", "all")
    cluster.has("a counter that merges, in a bucket of the layout", "today", ["21"], "--bucket", "visits")
    cluster.run("txn", "put a 70", "put b 30")
    cluster.has("a transaction", "b", ["30"])
    cluster.run("log", "push", "events", "first")
    cluster.expect("a log goes on", ["log", "push", "events", "second"], prints="1")
    cluster.run("put", "guarded", "kept", "--fence", "1.5.1.1.5")
    cluster.expect("a lower fencing token", ["put", "guarded", "lost", "--fence", "1.5.1.1.4"], exit=1)


def write_pages(cluster: Cluster) -> None:
    """Collections in pages. The list has more than 1 MiB, which gives the backup format 2."""

    def answers(what: str, result: object, *words: str) -> None:
        cluster.holds(what, ["call", *words, "--level", "all", "--output", "json"], result=result)

    names = [f"{number:04}".ljust(120, ".") for number in range(600)]
    numbered = [(str(number), name) for number, name in enumerate(names)]
    pairs = [word for pair in numbered for word in pair]
    for key, write, count, words, level in (
        ("paged hash", "HSET", "HLEN", pairs, "all"),
        ("paged set", "SADD", "SCARD", names, "all"),
        ("paged sorted set", "ZADD", "ZCARD", pairs, "linearizable"),
    ):
        cluster.run("call", write, key, *words, "--level", level)
        answers(f"a {key}", len(names), count, key)
    for number, name in numbered[::299]:
        answers("a field in a page", name, "HGET", "paged hash", number)
        answers("a member in a page", 1, "SISMEMBER", "paged set", name)
        answers("a rank in a page", int(number), "ZRANK", "paged sorted set", name)
    for part in range(12):
        cluster.run("call", "RPUSH", "paged list", "." * 100_000, f"part {part}", "--level", "all")
    answers("a list above 1 MiB", 24, "LLEN", "paged list")
    answers("its last entry", "part 11", "LINDEX", "paged list", "23")
    cluster.expect("the list goes on", ["call", "RPUSH", "paged list", "more"], prints="25")
    cluster.expect("a put replaces pages", ["put", "paged set", "plain"])
    cluster.expect("and leaves no sibling", ["get", "paged set", "--output", "json"], values=["plain"])


def write_format_13(cluster: Cluster) -> None:
    """What the second release did not have."""
    write_pages(cluster)
    cluster.run("call", "XADD", "stream", "7-1", "a", "1")
    cluster.holds("a stream", ["call", "XLEN", "stream", "--level", "all"], prints="1")
    cluster.run("txn", *(f"put many:{number} {number}" for number in range(129)))
    cluster.has("a transaction of more than 128 keys", "many:128", ["128"])
    where = ["--bucket", "cleared"]
    cluster.run("bucket", "create", "cleared", "--config", "n1.toml")
    cluster.run("put", "before", "gone", *where, "--level", "all")
    cluster.run("bucket", "clear", "cleared", "--yes", "--config", "n1.toml")
    cluster.run("put", "after", "kept", *where, "--level", "all")
    cluster.has("a key from before a clear", "before", [], *where)
    cluster.has("a key from after it", "after", ["kept"], *where)


def write_format_14(cluster: Cluster) -> None:
    """What the third release did not have. The other functions, too, now write dots of series."""
    where = ["--bucket", "followed"]
    cluster.run("bucket", "create", "followed", "--feed", "7d", "--level", "within:2s", "--config", "n1.toml")
    cluster.run("put", "seen", "1", *where, "--level", "all")
    cluster.run("feed", *where, "--cursor", "followed.cursor", "--once")
    cluster.run("put", "unseen", "2", *where, "--level", "all")
    cluster.holds("a bucket whose level is within:2s", ["get", "unseen", *where], prints="2")
    feed = ["feed", *where, "--once", "--cursor"]
    cluster.expect("a saved cursor goes on", [*feed, "./followed.cursor"], has_line="unseen\t2")
    cluster.expect("a new consumer lists all keys", [*feed, "./new.cursor"], has_line="seen\t1")
    for level in ("quorum", "all"):
        cluster.run("put", "announced", level, "--level", level)
    cluster.has("a blind put that has replaced another", "announced", ["all"])
    cluster.expect("a blind put replaces a dot of a series", ["put", "announced", "later", "--level", "quorum"])
    cluster.expect("and is alone", ["get", "announced", "--level", "all", "--output", "json"], values=["later"])
    cluster.run("call", "SADD", "counted", "a", "--level", "quorum")
    add = ["call", "SADD", "counted", "a", "b", "--level", "quorum"]
    cluster.expect("a member that was counted as new is not new again", add, prints="1")


def write_format_15(cluster: Cluster) -> None:
    """What the fourth release did not have. The other functions, too, now write the index of names."""
    cluster.run("node", "heal-after", "45m", "--config", "n1.toml")
    healing = cluster.run("node", "heal-after", "--config", "n1.toml").strip()
    cluster.expect("the time after which it heals", ["node", "heal-after", "--config", "./n1.toml"], prints=healing)
    cluster.run("txn", "put ticket:1 sold 99years", "incr ticket:count", "append ticket:log sold")
    cluster.has("a transaction with an expiry", "ticket:1", ["sold"])
    names = ["ticket:1", "ticket:count", "ticket:log"]
    cluster.holds("a short prefix", ["keys", "--prefix", "tick", "--level", "all"], lines=names)
    for value in ("one", "two"):
        cluster.run("put", "concurrent", value, "--concurrent", "--level", "all")
    cluster.has("siblings without the mark of a plain put", "concurrent", ["one", "two"])


def back_up(cluster: Cluster, targets: list[list[str]]) -> None:
    for value in ("before", "after"):
        cluster.run("put", "changes", value, "--level", "all")
        for target in targets:
            cluster.run("backup", "create", *target)
    cluster.has("changed between two backups", "changes", ["after"])


def write_without_n3(cluster: Cluster) -> None:
    cluster.stop(3)
    cluster.run("put", "missed", "second", "--level", "quorum")
    cluster.has("a write that n3 missed", "missed", ["second"])
    cluster.run("del", "missed delete", "--level", "quorum")
    cluster.has("a delete that n3 missed", "missed delete", [])
    # Some of these have n3 for their only home.
    for key in (f"hinted:{number}" for number in range(6)):
        cluster.run("put", key, "only here", "--bucket", "single", "--level", "any")
        cluster.has("perhaps only in a hint", key, ["only here"], "--bucket", "single", waits=True)


def leave_undecided(cluster: Cluster) -> None:
    """Kills n1 and n2 when both have accepted a state, before the proposer hears of it."""
    token = cluster.json("put", "undecided", "decided", "--level", "linearizable")["token"]
    cluster.stop(1)
    cluster.stop(2)
    for node, other in ((1, 2), (2, 1)):
        faults = json.dumps({"links": {other: {"cut": False, "delay_micros": 400_000}}, "skew_ms": 0})
        cluster.start(node, "--enable-faults", "--initial-faults", faults, "--set", "peer.heartbeat_timeout=1m")
    cluster.wait("quorum")
    value = "accepted by a majority"
    client = subprocess.Popen(cluster.command("put", "undecided", value, "--level", "linearizable"))

    def has_accepted(node: int) -> bool:
        return any(value.encode() in log.read_bytes() for log in (cluster.home / f"n{node}/db").glob("*.log"))

    cluster.until(lambda: has_accepted(1) and has_accepted(2))
    cluster.kill_all()
    client.kill()
    client.wait()
    cluster.has("the nodes finish an undecided round by themselves", "undecided", [value], waits=True)
    cluster.has("and it is chosen", "undecided", [value], token=token)


def pack(archive: Path, home: Path, names: list[str]) -> None:
    def plain(entry: tarfile.TarInfo) -> tarfile.TarInfo | None:
        entry.uid, entry.gid, entry.uname, entry.gname, entry.mtime = 0, 0, "", "", 0
        return None if Path(entry.name).name.startswith(("LOG", "audit")) else entry

    with tarfile.open(archive, "w:gz") as tar:
        for name in names:
            tar.add(home / name, name, filter=plain)


def main(binary: Path, release: str, home: Path) -> None:
    cluster = Cluster(binary, NETWORKS[release], home)
    has_backups = cluster.is_backed_up = release != "24db7df"
    has_format_14 = release not in ("24db7df", "81f9de0", "fe43e6c")
    backups = [["backups"]]
    with cluster:
        for node in NODES:
            cluster.start(node, "--init")
        cluster.wait("all")
        write_eventual(cluster)
        write_linearizable(cluster, "default")
        write_linearizable(cluster, "locks")
        if release not in ("24db7df", "81f9de0"):
            write_format_13(cluster)
        if has_format_14:
            write_format_14(cluster)
            subprocess.run([binary, "backup", "keygen", "backup.key"], cwd=home, check=True)
            backups.append(["encrypted", "--identity", "backup.key"])
        if release == "b200b1e":
            write_format_15(cluster)
        if has_backups:
            write_format_12(cluster)
            back_up(cluster, backups)
        cluster.is_backed_up = False
        write_without_n3(cluster)
        leave_undecided(cluster)
    fixture = Path(__file__).with_name(release)
    shutil.rmtree(fixture, ignore_errors=True)
    fixture.mkdir()
    nodes = [f"n{node}{end}" for node in NODES for end in ("", ".toml")]
    pack(fixture / "cluster.tar.gz", home, [*nodes, "followed.cursor"] if has_format_14 else nodes)
    if has_backups:
        pack(fixture / "backup.tar.gz", home, ["backups", "encrypted", "backup.key"] if has_format_14 else ["backups"])
    (fixture / "expected.jsonl").write_text("".join(json.dumps(line) + "\n" for line in cluster.expected))


if __name__ == "__main__":
    if len(sys.argv) != 3 or sys.argv[2] not in NETWORKS:
        sys.exit(f"usage: make.py BINARY {'|'.join(NETWORKS)}")
    with tempfile.TemporaryDirectory() as directory:
        main(Path(sys.argv[1]).resolve(), sys.argv[2], Path(directory))
