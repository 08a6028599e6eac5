"""The stores that `peers` compares: how each one starts, gets its keys, and takes a load."""

import abc
import contextlib
import csv
import json
import os
import random
import re
import subprocess
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from statistics import quantiles
from typing import NamedTuple

from launcher import HTTP, seconds_until

REDIS_PEERS = {
    "valkey": (["valkey-server"], ["appendonly yes", "appendfsync always", 'save ""', "protected-mode no"]),
    "kvrocks": (["kvrocks", "-c"], ["rocksdb.write_options.sync yes"]),
}
# The length of a round, for the clients that cannot count requests.
SECONDS = 3
WRK_SCRIPT = """
local value = {is_write} and "{value}" or nil
request = function()
  return wrk.format(value and "PUT", string.format("/v1/kv/default/k:%012d", math.random({keys}) - 1), nil, value)
end
done = function(all, latency)
  local failed = all.errors.status + all.errors.timeout + all.errors.read
  print(all.requests, all.duration, latency:percentile(99), failed)
end
"""


@dataclass
class Load:
    name: str
    # The command of redis-benchmark. VALUE stands for a value.
    command: str
    clients: int
    # The commands of a round.
    requests: int
    piped: int = 1
    # The number of different `__rand_int__`, if that is not the number of keys.
    numbers: int | None = None


class Servers(NamedTuple):
    home: Path
    pids: list[int]
    # For each interface, the `host:port` of the servers that clients ask.
    addresses: dict[str, list[str]]


class Round(NamedTuple):
    per_second: float
    p99_ms: float
    requests: float
    # The servers' processor time after what the client did to prepare the round.
    prepared: float | None = None


@dataclass
class Store(abc.ABC):
    name: str
    servers: Servers
    keys: int
    value_bytes: int

    @abc.abstractmethod
    def fill(self) -> None:
        """Writes the keys."""

    @abc.abstractmethod
    def run(self, load: Load) -> Round:
        """Runs a round. Ends the program if a request fails."""

    def takes(self, load: Load) -> bool:
        return load.name in ("GET", "SET")

    def value(self) -> str:
        return random.randbytes(self.value_bytes // 2 + 1).hex()[: self.value_bytes]

    def cpu_seconds(self) -> float:
        """Reads each process's own clock, whose id Linux derives from the process id."""
        return sum(time.clock_gettime(~pid << 3 | 2) for pid in self.servers.pids)

    def until_idle(self) -> float:
        """Waits for replication and compactions, which belong to the load before. Returns the processor time."""
        before = -1.0
        while (now := self.cpu_seconds()) - before > 0.05:
            before = now
            time.sleep(0.15)
        return now

    def measure(self, load: Load) -> tuple[float, float, float]:
        """Requests a second, p99 in milliseconds, and microseconds of all servers for one request."""
        before = self.cpu_seconds()
        ran = self.run(load)
        return ran.per_second, ran.p99_ms, (self.until_idle() - (ran.prepared or before)) * 1e6 / ran.requests


class Redis(Store):
    def address(self) -> list[str]:
        host, port = self.servers.addresses["redis"][0].split(":")
        return ["-h", host, "-p", port]

    def takes(self, load: Load) -> bool:
        return True

    def fill(self) -> None:
        def write(first: int) -> None:
            """Not MSET, which would be a transaction."""
            numbers = range(first, min(self.keys, first + 2_000))
            lines = "".join(f"SET k:{it:012} {self.value()}\r\n" for it in numbers)
            pipe = ["redis-cli", *self.address(), "--pipe"]
            # A store may refuse some writes while it compacts.
            if all(subprocess.run(pipe, input=lines, capture_output=True, text=True).returncode for _ in range(5)):
                output(*pipe, stdin=lines)

        with ThreadPoolExecutor(8) as pool:
            list(pool.map(write, range(0, self.keys, 2_000)))

    def run(self, load: Load) -> Round:
        words = [self.value() if word == "VALUE" else word for word in load.command.split()]
        sizes = f"-c {load.clients} -n {load.requests} -P {load.piped} -r {load.numbers or self.keys}".split()
        (row,) = csv.DictReader(output("redis-benchmark", *self.address(), "--csv", *sizes, *words).splitlines()[-2:])
        return Round(float(row["rps"]), float(row["p99_latency_ms"]), load.requests)


class Http(Redis):
    takes = Store.takes

    def run(self, load: Load) -> Round:
        script, is_write = self.servers.home / "requests.lua", json.dumps(load.name == "SET")
        script.write_text(WRK_SCRIPT.format(is_write=is_write, value=self.value(), keys=self.keys))
        options = ["-t1", f"-c{load.clients}", f"-d{SECONDS}", f"-s{script}"]
        printed = output("wrk", *options, f"http://{self.servers.addresses['http'][0]}")
        requests, micros, p99_micros, failed = map(float, printed.splitlines()[-1].split())
        if failed:
            raise SystemExit(f"requests by HTTP have failed:\n{printed}")
        return Round(requests * 1e6 / micros, p99_micros / 1e3, requests)


@dataclass
class Native(Store):
    binary: str
    level: str

    def fill(self) -> None:
        """`quorate bench` writes its keys before each round."""

    def run(self, load: Load) -> Round:
        command = [os.path.abspath(self.binary), "bench", f"--cluster={self.servers.addresses['native'][0]}"]
        command += [f"--mix=100{'w' if load.name == 'SET' else 'r'}", f"--level={self.level}", "--output=json"]
        command += [f"--clients={load.clients}", f"--keys={self.keys}", f"--value-bytes={self.value_bytes}"]
        pipe = subprocess.PIPE
        with subprocess.Popen([*command, f"--seconds={SECONDS}"], stdout=pipe, stderr=pipe, text=True) as bench:
            assert bench.stderr
            any("measuring" in line for line in bench.stderr)
            # The round begins after the keys are written, and after a second of warm-up.
            time.sleep(1)
            prepared = self.cpu_seconds()
            printed, notes = bench.communicate()
        if bench.returncode:
            raise SystemExit(f"quorate bench failed: {notes[-300:]}")
        row = json.loads(printed)
        return Round(row["ops_per_s"], row["p99_us"] / 1e3, row["ops_per_s"] * SECONDS, prepared)


class Etcd(Store):
    """h2load sends the gRPC requests. Each of its processes repeats one request, so each client has one key."""

    def fill(self) -> None:
        """etcd stores each put as a new revision, so more keys would only enlarge its index in memory."""
        self.run(Load("SET", "", 64, self.keys))

    def message(self, load: Load, client: int) -> bytes:
        """A `PutRequest` or a `RangeRequest`, in the frame of gRPC. Both begin with the key."""
        fields = [f"k:{client:012}"] + [self.value()] * (load.name == "SET")
        body = b"".join(bytes([10 + 8 * at]) + varint(len(it)) + it.encode() for at, it in enumerate(fields))
        return len(body).to_bytes(5) + body

    def run(self, load: Load) -> Round:
        def send(client: int) -> list[list[int]]:
            """For each request: its start in microseconds, its status, and its duration in microseconds."""
            body, log = self.servers.home / f"body-{client}", self.servers.home / f"times-{client}"
            body.write_bytes(self.message(load, client))
            log.write_text("")
            url = f"http://{members[client % len(members)]}/etcdserverpb.KV/{'Put' if load.name == 'SET' else 'Range'}"
            options = [f"-n{max(2, load.requests // load.clients)}", f"-d{body}", f"--log-file={log}"]
            printed = output("h2load", *options, "-Hcontent-type: application/grpc", url)
            rows = [list(map(int, line.split())) for line in log.read_text().splitlines()]
            # gRPC answers an error with the status 200 too, but without a body.
            body_bytes = int(re.findall(r"\((\d+)\) data", printed)[0])
            if not rows or body_bytes < len(rows) * (5 if load.name == "SET" else self.value_bytes):
                raise SystemExit(f"requests to etcd have failed:\n{printed}")
            return rows

        members = self.servers.addresses["grpc"]
        with ThreadPoolExecutor(load.clients) as pool:
            rows = [row for rows in pool.map(send, range(load.clients)) for row in rows]
        micros = max(start + took for start, _, took in rows) - min(start for start, _, _ in rows)
        return Round(len(rows) * 1e6 / micros, quantiles((row[2] for row in rows), n=100)[-1] / 1e3, len(rows))


def varint(number: int) -> bytes:
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def output(*command: str, stdin: str = "") -> str:
    ran = subprocess.run(command, input=stdin, capture_output=True, text=True)
    if ran.returncode:
        raise SystemExit(f"{command[0]} failed: {ran.stdout[-300:]}{ran.stderr[-300:]}")
    return ran.stdout


@contextlib.contextmanager
def running(command: list[str], home: Path) -> Iterator[int]:
    with open(home / "log", "w") as log:
        process = subprocess.Popen(command, cwd=home, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
    try:
        yield process.pid
    finally:
        process.terminate()
        process.wait()


def new_home(stack: contextlib.ExitStack) -> Path:
    return Path(stack.enter_context(tempfile.TemporaryDirectory(dir=os.environ.get("TMPDIR", "/var/tmp"))))


def new_host() -> str:
    return f"127.{random.randrange(1, 255)}.{random.randrange(255)}.1"


def start_quorate(stack: contextlib.ExitStack, binary: str, settings: list[str]) -> Servers:
    home, options = new_home(stack), ["--hold", "--dir=nodes", "--output=json", *(f"--set={it}" for it in settings)]
    demo = stack.enter_context(running([os.path.abspath(binary), "demo", *options], home))
    log, started = (home / "log").read_text, re.compile(r'^\{.*"doors".*\n', re.M)
    if seconds_until(lambda: started.search(log()), 30) is None:
        raise SystemExit(f"{binary} has not started:\n{log()}")
    told = json.loads(started.findall(log())[0])
    addresses = {door: [f"127.0.0.1:{told['nodes'][0]['doors'][door]}"] for door in ("redis", "http")}
    pids = [int(pid) for pid in output("pgrep", "-P", str(demo)).split()]
    return Servers(home, pids, addresses | {"native": [told["cluster"]]})


def start_redis(stack: contextlib.ExitStack, name: str) -> Servers:
    (command, settings), host, pids = REDIS_PEERS[name], new_host(), []
    for port in 7601, 7602, 7603:
        home, follows = new_home(stack), [f"slaveof {host} 7601"] * (port > 7601)
        (home / "conf").write_text("\n".join([f"bind {host}", f"port {port}", f"dir {home}", *settings, *follows, ""]))
        pids.append(stack.enter_context(running([*command, str(home / "conf")], home)))

    def is_linked(port: int) -> bool:
        return "master_link_status:up" in subprocess.getoutput(f"redis-cli -h {host} -p {port} info replication")

    if seconds_until(lambda: is_linked(7602) and is_linked(7603), 60) is None:
        raise SystemExit(f"the replicas of {name} do not follow:\n{(home / 'log').read_text()}")
    return Servers(home, pids, {"redis": [f"{host}:7601"]})


def start_etcd(stack: contextlib.ExitStack) -> Servers:
    host, pids = new_host(), []
    clients, peers = ([f"{host}:{first + at}" for at in range(3)] for first in (7601, 7611))
    cluster = ",".join(f"n{at}=http://{peer}" for at, peer in enumerate(peers))
    for at, (client, peer) in enumerate(zip(clients, peers, strict=True)):
        command = ["etcd", f"--name=n{at}", f"--initial-cluster={cluster}"]
        command += [f"--{it}-urls=http://{client}" for it in ("listen-client", "advertise-client")]
        command += [f"--{it}-urls=http://{peer}" for it in ("listen-peer", "initial-advertise-peer")]
        pids.append(stack.enter_context(running(command, home := new_home(stack))))

    def is_healthy(client: str) -> bool:
        with contextlib.suppress(OSError), HTTP.open(f"http://{client}/health", timeout=5):
            return True
        return False

    if seconds_until(lambda: all(map(is_healthy, clients)), 60) is None:
        raise SystemExit(f"etcd has not started:\n{(home / 'log').read_text()}")
    return Servers(home, pids, {"grpc": clients})
