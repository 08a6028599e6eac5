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
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

from launcher import HTTP, Launcher, seconds_until


def end_after(seconds: int) -> None:
    """Ends the script then, with its nodes."""

    def end(*_: object) -> None:
        raise SystemExit(f"not done after {seconds} s: is the machine busy? --limit allows more")

    signal.signal(signal.SIGALRM, end)
    signal.alarm(seconds)


class Cluster(Launcher):
    """Nodes on a random network, which all take `settings`."""

    def __init__(self, binary: Path, home: Path, settings: Sequence[str] = ()) -> None:
        super().__init__(home, "measured", f"127.{random.randrange(1, 255)}.{random.randrange(255)}.")
        self.binary, self.settings = binary.resolve(), settings
        # What comes before a node's command, and after that of every node.
        self.prefixes: dict[int, str] = {}
        self.options: list[str] = []

    def start(self, node: int, members: range, *options: str) -> None:
        self.write_configuration(node, members, f'[http]\naddress = "{self.address(node, 8400)}"\n')
        self.spawn(node, ["--init", *options], {})

    def spawn(self, node: int, options: list[str], variables: dict[str, str]) -> None:
        program = [*self.prefixes.get(node, "").split(), str(self.binary)]
        self.launch(node, program, [*(f"--set={it}" for it in self.settings), *options, *self.options], variables)

    def start_again(self, node: int, **variables: str) -> None:
        """Starts a stopped node with more environment variables, and waits until it is ready."""
        self.spawn(node, [], variables)
        if seconds_until(lambda: self.is_ready(node), 600, 0.01) is None:
            raise SystemExit(f"n{node} is not ready:\n{self.log(node)[-2000:]}")

    def join(self) -> int:
        """Starts one more node, and returns it once it is a member."""
        node = len(self.processes) + 1
        self.start(node, range(node, node + 1), "--join", self.address(1), "--yes")
        if seconds_until(lambda: self.metric(node, "ring_epoch") > 0, 30) is None:
            raise SystemExit(f"n{node} has not joined:\n{self.log(node)}")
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
            text = HTTP.open(f"http://{self.metrics_address(node)}/metrics", timeout=10).read().decode()
        except OSError:
            return 0
        return sum(map(float, re.findall(rf"^quorate_{name}\S* (\S+)$", text, re.M)))

    def stat(self, *fields: int) -> int:
        """The sum of some fields of /proc/PID/stat, counted from 1, over all nodes."""
        stats = (Path(f"/proc/{it.pid}/stat").read_text().rpartition(")")[2].split() for it in self.processes.values())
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
    disk, members = os.environ.get("TMPDIR", "/var/tmp"), range(1, count + 1)
    with tempfile.TemporaryDirectory(dir=disk) as home, Cluster(binary, Path(home), settings) as cluster:
        prepare(cluster)
        for node in members:
            cluster.start(node, members)
        if seconds_until(lambda: all(cluster.metric(it, "peer_up") == count - 1 for it in members), 30) is None:
            raise SystemExit(f"the nodes do not reach each other:\n{cluster.log()[-2000:]}")
        yield cluster
