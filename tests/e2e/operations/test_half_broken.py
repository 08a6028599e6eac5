"""A node that is slow or half connected fails no request of the others, and far links fail none at all."""

import contextlib
import itertools
import os
import subprocess
from concurrent.futures import ThreadPoolExecutor

from conftest import eventually
from nodes import Nodes


@contextlib.contextmanager
def cluster_of(home, count):
    members = range(1, count + 1)
    with Nodes(home, tls=False, started=False) as nodes:
        for node in members:
            nodes.configure(node, members)
            nodes.start(node, "--init", "--enable-faults", "--set=cluster.partitions=16")
        nodes.until_ready()
        yield nodes


def break_links(nodes, pairs, **fault):
    links = [{"from": f"n{one}", "to": f"n{other}", **fault} for pair in pairs for one, other in (pair, pair[::-1])]
    eventually(lambda: not nodes.http("PUT", "/v1/faults", json=links, node=3).json()["silent"])


def until_warned(nodes, *parts):
    eventually(lambda: all(any(part in it for it in nodes.json("status")["warnings"]) for part in parts))


def add_to_both(nodes, node, key, **options):
    operations = [{"op": "incr", "key": key + it} for it in "ab"]
    return nodes.http("POST", "/v1/transaction", json={"operations": operations}, node=node, **options)


def test_requests_avoid_a_slow_node_and_commands_name_it(tmp_path):
    with cluster_of(tmp_path, 5) as nodes:
        break_links(nodes, [(1, other) for other in range(2, 6)], delay_ms=700)
        until_warned(nodes, "n1 is slow: a round trip from n2, n3, n4, n5 takes")
        for key, node in zip(range(40), itertools.cycle(range(2, 6))):
            # A write that was forwarded to n1 would arrive too late to begin.
            for level in "one", "quorum", "linearizable":
                assert nodes.http("PUT", f"/v1/kv/default/{level}{key}?level={level}", node=node, data="v").ok
            assert add_to_both(nodes, node, f"k{key}").ok
        assert "warning: n1 is slow" in nodes.run("slow")


def test_two_nodes_that_cannot_talk_share_a_proposer(tmp_path):
    with cluster_of(tmp_path, 3) as nodes, ThreadPoolExecutor(6) as pool:
        break_links(nodes, [(1, 2)], cut=True)
        until_warned(nodes, "n1 has a broken or slow link", "n2 has a broken or slow link")
        for key in "hot", "txn", "p", "q":
            answers = pool.map(lambda node, key=key: add_to_both(nodes, node, key), [1, 2, 3] * 10)
            assert [it.text for it in answers if not it.ok] == []
            assert nodes.run("get", f"{key}a", "--level", "linearizable").strip() == "30"


def test_default_deadlines_follow_far_links_and_a_given_one_stays(tmp_path):
    def run(*words):
        command = [os.environ["QUORATE"], *words]
        return subprocess.run(command, env=nodes.environment(), capture_output=True, text=True)

    with cluster_of(tmp_path, 3) as nodes, contextlib.closing(nodes.redis()) as redis:
        break_links(nodes, list(itertools.combinations([1, 2, 3], 2)), delay_ms=400)
        for node in 1, 2, 3:
            eventually(lambda node=node: nodes.http("POST", "/v1/clients", node=node).json()["deadline_ms"] > 10_000)
        for key in "x", "y":
            for command in ("MULTI",), ("INCR", f"{key}a"), ("INCR", f"{key}b"):
                redis(*command)
            assert redis("EXEC") == [1, 1]
        assert run("bucket", "create", "far").returncode == 0
        assert run("incr", "visits", "--timeout", "700ms").returncode != 0
        assert run("put", "cart", "tea").returncode == 0
