"""A cluster replaces the copies of a node that stays dead, and says why when it does not."""

import contextlib
import threading
from concurrent.futures import ThreadPoolExecutor

from conftest import eventually
from nodes import Nodes

KEYS = 40


@contextlib.contextmanager
def cluster_of(home, count):
    members = range(1, count + 1)
    with Nodes(home, tls=False, started=False) as nodes:
        for node in members:
            nodes.configure(node, members)
            nodes.start(node, "--init", "--enable-faults", "--set=cluster.partitions=16")
        nodes.until_ready()
        for key in range(KEYS):
            assert nodes.http("PUT", f"/v1/kv/default/k{key}?level=all", data="v").ok
        yield nodes


def until_healing(nodes, node, state, words=""):
    def line():
        lines = nodes.json("status", code=None)["healing"]
        return [it for it in lines if (it["node"], it["state"]) == (node, state) and words in it["message"]]

    return eventually(line)[0]["message"]


def assert_all_are_read(nodes, level="quorum"):
    eventually(lambda: all(nodes.http("GET", f"/v1/kv/default/k{key}?level={level}").ok for key in range(KEYS)))


def test_nodes_die_one_after_the_other_and_a_survivor_restarts(tmp_path):
    with cluster_of(tmp_path, 6) as nodes:
        assert nodes.json("node", "heal-after")["heal_after_seconds"] == 1800
        nodes.kill(6)
        until_healing(nodes, "n6", "scheduled", "29m")
        nodes.run("node", "heal-after", "2s")
        assert "node remove n6 --lost" in until_healing(nodes, "n6", "replaced")
        for node in 5, 4:
            nodes.kill(node)
            until_healing(nodes, f"n{node}", "replaced")
        assert nodes.json("status")["safety"]["health"] == "healthy"
        # Three of six members are no majority, but the replaced ones do not count.
        nodes.stop(1)
        nodes.start(1)
        eventually(lambda: nodes.is_ready(1))
        nodes.run("bucket", "create", "carts")
        nodes.run("backup", "create", "backups")
        nodes.kill(3)
        until_healing(nodes, "n3", "waits", "no other node is free")
        waits = 'quorate_healing_waits{reason="too_few_nodes"}'
        eventually(lambda: nodes.metric(waits, 1) + nodes.metric(waits, 2))
        assert_all_are_read(nodes)


def test_a_node_that_returns_hands_over_its_writes_and_gets_its_share_back(tmp_path):
    with cluster_of(tmp_path, 4) as nodes:
        pairs = [pair for other in ("n1", "n2", "n3") for pair in (("n4", other), (other, "n4"))]
        assert nodes.http("PUT", "/v1/faults", json=[{"from": a, "to": b, "cut": True} for a, b in pairs]).ok
        keys = (f"solo{key}" for key in range(8))
        solo = [key for key in keys if nodes.http("PUT", f"/v1/kv/default/{key}?level=one", node=4, data="v").ok]
        assert solo
        nodes.kill(4)
        assert nodes.http("DELETE", "/v1/faults").ok
        nodes.run("node", "heal-after", "2s")
        until_healing(nodes, "n4", "replaced")
        assert "drained by healing" in nodes.run("node", "list")
        assert "drained it again" in nodes.run("node", "keep", "n4", "--yes", code=1)

        def scan():
            return nodes.http("GET", "/v1/kv/default?level=all&prefix=solo")

        assert scan().status_code == 503
        assert "cannot reach n4" in nodes.run("backup", "create", "backups", "--level", "all", code=6)
        nodes.start(4)
        assert [it["key"] for it in eventually(scan).json()["items"]] == solo
        eventually(lambda: nodes.json("node", "list")["nodes"][3]["partitions"] >= 10)
        assert_all_are_read(nodes, "all")
        assert "the others copy its keys" in nodes.log(1)


def test_two_copies_heal_although_the_dead_node_has_left_keys_undecided(tmp_path):
    with cluster_of(tmp_path, 4) as nodes, ThreadPoolExecutor(KEYS) as pool:
        nodes.run("bucket", "create", "pairs", "--replicas", "2", "--level", "linearizable")
        stop, answered = threading.Event(), set()

        def write(key):
            while not stop.is_set():
                if nodes.http("PUT", f"/v1/kv/pairs/k{key}", data="v").ok:
                    answered.add(key)

        writers = [pool.submit(write, key) for key in range(KEYS)]
        try:
            eventually(lambda: len(answered) == KEYS)
            nodes.kill(4)
        finally:
            stop.set()
        assert [writer.result() for writer in writers] == [None] * KEYS
        nodes.run("node", "heal-after", "2s")
        until_healing(nodes, "n4", "replaced")
        eventually(lambda: all(nodes.http("GET", f"/v1/kv/pairs/k{key}").text == "v" for key in range(KEYS)))


def test_status_names_the_buckets_that_healing_cannot_make_whole(tmp_path):
    with cluster_of(tmp_path, 4) as nodes:
        nodes.run("bucket", "create", "pairs", "--replicas", "2")
        nodes.run("node", "heal-after", "2s")
        nodes.kill(4)
        until_healing(nodes, "n4", "replaced", "`quorum` waits too: bucket pairs")
        assert nodes.json("status", code=6)["safety"]["health"] == "unavailable"
        nodes.start(4)
        eventually(lambda: nodes.json("node", "list")["nodes"][3]["partitions"] >= 10)
        nodes.run("bucket", "create", "singles", "--replicas", "1")
        eventually(lambda: nodes.json("status", code=None)["safety"]["health"] == "healthy")
        nodes.kill(4)
        assert "node recover --lost n4" in until_healing(nodes, "n4", "replaced", "or moved: bucket singles")


def test_status_says_why_healing_waits_and_a_drain_by_hand_ends_well(tmp_path):
    with cluster_of(tmp_path, 6) as nodes:
        nodes.run("node", "heal-after", "0s", code=2)
        assert "off" in nodes.run("node", "heal-after", "off")
        nodes.kill(6)
        until_healing(nodes, "n6", "waits", "self-healing is off")
        nodes.kill(5)
        eventually(lambda: nodes.metric("quorate_peer_up") == 3)
        nodes.run("node", "pause")
        nodes.run("node", "heal-after", "1s")
        until_healing(nodes, "n5", "waits", "paused")
        nodes.start(5)
        eventually(lambda: nodes.metric("quorate_peer_up") == 4 and nodes.is_ready(5))
        until_healing(nodes, "n6", "waits", "paused")
        nodes.run("node", "heal-after", "off")
        nodes.run("node", "resume")
        assert "all keys have moved" in nodes.run("node", "drain", "n6", "--yes")
        status = nodes.json("status")
        assert (status["partitions_moving"], status["safety"]["health"]) == (0, "healthy")
        until_healing(nodes, "n6", "awaited")
