"""A transaction of 1,000 keys is applied to all or to none, also if its coordinator dies."""

import contextlib
import select

import pytest

from conftest import demo, eventually
from resp import encode

COUNT, DOOR, NODES = 1_000, "redis_linearizable", (1, 2, 3)


def names(prefix, count=COUNT):
    return [f"{prefix}{number:03}" for number in range(count)]


def begin(redis, command, keys, value):
    """Sends a write of all keys, and returns the answer that is due."""
    if command == "MSET":
        redis.send(encode("MSET", *(word for key in keys for word in (key, value))))
        return "OK"
    redis.send(encode("MULTI") + b"".join(encode("SET", key, value) for key in keys))
    assert [redis.read()[1] for _ in range(1 + len(keys))] == ["OK"] + ["QUEUED"] * len(keys)
    redis.send(encode("EXEC"))
    return ["OK"] * len(keys)


def has_answer(redis):
    return bool(select.select([redis.socket], [], [], 0)[0])


def values(redis, keys):
    """The different values of one snapshot. A read may time out while the keys are held."""
    return eventually(lambda: isinstance(found := redis("MGET", *keys), list) and set(found))


def undecided(cluster):
    return max(cluster.metric("quorate_lin_undecided", node) for node in NODES)


@pytest.mark.parametrize("command", ["MULTI", "MSET"])
def test_a_reader_sees_all_or_none_and_does_not_starve_the_writer(cluster, command):
    keys, writer, reader = names(command), cluster.connect(DOOR), cluster.connect(DOOR, 2)
    due = begin(writer, command, keys, "new")
    while not has_answer(writer):
        assert (reader("GET", keys[0]), reader("GET", keys[-1])) != ("new", None)
    assert writer.read()[1] == due
    assert values(reader, keys) == {"new"}
    # The primary key drops its vote, which names all the others.
    eventually(lambda: undecided(cluster) == 0)


@pytest.mark.parametrize("command", ["MULTI", "MSET"])
def test_all_or_none_is_applied_if_the_coordinator_is_killed(command):
    with demo() as cluster:
        keys, writer = names("k"), cluster.connect(DOOR)
        due, answer = begin(writer, command, keys, "new"), None
        eventually(lambda: undecided(cluster) > 100 or has_answer(writer))
        # The gateway goes first, so that it cannot retry. Any of the three may be the coordinator.
        for verb in "kill", "restart":
            assert all(cluster.prompt(f"{verb} n{node}")["succeeded"] for node in NODES)
        with contextlib.suppress(AssertionError, ConnectionError):
            answer = writer.read()[1]
        eventually(lambda: all(cluster.is_ready("all", node) for node in NODES))
        found = values(cluster.connect(DOOR, 2), keys)
        assert found == {"new"} or (found == {None} and answer != due)


def test_a_transaction_brings_15_mib_with_the_least_memory():
    with demo("--set", "node.request_memory=128 MiB") as cluster:
        keys, value, redis = names("k", 120), "v" * (128 << 10), cluster.connect(DOOR)
        due = begin(redis, "MULTI", keys, value)
        assert redis.read()[1] == due
        assert values(redis, keys[::17]) == {value}


def test_a_read_of_many_keys_sees_writes_that_its_node_has_missed(cluster):
    keys, stale = names("missed:", 50), cluster.connect(DOOR, 3)
    assert cluster.connect(DOOR)("MSET", *(word for key in keys for word in (key, "old"))) == "OK"
    assert values(stale, keys) == {"old"}
    with cluster.fault("partition n3|n1,n2"):
        eventually(lambda: cluster.connect(DOOR)("SET", keys[7], "linearizable") == "OK")
        assert cluster.connect(level="quorum")("SET", keys[8], "quorum") == "OK"
        assert not isinstance(stale("MGET", *keys), list)
    assert values(stale, keys) == {"old", "linearizable", "quorum"}
