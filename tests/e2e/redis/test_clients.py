"""Real Redis clients, as they come: alone, and as clients of a cluster."""

import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import redis

from conftest import PATIENCE, eventually

HOST = "127.0.0.1"


def run(*words):
    """All that a program prints. It must succeed."""
    output = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
    done = subprocess.run(list(map(str, words)), stdin=subprocess.DEVNULL, timeout=PATIENCE, **output)
    assert done.returncode == 0, done.stdout
    return done.stdout


@pytest.mark.parametrize("mode", ["-2", "-3", "-c"])
def test_redis_cli_works(cluster, mode):
    key = f"cli{mode}"
    assert run("redis-cli", mode, "-p", cluster.port(), "set", key, 1) == "OK\n"
    assert run("redis-cli", mode, "-p", cluster.port(node=2), "incr", key) == "2\n"
    assert run("redis-cli", mode, "-p", cluster.port(node=3), "--scan", "--pattern", f"{key}*") == f"{key}\n"


def test_redis_cli_counts_each_key_of_the_cluster_once(cluster):
    assert run("redis-cli", "-p", cluster.port(), "set", "counted", 1) == "OK\n"
    said = run("redis-cli", "--cluster", "info", f"{HOST}:{cluster.port()}")
    assert f"{cluster.connect()('DBSIZE')} keys in 1 masters" in said and "16384 slots" in said


@pytest.mark.parametrize("options", [[], ["-P", 16]], ids=["alone", "pipelined"])
def test_redis_benchmark_works(cluster, options):
    said = run("redis-benchmark", "-p", cluster.port(), "-t", "ping,set,get,incr,mset", "-n", 480, "-c", 6, *options)
    assert said.count("requests per second") == 6 and "WARNING" not in said and "rror" not in said


@pytest.mark.parametrize("kind", ["", "-cluster"], ids=["alone", "cluster"])
@pytest.mark.parametrize("client", ["ioredis", "node-redis", "node-redis-resp3"])
def test_clients_of_node_work(cluster, client, kind):
    assert run("node", Path(__file__).with_name("clients.js"), client + kind, cluster.port()) == "done\n"


@pytest.mark.parametrize("protocol", [2, 3])
@pytest.mark.parametrize("kind", [redis.Redis, redis.RedisCluster])
def test_redis_py_works(cluster, kind, protocol):
    key = f"{kind.__name__}{protocol}"
    many = [f"{key}:{number}".encode() for number in range(100)]
    with kind(HOST, cluster.port(), protocol=protocol, client_name="shop") as client:
        assert client.ping() and client.set(key, b"\x00\xff", ex=1000) and not client.set(key, 1, nx=True)
        assert client.get(key) == b"\x00\xff" and 0 < client.ttl(key) <= 1000
        assert client.pipeline(transaction=True).append(key, "a").get(key).execute() == [3, b"\x00\xffa"]
        with pytest.raises(redis.ResponseError, match="not an integer"):
            client.incr(key)
        pipeline = client.pipeline(transaction=False)
        for each in many:
            pipeline.set(each, each).get(each)
        assert pipeline.execute()[1::2] == many
        assert set(client.scan_iter(f"{key}:*")) == set(many)
        assert client.delete(*many) == len(many)


@pytest.mark.parametrize("door", ["redis", "redis_one", "redis_linearizable"])
def test_a_cluster_client_stays_at_the_level_of_its_listener(cluster, door):
    with redis.RedisCluster(HOST, cluster.port(door)) as client:
        assert {node.port for node in client.get_nodes()} == {cluster.port(door, node) for node in (1, 2, 3)}
        assert [node.port for node in client.get_primaries()] == [cluster.port(door)]
        assert (len(client.cluster_shards()), len(client.cluster_nodes())) == (1, 3)
        for key in ["a", "{a}b", "{}a", "a{b}{c}", "{{a}}", "}a{", b"\xff"]:
            assert client.cluster_keyslot(key) == client.keyslot(key)


def test_a_cluster_client_counts_and_lists_each_key_once(cluster):
    plain = redis.Redis(HOST, cluster.port(node=3))
    with redis.RedisCluster(HOST, cluster.port(node=2)) as client:
        assert all(client.set(f"counted:{number}", "x") for number in range(30))
        assert client.dbsize(target_nodes=client.PRIMARIES) == plain.dbsize()
        assert len(client.keys("counted:*", target_nodes=client.PRIMARIES)) == 30
        assert len(list(client.scan_iter("counted:*"))) == 30


def test_info_tells_the_keys_of_each_database(cluster):
    with redis.Redis(HOST, cluster.port(), db=5) as client:
        client.mset({"a": 1, "b": 2})
        eventually(lambda: client.info("keyspace").get("db5", {}).get("keys") == 2)
        assert client.info()["db5"]["keys"] == 2 and "db6" not in client.info()


def by_incr(client, key):
    return client.incr(key)


def by_float(client, key):
    return client.incrbyfloat(key, 1)


def by_watch(client, key):
    def add(pipeline):
        count = int(pipeline.get(key) or 0) + 1
        pipeline.multi()
        pipeline.set(key, count)
        return count

    return client.transaction(add, key, value_from_callable=True)


@pytest.mark.parametrize("ways", [[by_incr], [by_float], [by_watch], [by_incr, by_float, by_watch]])
def test_concurrent_additions_through_three_nodes_count_exactly(cluster, request, ways):
    key, workers, rounds = request.node.name, 9, 25

    def work(worker):
        with redis.Redis(HOST, cluster.port(node=worker % 3 + 1), socket_timeout=PATIENCE) as client:
            return [ways[worker // 3 % len(ways)](client, key) for _ in range(rounds)]

    with ThreadPoolExecutor(workers) as pool:
        assert sorted(sum(pool.map(work, range(workers)), [])) == list(range(1, workers * rounds + 1))
    assert cluster.connect("redis_linearizable")("GET", key) == str(workers * rounds)


def test_a_cluster_client_survives_a_killed_node(cluster):
    keys = [b"survivor%d" % number for number in range(30)]
    with redis.RedisCluster(HOST, cluster.port(node=2)) as client:
        assert all(client.set(key, key) for key in keys)
        assert any(client.get_node_from_key(key).port == cluster.port(node=2) for key in keys)
        with cluster.fault("kill n2", undo="restart n2"):
            for other in cluster.connect(node=1), cluster.connect(node=3):
                eventually(lambda: all(slots[2][1] != cluster.port(node=2) for slots in other("CLUSTER", "SLOTS")))
            assert [client.getset(key, "new") for key in keys] == keys
