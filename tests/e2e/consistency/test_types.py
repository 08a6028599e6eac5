"""Hashes, sets, sorted sets, lists and counters on real nodes: what a partition and a crash leave of them."""

import itertools
import json
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest
import requests

from conftest import demo, eventually
from pages import ROOT
from resp import PATIENCE

APART = "partition n1|n2,n3"


@pytest.fixture(scope="module")
def cluster():
    """Its database 1 merges counts."""
    with demo("--set", 'redis.buckets=["default", "counted"]') as running:
        running.create_bucket("counted", "--counts", "merge")
        yield running


def connect(cluster, node, level, db=0):
    redis = cluster.connect(node=node)
    assert (redis("SELECT", db), redis("QUORATE", "LEVEL", level)) == ("OK", "OK")
    return redis


def until_all_show(cluster, db, expected):
    for node, (command, answer) in itertools.product((1, 2, 3), expected.items()):
        redis = connect(cluster, node, "one", db)
        eventually(lambda: redis(*command.split()) == answer)


def test_both_sides_of_a_partition_are_kept(cluster):
    before, left, right = (connect(cluster, *where, db=1) for where in [(1, "all"), (1, "one"), (2, "one")])
    for command in ["SADD s x y", "HSET h f 1 g 1", "RPUSH l x", "ZADD z 4 x", "INCRBY n 10", "INCRBY reset 50"]:
        before(*command.split())
    with cluster.fault(APART):
        for command in ["SREM s x y", "HSET h f 100", "LPUSH l a", "ZREM z x", "DECRBY n 3", "INCR reset", "SET k v"]:
            assert not str(left(*command.split())).startswith("-"), command
        for command in ["SADD s x", "HINCRBY h f 1", "HDEL h g", "RPUSH l b", "ZINCRBY z 2 x", "INCRBY n 6"]:
            assert not str(right(*command.split())).startswith("-"), command
        assert (right("DEL", "reset"), right("HSET", "k", "f", "a")) == (1, 1)
        assert (left("EXPIRE", "l", 1000), right("EXPIRE", "l", 100)) == (1, 1)
    expected = {"SMEMBERS s": ["x"], "HGETALL h": ["f", "101"], "LRANGE l 0 -1": ["a", "x", "b"], "ZSCORE z x": "2"}
    until_all_show(cluster, 1, {**expected, "GET n": "13", "GET reset": "1", "TYPE k": "hash"})
    assert before("TTL", "l") > 100
    assert before("QUORATE", "SIBLINGS", "k")[1] == ["v", "1:f,1:a,"]
    assert before("DEL", "k") == 1
    until_all_show(cluster, 1, {"TYPE k": "none"})


def test_the_small_side_refuses_what_is_linearizable(cluster):
    with cluster.fault(APART):
        eventually(lambda: not cluster.is_ready("quorum", 1))
        assert cluster.prompt("SADD merged milk --level one --via n1")["succeeded"]
        assert cluster.prompt("SADD merged tea --level one --via n2")["succeeded"]
        assert not cluster.prompt("SADD exact milk --level linearizable --via n1")["succeeded"]
        assert cluster.prompt("SADD exact tea --level linearizable --via n2")["succeeded"]
        for command in ["INCR id", "HINCRBY ids a 1", "ZINCRBY scores 1 a", "HSETNX ids a 1"]:
            assert connect(cluster, 1, "one")(*command.split()).startswith("-UNAVAILABLE")
    until_all_show(cluster, 0, {"SMEMBERS merged": ["milk", "tea"], "SMEMBERS exact": ["tea"]})
    assert cluster.cli("get", "merged") == "set {milk, tea}\n"


def test_a_node_that_has_missed_a_persist_does_not_end_the_collection(cluster):
    exact, stale = connect(cluster, 2, "linearizable"), connect(cluster, 1, "one")
    for key in "kept", "over":
        assert (exact("HSET", key, "a", 1), exact("EXPIRE", key, 8)) == (1, 1)
        eventually(lambda: stale("TTL", key) > 0)
    with cluster.fault(APART):
        assert exact("PERSIST", "kept") == 1
        eventually(lambda: stale("EXISTS", "kept", "over") == 0)
        assert stale("HSET", "kept", "b", 2).startswith("-UNAVAILABLE")
    assert stale("HSET", "over", "b", 2) == 1
    until_all_show(cluster, 0, {"HGETALL kept": ["a", "1"], "HGETALL over": ["b", "2"], "TTL over": -1})


def test_no_count_is_lost_or_taken_twice_while_the_counter_is_reset(cluster):
    def count(node):
        redis = connect(cluster, node, "one", db=1)
        assert all(isinstance(redis("INCR", "hits"), int) for _ in range(1_000))

    taker, taken = connect(cluster, 1, "linearizable", db=1), []
    with ThreadPoolExecutor() as pool:
        counters = [pool.submit(count, node) for node in (1, 2, 3)]
        while not all(counter.done() for counter in counters):
            taken.append(taker("GETDEL", "hits"))
    assert [counter.result() for counter in counters] == [None] * 3
    eventually(lambda: connect(cluster, 2, "all", db=1)("EXISTS", "hits") in (0, 1))
    taken.append(taker("GETDEL", "hits"))
    assert sum(int(it) for it in taken if it and it.isdigit()) == 3_000
    assert sum(map(bool, taken)) > 1


def test_a_removal_at_quorum_finds_the_add_before_it_through_any_node(cluster):
    nodes = [connect(cluster, node, "quorum") for node in (1, 2, 3)]
    with cluster.fault("slow n1 100ms"):
        for member, (adds, removes) in enumerate(itertools.permutations(nodes, 2)):
            assert (adds("SADD", "seen", member), removes("SREM", "seen", member), adds("SCARD", "seen")) == (1, 1, 0)


def test_a_collection_grows_beyond_a_value_but_a_command_does_not(cluster):
    for level in "quorum", "linearizable":
        redis, value = connect(cluster, 1, level), "v" * 1_000
        assert redis("HSET", level, *(word for n in range(1_000) for word in (n, value))) == 1_000
        assert redis("HSET", level, "a", value * 600, "b", value * 600).startswith("-ERR a command carries")
        assert redis("HDEL", level, *range(1_000, 2_001)) == 0, "more than 1,000 entries make a transaction"
        assert redis("HSET", level, "large", value * 100) == 1
        assert (redis("HLEN", level), redis("HDEL", level, *range(30))) == (1_001, 30)
    assert cluster.metric("quorate_large_collections_total") >= 4


def test_a_removal_is_charged_for_its_bytes(cluster):
    cluster.cli("quota", "set", "counted", "--bytes-per-second", "100KiB")
    try:
        redis = connect(cluster, 1, "quorum", db=1)
        eventually(lambda: str(redis("HDEL", "metered", "x" * 300_000)).startswith("-OVERLOADED"))
    finally:
        cluster.cli("quota", "set", "counted", "--bytes-per-second", "0")


def test_each_entry_is_popped_once(cluster):
    redis = cluster.connect()
    assert (redis("RPUSH", "jobs", *range(200)), redis("SADD", "lots", *range(200))) == (200, 200)

    def pop(node):
        redis = cluster.connect(node=node)
        return [*iter(lambda: redis("LPOP", "jobs"), None), *iter(lambda: redis("SPOP", "lots"), None)]

    with ThreadPoolExecutor() as pool:
        popped = itertools.chain(*pool.map(pop, (1, 2, 3, 1)))
        assert sorted(map(int, popped)) == sorted([*range(200)] * 2)


def test_http_runs_commands_and_copies_a_collection_as_one_value(cluster):
    def run(*words, level="all"):
        return requests.post(f"{cluster.url()}/v1/command?level={level}", json=words)

    assert run("HSET", "web", "milk", 1, {"base64": "/w=="}, 0.5).json() == {"result": 2}
    everything = {"result": [["milk", "1"], [{"base64": "/w=="}, "0.5"]]}
    assert run("HGETALL", "web").json() == everything
    statuses = [run(*words).status_code for words in [("SADD", "web", "a"), ("HSET", "web"), ("PING",), ()]]
    assert statuses == [409, 400, 400, 400]
    whole, copy = requests.get(f"{cluster.url()}/v1/kv/default/web"), f"{cluster.url()}/v1/kv/default/copy"
    headers = {"Content-Type": whole.headers["Content-Type"]}
    assert requests.put(copy, whole.content, headers=headers).ok
    assert requests.put(copy, b"1:a,", headers=headers).status_code == 400
    assert run("HGETALL", "copy").json() == everything


def test_a_dump_is_loaded_with_its_collections(cluster):
    for command in ["ZADD dumped:z 2 b 1.5 a", "RPUSH dumped:l b a b", "HSET dumped:h f 1", "EXPIRE dumped:h 1000"]:
        cluster.cli("call", *command.split())
    cluster.create_bucket("loaded")
    dumped = "".join(line for line in cluster.cli("dump", "--format", "jsonl").splitlines(True) if "dumped:" in line)
    cluster.cli("load", "-", "--format", "jsonl", input=dumped.replace('"default"', '"loaded"'))

    def result(command):
        return json.loads(cluster.cli("call", "--bucket", "loaded", "--output", "json", *command.split()))["result"]

    assert result("ZRANGE dumped:z 0 -1 WITHSCORES") == [["a", "1.5"], ["b", "2"]]
    assert result("LRANGE dumped:l 0 -1") == ["b", "a", "b"]
    assert result("TTL dumped:h") > 0


def test_a_watch_is_told_of_a_removal(cluster):
    redis = cluster.connect()
    assert (redis("SADD", "followed", "a"), redis("SADD", "followed", "b")) == (1, 1)
    with requests.get(f"{cluster.url()}/v1/watch?key=followed", stream=True, timeout=PATIENCE) as events:
        told = (line for line in events.iter_lines(chunk_size=1) if b"siblings" in line)
        assert b'"1:a,1:b,"' in next(told)
        assert redis("SREM", "followed", "a") == 1
        assert b'"1:b,"' in next(told)


def test_the_leaderboard_is_right_although_nodes_are_killed(cluster):
    port = str(cluster.port())
    program = [sys.executable, ROOT / "client/examples/leaderboard.py", "--port", port]
    booked = cluster.connect(node=2)
    with subprocess.Popen([*program, "--games", "150"], stdout=subprocess.PIPE, text=True) as leaderboard:
        eventually(lambda: booked("KEYS", "*:recent"))
        for node in itertools.cycle(["n1", "n2", "n3"]):
            with cluster.fault(f"kill {node}", undo=f"restart {node}"):
                pass
            try:
                assert leaderboard.wait(timeout=1) == 0, leaderboard.stdout.read()
                break
            except subprocess.TimeoutExpired:
                continue
        assert leaderboard.stdout.read().count("in 150 games") == 8
