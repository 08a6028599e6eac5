"""Nodes that a test starts itself, each at an address of its own on loopback, with or without TLS."""

import contextlib
import json
import os
import re
import shutil
import ssl
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import requests

from conftest import eventually, own_network
from resp import PATIENCE, Connection

sys.path.append(str(Path(__file__).resolve().parents[3] / "lab/benchmarks"))
from launcher import Launcher


class Nodes(Launcher):
    """Three nodes in the directory `home`. Commands run there, as `admin` unless they name another login."""

    def __init__(self, home, name="shop", tls=True, binary=None, started=True):
        super().__init__(home, name, own_network())
        self.tls = tls
        self.authority = str(home / "tls/authority.pem")
        try:
            if tls:
                self.run("cert", *(f"n{node}={self.host(node)}" for node in (1, 2, 3)))
            for node in 1, 2, 3:
                self.configure(node, (1, 2, 3))
                if started:
                    self.start(node, "--init", binary=binary)
            self.until_ready()
        except BaseException:
            self.__exit__()
            raise

    def configure(self, node, members):
        doors = f'[redis]\naddress = "{self.host(node)}:6379"\n[http]\naddress = "{self.host(node)}:8400"\n'
        self.write_configuration(node, members, doors + ('[tls]\ndirectory = "tls"\n' if self.tls else ""))

    def start(self, node, *options, binary=None):
        # The nodes share one machine. Another binary may not know the setting.
        variables = {} if binary else {"QUORATE__NODE__MEMORY": "1536 MiB"}
        self.launch(node, [binary or os.environ["QUORATE"]], options, variables)

    def stop(self, node):
        process = self.processes.pop(node)
        process.communicate(timeout=PATIENCE)
        assert process.returncode == 0

    def ended(self, node):
        """Waits until a node ends by itself, and returns its exit code."""
        self.processes[node].wait(timeout=PATIENCE)
        with self.processes.pop(node) as process:
            return process.returncode

    def lose(self, node):
        self.kill(node)
        shutil.rmtree(self.home / f"n{node}")

    def until_ready(self):
        """Waits until every node that runs serves, and reaches the others."""

        def is_ready(node):
            return self.is_ready(node) and self.metric("quorate_peer_up", node) >= len(self.processes) - 1

        eventually(lambda: all(map(is_ready, self.processes)))

    def found(self, *options):
        """Tells the nodes, which wait with `--auto`, to found their cluster."""
        self.run("init", *options, node=min(self.processes), timeout="60s")
        self.until_ready()

    def metric(self, name, node=1):
        """The sum of all samples that begin so."""
        text = requests.get(f"http://{self.host(node)}:9400/metrics").text
        return sum(map(float, re.findall(rf"^{re.escape(name)}\S* (\S+)$", text, re.M)))

    def environment(self, login=None, node=None):
        admin = {"CERTIFICATE": "tls/admin.pem"} if self.tls else {}
        seeds = ",".join(f"{self.host(it)}:7400" for it in ([node] if node else (1, 2, 3)))
        ours = {"CLUSTER": seeds, **(admin if login is None else login)}
        return {**os.environ, **{f"QUORATE_{name}": value for name, value in ours.items()}}

    def run(self, *words, code=0, login=None, node=None, stdin="", binary=None, timeout="20s"):
        """Runs a command that must end with `code`, unless that is None. Returns all that it has printed."""
        command = [binary or os.environ["QUORATE"], "--timeout", timeout, *map(str, words)]
        options = {"cwd": self.home, "env": self.environment(login, node), "input": stdin, "timeout": 2 * PATIENCE}
        ran = subprocess.run(command, capture_output=True, text=True, **options)
        assert code in (None, ran.returncode), f"{words} ended with {ran.returncode}: {ran.stdout}{ran.stderr}"
        return ran.stdout if "json" in words or "jsonl" in words else ran.stdout + ran.stderr

    def json(self, *words, **options):
        return json.loads(self.run(*words, "--output", "json", **options))

    def user(self, name, *rights, options=()):
        """Makes a user whose password is its name and `-password`. Returns its login for `run`."""
        allowed = [f"--allow={right}" for right in rights]
        self.run("user", "add", name, "--password", *allowed, *options, stdin=f"{name}-password")
        return {"AUTHORITY": self.authority, "USER": name, "PASSWORD": f"{name}-password"}

    def context(self, certificate=None):
        context = ssl.create_default_context(cafile=self.authority)
        if certificate:
            context.load_cert_chain(self.home / certificate)
        return context

    def redis(self, user=None, node=1, certificate=None):
        connection = Connection((self.host(node), 6379), self.context(certificate) if self.tls else None)
        assert not user or connection("AUTH", user, f"{user}-password") == "OK"
        return connection

    def http(self, method, path, user=None, node=1, **options):
        auth = user and (user, f"{user}-password")
        url = f"http{'s' * self.tls}://{self.host(node)}:8400{path}"
        return requests.request(method, url, **{"auth": auth, "verify": self.tls and self.authority, **options})


@contextlib.contextmanager
def counting(redis, key):
    """Meanwhile a Redis client counts, and writes and reads at `quorum`. No command may fail or count twice."""
    stop = threading.Event()

    def count():
        done = 0
        while not done or not stop.is_set():
            done += 1
            assert redis("INCR", key) == done
            assert redis("SET", f"{key}:{done}", done) == "OK"
            assert redis("GET", f"{key}:{done}") == str(done)

    with contextlib.closing(redis), ThreadPoolExecutor() as pool:
        counted = pool.submit(count)
        try:
            yield
        finally:
            stop.set()
        counted.result()


def operation(process, kind, key, value, level, call):
    """One line of a history, of an operation that has just succeeded."""
    times = {"call": call, "return": time.monotonic_ns()}
    return {"process": process, "op": kind, "key": key, "value": value, **times, "outcome": "ok", "level": level}
