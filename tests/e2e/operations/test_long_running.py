"""A command that runs for long outlasts its terminal under `nohup`, and the node through which it has connected."""

import contextlib
import os
import signal
import subprocess

import pytest
import requests

from advice import Shop
from conftest import eventually


@contextlib.contextmanager
def started(shop, name, *words):
    """Starts a command that knows only n1. Yields the process, and a function that returns its output so far."""
    log = shop.home / f"{name}.out"
    options = {"cwd": shop.home, "env": shop.environment(node=1), "stdin": subprocess.DEVNULL}
    with open(log, "w") as out, subprocess.Popen(words, stdout=out, stderr=out, **options) as job:
        try:
            yield job, log.read_text
        finally:
            job.terminate()


def test_commands_outlast_sighup_under_nohup_and_their_seed(tmp_path):
    held = "touch held; until [ -e free ]; do sleep 0.1; done"
    commands = {
        "backup": ["create", "backups", "--every", "1s"],
        "feed": [],
        "watch": ["news"],
        "lock": ["job", "--ttl", "60s", "--", "sh", "-c", held],
        "check": ["--live"],
    }
    with Shop(tmp_path, filled=False) as shop, contextlib.ExitStack() as stack:
        shop.do("bucket set default --feed 1h")
        jobs, said = {}, {}
        for name, words in commands.items():
            command = "nohup", os.environ["QUORATE"], name, *words
            jobs[name], said[name] = stack.enter_context(started(shop, name, *command))

        def all_go_on(value):
            made = said["backup"]().count("is made")

            def is_heard():
                assert [name for name, job in jobs.items() if job.poll() is not None] == []
                shop.do(f"put news {value} --level linearizable", node=2, code=None)
                is_backed_up = said["backup"]().count("is made") > made + 1
                return is_backed_up and value in said["feed"]() and value in said["watch"]()

            eventually(is_heard)

        all_go_on("first")
        eventually(lambda: (tmp_path / "held").exists() and said["check"]())
        for job in jobs.values():
            job.send_signal(signal.SIGHUP)
        all_go_on("second")
        shop.kill(1)
        all_go_on("third")
        (tmp_path / "free").touch()
        assert jobs["lock"].wait() == 0


@pytest.fixture
def shop(tmp_path):
    with Shop(tmp_path, size=1) as shop:
        yield shop


def test_sighup_ends_a_command_without_nohup(shop):
    with started(shop, "watch", "env", "--default-signal=HUP", os.environ["QUORATE"], "watch", "key:1") as (job, said):
        eventually(lambda: "value 1" in said())
        job.send_signal(signal.SIGHUP)
        eventually(lambda: job.poll() is not None)


def test_the_backup_service_outlasts_sighup_as_a_node_does(shop):
    address = f"{shop.host()}:9402"
    words = "backup", "create", "backups", "--every", "500ms", "--metrics-address", address
    with started(shop, "backup", "env", "--default-signal=HUP", os.environ["QUORATE"], *words) as (job, said):
        eventually(lambda: "is made" in said())
        job.send_signal(signal.SIGHUP)
        eventually(lambda: "is made" in said().partition("backups go on after SIGHUP")[2])
        assert "\nquorate_backup_interval_seconds 0.5\n" in requests.get(f"http://{address}/metrics").text
    assert job.returncode == 0
