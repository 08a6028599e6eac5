"""Real clusters for the tests from end to end. `make test-e2e` runs them; QUORATE names the binary."""

import contextlib
import json
import os
import random
import shutil
import subprocess
import time

import pytest
import requests

from resp import PATIENCE, Connection

# Everything here is on loopback.
os.environ["no_proxy"] = "*"

WORKER = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
NETWORKS = list(range(256 + WORKER, 255 * 256, int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", 1))))
random.shuffle(NETWORKS)


def own_network():
    """The beginning of addresses on loopback that no other test of this run gets."""
    return "127.{}.{}.".format(*divmod(NETWORKS.pop(), 256))


class Cluster:
    """A running `quorate demo`. Each of `nodes` has `node`, `address`, `process`, `config` and the ports in `doors`."""

    def __init__(self, process):
        self.process = process
        told = json.loads(process.stdout.readline())
        self.seeds, self.nodes = told["cluster"], told["nodes"]

    def port(self, door="redis", node=1):
        return self.nodes[node - 1]["doors"][door]

    def url(self, node=1):
        return f"http://127.0.0.1:{self.port('http', node)}"

    def connect(self, door="redis", node=1, level=None):
        return Connection(self.port(door, node)).at(level)

    def metric(self, name, node=1):
        lines = requests.get(f"{self.url(node)}/metrics").text.splitlines()
        return next(float(line.split()[1]) for line in lines if line.startswith(f"{name} "))

    def is_ready(self, level, node=1):
        return requests.get(f"{self.url(node)}/readyz?level={level}").ok

    @contextlib.contextmanager
    def fault(self, line, undo="heal"):
        """Types a fault. Afterwards undoes it, and waits until all nodes reach each other."""
        assert self.prompt(line)["succeeded"]
        try:
            yield
        finally:
            self.prompt(undo)
            eventually(lambda: all(self.is_ready("all", node + 1) for node in range(len(self.nodes))))

    def create_bucket(self, name, *options):
        self.cli("bucket", "create", name, *options)
        eventually(lambda: all(requests.get(f"{self.url(node)}/v1/kv/{name}?level=all").ok for node in (1, 2, 3)))

    def prompt(self, line):
        """Types a line such as `kill n2` into the demo, and returns its answer."""
        print(line, file=self.process.stdin, flush=True)
        return json.loads(self.process.stdout.readline())

    def cli(self, *words, **options):
        environment = {**os.environ, "QUORATE_CLUSTER": self.seeds}
        command = [os.environ["QUORATE"], "--timeout", "20s", *words]
        return subprocess.check_output(command, env=environment, text=True, **options)


@contextlib.contextmanager
def demo(*options):
    command = [os.environ["QUORATE"], "demo", "--output", "json", *options]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield Cluster(process)
        finally:
            process.terminate()


def eventually(look, within=PATIENCE):
    """Waits until `look` returns something true, and returns that."""
    deadline = time.monotonic() + within
    while not (seen := look()):
        assert time.monotonic() < deadline, "it did not happen in time"
        time.sleep(0.05)
    return seen


@pytest.fixture(scope="module")
def cluster():
    """Three nodes, shared by the tests of one file."""
    with demo() as running:
        yield running


@pytest.fixture(scope="session")
def real_redis(tmp_path_factory):
    """The socket of a real Redis server. Its binary chooses what to be by the name that it is called with."""
    folder = tmp_path_factory.mktemp("redis")
    command = ["redis-server", "--port", "0", "--unixsocket", "socket", "--save", "", "--logfile", "log"]
    with subprocess.Popen(command, executable=shutil.which("redis-check-rdb"), cwd=folder) as process:
        try:
            eventually(lambda: (folder / "log").exists() and "ready to accept" in (folder / "log").read_text().lower())
            yield folder / "socket"
        finally:
            process.terminate()
