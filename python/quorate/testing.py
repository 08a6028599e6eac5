"""A real cluster for tests, with faults. With pytest, use the fixture `quorate_cluster`."""

import contextlib
import json
import os
import shlex
import shutil
import subprocess
import tempfile
from typing import Any, Self

from ._client import AsyncClient, Client


class ClusterError(Exception):
    """The cluster did not start, or refused a command."""


class Cluster:
    """Nodes `n1`, `n2` and so on, on loopback, with their data in a temporary directory.

    `options` go to `quorate demo`, as in `Cluster("--nodes", "5")`. The binary is `binary`, or else what the variable
    QUORATE names, or else `quorate` on PATH. The nodes end with `close`, with the `with` block, or with this process.

    With `worst_case`, the nodes give the oldest answer that each level allows, so a read that can be stale is stale.
    """

    def __init__(self, *options: str, binary: str | os.PathLike[str] | None = None, worst_case: bool = False) -> None:
        name = os.fspath(binary or os.environ.get("QUORATE") or "quorate")
        if (path := shutil.which(name)) is None:
            raise ClusterError(f"the binary {name!r} was not found: put `quorate` on PATH, or its path into QUORATE")
        self._binary = path
        # The address and the login of another cluster must not reach this one.
        self._environment = {name: value for name, value in os.environ.items() if not name.startswith("QUORATE_")}
        self._log = tempfile.TemporaryFile("w+")
        self._process = subprocess.Popen(
            [path, "demo", "--output", "json", *options, *(["--worst-case"] if worst_case else [])],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=self._log,
            env=self._environment,
            text=True,
        )
        try:
            started = self._answer("cluster")
        except BaseException:
            self.close()
            raise
        self.seeds: str = started["cluster"]
        self.ports: dict[str, dict[str, int]] = {node["node"]: node["doors"] for node in started["nodes"]}
        """The gateways of each node, as in `ports["n1"]["redis"]` or `ports["n1"]["http"]`."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Stops the nodes, and removes their data."""
        with contextlib.suppress(BrokenPipeError), self._log, self._process:
            self._process.terminate()

    def client(self, **options: Any) -> Client:
        """A new client, with the options of `Client`."""
        return Client(self.seeds, **options)

    def client_at(self, node: str, **options: Any) -> Client:
        """A new client that asks only this node, as a program beside that node would."""
        if node not in self.ports:
            raise ClusterError(f"there is no node {node}")
        return self.client(**options).using(via=node)

    def async_client(self, **options: Any) -> AsyncClient:
        """The same for asyncio."""
        return AsyncClient(self.seeds, **options)

    def kill(self, node: str) -> None:
        """Ends a node with SIGKILL."""
        self.prompt(f"kill {node}")

    def restart(self, node: str) -> None:
        """Starts a node on its own data, and waits until it is back."""
        self.prompt(f"restart {node}")

    def pause(self, node: str) -> None:
        """Stops a node with SIGSTOP: it keeps its connections, and is silent."""
        self.prompt(f"pause {node}")

    def resume(self, node: str) -> None:
        """Lets a paused node go on."""
        self.prompt(f"resume {node}")

    def partition(self, *sides: str) -> None:
        """Loses all messages between the sides, as in `partition("n1", "n2,n3")`. Clients still reach every node."""
        self.prompt(f"partition {'|'.join(sides)}")

    def slow(self, node: str, seconds: float) -> None:
        """Delays a node's messages to other nodes."""
        self.prompt(f"slow {node} {round(seconds * 1000)}ms")

    def lose_answer(self, prefix: str) -> None:
        """Applies the next write of a key with this prefix, and loses its answer: the write raises `OutcomeUnknown`."""
        self.prompt(f"lose {shlex.quote(prefix)}")

    def hold_write(self, prefix: str) -> None:
        """Holds back the next write of a key with this prefix, until `release`. Later writes overtake it."""
        self.prompt(f"hold {shlex.quote(prefix)}")

    def wait_until_held(self) -> None:
        """Waits until a write is held, at most ten seconds."""
        self.prompt("held")

    def release(self) -> None:
        """Lets the held writes go on."""
        self.prompt("release")

    def heal(self) -> None:
        """Ends all partitions and delays, and releases the held writes."""
        self.prompt("heal")

    def sync(self) -> None:
        """Brings every acknowledged write to all its replicas that run."""
        self.prompt("sync")

    def prompt(self, line: str) -> str:
        """Types any command of the demo's prompt, such as `skew n2 +3s`, and returns the answer."""
        if "\n" in line or not line.partition("#")[0].strip():
            raise ValueError("pass exactly one command")
        print(line, file=self._process.stdin, flush=True)
        answer = self._answer("line")
        if not answer["expected"]:
            raise ClusterError(answer["answer"])
        return str(answer["answer"])

    def run(self, *words: str) -> str:
        """Runs the command line against this cluster, as in `run("bucket", "create", "seats")`. Returns its output."""
        command = [self._binary, "--cluster", self.seeds, *words]
        ran = subprocess.run(command, env=self._environment, stdin=subprocess.DEVNULL, capture_output=True, text=True)
        if ran.returncode:
            raise ClusterError(ran.stderr or ran.stdout)
        return ran.stdout

    def _answer(self, field: str) -> Any:
        for line in self._process.stdout or ():
            if field in (answer := json.loads(line)):
                return answer
        self._log.seek(0)
        raise ClusterError(f"the cluster has ended: {self._log.read()}")
