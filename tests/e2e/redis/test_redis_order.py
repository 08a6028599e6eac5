"""With no level named, clients on several nodes see what the clients of one Redis server would see."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from resp import PATIENCE, encode
from test_redis_large import transaction

ROUNDS = 60


@pytest.fixture
def together(cluster):
    def run(*works):
        """Runs functions of a connection side by side, at the nodes in turn."""
        connections = [cluster.connect(node=1 + index % 3) for index in range(len(works))]
        with ThreadPoolExecutor(len(works)) as pool:
            return list(pool.map(lambda work, redis: work(redis), works, connections))

    return run


def pipeline(redis, *commands):
    redis.send(b"".join(encode(*words) for words in commands))
    return [redis.read()[1] for _ in commands]


def while_written(together, write, read):
    """What two readers see while a third client writes the numbers of all rounds."""
    done = threading.Event()

    def writer(redis):
        try:
            for number in range(1, ROUNDS):
                write(redis, number)
        finally:
            done.set()

    def reader(redis):
        seen = [read(redis) for _ in iter(done.is_set, True)] + [read(redis)]
        return [[int(value or 0) for value in values] for values in seen]

    _, first, second = together(writer, reader, reader)
    assert set(first[-1]) == {ROUNDS - 1}
    return first + second


@pytest.mark.parametrize("add, remove", [("SADD s {}", "SREM s {}"), ("HSET h {} v", "HDEL h {}"),
                                         ("ZADD z 1 {}", "ZREM z {}")])
def test_one_client_is_told_that_it_has_added_or_removed_an_entry(together, add, remove):
    for command in add, remove:
        told = together(*[lambda redis, it=command: [redis(*it.format(n).split()) for n in range(ROUNDS)]] * 3)
        assert [sum(answers) for answers in zip(*told, strict=True)] == [1] * ROUNDS


def test_each_push_is_told_another_length(together):
    told = together(*[lambda redis: [redis("RPUSH", "list", "v") for _ in range(ROUNDS)]] * 3)
    assert sorted(sum(told, [])) == list(range(1, 3 * ROUNDS + 1))


def test_a_set_beside_an_incr_is_not_lost(together):
    """At `quorum` both became siblings, and the sum hid the value of the SET."""
    keys, barrier = [f"raced{number}" for number in range(ROUNDS)], threading.Barrier(2)

    def each(name, *more):
        return lambda redis: [(barrier.wait(PATIENCE), redis(name, key, *more)) for key in keys]

    together(each("SET", 1000), each("INCR"))
    assert set(together(lambda redis: redis("MGET", *keys))[0]) <= {"1000", "1001"}


def test_an_mset_is_seen_whole(together):
    seen = while_written(together, lambda redis, n: redis("MSET", "a", n, "b", n), lambda it: it("MGET", "a", "b"))
    assert all(a == b for a, b in seen)


@pytest.mark.parametrize("put", [["SET"], ["EVAL", "redis.call('set', KEYS[1], ARGV[1])", 1]])
def test_the_writes_of_a_pipeline_are_seen_in_their_order(together, put):
    def write(redis, number):
        pipeline(redis, *([*put, key, number] for key in "pqrt"))

    together(lambda redis: redis("DEL", *"pqrt"))
    seen = while_written(together, write, lambda redis: pipeline(redis, *(["GET", key] for key in "trqp")))
    assert all(values == sorted(values) for values in seen)


def test_contended_transactions_all_succeed_beside_plain_writes(together):
    def move(redis):
        return [transaction(redis, [["INCR", "x"], ["INCR", "y"], ["RPUSH", "busy", 1]]) for _ in range(20)]

    def push(redis):
        while redis("GET", "x") != "180" and redis("RPUSH", "busy", 0) < 5_000:
            pass
        return []

    told = sum(together(*[move] * 9, push, push), [])
    assert sorted(answer[:2] for answer in told) == [[n, n] for n in range(1, 181)]
