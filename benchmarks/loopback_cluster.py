"""A cluster of real nodes on loopback addresses, for scripts that measure."""

import contextlib
import json
import os
import random
import re
import signal
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any


def end_after(seconds: int) -> None:
    """Ends the script then, with its nodes."""

    def end(*_: object) -> None:
        raise SystemExit(f"not done after {seconds} s: is the machine busy? --limit allows more")

    signal.signal(signal.SIGALRM, end)
    signal.alarm(seconds)


def seconds_until(is_done: Callable[[], bool], limit: float, pause: float = 0.2) -> float | None:
    """Polls a condition. None if it does not hold within `limit` seconds."""
    began = time.monotonic()
    while not is_done():
        if time.monotonic() - began > limit:
            return None
        time.sleep(pause)
    return time.monotonic() - began


class Cluster:
    """The nodes n1, n2 and so on, with their files in `home`."""

    def __init__(self, binary: Path, home: Path, settings: Sequence[str] = ()) -> None:
        self.settings = settings
        self.binary, self.home = binary.resolve(), home
        self.network = f"127.{random.randrange(1, 255)}.{random.randrange(255)}"
        self.nodes: dict[int, subprocess.Popen[bytes]] = {}
        self.regions: dict[int, str] = {}
        # What comes before a node's command, and after that of every node.
        self.prefixes: dict[int, str] = {}
        self.options: list[str] = []
        self.http = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def address(self, node: int, port: int = 7400) -> str:
        return f"{self.network}.{node}:{port}"

    def site(self, node: int) -> str:
        region = f'region = "{self.regions[node]}"\n' if node in self.regions else ""
        return f'[[cluster.node]]\nid = "n{node}"\naddress = "{self.address(node)}"\n{region}'

    def start(self, node: int, members: range, *options: str) -> None:
        sites = "".join(map(self.site, members))
        own = f'id = "n{node}"\ndata_dir = "n{node}"\nmetrics_address = "{self.address(node, 9400)}"\n'
        (self.home / f"n{node}.toml").write_text(f'[cluster]\nid = "measured"\n{sites}[node]\n{own}')
        self.spawn(node, ["--init", *options], {})

    def spawn(self, node: int, options: list[str], variables: dict[str, str]) -> None:
        settings = [f"--set={it}" for it in (f"http.address={self.address(node, 8400)}", *self.settings)]
        command = [str(self.binary), "server", "--config", f"n{node}.toml", "--exit-with-stdin", *settings, *options]
        command = [*self.prefixes.get(node, "").split(), *command, *self.options]
        with open(self.home / f"n{node}.log", "a") as log:
            env = os.environ | variables
            self.nodes[node] = subprocess.Popen(command, cwd=self.home, env=env, stdin=subprocess.PIPE, stderr=log)

    def stop(self, node: int, how: signal.Signals = signal.SIGTERM) -> None:
        with self.nodes.pop(node) as process:
            process.send_signal(how)
            process.wait()

    def start_again(self, node: int, **variables: str) -> None:
        """Starts a stopped node with more environment variables, and waits until it is ready."""
        self.spawn(node, [], variables)
        if seconds_until(lambda: self.is_ready(node), 600, 0.01) is None:
            raise SystemExit(f"n{node} is not ready:\n" + (self.home / f"n{node}.log").read_text()[-2000:])

    def is_ready(self, node: int) -> bool:
        with contextlib.suppress(OSError), self.http.open(f"http://{self.address(node, 9400)}/readyz", timeout=10):
            return True
        return False

    def join(self) -> int:
        """Starts one more node, and returns it once it is a member."""
        node = len(self.nodes) + 1
        self.start(node, range(node, node + 1), "--join", self.address(1), "--yes")
        if seconds_until(lambda: self.metric(node, "ring_epoch") > 0, 30) is None:
            raise SystemExit(f"n{node} has not joined:\n" + (self.home / f"n{node}.log").read_text())
        return node

    def command(self, *words: object) -> list[str]:
        return [str(self.binary), "--cluster", self.address(1), "--timeout=10s", "--output=json", *map(str, words)]

    def run(self, *words: object) -> Any:
        """Runs a command, and returns its JSON."""
        ran = subprocess.run(self.command(*words), cwd=self.home, capture_output=True, text=True)
        if ran.returncode:
            raise SystemExit(f"{words} failed: {ran.stdout}{ran.stderr}")
        return json.loads(ran.stdout)

    def is_settled(self) -> bool:
        """False also if a busy machine lets the question time out."""
        ran = subprocess.run(self.command("status", "--node", "n1"), capture_output=True)
        return ran.returncode == 0 and json.loads(ran.stdout)["partitions_moving"] == 0

    def metric(self, node: int, name: str) -> float:
        """The sum of a metric's samples; 0 while the node does not listen."""
        try:
            text = self.http.open(f"http://{self.address(node, 9400)}/metrics", timeout=10).read().decode()
        except OSError:
            return 0
        return sum(map(float, re.findall(rf"^quorate_{name}\S* (\S+)$", text, re.M)))

    def stat(self, *fields: int) -> int:
        """The sum of some fields of /proc/PID/stat, counted from 1, over all nodes."""
        stats = (Path(f"/proc/{it.pid}/stat").read_text().rpartition(")")[2].split() for it in self.nodes.values())
        return sum(int(stat[field - 3]) for stat in stats for field in fields)

    def cpu_seconds(self) -> float:
        return self.stat(14, 15) / os.sysconf("SC_CLK_TCK")

    def until_idle(self) -> None:
        """Waits until compactions have ended."""
        before = -1.0
        while self.cpu_seconds() - before > 0.1:
            before = self.cpu_seconds()
            time.sleep(1)

    def resident_bytes(self) -> int:
        return self.stat(24) * os.sysconf("SC_PAGE_SIZE")


@contextlib.contextmanager
def founded(
    binary: Path, count: int, settings: Sequence[str] = (), prepare: Callable[[Cluster], None] = lambda _: None
) -> Iterator[Cluster]:
    """A cluster whose nodes all reach each other. Its processes and files go at the end."""
    with tempfile.TemporaryDirectory(dir=os.environ.get("TMPDIR", "/var/tmp")) as home:
        cluster, members = Cluster(binary, Path(home), settings), range(1, count + 1)
        prepare(cluster)
        try:
            for node in members:
                cluster.start(node, members)
            if seconds_until(lambda: all(cluster.metric(it, "peer_up") == count - 1 for it in members), 30) is None:
                raise SystemExit("the nodes do not reach each other:\n" + (cluster.home / "n1.log").read_text()[-2000:])
            yield cluster
        finally:
            for process in cluster.nodes.values():
                process.kill()
            for process in cluster.nodes.values():
                process.communicate()
