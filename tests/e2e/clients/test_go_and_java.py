"""The two programs of docs/reference/go-and-java-shop.md stay exact through unknown outcomes and broken connections.

Debian has no Jedis, so the Java program runs with the stand-in in `jedis/`. Debian 12 has go-redis 5, so the Go program
is adapted to that version, unless GOPATH has version 9.
"""

import contextlib
import os
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from conftest import Cluster, demo, own_network
from pages import blocks, read
from resp import PATIENCE, encode
from wire import listening

SOURCES = {kind: text for _, kind, text in blocks(read("go-and-java-shop.md"))}
GOPATH = os.environ.get("GOPATH", "") + ":/usr/share/gocode"
FOR_GO_REDIS_5 = {
    '"github.com/redis/go-redis/v9"': '"gopkg.in/redis.v5"',
    "(ctx, ": "(",
    "MaxRetries:  -1": "MaxRetries: 0",
    "TxPipelined": "Pipelined",
    "redis.Pipeliner": "*redis.Pipeline",
}


def build_go(folder: Path) -> list[str | Path]:
    source = SOURCES["go"]
    if not any(Path(it, "src/github.com/redis/go-redis/v9").exists() for it in GOPATH.split(":")):
        for new, old in FOR_GO_REDIS_5.items():
            assert new in source
            source = source.replace(new, old)
    (folder / "shop.go").write_text(source)
    offline = {"GO111MODULE": "off", "GOPATH": GOPATH.lstrip(":"), "GOCACHE": str(folder / "cache"), "CGO_ENABLED": "0"}
    subprocess.run(["go", "build", "shop.go"], cwd=folder, env=os.environ | offline, check=True)
    return [folder / "shop"]


def build_java(folder: Path) -> list[str | Path]:
    (folder / "Shop.java").write_text(SOURCES["java"])
    subprocess.run(["javac", "-d", folder, folder / "Shop.java", *Path(__file__).parent.glob("jedis/*")], check=True)
    return ["java", "-cp", folder, "Shop"]


class Faults:
    """Serves a program for `listening`, and passes its commands on to n1.

    `planned` has the faults that are still to come for each command:

    - `unknown`: n1 is cut off during the command. The fault is repeated until n1 answers `UNKNOWN`;
    - `answer lost`: the connection breaks after n1 has applied the command;
    - `request lost`: the connection breaks, and n1 never sees the command.
    """

    def __init__(self, cluster: Cluster, planned: dict[str, list[str]]) -> None:
        self.cluster, self.planned = cluster, planned
        self.levels: set[str] = set()
        # After a success n1 has a prepared ballot, and proposes the next write at once. Otherwise it says UNAVAILABLE.
        self.succeeded: set[str] = set()

    def __call__(self, program: socket.socket) -> None:
        with contextlib.closing(self.cluster.connect()) as node, program.makefile("rb") as requests:
            while head := requests.readline():
                words = [requests.read(int(requests.readline()[1:]) + 2)[:-2] for _ in range(int(head[1:]))]
                command = words[0].decode().upper()
                if command in ("INCR", "WATCH"):
                    self.levels.add(node("QUORATE", "LEVEL"))
                faults = self.planned.get(command) or [None]
                if faults[0] == "request lost":
                    del faults[0]
                    return
                is_cut = faults[0] == "unknown" and command in self.succeeded
                with self.cluster.fault("partition n1|n2,n3") if is_cut else contextlib.nullcontext():
                    node.send(encode(*words))
                    raw, answer = node.read()
                (self.succeeded.add if isinstance(answer, int | list) else self.succeeded.discard)(command)
                if faults[0] == "answer lost" and command in self.succeeded:
                    del faults[0]
                    return
                if faults[0] == "unknown" and raw.startswith(b"-UNKNOWN"):
                    del faults[0]
                program.sendall(raw)


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    """Its nodes do not notice a partition, and prepare ballots, so they begin writes that they cannot finish."""
    with demo("--set", "peer.heartbeat_timeout=60s", "--set", 'redis.buckets=["strict"]') as running:
        running.create_bucket("strict", "--write-mode", "lin_only", "--level", "linearizable")
        yield running


@pytest.mark.parametrize("build", [build_go, build_java])
def test_the_shop_is_exact_after_unknown_outcomes_and_broken_connections(cluster: Cluster, tmp_path: Path, build):
    redis, address = cluster.connect("redis_linearizable"), (f"{own_network()}1", 6379)
    assert redis("MSET", "stock", 100, "visits", 0) == "OK"
    faults = Faults(cluster, {"INCR": ["answer lost", "unknown"], "EXEC": ["answer lost", "request lost", "unknown"]})
    orders = [f"{build.__name__}-{number}" for number in [*range(20), 0]]
    command = [*build(tmp_path), "{}:{}".format(*address), *orders]
    with listening(address, faults):
        ran = subprocess.run(command, capture_output=True, text=True, timeout=3 * PATIENCE)
    assert ran.stdout == "80 left\n", ran.stderr
    assert faults.planned == {"INCR": [], "EXEC": []}
    assert faults.levels == {"linearizable"}
    assert redis("MGET", "stock", "visits", *(f"order:{it}" for it in orders)) == ["80", "21", *["sold"] * 21]
    # Only the lost answer of an INCR leaves the program in doubt.
    assert ran.stderr.count("may not be counted") == 1, ran.stderr
