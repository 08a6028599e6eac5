"""Redis commands on large collections: streamed answers, scans and the limits of transactions."""

import itertools
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import requests

from conftest import demo, eventually
from resp import PATIENCE, encode

MIB = 1 << 20


def transaction(redis, commands):
    redis.send(b"".join(encode(*words) for words in [["MULTI"], *commands, ["EXEC"]]))
    return [redis.read()[1] for _ in range(len(commands) + 2)][-1]


def test_a_transaction_does_not_keep_the_pages_that_it_has_replaced():
    with demo("--nodes", "1") as cluster:
        redis = cluster.connect()
        assert transaction(redis, [["ZADD", "z", number, number] for number in range(10_000)]) == [1] * 10_000
        assert redis("ZRANK", "z", 9_999) == 9_999


def test_a_long_answer_is_streamed_from_one_version_and_refused_where_it_cannot_be():
    with demo("--nodes", "1") as cluster:
        redis, reader, value = cluster.connect(), cluster.connect(), "v" * MIB
        fields = [f"{number:02}" for number in range(36)]
        assert transaction(redis, [["HSET", "h", fields[0], value]]) == [1]
        for field in fields[1:]:
            eventually(lambda field=field: redis("HSET", "h", field, value) in (0, 1))

        def call(*words):
            return requests.post(f"{cluster.url()}/v1/command", json=words, timeout=PATIENCE)

        assert "page with HSCAN" in call("HGETALL", "h").text
        assert "32 MiB" in transaction(redis, [["HSET", "h", "new", 1], ["HGETALL", "h"]])
        assert redis("HMGET", "h", "01", "new", "02") == [value, None, value]
        cursor, pages = "0", 0
        while (cursor := call("HSCAN", "h", cursor, "MATCH", "none").json()["result"][0]) != "0":
            assert (pages := pages + 1) < len(fields)

        reader.send(encode("HGETALL", "h") + encode("DEL", "h") + encode("HLEN", "h"))
        eventually(lambda: redis("EXISTS", "h") == 0)
        assert cluster.metric("quorate_connection_bytes") < 8 * MIB
        words, *later = (reader.read()[1] for _ in range(3))
        assert (words[::2], words.count(value), later) == (fields, len(fields), [1, 0])


@pytest.mark.parametrize("nodes", [[1], [1, 2, 3]])
@pytest.mark.parametrize("removes", ["nothing", "its page", "the next entry"])
def test_a_scan_returns_every_entry_that_stays(cluster, nodes, removes):
    key, members = f"{nodes} {removes}", [f"{number:03}" for number in range(600)]
    assert cluster.connect()("SADD", key, *members) == len(members)
    cursor, found, removed = "0", [], []
    for calls, redis in enumerate(itertools.cycle([cluster.connect(node=node) for node in nodes])):
        cursor, page = redis("SSCAN", key, cursor, "COUNT", 50)
        found += page
        if cursor == "0":
            break
        assert len(page) == 50 and int(cursor) < 2**53 and calls < 30
        if removes == "its page":
            redis("SREM", key, *page)
        elif removes == "the next entry" and calls == 3:
            removed = [members[len(found)]]
            redis("SREM", key, *removed)
    may_repeat = removed and len(nodes) > 1
    assert (sorted(set(found)) if may_repeat else found) == [it for it in members if it not in removed]


def test_a_change_beyond_a_limit_is_refused_as_a_whole(cluster):
    redis = cluster.connect()
    for start in range(0, 11_000, 500):
        assert redis("ZADD", "z", *(word for n in range(start, start + 500) for word in (n, f"{n:090}"))) == 500
    assert "not applied" in transaction(redis, [["SET", "other", 1], ["ZPOPMIN", "z", 10_999]])
    assert "pop fewer" in redis("ZPOPMIN", "z", 10_999)
    assert (redis("ZCARD", "z"), redis("EXISTS", "other")) == (11_000, 0)
    assert transaction(redis, [["ZREMRANGEBYRANK", "z", 0, 0]] * 70) == [1] * 70
    assert (redis("ZREMRANGEBYSCORE", "z", "-inf", "inf"), redis("EXISTS", "z")) == (10_930, 0)


def test_a_transaction_works_on_more_collections_than_a_snapshot_holds(cluster):
    redis, keys = cluster.connect(), [f"wide{number}" for number in range(6)]
    assert [redis("HSET", key, "large", "v" * 800_000) for key in keys] == [1] * 6
    assert transaction(redis, [["HSET", key, "name", key] for key in keys]) == [1] * 6
    assert transaction(redis, [["HGET", key, "name"] for key in keys]) == keys
    assert transaction(redis, [["DEL", *keys]]) == [6]


def test_a_transaction_removes_the_members_that_it_has_drawn(cluster):
    redis, members = cluster.connect(), [str(number) for number in range(300)]
    redis("SADD", "drawn", *members)
    drawn = transaction(redis, [["SPOP", "drawn"]] * 100) + transaction(redis, [["SPOP", "drawn"]] * 3)
    assert sorted(drawn + redis("SMEMBERS", "drawn")) == sorted(members)


def test_a_key_that_is_written_all_the_time_can_be_expired_and_deleted(cluster):
    def write(node):
        writer = cluster.connect(node=node, level="quorum")
        while not done.is_set():
            writer("RPUSH", "busy", *["v" * 1_000] * 2)

    def succeeds(*words):
        answer = redis(*words)
        assert not str(answer).startswith("-CONFLICT")
        return answer == 1

    redis, done = cluster.connect(level="quorum"), threading.Event()
    with ThreadPoolExecutor() as pool:
        writers = [pool.submit(write, node) for node in (2, 3)]
        try:
            eventually(lambda: redis("LINDEX", "busy", 50) == "v" * 1_000)
            eventually(lambda: succeeds("EXPIRE", "busy", 1_000))
            eventually(lambda: succeeds("DEL", "busy"))
        finally:
            done.set()
    assert [writer.result() for writer in writers] == [None, None]


@pytest.mark.parametrize("count", [5, 300])
def test_a_range_by_name_comes_in_the_order_of_scores_where_they_differ(cluster, count):
    redis, key = cluster.connect(), f"lexical {count}"
    assert redis("ZADD", key, *(word for n in range(count) for word in (-n, f"{n:03}"))) == count
    assert redis("ZRANGE", key, "(000", "[003", "BYLEX") == ["003", "002", "001"]
    assert redis("ZRANGE", key, "[003", "-", "BYLEX", "REV", "LIMIT", 1, 2) == ["001", "002"]


def test_a_long_transaction_runs_at_a_node_that_is_no_replica():
    with demo("--nodes", "4") as cluster:
        redis = cluster.connect()
        for start in range(0, 12_000, 500):
            assert redis("ZADD", "z", *(word for n in range(start, start + 500) for word in (n, f"{n:0100}"))) == 500
        for node in 1, 2, 3, 4:
            adds = [["ZADD", "z", "CH", 12_000 - n, f"{n:0100}"] for n in range(node, 12_000, 20)]
            assert transaction(cluster.connect(node=node), adds) == [1] * 600


def test_random_entries_are_distinct_unless_they_may_repeat(cluster):
    redis, members = cluster.connect(), set(map(str, range(300)))
    redis("SADD", "random", *members)
    few, many, repeated = (redis("SRANDMEMBER", "random", count) for count in (20, 200, -20_000))
    assert (len(members & set(few)), len(members & set(many)), len(repeated)) == (20, 200, 20_000)
    assert set(repeated) == members and few != redis("SRANDMEMBER", "random", 20)


def test_a_long_stream_is_no_hash_and_can_be_renamed(cluster):
    redis = cluster.connect()
    transaction(redis, [["XADD", "events", "*", "n", number] for number in range(1_200)])
    assert [redis("RENAME", "events", "s"), redis("XLEN", "s")] == ["OK", 1_200]
    for line in "HSET s f v", "HDEL s f", "HGET s f", "HLEN s", "HGETALL s":
        assert redis(*line.split()).startswith("-WRONGTYPE")
