"""Jobs whose cost must not follow the size of the data: moves, starts, and `DBSIZE`."""

import contextlib
import os
from pathlib import Path

from conftest import eventually
from nodes import Nodes, counting


def load(nodes, keys, value="v", level="all"):
    nodes.run("load", "-", "--format=tsv", "--level", level, stdin="".join(f"{key}\t{value}\n" for key in keys))


@contextlib.contextmanager
def few_partitions(home):
    with Nodes(home, tls=False, started=False) as nodes:
        for node in 1, 2, 3:
            nodes.start(node, "--init", "--set", "cluster.partitions=16")
        nodes.until_ready()
        yield nodes


def test_a_copy_keeps_its_rate_shows_what_is_left_and_goes_on_after_a_kill(tmp_path):
    records, size = 1000, 8000
    with few_partitions(tmp_path) as nodes:
        # The tag puts all keys into one part.
        load(nodes, (f"{{tag}}{key}" for key in range(0, records, 2)), "v" * size)
        load(nodes, (f"{{tag}}{key}" for key in range(1, records, 2)), "v" * size, "linearizable")
        # A clean stop writes down which states are chosen.
        for node in 1, 2:
            nodes.stop(node)
            nodes.start(node)
            nodes.until_ready()
        assert nodes.json("node", "rate")["bytes_per_second"] == 32 << 20
        assert "200.0 KiB" in nodes.run("node", "rate", "200KiB")
        nodes.lose(3)
        nodes.start(3, "--auto")
        # It answers, but is not ready until it is filled.
        eventually(lambda: nodes.is_ready(3) is not None)
        eventually(lambda: nodes.metric("quorate_keys_pulled", 3) > records / 4)
        status = nodes.json("status")
        assert 0 < status["bytes_left"] < records * size * 3 / 4
        assert status["seconds_left"] >= status["bytes_left"] / (200 << 10)
        assert "are left to copy" in nodes.run("status")

        nodes.kill(3)
        assert "no estimate while n3 does not answer" in nodes.run("status", code=None)
        nodes.start(3)
        eventually(lambda: nodes.is_ready(3) is not None and nodes.metric("quorate_keys_pulled", 3))
        assert nodes.json("node", "rate", "0")["bytes_per_second"] is None
        eventually(lambda: nodes.json("status")["partitions_moving"] == 0)
        assert records / 10 < nodes.metric("quorate_keys_pulled", 3) < records * 0.85
        assert nodes.json("status")["bytes_left"] == 0
        nodes.kill(1)
        nodes.kill(2)
        eventually(lambda: nodes.run("count", "--level", "one", node=3, code=None).strip() == str(records))


def test_nodes_join_a_larger_cluster_while_clients_write(tmp_path):
    with few_partitions(tmp_path) as nodes:
        load(nodes, (f"key:{key}" for key in range(500)))
        with counting(nodes.redis(), "count"):
            for node in range(4, 9):
                nodes.configure(node, [1, node])
                nodes.start(node, "--auto")
                nodes.until_ready()
            eventually(lambda: nodes.json("status")["partitions_moving"] == 0)
        nodes.run("sync")
        assert nodes.json("count", "--prefix", "key:", "--level", "all")["keys"] == 500


def test_dbsize_reads_all_keys_only_of_a_small_bucket(tmp_path):
    with few_partitions(tmp_path) as nodes, contextlib.closing(nodes.redis().at("quorum")) as redis:
        # The bucket then stores its keys under another id.
        nodes.run("bucket", "clear", "default", "--yes")
        load(nodes, range(700))
        assert redis("DBSIZE") == 700
        load(nodes, range(700, 10_100))
        before = nodes.metric("quorate_keys_scanned")
        assert redis("DBSIZE") == 10_100
        assert nodes.metric("quorate_keys_scanned") - before < 100


def test_dbsize_is_exact_after_most_keys_have_expired(tmp_path):
    with few_partitions(tmp_path) as nodes, contextlib.closing(nodes.redis().at("quorum")) as redis:
        for key in range(10_100):
            assert redis("SET", f"short:{key}", "1", "PX", "2000") == "OK"
        load(nodes, range(7))
        eventually(lambda: redis("KEYS", "short:*") == [])
        assert redis("DBSIZE") == 7


def test_a_start_does_not_read_the_keys_under_a_quota_again(tmp_path):
    records, size = 2000, 20_000
    with Nodes(tmp_path) as nodes:

        def held():
            return [(user["keys"], user["bytes"]) for user in nodes.json("quota", "list")["users"]]

        # With one copy of each key, the sum needs the counters of every node.
        nodes.run("bucket", "create", "single", "--replicas", "1")
        rows = "".join(f"k{key:04}\t{os.urandom(size // 2).hex()}\n" for key in range(records))
        nodes.run("load", "-", "--format=tsv", "--bucket=single", stdin=rows)
        nodes.user("kim", "write:single/k", options=["--keys", "10000"])
        eventually(lambda: held() == [(records, records * (size + 5))])
        nodes.stop(3)
        nodes.start(3)
        nodes.until_ready()
        for key in range(20):
            nodes.run("del", f"k{key:04}", "--bucket=single")
        nodes.kill(3)
        nodes.start(3)
        nodes.until_ready()
        eventually(lambda: held() == [(records - 20, (records - 20) * (size + 5))])
        read = int(Path(f"/proc/{nodes.processes[3].pid}/io").read_text().split()[1])
        assert read < records * size / 3 / 3
