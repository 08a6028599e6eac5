"""Changes of members that go wrong, as when a new node does not listen at its address. Each way out keeps all keys."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from conftest import eventually
from nodes import Nodes

KEYS = 200
ALONE = "--set", "cluster.replicas=1", "--set", "cluster.partitions=16"


def partitions(nodes):
    return {member["node"]: member["partitions"] for member in nodes.json("node", "list", node=1)["nodes"]}


def has_all_keys(nodes):
    return nodes.run("count", code=None, node=1).strip() == str(KEYS)


@pytest.fixture
def nodes(tmp_path):
    with Nodes(tmp_path, tls=False, started=False) as nodes:
        nodes.configure(1, [1])
        nodes.configure(2, [2])
        nodes.start(1, "--init", *ALONE)
        nodes.until_ready()
        nodes.run("load", "-", stdin="".join(f"key{number}\tvalue\n" for number in range(KEYS)), node=1)
        nodes.start(2, "--auto", "--join", f"{nodes.host(1)}:7400", "--set", f"node.listen={nodes.host(2)}:7401")
        eventually(lambda: f"until n1 reaches it at {nodes.host(2)}:7400" in nodes.run("node", "list", node=1))
        yield nodes
        eventually(lambda: has_all_keys(nodes))


def test_it_gets_keys_only_once_its_address_is_corrected(nodes):
    # Longer than a member waits for its turn to begin moves.
    time.sleep(6)
    assert partitions(nodes) == {"n1": 16, "n2": 0} and has_all_keys(nodes)
    correct = "node", "set", "n2", "--address", f"{nodes.host(2)}:7401", "--yes"
    eventually(lambda: "error" not in nodes.run(*correct, code=None, node=1))
    eventually(lambda: partitions(nodes)["n2"] > 0)


def test_its_join_is_aborted(nodes):
    nodes.run("node", "abort", "--yes", code=None, node=1)
    eventually(lambda: partitions(nodes) == {"n1": 16})


def test_it_is_stopped_and_given_up(nodes):
    nodes.kill(2)
    nodes.run("node", "remove", "n2", "--lost", "--yes", node=1)
    assert partitions(nodes) == {"n1": 16}


def test_it_is_forgotten_until_the_other_node_restarts(nodes):
    nodes.kill(2)
    nodes.stop(1)
    nodes.start(1, *ALONE)
    eventually(lambda: "stays" in nodes.run("node", "list", code=None, node=1))
    told = nodes.run("node", "recover", "--accept-data-loss", "--confirm", "shop", node=1)
    assert "nothing that a majority has acknowledged is lost" in told


def test_a_new_bucket_begins_on_the_nodes_that_are_reached(tmp_path):
    with Nodes(tmp_path, tls=False) as nodes:
        nodes.configure(4, [4])
        nodes.start(4, "--auto", "--join", f"{nodes.host(1)}:7400", "--set", f"node.listen={nodes.host(4)}:7401")
        eventually(lambda: "n4" in partitions(nodes))
        nodes.run("bucket", "create", "single", "--replicas", "1")
        assert partitions(nodes)["n4"] == 0


def test_a_removal_that_is_undone_does_not_report_success(tmp_path):
    with Nodes(tmp_path, tls=False, started=False) as nodes, ThreadPoolExecutor() as pool:
        for node in 1, 2, 3:
            nodes.start(node, "--init", "--set", "cluster.replicas=2")
        nodes.until_ready()
        # At this rate the removal takes over a minute, so the abort comes in time.
        nodes.run("load", "-", stdin="".join(f"key{number}\t{'v' * 10_000}\n" for number in range(2000)))
        nodes.run("node", "rate", "64KiB")
        removal = pool.submit(nodes.run, "node", "remove", "n3", "--yes", code=1)
        eventually(lambda: "leaves" in nodes.run("node", "list"))
        eventually(lambda: "ask again" not in nodes.run("node", "abort", "--yes", "--no-wait", code=None))
        nodes.run("node", "rate", "0")
        assert "n3 keeps its keys" in removal.result()
