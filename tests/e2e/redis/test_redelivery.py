"""`redis.redeliver`: a popped entry comes again unless its client's connection outlives the answer."""

import time

import pytest

from conftest import demo, eventually
from resp import encode
from test_redis_waiting import block, listed

DOOR, PENDING = "redis_linearizable", "jobs:quorate-pending"


@pytest.fixture(scope="module")
def cluster():
    with demo("--set", 'redis.redeliver=["jobs"]') as running:
        eventually(lambda: all(running.is_ready("all", node) for node in (1, 2, 3)))
        yield running


@pytest.fixture
def redis(cluster):
    redis = cluster.connect(DOOR)
    eventually(lambda: redis("DEL", "jobs", PENDING) == 0)
    return redis


def backdate(redis, seconds):
    """Lets the one pending entry have been popped so long ago."""
    field, entry = eventually(lambda: isinstance(found := redis("HGETALL", PENDING), list) and found)
    assert redis("HDEL", PENDING, field) == 1
    assert redis("HSET", PENDING, f"{int((time.time() - seconds) * 1000):020}{field[20:]}", entry) == 1


def test_the_next_command_acknowledges_and_other_lists_keep_nothing(cluster, redis):
    worker = cluster.connect(DOOR, 2)
    assert redis("RPUSH", "plain", "a") == redis("RPUSH", "jobs", "b") == 1
    assert [worker("BRPOP", "plain", "jobs", 0) for _ in range(2)] == [["plain", "a"], ["jobs", "b"]]
    assert [redis("HVALS", PENDING), redis("KEYS", "plain*")] == [["b"], []]
    assert worker("BRPOP", "jobs", 0.01) is None
    eventually(lambda: redis("EXISTS", "jobs", PENDING) == 0)


def test_the_entry_of_a_client_that_has_left_goes_to_one_that_waits(cluster, redis):
    first, second = cluster.connect(DOOR), cluster.connect(DOOR, 3)
    number = first("CLIENT", "ID")
    redis("RPUSH", "jobs", "a")
    # A command that was sent before the answer acknowledges nothing.
    first.send(encode("BLPOP", "jobs", 0) + encode("PING"))
    assert [first.read()[1], first.read()[1]] == [["jobs", "a"], "PONG"]
    first.close()
    eventually(lambda: not listed(redis, "ID", number))
    block(second, redis, "BLPOP", "jobs", 0)
    backdate(redis, 29)
    assert second.read()[1] == ["jobs", "a"]
    assert eventually(lambda: cluster.metric("quorate_redis_redelivered_total", node=3)) == 1


def test_a_pop_takes_nothing_that_it_cannot_keep(redis):
    assert [redis("RPUSH", "jobs", "a"), redis("SET", PENDING, "x")] == [1, "OK"]
    assert redis("BLPOP", "jobs", 0).startswith("-WRONGTYPE")
    assert redis("LLEN", "jobs") == 1


def test_an_entry_comes_first_again_after_its_node_has_died(cluster, redis):
    worker = cluster.connect(DOOR, 2)
    redis("LPUSH", "jobs", "a", "b")
    assert worker("BRPOP", "jobs", 0) == ["jobs", "a"]
    with cluster.fault("kill n2", "restart n2"):
        backdate(redis, 31)
        assert [redis("BRPOP", "jobs", 0)[1] for _ in range(2)] == ["a", "b"]
