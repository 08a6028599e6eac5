"""Bulk transactions: thousands of keys, whole large collections, and the listings of scripts."""

import contextlib
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from conftest import demo, eventually
from resp import encode
from test_many_keys import DOOR, NODES, has_answer, names, undecided
from test_redis_large import transaction

ENTRIES = 12_000
TYPES = {
    "HSET": (lambda n: (n, f"{n:090}"), ["HGETALL"]),
    "SADD": (lambda n: (f"{n:090}",), ["SMEMBERS"]),
    "ZADD": (lambda n: (n % 7, f"{n:090}"), ["ZRANGE", 0, -1, "WITHSCORES"]),
    "LPUSH": (lambda n: (f"{n:090}",), ["LRANGE", 0, -1]),
}


@pytest.fixture(scope="module")
def cluster():
    """With four nodes, a copy also goes to other replicas than its source has."""
    with demo("--nodes", "4") as running:
        yield running


@pytest.fixture
def redis(cluster):
    return cluster.connect(DOOR)


def fill(redis, add, key, count=ENTRIES):
    assert redis(add, key, *(word for n in range(count) for word in TYPES[add][0](n))) == count


def read(redis, add, key):
    name, *options = TYPES[add][1]
    return redis(name, key, *options)


@contextlib.contextmanager
def meanwhile(step):
    def repeat():
        while not done.is_set():
            step()

    done = threading.Event()
    with ThreadPoolExecutor() as pool:
        running = pool.submit(repeat)
        try:
            yield
        finally:
            done.set()
    running.result()


@pytest.mark.parametrize("add", TYPES)
def test_a_large_collection_is_renamed_and_copied_with_its_expiry(cluster, redis, add):
    old, new, copy = (f"{add} {name}" for name in ("old", "new", "copy"))
    fill(redis, add, old)
    entries = read(redis, add, old)
    assert [redis("EXPIRE", old, 9_000), redis("SET", new, "replaced"), redis("RENAME", old, new)] == [1, "OK", "OK"]
    assert [cluster.connect(DOOR, 4)("COPY", new, copy), redis("EXISTS", old), redis("DEL", new)] == [1, 0, 1]
    assert read(redis, add, copy) == entries and redis("TTL", copy) > 8_000


def test_a_copy_has_the_changes_before_it_and_takes_its_own(redis):
    assert redis("RPUSH", "a", *range(300)) == 300
    lines = "LPOP a; COPY a b; RPUSH a x; RPUSH b y; RENAME a c; RENAME b a; COPY c d; LTRIM d 1 0; SADD d m; LLEN a"
    answers = transaction(redis, [it.split() for it in lines.split(";")])
    assert answers == ["0", 1, 300, 300, "OK", "OK", 1, "OK", 1, 300]
    rest = [str(n) for n in range(1, 300)]
    assert [redis("LRANGE", key, 0, -1) for key in "abc"] == [[*rest, "y"], [], [*rest, "x"]]
    assert redis("SMEMBERS", "d") == ["m"]


def test_large_results_are_stored_removed_and_shifted(redis):
    fill(redis, "ZADD", "z")
    assert transaction(redis, [["ZUNIONSTORE", "z", 2, "z", "z"], ["ZSCORE", "z", f"{6:090}"]]) == [ENTRIES, "12"]
    assert [redis("ZREMRANGEBYRANK", "z", 1, -1), redis("ZRANGE", "z", 0, -1)] == [ENTRIES - 1, [f"{0:090}"]]
    fill(redis, "LPUSH", "l", 2 * ENTRIES)
    entries = read(redis, "LPUSH", "l")
    assert redis("LINSERT", "l", "BEFORE", entries[ENTRIES], "new") == 2 * ENTRIES + 1
    assert read(redis, "LPUSH", "l") == [*entries[:ENTRIES], "new", *entries[ENTRIES:]]


@pytest.mark.parametrize("victim", [1, 2])
def test_a_rename_is_whole_or_not_applied_if_a_node_is_killed(victim):
    with demo() as cluster:
        redis, reader = cluster.connect(DOOR), cluster.connect(DOOR, 3)
        fill(redis, "SADD", "old", 5 * ENTRIES)
        entries = read(redis, "SADD", "old")
        eventually(lambda: undecided(cluster) == 0)
        redis.send(encode("RENAME", "old", "new"))
        eventually(lambda: undecided(cluster) > 0 or has_answer(redis))
        assert cluster.prompt(f"kill n{victim}")["succeeded"]
        assert victim == 1 or redis.read()[1] == "OK"
        both = [["SCARD", "old"], ["SCARD", "new"]]
        sizes = eventually(lambda: isinstance(found := transaction(reader, both), list) and found)
        assert sizes == [0, len(entries)] or (victim == 1 and sizes == [len(entries), 0])
        assert read(reader, "SADD", "old" if sizes[0] else "new") == entries


def test_thousands_of_keys_are_set_and_deleted_at_once(cluster, redis):
    keys, reader = names("many", 2_500), cluster.connect(DOOR, 2)
    pairs = [word for key in keys for word in (key, "v")]
    assert redis("MSET", *pairs, "", "no key").startswith("-ERR") and redis("EXISTS", *keys[::100]) == 0
    for words, answer, value in (["MSET", *pairs], "OK", "v"), (["DEL", *keys, keys[0], "absent"], len(keys), None):
        redis.send(encode(*words))
        while not has_answer(redis):
            found = reader("MGET", *keys[::2])
            assert isinstance(found, str) or len(set(found)) == 1
        assert redis.read()[1] == answer and reader("MGET", *keys) == [value] * len(keys)


def test_of_scripts_that_each_create_a_key_if_there_is_none_one_does(cluster):
    script = "if #redis.call('keys', ARGV[1] .. '*') > 0 then return 0 end return redis.call('incr', KEYS[1])"

    def claim(node, seat):
        return cluster.connect(DOOR, node)("EVAL", script, 1, f"{seat}{node}", seat)

    with ThreadPoolExecutor() as pool:
        for seat in names("seat", 5):
            assert sorted(pool.map(claim, NODES, [seat] * 3), key=str) == [0, 0, 1]


def test_a_transaction_always_finds_a_key_that_is_being_renamed(cluster, redis):
    mover = cluster.connect(DOOR, 2)
    assert [redis("SELECT", 1), mover("SELECT", 1), redis("SET", "here", 1)] == ["OK"] * 3
    with meanwhile(lambda: (mover("RENAME", "here", "there"), mover("RENAME", "there", "here"))):
        for _ in range(10):
            keys, size, scan = transaction(redis, [["KEYS", "*"], ["DBSIZE"], ["SCAN", 0]])
            assert (len(keys), size, scan) == (1, 1, ["0", keys])


@pytest.mark.parametrize(("database", "count"), [(2, 100), (3, 1_100)])
def test_a_flush_leaves_exactly_the_writes_behind_it(cluster, redis, database, count):
    writer, written = cluster.connect(DOOR, 2), []

    def write():
        assert writer("SET", len(written), 1) == "OK"
        written.append(len(written))

    assert redis("SELECT", database) == writer("SELECT", database) == "OK"
    assert redis("MSET", *(word for key in names("old", count) for word in (key, 1))) == "OK"
    with meanwhile(write):
        before = eventually(lambda: len(written))
        assert redis("FLUSHDB") == "OK"
        after = len(written)
        eventually(lambda: len(written) > after + 1)
    left = sorted(map(int, redis("KEYS", "*")))
    assert before <= left[0] <= after + 1 and left == written[left[0] :]


@pytest.mark.parametrize("command", ["exists", "del"])
def test_keys_that_expire_all_the_time_starve_no_transaction(redis, command):
    keys = names(f"fleeting {command}", 1_500)
    sets = [["SET", key, 1, "PX", 1 + 10 * number] for number, key in enumerate(keys)]
    assert transaction(redis, sets) == ["OK"] * len(keys) and redis("SET", f"fleeting {command}", "stays") == "OK"
    assert isinstance(redis("MGET", *keys), list)
    script = "local all = redis.call('keys', ARGV[2]) return #all - redis.call(ARGV[1], unpack(all))"
    assert redis("EVAL", script, 0, command, f"fleeting {command}*") == 0
