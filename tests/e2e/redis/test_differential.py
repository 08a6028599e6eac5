"""The same commands go to a real Redis and to Quorate, and the answers are compared. SEED chooses the random ones."""

import base64
import itertools
import os
import platform
import random

import pytest
import requests

from conftest import eventually
from resp import PATIENCE, Connection, encode
from script import Step, sections

SECTIONS = sections()
UNORDERED = b"KEYS HKEYS HVALS SMEMBERS SINTER SUNION SDIFF".split()
SEED = int(os.environ.get("SEED", 1))

# Redis adds floats with the `long double` of its processor. Quorate adds as on x86, everywhere.
HAS_OUR_FLOATS = platform.machine() == "x86_64"

both_levels = pytest.mark.parametrize("level", ["quorum", None])


def answers(address, level, steps, protocol, is_pipelined):
    first, other = Connection(address).at(level), Connection(address).at(level)
    for connection in first, other:
        connection("HELLO", protocol)
    if keys := first("KEYS", "*"):
        assert isinstance(keys, list), keys
        assert first("DEL", *(key.encode("latin-1") for key in keys)) == len(keys)
    groups = itertools.groupby(steps, lambda step: step.mark in ("other:", "wait:") and step.mark)
    for batch in [list(group) for _, group in groups] if is_pipelined else [[step] for step in steps]:
        connection = other if batch[0].mark == "other:" else first
        if batch[0].mark == "wait:":
            eventually(lambda: connection(*batch[0].words) == 0)
        connection.send(b"".join(encode(*step.words) for step in batch))
        yield from (connection.read() for _ in batch)


def agree(step, theirs, ours):
    (their_bytes, their_value), (our_bytes, our_value) = theirs, ours
    name = step.words[0].upper()
    if step.ours:
        return our_bytes.replace(b"\r\n", b" ").startswith(step.ours.encode())
    if step.mark == "about:" and isinstance(our_value, int):
        return our_value > 0 and abs(their_value - our_value) <= PATIENCE * (1000 if name.startswith(b"P") else 1)
    if name == b"HGETALL" and their_bytes[:1] == our_bytes[:1] == b"*":
        return sorted(zip(their_value[::2], their_value[1::2])) == sorted(zip(our_value[::2], our_value[1::2]))
    if name == b"HGETALL" and their_bytes[:1] == our_bytes[:1] == b"%":
        return their_value == our_value
    if name in UNORDERED and their_bytes[:1] == our_bytes[:1] in b"*~":
        return sorted(their_value) == sorted(our_value)
    if name == b"SCAN" and their_bytes[:12] == our_bytes[:12] == b"*2\r\n$1\r\n0\r\n*":
        return sorted(their_value[1]) == sorted(our_value[1])
    return their_bytes == our_bytes


def compare(real_redis, port, steps, protocol=2, is_pipelined=True, level=None):
    is_redis7 = "redis_version:7.0." in Connection(real_redis)("INFO", "server")
    steps = [step for step in steps if is_redis7 or step.mark != "redis7:"]
    both = [list(answers(*server, steps, protocol, is_pipelined)) for server in ((real_redis, None), (port, level))]
    differences = [
        f"{' ; '.join(step.text[:200] for step in steps[max(place - 3, 0):place + 1])}\n"
        f"    expected {step.ours or theirs[0][:200]}\n    answered {ours[0][:200]}"
        for place, (step, theirs, ours) in enumerate(zip(steps, *both, strict=True))
        if not agree(step, theirs, ours)
    ]
    if differences:
        pytest.fail("\n".join(differences[:10]), pytrace=False)


def test_the_script_has_hundreds_of_commands():
    assert sum(not step.ours for steps in SECTIONS.values() for step in steps) >= 400


@both_levels
@pytest.mark.parametrize("heading", SECTIONS)
def test_the_script_is_answered_as_by_redis(cluster, real_redis, heading, level):
    if heading == "floats" and not HAS_OUR_FLOATS:
        pytest.skip("Redis has other floats on this processor")
    for protocol, is_pipelined in itertools.product([2, 3], [False, True]):
        print(f"RESP{protocol}, pipelined: {is_pipelined}")
        compare(real_redis, cluster.port(), SECTIONS[heading], protocol, is_pipelined, level)


FRAMES = {
    "inline": b"PING\r\nSET inline 1\nINCR inline\r\n  GET \t inline  \r\n",
    "empty commands": b"\r\n\n   \r\n*0\r\n*-1\r\n*-7\r\nPING\r\n",
    "double quotes": rb'ECHO "a b\x41\xfF\xZZ\n\r\t\a\b\q\"\\"' + b'\nECHO ""\nECHO a"b c"\n',
    "single quotes": rb"ECHO 'a \' \n \x41'" + b"\nECHO ''\n",
    "open double quote": b'PING\r\nECHO "a\r\n',
    "open single quote": b"ECHO 'a\r\n",
    "text behind a quote": b'ECHO "a"b\r\n',
    "count is no number": b"SET inline 1\r\n*x\r\n",
    "count is missing": b"*\r\n",
    "count has a sign": b"*+1\r\n",
    "count is too large": b"*2147483648\r\n",
    "length is no number": b"*1\r\n$x\r\n",
    "length is negative": b"*1\r\n$-1\r\n",
    "length is too large": b"*1\r\n$536870913\r\n",
    "number for a word": b"*1\r\n:1\r\n",
    "list in a list": b"*1\r\n*1\r\n",
    "empty line for a word": b"*1\r\n\r\n",
    "commands behind quit": b"QUIT\r\nPING\r\n",
}


def until_closed(address, sent):
    connection = Connection(address)
    connection.send(sent)
    return connection.input.read()


@pytest.mark.parametrize("name", FRAMES)
def test_inline_commands_and_protocol_errors_are_answered_as_by_redis(cluster, real_redis, name):
    sent = FRAMES[name] + b"QUIT\r\n"
    assert until_closed(cluster.port(), sent) == until_closed(real_redis, sent)


def test_a_line_without_end_is_refused_as_by_redis(cluster, real_redis):
    sent = b"a" * (64 * 1024 + 1)
    assert until_closed(cluster.port(), sent) == until_closed(real_redis, sent)


def random_commands(rng):
    def command(key):
        value = rng.choice(["0", "7", "-12", "1.5", "abcdef", '""', r'"\xff\r\n"', 2**63 - 2, -(2**63)])
        at, place = rng.choice([1, 9000000000, 9000000001, 9000000002]), rng.randint(-8, 8)
        options = " ".join(rng.choices(["NX", "XX", "GET", "KEEPTTL", "EXAT 9000000001"], k=rng.randrange(4)))
        terms = " ".join(rng.choices(["NX", "XX", "GT", "LT"], k=rng.randrange(3)))
        return rng.choice([
            f"{rng.choice(['GET', 'STRLEN', 'EXISTS', 'TYPE', 'PEXPIRETIME'])} {key}",
            f"{rng.choice(['DEL', 'GETDEL', 'INCR', 'DECR', 'PERSIST'])} {key}",
            f"{rng.choice(['SET', 'SETNX', 'GETSET', 'APPEND', 'INCRBY', 'DECRBY'])} {key} {value}",
            f"SET {key} {value} {options}",
            f"GETEX {key} {rng.choice(['', 'PERSIST', f'EXAT {at}'])}",
            f"EXPIREAT {key} {at} {terms}",
            f"GETRANGE {key} {place} {rng.randint(-8, 8)}",
            f"SETRANGE {key} {place} {value}",
        ])

    for _ in range(150):
        yield from (command(rng.choice("abcd")) for _ in range(8))
        key = rng.choice("abcd")
        yield from [f"WATCH {key}", f"other: {command(key)}", "MULTI", command(key), command(key), "EXEC"]
        yield "MGET a b c d"


def random_collections(rng, rounds=150, moves=True):
    def command(key):
        name, other = rng.choices(["a", "b", "c", "d", '""', r'"\xff"'], k=2)
        score = rng.choice(["0", "1", "-3", "2.5", "0.1", "1e17", "inf", "-inf", "x", 2**63 - 1])
        first, last, bound = rng.randint(-5, 5), rng.randint(-5, 5), rng.choice(["", "("])
        flags = " ".join(rng.choices(["NX", "XX", "GT", "LT", "CH", "INCR"], k=rng.randrange(3)))
        by_type = {
            "h": [f"HSET k {name} {score} {other} 1", f"HSETNX k {name} 2", f"HINCRBY k {name} {score}",
                  f"HDEL k {name} {other}", f"HMGET k {name} {other}", "HLEN k"],
            "s": [f"SADD k {name} {other}", f"SREM k {name} {other}", f"SMISMEMBER k {name} {other}", "SCARD k"],
            "z": [f"ZADD k {flags} {score} {name}", f"ZADD k {flags} 1 {name} {score} {other}", f"ZREM k {name}",
                  f"ZINCRBY k {score} {name}", f"ZPOPMIN k {first}", "ZPOPMAX k", f"ZREVRANK k {name}",
                  f"ZRANGE k {first} {last} WITHSCORES", f"ZREMRANGEBYRANK k {first} {last}",
                  f"ZRANGE k {bound}{first} {score} BYSCORE {rng.choice(['', 'REV'])} LIMIT {first // 2} {last}"],
            "l": [f"LPUSH k {name} {other}", f"RPUSH k {name} {other}", "LPOP k", f"RPOP k {first}",
                  f"LSET k {first} {name}", f"LTRIM k {first} {last}", f"LRANGE k {first} {last}", f"LINDEX k {last}"],
            "any": ["TYPE k", "DEL k", "EXPIREAT k 9000000000", "PERSIST k", "EXPIRETIME k", "SET k 1", "INCR k"],
        }
        end, way = rng.choice(["LEFT", "RIGHT"]), rng.choice(["UNION", "INTER", "DIFF"])
        by_type["s"] += [f"SMOVE k t {name}", f"S{way}STORE t t k", "SINTERCARD 2 k t"] * moves
        by_type["z"] += [f"Z{way}STORE y 2 k s", f"Z{way} 2 y k WITHSCORES", f"ZRANGESTORE y k {first} {last}"] * moves
        by_type["l"] += [f"LREM k {first} {name}", f"LINSERT k AFTER {name} {other}", f"LMOVE k l {end} LEFT",
                         f"LPOS k {name} RANK {first} COUNT 2", f"LREM k {first} n{rng.randrange(130)}"] * moves
        by_type["any"] += ["COPY k c REPLACE", "RENAME c k"] * moves
        return rng.choice(by_type[key if rng.random() < 0.85 else rng.choice(list(by_type))]).replace(" k", f" {key}")

    for _ in range(rounds):
        yield from (command(rng.choice("hszl")) for _ in range(16))
        yield from ["MULTI", *(command(key) for key in rng.choices(rng.sample("hszl", 2), k=4)), "EXEC"]
        yield from ["HGETALL h", "SMEMBERS s", "ZRANGE z 0 -1 WITHSCORES", "LRANGE l 0 -1", f"DEL {rng.choice('hszl')}"]


def filled(count, width):
    """Makes a collection of each kind. Its entries have this width."""
    yield "DEL h s z l"
    for first in range(0, count, 50):
        names = [(n % 11 - 5, f"n{n}".ljust(width, "x")) for n in range(first, min(first + 50, count))]
        yield "HSET h " + " ".join(f"{name[:5]} {name}" for _, name in names)
        yield "ZADD z " + " ".join(f"{score} {name}" for score, name in names)
        yield from (command + " ".join(name for _, name in names) for command in ("SADD s ", "RPUSH l "))


def random_large_collections(rng):
    """Around the 128 entries from which they lie in pages, few entries in pages, and above 1 MiB."""
    for size in [(127, 1), (129, 1), (2, 17_000)] * 4 + [(1_100, 1_000)]:
        yield from filled(*size)
        yield from random_collections(rng, 3, moves=size[0] < 1_000)


def long_transactions(rng):
    def transaction(*commands):
        return ["MULTI", *commands, "EXEC"]

    def ranked(n):
        return rng.choice([f"ZADD z {n} ", "ZINCRBY z 0.5 ", "ZINCRBY z 2 ", "ZREM z ", "ZRANK z "]) + f"m{n % 40}"

    def queued(n):
        old, index = f"n{rng.randrange(200)}".ljust(size[1], "x"), rng.randint(-9, 9)
        return rng.choice([f"LPUSH l {n % 9} b", f"RPUSH l {n % 9} c", "LPOP l", "RPOP l 2", "RPOPLPUSH l l",
                           "LTRIM l 1 -2", f"LREM l 1 {old}", f"LREM l 0 {n % 9}", f"LSET l {index} {n}"])

    for size in (200, 1), (1_100, 1_000):
        yield from filled(*size)
        yield from transaction(*(f"ZADD z {n} m{n}" for n in range(1_000)), "EXPIREAT z 9000000000")
        yield from transaction(*(f"HSET h f{n} 1 g{n} 2" for n in range(1_000)), "SET other 1")
        yield from transaction(*map(ranked, range(200)), *(f"ZADD z GT 20 m{n}" for n in range(80)), "ZPOPMAX z 3")
        yield from transaction(*(f"HINCRBYFLOAT h f{n % 2} 0.5" for n in range(100)), "HINCRBY h f0 1")
        yield from transaction(*(f"RPUSH l {n}" for n in range(100)), *["LPOP l"] * 70, "LRANGE l -3 -1")
        middle = "n150".ljust(size[1], "x")
        yield from [f"LINSERT l BEFORE {middle} new", f"LREM l -1 {middle}", "LPOS l new", "ZINTERCARD 2 z s"]
        yield from [*transaction(*map(queued, range(120))), "LRANGE l 0 -1"]
        yield from ["WATCH h", "other: HSET h f0 0", *transaction("HDEL h f0"), "HINCRBYFLOAT h f0 1.5"]
        yield from ["ZRANGE z 0 -1 WITHSCORES", "ZREMRANGEBYRANK z -1100 -5", "ZREVRANGE z 0 -1", "EXPIRETIME z"]
        yield from ["HGETALL h", "HKEYS h", "HVALS h", "SMEMBERS s", "LRANGE l 1 -2", "SCAN 0 COUNT 1000 TYPE hash"]
        yield from transaction("DEL s", *(f"SADD s {n}" for n in range(300)), "EXPIREAT s 9000000000")
        yield from transaction("EXPIREAT l 9000000000", "LTRIM l 1 0", "TYPE l", *(f"LPUSH l {n}" for n in range(200)))
        yield from transaction(*(f"XADD x{size[0]} MAXLEN 250 {n + 1} n {n}" for n in range(300)))
        yield from [f"TYPE x{size[0]}", f"XTRIM x{size[0]} MINID 99", f"XREVRANGE x{size[0]} + 200"]
        yield from ["SADD many " + " ".join(map(str, range(12_000))), "SINTER s many", "DEL many"]
        yield from transaction(*(it for n in range(220) for it in (f"RPUSH l {n}", "LTRIM l 1 -1")))
        # These do not fit into one operation, so the list is written as a whole.
        yield from transaction(*(f"LSET l {n} a" for n in range(70)))
        yield from ["SMEMBERS s", "EXPIRETIME s", "LRANGE l 0 -1", "TTL l", "GET h", "SET h 1 XX", "GET h"]


def random_floats(rng):
    if not HAS_OUR_FLOATS:
        pytest.skip("Redis has other floats on this processor")
    for _ in range(1000):
        whole, decimals = ("".join(rng.choices("0123456789", k=rng.choice([0, 1, 2, 5, 19]))) for _ in range(2))
        exponent = rng.choice(["", "", "", f"e{rng.randint(-25, 25)}", f"E{rng.randint(-280, 280):+}"])
        yield f"INCRBYFLOAT f{rng.randrange(300)} {rng.choice(['', '-', '+'])}{whole}.{decimals}{exponent}"


def random_patterns(rng):
    # With a hash tag, each search reads one partition only.
    def word(letters, length_max):
        return "{p}" + "".join(rng.choices(letters, k=rng.randint(1, length_max)))

    yield from ("SET " + word("aabbc-^[]*\\", 3) + " 1" for _ in range(100))
    yield from ("KEYS " + word("abc**?[[]]^-\\", 6) for _ in range(600))


@both_levels
@pytest.mark.parametrize("commands", [random_commands, random_collections, random_floats, random_patterns])
def test_random_commands_are_answered_as_by_redis(cluster, real_redis, commands, level):
    print(f"SEED={SEED}")
    rng = random.Random(f"{SEED} {level}")
    compare(real_redis, cluster.port(), [Step(text) for text in commands(rng)], rng.choice([2, 3]), level=level)


@pytest.mark.parametrize("level, protocol", [("quorum", 2), (None, 3)])
@pytest.mark.parametrize("commands", [random_large_collections, long_transactions])
def test_large_collections_answer_as_in_redis(cluster, real_redis, commands, level, protocol):
    print(f"SEED={SEED}")
    steps = [Step(text) for text in commands(random.Random(f"{SEED} {level}"))]
    compare(real_redis, cluster.port(), steps, protocol, is_pipelined=False, level=level)


def flat(value):
    """An answer of either protocol as a flat list. JSON has a field and its value as a list of two."""
    if isinstance(value, list):
        return [leaf for item in value for leaf in flat(item)]
    return [base64.b64decode(value["base64"]).decode("latin-1") if isinstance(value, dict) else value]


@pytest.mark.parametrize("commands", [random_commands, random_collections, random_large_collections])
def test_http_answers_commands_on_one_key_as_redis_does(cluster, real_redis, commands):
    print(f"SEED={SEED}")
    theirs, port, http, compared = Connection(real_redis), Connection(cluster.port()), requests.Session(), 0
    for connection in theirs, port:
        connection("DEL", *"abcdhszlty")
    for step in map(Step, itertools.islice(commands(random.Random(f"{SEED} http")), 1_000)):
        if step.words[0] in (b"MULTI", b"EXEC", b"WATCH"):
            continue
        expected, words = theirs(*step.words), [{"base64": base64.b64encode(it).decode()} for it in step.words]
        answer = http.post(f"{cluster.url()}/v1/command", json=words, timeout=PATIENCE).json()
        if "only commands on one key" in answer.get("detail", ""):
            port(*step.words)
            continue
        expected, found = flat(expected), flat(answer["result"] if "result" in answer else "-" + answer["detail"])
        order = sorted if step.words[0] in (*UNORDERED, b"HGETALL") else list
        assert order(found) == order(expected), step.text[:200]
        compared += 1
    assert compared > 400
