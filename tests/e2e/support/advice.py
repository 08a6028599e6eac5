"""A cluster that holds keys, and the steps that the cures of `docs/reference/errors.md` are made of."""

import contextlib
import itertools
import os
import re
import shlex
import signal
import tarfile
import uuid

from conftest import eventually
from nodes import Nodes
from pages import ROOT

KEYS = {f"key:{number}": f"value {number}" for number in range(60)}
RECOVER = "node recover --accept-data-loss --confirm shop"
FORMAT_1 = ROOT / "tests/releases/24db7df"


def says(text, words):
    """Whether a text has these words, however its lines are broken. Two dots stand for anything."""
    return re.search(".*".join(map(re.escape, words.split(".."))), " ".join(text.split()))


class Shop(Nodes):
    """`size` nodes that hold `KEYS` in each of `buckets`. A test that ends without all of them fails."""

    def __init__(self, home, size=3, name="shop", tls=False, settings="", filled=True, options=""):
        self.options = options.split()
        self.settings, self.buckets = f"partitions = 8\nreplicas = {min(size, 3)}\n{settings}\n", []
        home.mkdir(exist_ok=True)
        super().__init__(home, name, tls, started=False)
        try:
            for node in range(1, size + 1):
                self.configure(node, range(1, size + 1))
                self.start(node, "--auto")
            if size:
                self.found("--config", "n1.toml")
            if filled:
                self.fill("default")
        except BaseException:
            super().__exit__()
            raise

    def __exit__(self, failure=True, *_):
        try:
            if not failure:
                self.has_all_keys()
        finally:
            super().__exit__()

    def configure(self, node, members):
        super().configure(node, members)
        self.edit(node, "[cluster]\n", f"[cluster]\n{self.settings}")
        self.edit(node, "[redis]", '[peer]\nreconnect_max = "200ms"\nheartbeat_interval = "100ms"\n[redis]')

    def edit(self, node, old, new):
        file = self.home / f"n{node}.toml"
        assert old in file.read_text()
        file.write_text(file.read_text().replace(old, new))

    def address(self, node):
        return f"{self.host(node)}:7400"

    def start(self, node, *options, shell=None):
        """Begins a new log, so that what an earlier start has said does not count.

        `shell` is a line that runs the node's command, which it has in `"$@"`.
        """
        assert node not in self.processes
        (self.home / f"n{node}.log").unlink(missing_ok=True)
        if script := shell and self.home / "start":
            script.write_text(f'#!/bin/bash\nset -- "{os.environ["QUORATE"]}" "$@"\n{shell}\n')
            script.chmod(0o755)
        super().start(node, *self.options, *options, binary=script)

    def restart(self, node, *options):
        self.kill(node)
        self.start(node, *options)
        self.logs(node, "node is listening")

    @contextlib.contextmanager
    def paused(self, node):
        process = self.processes[node]
        process.send_signal(signal.SIGSTOP)
        try:
            os.waitpid(process.pid, os.WUNTRACED)
            yield
        finally:
            process.send_signal(signal.SIGCONT)

    def key_on(self, node, bucket, prefix):
        """A key whose first replica is this node."""
        for key in (f"{prefix}:{number}" for number in itertools.count()):
            if self.json("ring", "--key", key, "--bucket", bucket)["preference_list"][0] == f"n{node}":
                return key

    def unpack_format_1(self):
        """Gives three nodes the directories and configurations of that release."""
        with tarfile.open(FORMAT_1 / "cluster.tar.gz") as archive:
            archive.extraction_filter = getattr(tarfile, "data_filter", None)
            archive.extractall(self.home)
        for node in 1, 2, 3:
            self.edit(node, "127.81.1.", self.network)
            self.edit(node, ":24600", ":7400")
            self.edit(node, "[node]", f'[node]\nmetrics_address = "{self.host(node)}:9400"')

    def do(self, line, **options):
        return self.run(*shlex.split(line), **options)

    def refuses(self, line, words, **options):
        assert says(said := self.do(line, code=None, **options), words) and "error" in said, said

    def comes_to_say(self, line, words, **options):
        """For a command that can be repeated, and whose answer depends on what the nodes have noticed so far."""

        def look():
            print(said := self.do(line, code=None, **options))
            return says(said, words) and said

        return eventually(look)

    def does_not_start(self, node, words, *options, shell=None):
        self.start(node, *options, shell=shell)
        assert self.ended(node) != 0 and says(self.log(node), words), self.log(node)

    def logs(self, node, words):
        eventually(lambda: says(self.log(node), words) or self.processes[node].poll() is not None)
        assert says(self.log(node), words), self.log(node)

    def move(self, old, new):
        (self.home / old).rename(self.home / new)

    def move_away(self, node):
        """Stops a node if it runs. Returns the new name of its data directory."""
        if node in self.processes:
            self.kill(node)
        self.move(f"n{node}", away := f"away-{uuid.uuid4()}")
        return away

    def bring_back(self, node, away):
        self.move_away(node)
        self.move(away, f"n{node}")
        self.start(node, "--auto")

    def rebuild(self, node):
        self.move_away(node)
        self.start(node, "--auto")

    def join(self, node, member=1):
        self.configure(node, [node, member])
        self.edit(node, "\nreplicas", "\n#replicas")
        self.start(node, "--auto", "--join", self.address(member))
        eventually(lambda: self.is_ready(node))

    def fill(self, bucket, options="", level="all"):
        if bucket != "default":
            self.do(f"bucket create {bucket} {options}")
        self.do(f"load - --bucket {bucket} --level {level}", stdin="".join(f"{key}\t{KEYS[key]}\n" for key in KEYS))
        self.buckets.append(bucket)

    def keys(self, bucket="default", level="all"):
        """Waits for a scan that succeeds, and returns what it has found."""

        def scan():
            said = self.do(f"scan --prefix key: --bucket {bucket} --level {level}", code=None, node=min(self.processes))
            return "error" not in said and [dict(re.findall(r"^(key:\d+)\t(.*)$", said, re.M))]

        return eventually(scan)[0]

    def has_all_keys(self):
        """Every node that runs becomes ready, and every replica answers."""
        eventually(lambda: all(map(self.is_ready, self.processes)))
        for bucket in self.buckets:
            assert self.keys(bucket) == KEYS, bucket
