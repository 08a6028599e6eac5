"""Data that is not in memory: each job reads what it needs, and a stalled disk stops nothing else."""

import base64
import os
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from conftest import eventually
from nodes import Nodes

RECORDS, VALUE_BYTES = 8_000, 8_000
DATA = RECORDS * VALUE_BYTES
SETTINGS = "--set=hints.per_peer_max=1", "--set=hints.replay_batch=1", "--set=cluster.partitions=16"


def start(nodes, node, *options):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("LD_PRELOAD", str(nodes.home / "slow-disk.so"))
        patch.setenv("SLOW_DISK", f"delay-{node}")
        nodes.start(node, *SETTINGS, *options)


def restart(nodes, node):
    nodes.stop(node)
    start(nodes, node)
    nodes.until_ready()


def bytes_read(nodes, node):
    return int(Path(f"/proc/{nodes.processes[node].pid}/io").read_text().split()[1])


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    home = tmp_path_factory.mktemp("large")
    source = Path(__file__).parents[3] / "lab/benchmarks/slow-disk.c"
    subprocess.run(["cc", "-shared", "-fPIC", "-Wall", "-Werror", "-o", home / "slow-disk.so", source], check=True)
    with open(home / "rows.tsv", "wb") as rows:
        rows.writelines(b"k%d\t%s\n" % (n, base64.b64encode(os.urandom(VALUE_BYTES // 4 * 3))) for n in range(RECORDS))
    with Nodes(home, tls=False, started=False) as nodes:
        for node in 1, 2, 3:
            start(nodes, node, "--init")
        nodes.until_ready()
        nodes.run("load", "rows.tsv", "--level", "all")
        for node in 1, 2, 3:
            restart(nodes, node)
        yield nodes


def test_a_start_a_repair_and_a_purge_read_little(nodes):
    for node in 1, 2, 3:
        assert bytes_read(nodes, node) < DATA / 20
    nodes.kill(3)
    for n in range(10):
        nodes.run("put", f"k{n}", "missed")
        nodes.run("del", f"k{n + 10}")
    start(nodes, 3)
    nodes.until_ready()
    eventually(lambda: nodes.run("sync") and not any(nodes.metric("quorate_keys_deleted", it) for it in (1, 2, 3)))
    assert nodes.metric("quorate_keys_pulled", 3) >= 18
    for node in 1, 2, 3:
        assert bytes_read(nodes, node) < DATA / 10
    nodes.run("scrub")
    assert bytes_read(nodes, 3) > DATA / 2
    assert not any("did not match" in nodes.log(node) for node in (1, 2, 3))


def test_the_node_with_a_stalled_disk_still_answers_at_every_level(nodes):
    restart(nodes, 1)
    nodes.run("sync")
    with open(nodes.home / "delay-1", "w") as delay, closing(nodes.redis().at("quorum")) as redis:
        delay.truncate(3_600_000_000)
        try:
            for n in range(100, 160, 3):
                assert len(redis("GET", f"k{n}")) == VALUE_BYTES
                assert redis("SET", f"k{n + 1}", "new") == "OK"
                assert redis("GET", f"k{n + 1}") == "new"
                assert redis("DEL", f"k{n + 2}") == 1
        finally:
            delay.truncate(0)
    assert nodes.run("get", "k101", "--level", "all").startswith("new")


def test_a_scrub_goes_on_after_a_kill(nodes):
    restart(nodes, 2)
    nodes.run("sync")
    before = bytes_read(nodes, 2)
    (nodes.home / "delay-2").write_bytes(bytes(50_000))
    with subprocess.Popen([os.environ["QUORATE"], "scrub"], env=nodes.environment()) as scrub:
        try:
            eventually(lambda: bytes_read(nodes, 2) > before + DATA / 20)
        finally:
            scrub.kill()
    nodes.kill(2)
    (nodes.home / "delay-2").unlink()
    start(nodes, 2)
    eventually(lambda: bytes_read(nodes, 2) > DATA / 3)
    nodes.until_ready()


@pytest.mark.parametrize("level", ["quorum", "linearizable"])
def test_the_head_of_a_range_behind_dead_keys_takes_few_pages(nodes, level):
    with closing(nodes.redis().at("quorum")) as redis:
        for n in range(200):
            assert redis("SET", f"{level}:{n}", "gone", "PX", 1) == "OK"
        assert redis("SET", f"{level}:last", "here") == "OK"
        eventually(lambda: redis("GET", f"{level}:199") is None)

    def pages():
        return sum(nodes.metric('quorate_requests_total{op="scan"', node) for node in (1, 2, 3))

    before = pages()
    assert f"{level}:last" in nodes.run("scan", "--prefix", level, "--limit", 1, "--level", level)
    assert 0 < pages() - before < 5
