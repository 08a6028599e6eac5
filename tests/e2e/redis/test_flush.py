"""Redis commands on a whole database or server: flushes, listings within a transaction, `WAIT` and `INFO`."""

import pytest

from conftest import eventually
from nodes import Nodes


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    with Nodes(tmp_path_factory.mktemp("flush"), started=False) as nodes:
        for node in 1, 2, 3:
            buckets = 'redis.buckets=["default","carts","missing"]'
            nodes.start(node, "--init", "--set", buckets, "--set", "cluster.partitions=16")
        nodes.until_ready()
        nodes.run("bucket", "create", "carts", "--blind-writes", "false", "--level", "linearizable")
        nodes.user("kim", "write:default", "write:carts")
        nodes.user("lee", "write:default")
        nodes.user("reader", "read:default")
        eventually(lambda: all(nodes.redis(node=it)("AUTH", "reader", "reader-password") == "OK" for it in (1, 2, 3)))
        yield nodes


@pytest.fixture
def redis(shop):
    redis = shop.redis("kim")
    assert redis("FLUSHALL") == "OK"
    return redis


def execute(redis, *lines):
    assert redis("MULTI") == "OK"
    assert [redis(*line.split()) for line in lines] == ["QUEUED"] * len(lines)
    return redis("EXEC")


@pytest.mark.parametrize("level", ["quorum", "linearizable"])
def test_a_flush_deletes_one_database_or_all_with_the_rights_of_its_caller(shop, redis, level):
    carts, lee, reader = shop.redis("kim"), shop.redis("lee"), shop.redis("reader")
    assert [it("QUORATE", "LEVEL", level) for it in (redis, lee, reader)] == ["OK"] * 3
    assert [carts("SELECT", 1), carts("INCR", "c"), redis("INCR", "a"), redis("SADD", "s", "m")] == ["OK", 1, 1, 1]
    assert reader("FLUSHDB").startswith("-NOPERM") and lee("FLUSHALL").startswith("-NOPERM")
    assert redis("FLUSHDB", "now") == redis("FLUSHALL", "SYNC", "ASYNC") == "-ERR syntax error"
    assert redis("DBSIZE") == 2
    assert [lee("FLUSHDB", "async"), redis("DBSIZE"), carts("DBSIZE")] == ["OK", 0, 1]
    assert [redis("INCR", "a"), redis("FLUSHALL"), redis("DBSIZE"), carts("DBSIZE")] == [1, "OK", 0, 0]


def test_many_keys_are_flushed_without_the_rights_of_an_admin(shop, redis):
    shop.run("load", "-", stdin="".join(f"k{number}\tv\n" for number in range(1100)))
    assert shop.redis("reader")("FLUSHDB").startswith("-NOPERM")
    assert redis("DBSIZE") == 1100
    assert [redis("QUORATE", "LEVEL", "linearizable"), redis("FLUSHDB"), redis("DBSIZE")] == ["OK", "OK", 0]


def test_a_transaction_lists_and_flushes_its_own_writes(redis):
    assert redis("MSET", "gone", 1, "changed", 1, "same", 1) == "OK"
    writes = "DEL gone", "SET changed 2", "SADD new m"
    *_, keys, scan, sets, size = execute(redis, *writes, "KEYS *", "SCAN 0", "SCAN 0 TYPE set", "DBSIZE")
    assert sorted(keys) == sorted(scan[1]) == ["changed", "new", "same"]
    assert (sets, size) == (["0", ["new"]], 3)
    assert execute(redis, "SET before 1", "FLUSHDB", "SET after 1", "DBSIZE") == ["OK", "OK", "OK", 1]
    assert redis("KEYS", "*") == ["after"]


def test_a_script_clears_a_prefix_and_outlives_a_flush(shop, redis):
    clear = redis("SCRIPT", "LOAD", "return redis.call('del', unpack(redis.call('keys', ARGV[1])))")
    assert [redis("FLUSHALL"), redis("MSET", "a:1", 1, "a:2", 2, "b", 3)] == ["OK", "OK"]
    assert shop.redis("kim", node=2)("EVALSHA", clear, 0, "a:*") == 2
    assert "read-only" in redis("EVAL_RO", "return redis.call('flushdb')", 0)
    assert redis("KEYS", "*") == ["b"]


def test_scan_tells_streams_from_hashes(redis):
    assert [redis("XADD", "stream", "1-1", "f", "v"), redis("HSET", "hash", "f", "v")] == ["1-1", 1]
    for kind in "stream", "hash":
        assert redis("SCAN", 0, "TYPE", kind) == ["0", [kind]]


def test_wait_tells_only_what_the_level_promises(redis):
    for level, replicas in {"one": 0, "quorum": 1, "all": 1, "linearizable": 1}.items():
        assert [redis("QUORATE", "LEVEL", level), redis("WAIT", 2, 0)] == ["OK", replicas]
    assert redis("WAIT", 1, -1) == "-ERR timeout is negative"


def test_info_has_what_job_queues_read(redis):
    text, config = execute(redis, "INFO", "CONFIG GET maxmemory-policy")
    info = dict(line.split(":") for line in text.splitlines() if ":" in line)
    assert info["maxmemory_policy"] == config[1] == "noeviction"
    assert info["uptime_in_days"] == info["blocked_clients"] == "0" and int(info["connected_clients"]) >= 1
    assert 1 << 20 < int(info["used_memory"]) <= int(info["used_memory_peak"])


def test_a_transaction_sets_keys_in_a_bucket_that_refuses_blind_writes(redis):
    assert redis("SELECT", 1) == "OK" and redis("MSET", "a", 1, "b", 1).startswith("-ERR")
    assert [redis(*it.split()) for it in ("MULTI", "SET a 2", "SET b 2", "EXEC")][-1] == ["OK", "OK"]


def test_a_flush_needs_only_a_majority(shop, redis):
    assert redis("MSET", "a", 1, "b", 2) == "OK"
    shop.kill(3)
    assert [redis("FLUSHDB"), redis("DBSIZE")] == ["OK", 0]
    shop.kill(2)
    assert redis("FLUSHDB").startswith("-UNAVAILABLE")
