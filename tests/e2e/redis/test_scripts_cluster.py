"""Lua scripts on several nodes: where their texts are, whose rights they have, and that each is one transaction."""

import contextlib
import itertools
import json
import random
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from conftest import eventually
from nodes import Nodes
from test_scripts import sha

CALL = "return redis.call(unpack(ARGV))"

# Reads two lists that it has not declared, and appends to some of them. The length of a list is its version.
APPEND = """
    local found = {}
    for i = 1, 2 do found[i] = {redis.call('llen', ARGV[i]), redis.call('lindex', ARGV[i], -1)} end
    for i = 1, ARGV[3] do redis.call('rpush', ARGV[i], ARGV[4]) end
    return found"""


def test_scripts_outlast_a_restart_and_have_the_rights_of_their_caller(tmp_path):
    with Nodes(tmp_path) as nodes:
        nodes.user("kim", "write:default/kim:", "read:default/all:")
        nodes.kill(3)
        assert nodes.redis("kim")("SCRIPT", "LOAD", CALL) == sha(CALL)
        assert nodes.redis("kim")("EVAL", "return 7", 0) == 7
        second = nodes.redis("kim", 2)
        eventually(lambda: second("EVALSHA", sha("return 7"), 0) == 7)
        for node in 1, 2:
            nodes.kill(node)
        for node in 1, 2, 3:
            nodes.start(node)
        nodes.until_ready()
        eventually(lambda: "redis-scripts" in nodes.run("bucket", "list", node=3))

        kim, admin = nodes.redis("kim", 3), nodes.redis(certificate="tls/admin.pem")
        assert [admin("KEYS", "*"), admin("FLUSHALL")] == [[], "OK"]
        eventually(lambda: kim("EVALSHA", sha("return 7"), 0) == 7)
        assert kim("EVALSHA", sha(CALL), 0, "incr", "kim:a") == 1
        assert kim("EVALSHA", sha(CALL), 0, "get", "all:a") is None
        for words in ("get", "other"), ("set", "all:a", 1):
            assert kim("EVAL", "redis.call('incr', 'kim:a') redis.pcall(unpack(ARGV))", 0, *words).startswith("-NOPERM")
        assert kim("EVALSHA", sha(CALL), 0, "mget", "kim:a", "all:a") == ["1", None]
        assert kim("SCRIPT", "FLUSH").startswith("-NOPERM")
        eventually(lambda: admin("SCRIPT", "FLUSH") == "OK" and kim("SCRIPT", "EXISTS", sha(CALL)) == [0])


def test_contended_scripts_make_progress_through_all_nodes(cluster):
    text = "local n = (redis.call('get', KEYS[1]) or 0) + 1 redis.call('mset', KEYS[1], n, 'copy', n) return n"

    def count(client):
        redis = cluster.connect(node=client % 3 + 1)
        assert redis("SCRIPT", "LOAD", text) == sha(text)
        return [redis("EVALSHA", sha(text), 1, "count") for _ in range(10)]

    with ThreadPoolExecutor(12) as pool:
        assert set(itertools.chain(*pool.map(count, range(12)))) == set(range(1, 121))


def test_the_store_of_scripts_is_bounded_and_trusts_no_text(cluster):
    texts = (f"return {number}" for number in itertools.count())
    *kept, refused = itertools.islice((it for it in texts if sha(it).startswith("000")), 9)
    redis = cluster.connect()
    assert [redis("SCRIPT", "LOAD", it) for it in kept] == [sha(it) for it in kept]
    assert redis("SCRIPT", "LOAD", refused).startswith("-ERR too many scripts")
    cluster.cli("put", "000/0", "return -1", "--bucket", "redis-scripts", "--level", "linearizable")
    assert cluster.connect(node=2)("SCRIPT", "EXISTS", *map(sha, kept)) == [0] + [1] * 7


def test_a_script_sees_the_writes_that_the_local_replica_has_missed(cluster):
    first, third, keys = cluster.connect("redis_linearizable"), cluster.connect(node=3), ["read", "added", "new"]
    assert first("MSET", "read", 1, "added", 1) == "OK"
    with cluster.fault("partition n1,n2|n3"):
        eventually(lambda: all(first("SET", key, 2) == "OK" for key in keys))
        greedy = "return redis.call('get', 'read') == '2' or string.rep('x', 1e8)"
        assert third("EVAL", greedy, 0).startswith("-UNAVAILABLE")
    assert [third("EVAL", CALL, 0, *words) for words in zip(["get", "incr", "get"], keys, strict=True)] == ["2", 3, "2"]


def append(cluster, process, value):
    """Runs a transaction, and returns its line of a history."""
    keys, writes = random.sample("abcd", 2), random.randrange(3)
    line, answer = {"process": process, "call": time.monotonic_ns(), "reads": []}, "-CLOSED"
    with contextlib.suppress(OSError, AssertionError), contextlib.closing(cluster.connect(node=process % 3 + 1)) as it:
        answer = "-UNKNOWN"
        answer = it("EVAL", APPEND, 0, *keys, writes, value)
    line |= {"return": time.monotonic_ns(), "writes": [{"key": key, "value": value} for key in keys[:writes]]}
    if isinstance(answer, str):
        assert not answer.startswith("-ERR"), answer
        return line | {"outcome": "unknown" if answer.startswith("-UNKNOWN") else "fail"}
    for key, (length, last) in zip(keys, answer, strict=True):
        line["reads"].append({"key": key, "version": str(length), "value": last} if length else {"key": key})
    return line | {"outcome": "ok"}


def test_scripts_are_strictly_serializable_under_faults(cluster, tmp_path):
    history, values, is_over = [], itertools.count(), threading.Event()

    def work(process):
        while not is_over.wait(0.01):
            history.append(append(cluster, process, f"v{next(values)}"))

    def progress():
        before = len(history)
        eventually(lambda: sum(line["outcome"] == "ok" for line in history[before:]) >= 15)

    def entries(key):
        found = cluster.connect("redis_linearizable")("LRANGE", key, 0, -1)
        return isinstance(found, list) and found

    def check():
        (tmp_path / "history.jsonl").write_text("".join(f"{json.dumps(line)}\n" for line in history))
        return cluster.cli("check", tmp_path / "history.jsonl")

    with ThreadPoolExecutor(6) as pool:
        workers = pool.map(work, range(6))
        try:
            for fault in ("kill n2", "restart n2"), ("partition n1|n2,n3", "heal"):
                progress()
                with cluster.fault(*fault):
                    progress()
            progress()
        finally:
            is_over.set()
        list(workers)

    lists = {key: eventually(lambda key=key: entries(key)) for key in "abcd"}
    for line in history:
        counts = {lists[write["key"]].count(write["value"]) for write in line["writes"]}
        assert not counts or counts in {"ok": [{1}], "fail": [{0}], "unknown": [{0}, {1}]}[line["outcome"]], line
        for write in line["writes"] if counts == {1} else []:
            write["version"] = str(lists[write["key"]].index(write["value"]) + 1)
    assert "serializable" in check()

    # The checker would notice a stale read.
    now = time.monotonic_ns()
    history.append({"process": 9, "call": now, "return": now, "outcome": "ok", "reads": [{"key": "a"}], "writes": []})
    with pytest.raises(subprocess.CalledProcessError, match="status 9"):
        check()
