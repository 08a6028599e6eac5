"""All nodes die at once under load, again and again. No node loses a write that it has acknowledged.

KILLS and POWER_FAILURES in the environment set how often. The nodes share an ext4 file system on a loop device. A power
failure shuts it down without its journal or its dirty pages.
"""

import contextlib
import fcntl
import itertools
import json
import os
import random
import struct
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from conftest import eventually
from nodes import Nodes

KILLS, POWER_FAILURES = int(os.environ.get("KILLS", 5)), int(os.environ.get("POWER_FAILURES", 3))
pytestmark = pytest.mark.timeout(300 + 20 * max(KILLS, POWER_FAILURES))

ALL = (1, 2, 3)
EIGHT_CORES = "--set=node.worker_threads=8"
EXT4_IOC_SHUTDOWN, NO_LOG_FLUSH = 0x8004587D, 2


@pytest.fixture
def disk(tmp_path):
    image, disk = tmp_path / "disk.img", tmp_path / "disk"
    disk.mkdir()
    with open(image, "wb") as file:
        file.truncate(8 << 30)
    if os.geteuid() or subprocess.call(["mkfs.ext4", "-q", image]) or mount(disk):
        pytest.skip("a loop device needs root")
    yield disk
    subprocess.run(["umount", "-l", disk], check=True)
    image.unlink()


def mount(disk):
    return subprocess.call(["mount", "-o", "loop", disk.with_suffix(".img"), disk])


def kill(shop):
    for process in shop.processes.values():
        process.kill()
    for node in ALL:
        shop.kill(node)


def cut_power(shop):
    root = os.open(shop.home, os.O_RDONLY)
    fcntl.ioctl(root, EXT4_IOC_SHUTDOWN, struct.pack("I", NO_LOG_FLUSH))
    os.close(root)
    kill(shop)
    subprocess.run(["umount", shop.home], check=True)
    assert mount(shop.home) == 0


def write(redis, prefix, acknowledged):
    """Until the node dies. Some values span sectors, a few span blocks of the log."""
    with contextlib.closing(redis), contextlib.suppress(OSError, AssertionError):
        for number in itertools.count():
            key = f"{prefix}:{number}"
            value = key.ljust(random.choices([0, 700, 40_000], [200, 100, 1])[0], ".")
            if redis("SET", key, value) == "OK":
                acknowledged[key] = value


def write_many(redis, prefix, acknowledged):
    with contextlib.closing(redis), contextlib.suppress(OSError, AssertionError):
        redis("QUORATE", "LEVEL", "quorum")
        for number in itertools.count():
            pairs = {f"{prefix}:{number}:{index}": str(number) for index in range(250)}
            if redis("MSET", *itertools.chain(*pairs.items())) == "OK":
                acknowledged.update(pairs)


def start(shop, *options):
    """Each node's gateway has another level. Writes at `one` may depend on a single disk."""
    for node, level in zip(ALL, ("one", "quorum", "linearizable"), strict=True):
        shop.start(node, f"--set=redis.level={level}", *options)
    shop.until_ready()


def crash_under_load(shop, crash, name, write=write, writers=6):
    """Returns what was acknowledged."""
    acknowledged = {}
    with ThreadPoolExecutor(writers) as pool:
        try:
            for writer, node in enumerate(ALL * (writers // 3)):
                pool.submit(write, shop.redis(node=node), f"{name}:{writer}", acknowledged)
            eventually(lambda: len(acknowledged) > 100)
            time.sleep(random.uniform(0, 0.6))  # before, during or after the preallocation of the log
        finally:
            crash(shop)
    return acknowledged


def lost(shop, acknowledged):
    found = {it["key"]: it.get("value") for it in map(json.loads, shop.run(*SCAN).splitlines())}
    return [key for key, value in acknowledged.items() if found.get(key) != value]


SCAN = ("scan", "--level", "all", "--output", "json")


def survives(home, crash, times):
    with Nodes(home, tls=False, started=False) as shop:
        start(shop, "--init")
        subprocess.run(["sync", "--file-system", home], check=True)
        acknowledged = {}
        for number in range(times):
            acknowledged |= crash_under_load(shop, crash, number)
            start(shop)
        print(f"{len(acknowledged)} acknowledged writes")
        assert not lost(shop, acknowledged)


def test_kills_lose_nothing(tmp_path):
    survives(tmp_path, kill, KILLS)


def test_power_failures_lose_nothing(disk):
    survives(disk, cut_power, POWER_FAILURES)


def test_power_failures_amid_parallel_commits_lose_nothing(disk, tmp_path, monkeypatch):
    """Nodes believe in eight cores. Slow syncs and long `MSET`s make batches that they divide."""
    library, acknowledged = tmp_path / "slow-sync.so", {}
    source = b"#include <unistd.h>\nint fdatasync(int file) { usleep(40000); return fsync(file); }"
    subprocess.run(["cc", "-shared", "-fPIC", "-xc", "-o", library, "-"], input=source, check=True)
    monkeypatch.setenv("LD_PRELOAD", str(library))
    with Nodes(disk, tls=False, started=False) as shop:
        start(shop, "--init", EIGHT_CORES)
        subprocess.run(["sync", "--file-system", disk], check=True)
        for number in range(POWER_FAILURES):
            acknowledged |= crash_under_load(shop, cut_power, number, write_many, 30)
            start(shop, EIGHT_CORES)
        assert not lost(shop, acknowledged)


def test_without_syncs_a_power_failure_loses_writes(disk, tmp_path, monkeypatch):
    library, source = tmp_path / "no-sync.so", b"int fdatasync(int file) { return 0; }"
    subprocess.run(["cc", "-shared", "-fPIC", "-xc", "-o", library, "-"], input=source, check=True)
    with Nodes(disk, tls=False, started=False) as shop:
        with monkeypatch.context() as patched:
            patched.setenv("LD_PRELOAD", str(library))
            start(shop, "--init")
        subprocess.run(["sync", "--file-system", disk], check=True)
        acknowledged = crash_under_load(shop, cut_power, "unsynced")
        start(shop)
        assert lost(shop, acknowledged)
