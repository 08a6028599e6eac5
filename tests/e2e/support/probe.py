"""A running `quorate check --live`."""

import contextlib
import json
import os
import re
import subprocess
import tempfile
from pathlib import Path

import requests

from conftest import eventually
from resp import PATIENCE


class Probe:
    """Its keys begin with `prefix`."""

    def __init__(self, process, log):
        self.process, self.log = process, log.read_text
        eventually(lambda: re.search("begin with .*\n", self.log()) or process.poll() is not None)
        assert process.poll() is None, self.log()
        self.url, self.prefix = re.findall(r"(?:metrics:|begin with) (\S+)", self.log())

    def metrics(self):
        return requests.get(self.url, timeout=PATIENCE).text

    def by_level(self, name, label=""):
        samples = re.findall(rf'^quorate_probe_{name}{{level="([^"]*)",?{label}}} (\S+)$', self.metrics(), re.M)
        return {level: float(value) for level, value in samples}

    def rounds(self, verdict):
        return self.by_level("rounds_total", f'verdict="{verdict}"')

    def until_kept(self, *levels, rounds=1):
        """Waits until these levels, or all, have kept their promise for so many more rounds."""
        before = self.rounds("kept")

        def is_kept():
            assert "broke" not in self.log(), self.log()
            now = self.rounds("kept")
            return all(now[level] >= before[level] + rounds for level in levels or before)

        eventually(is_kept)

    def stop(self, code=0):
        """Returns the summary of each level."""
        self.process.terminate()
        printed, _ = self.process.communicate(timeout=PATIENCE)
        assert self.process.returncode == code, f"{printed}{self.log()}"
        return {level["level"]: level for level in json.loads(printed)["levels"]}


@contextlib.contextmanager
def probing(home, *options, env=None, length="300ms"):
    """A probe whose rounds have this length. It runs in the directory `home`."""
    command = [os.environ["QUORATE"], "check", "--live", "--metrics-address=127.0.0.1:0", "--output=json"]
    command += ["--rate=60", f"--round={length}", *options]
    with (
        tempfile.NamedTemporaryFile(dir=home, suffix=".log", delete=False) as log,
        subprocess.Popen(command, cwd=home, env=env, stdout=subprocess.PIPE, stderr=log, text=True) as process,
    ):
        try:
            yield Probe(process, Path(log.name))
        finally:
            process.kill()
