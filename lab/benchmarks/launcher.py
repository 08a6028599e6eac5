"""Configures and starts real nodes, for the benchmarks, the end-to-end tests and the fixtures of releases.

The launcher needs only the standard library. Released binaries write the fixtures, so an option or a setting that
every node gets must be one that all releases know.
"""

import os
import signal
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Self

HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def seconds_until(is_done: Callable[[], object], limit: float, pause: float = 0.2) -> float | None:
    """Polls a condition. None if it does not hold within `limit` seconds."""
    began = time.monotonic()
    while not is_done():
        if time.monotonic() - began > limit:
            return None
        time.sleep(pause)
    return time.monotonic() - began


class Launcher:
    """The nodes n1, n2 and so on of the cluster `name`, with their files in `home`. A `with` kills them at its end.

    A node's host is `network` followed by the node's number.
    """

    def __init__(self, home: Path, name: str, network: str) -> None:
        self.home, self.name, self.network = home, name, network
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self.regions: dict[int, str] = {}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill_all()

    def host(self, node: int = 1) -> str:
        return f"{self.network}{node}"

    def address(self, node: int, port: int = 7400) -> str:
        return f"{self.host(node)}:{port}"

    def metrics_address(self, node: int) -> str | None:
        return f"{self.host(node)}:9400"

    def write_configuration(self, node: int, members: Iterable[int], more: str = "", of_cluster: str = "") -> None:
        """`more` continues the table `node`, and may begin other tables. `of_cluster` continues the table `cluster`."""
        text = f'[cluster]\nid = "{self.name}"\n{of_cluster}'
        for member in members:
            text += f'[[cluster.node]]\nid = "n{member}"\naddress = "{self.address(member)}"\n'
            text += f'region = "{self.regions[member]}"\n' if member in self.regions else ""
        text += f'[node]\nid = "n{node}"\ndata_dir = "n{node}"\n'
        text += f'metrics_address = "{metrics}"\n' if (metrics := self.metrics_address(node)) else ""
        (self.home / f"n{node}.toml").write_text(text + more)

    def launch(
        self,
        node: int,
        program: Sequence[str | Path],
        options: Sequence[str],
        variables: Mapping[str, str] | None = None,
        pass_fds: Sequence[int] = (),
    ) -> None:
        """Starts a node that ends with this process. `program` is the binary, after any command that runs it."""
        command = [*program, "server", "--config", f"n{node}.toml", "--exit-with-stdin", *options]
        env = {**os.environ, **(variables or {})}
        with open(self.home / f"n{node}.log", "a") as log:
            self.processes[node] = subprocess.Popen(
                command, cwd=self.home, env=env, stdin=subprocess.PIPE, stderr=log, pass_fds=pass_fds
            )

    def stop(self, node: int, how: signal.Signals = signal.SIGTERM) -> None:
        with self.processes.pop(node) as process:
            process.send_signal(how)
            process.wait()

    def kill(self, node: int) -> None:
        with self.processes.pop(node) as process:
            process.kill()

    def kill_all(self) -> None:
        """Signals all nodes before it waits for any, so that none has time to react to the death of another."""
        for process in self.processes.values():
            process.kill()
        for node in list(self.processes):
            self.kill(node)

    def log(self, node: int = 1) -> str:
        return (self.home / f"n{node}.log").read_text()

    def is_ready(self, node: int) -> bool | None:
        """None while the node does not answer."""
        try:
            with HTTP.open(f"http://{self.metrics_address(node)}/readyz", timeout=60):
                return True
        except urllib.error.HTTPError:
            return False
        except OSError:
            return None
