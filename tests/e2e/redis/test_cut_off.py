"""Cluster clients leave a node that is cut off from its peers. Other programs get the errors that they know."""

import contextlib
import json
import subprocess
from pathlib import Path

import pytest
import redis

from conftest import eventually, own_network
from nodes import Nodes
from resp import Connection

KEYS = range(60)


@contextlib.contextmanager
def counter(name, port):
    """A cluster client, as a function that adds one to the keys with a prefix, and returns the sums."""
    if name == "redis-py":
        with redis.RedisCluster("127.0.0.1", port) as client:
            yield lambda prefix: [client.incr(f"{prefix}:{key}") for key in KEYS]
        return
    command = ["node", Path(__file__).with_name("cut-off.js"), name, str(port)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:

        def count(prefix):
            print(prefix, file=process.stdin, flush=True)
            return json.loads(process.stdout.readline())

        try:
            yield count
        finally:
            process.kill()


def masters(connection):
    return {slots[2][1] for slots in connection("CLUSTER", "SLOTS")}


@contextlib.contextmanager
def n1_cut_off(cluster):
    with cluster.fault("partition n1|n2,n3"):
        eventually(lambda: "cluster_state:fail" in cluster.connect()("CLUSTER", "INFO"))
        eventually(lambda: all(cluster.port() not in masters(cluster.connect(node=node)) for node in (1, 2, 3)))
        yield


@pytest.mark.parametrize("name", ["ioredis", "node-redis", "redis-py"])
def test_no_command_of_a_cluster_client_fails_or_counts_twice(cluster, name):
    eventually(lambda: len(cluster.connect()("CLUSTER", "SLOTS")[0][2:]) == 3)
    with counter(name, cluster.port()) as count:
        assert set(count(name)) == {1}
        with n1_cut_off(cluster), counter(name, cluster.port(node=1)) as count_anew:
            assert set(count(name)) == {2}
            assert set(count_anew(name)) == {3}


@pytest.mark.parametrize("name", ["ioredis", "redis-py"])
def test_a_cluster_client_turns_to_another_node_when_its_master_is_killed(cluster, name):
    eventually(lambda: len(cluster.connect(node=2)("CLUSTER", "SLOTS")[0][2:]) == 3)
    with counter(name, cluster.port(node=2)) as count:
        assert set(count(f"{name} killed")) == {1}
        with cluster.fault("kill n2", undo="restart n2"):
            assert set(count(f"{name} killed")) == {2}


def test_only_cluster_clients_are_sent_away_and_only_with_what_was_not_begun(cluster):
    routing, watching, one = cluster.connect(), cluster.connect(), cluster.connect("redis_one")
    plain = Connection(cluster.port(), source=own_network() + "1")
    assert masters(routing) and masters(watching) and watching("WATCH", "a") == "OK"
    with n1_cut_off(cluster):
        answers = [plain("GET", f"plain:{key}") for key in range(12)] + [watching("GET", "a")]
        assert {answer.split()[0] for answer in answers} == {"-UNAVAILABLE"}
        answers = [routing(*command.split()) for command in ("MSET a 1 b 1", "MULTI", "INCR a", "EXEC")]
        assert [answer.split()[0] for answer in answers] == ["-MOVED", "OK", "-MOVED", "-EXECABORT"]
        assert masters(one) == {cluster.port("redis_one")} and one("SET", "alone", 1) == "OK"
        assert "cluster_state:ok" in one("CLUSTER", "INFO")
    assert routing("MGET", "a", "b") == [None, None] and "cluster_state:ok" in routing("CLUSTER", "INFO")


def test_a_node_that_has_reached_nobody_claims_no_slots(tmp_path):
    with Nodes(tmp_path, tls=False, started=False) as nodes:
        nodes.start(1, "--init")
        eventually(lambda: "gateway is listening" in nodes.log())
        alone = nodes.redis()
        assert alone("CLUSTER", "SLOTS").startswith("-CLUSTERDOWN") and alone("INCR", "a").startswith("-CLUSTERDOWN")
        assert "cluster_state:fail" in alone("CLUSTER", "INFO")
