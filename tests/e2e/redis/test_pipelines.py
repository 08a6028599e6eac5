"""The commands of a pipeline share requests, and each is answered as if it had run alone."""

import random
import re

import pytest
import requests

from conftest import demo, eventually
from resp import encode
from script import Step
from test_differential import SEED, both_levels, compare
from test_redis_order import pipeline


def served(cluster):
    """How many requests the replica n2 has served."""
    metrics = requests.get(f"{cluster.url(2)}/metrics").text
    return sum(float(it) for it in re.findall(r"(?m)^quorate_replica_requests_total\S* (\S+)", metrics))


def runs_on_one_key(rng):
    kinds = [
        lambda: f"SET k {rng.choice([1, 'x', 2**63 - 9])} {rng.choice(['', '', 'EXAT 9000000000', 'NX', 'EX 0'])}",
        lambda: rng.choice(["INCR k", "INCR k", "INCRBY k 4", "INCRBY k 0", "DECR k", "INCRBY k x"]),
        lambda: rng.choice(["RPUSH k a", "RPUSH k b c", "RPUSH k d", "LPUSH k e f", "LPUSH k g"]),
        lambda: rng.choice([f"HSET k f{rng.randrange(3)} 1", f"HDEL k f{rng.randrange(3)}", "HLEN k", "LPOP k"]),
    ]
    for _ in range(80):
        # A command of another connection ends the pipeline.
        yield f"other: {rng.choice(['DEL k', 'PING'])}"
        for kind in rng.choices(kinds, k=rng.choice([1, 1, 2])):
            yield from (kind() for _ in range(rng.randint(2, 9)))
        yield from ["other: PING", "GET k", "LRANGE k 0 -1", "EXPIRETIME k"]


@both_levels
def test_runs_of_commands_on_one_key_are_answered_as_by_redis(cluster, real_redis, level):
    print(f"SEED={SEED}")
    steps = [Step(text) for text in runs_on_one_key(random.Random(f"{SEED} {level}"))]
    compare(real_redis, cluster.port(), steps, level=level)


@pytest.mark.parametrize("level", ["one", "quorum", "all", "linearizable"])
@pytest.mark.parametrize("verb", ["RPUSH", "INCRBY", "SET"])
def test_a_run_of_one_command_shares_a_request_at_any_level(cluster, level, verb):
    redis, key, before = cluster.connect(level=level), f"{verb} {level}", served(cluster)
    answers = pipeline(redis, *([verb, key, 1] for _ in range(100)))
    assert answers == (["OK"] * 100 if verb == "SET" else list(range(1, 101)))
    assert served(cluster) - before < 50


@pytest.mark.parametrize("level", ["quorum", "linearizable"])
def test_different_commands_on_one_key_share_a_commit(cluster, level):
    redis, key, before = cluster.connect(level=level), f"hash {level}", served(cluster)
    commands = [it for n in range(50) for it in (["HSET", key, n // 2, n], ["HLEN", key])]
    assert pipeline(redis, *commands) == [it for n in range(50) for it in (1 - n % 2, n // 2 + 1)]
    assert served(cluster) - before < 50


@pytest.mark.parametrize("level", ["quorum", "linearizable"])
def test_a_refused_command_spares_the_others(cluster, level):
    redis, key = cluster.connect(level=level), f"spared {level}"
    commands = [["SET", key, 1], ["INCR", key], ["RPUSH", key, "x"], ["SET", "k" * 70_000, 1], ["INCR", key]]
    answers = pipeline(redis, *commands, ["SETRANGE", key, 2 << 20, "x"], ["INCR", key], ["INCR", key], ["GET", key])
    kinds = [it.split()[0] if isinstance(it, str) else it for it in answers]
    assert kinds == ["OK", 2, "-WRONGTYPE", "-ERR", 3, "-ERR", 4, 5, "5"]


@pytest.mark.parametrize("level", ["quorum", "linearizable"])
def test_large_answers_wait_for_a_client_that_reads_late(cluster, level):
    redis, value = cluster.connect(level=level), "v" * (1 << 20)
    assert redis("SET", "large", value) == "OK"
    redis.send(encode("GET", "large") * 100)
    assert all(redis.read()[1] == value for _ in range(100))


def test_settle_says_what_became_of_a_shared_commit():
    """The nodes do not notice a partition, and the keys have prepared ballots. So n1 sends its votes at once."""
    with demo("--set", "peer.heartbeat_timeout=60s", "--set", 'redis.buckets=["strict"]') as cluster:
        cluster.create_bucket("strict", "--write-mode", "lin_only", "--level", "linearizable")
        redis, keys = cluster.connect(), ["a", "b", "c"]

        def unknown():
            assert pipeline(redis, *(["SET", key, 1] for key in [*keys, "taken"])) == ["OK"] * 4
            with cluster.fault("partition n1|n2,n3"):
                answers = pipeline(redis, *(["INCR", key] for key in keys), ["SETNX", "taken", 2])
            words = [answer.split() for answer in answers]
            return len({it[1] for it in words[:3]}) == 1 and words[0][0] == "-UNKNOWN" and words

        *counted, unchanged = eventually(unknown)
        assert unchanged[0] == "-UNAVAILABLE"
        other = cluster.connect(node=2)
        fates = {(other("QUORATE", "SETTLE", key, counted[0][1]), other("GET", key)) for key in keys}
        assert fates in [{("applied", "2")}, {("not_applied", "1")}]
