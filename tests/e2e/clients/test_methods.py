"""Every method of the clients, in all three, through the drivers of test_scenarios.py.

A call is `{method, args, options}`, named as in Python: `hash.get` with the args `KEY FIELD`. A read gives its values,
and a map its pairs. These methods take a function or never end, so the drivers use them in one way:

    update KEY            adds 1
    commit KEY OTHER      adds 1 to the first, and takes 1 from the other
    lock NAME KEY         adds 1 with the lease as its fence; gives {token, excluded: a second holder was refused}
    watch KEY             how many states came before the watch was up to date
    feed PREFIX           the keys that came before the feed was up to date
    log.follow KEY FROM   the first entry
"""

import os
import re
import subprocess
import time
from pathlib import Path

import pytest

from conftest import eventually
from test_scenarios import CLIENTS, NotApplied, addresses, driver
from wheel import installed_python

# Each row has a method, its arguments after the key, its options if any, and its result.
COLLECTIONS = {
    "hash": [
        ("get", ["a"], None),
        ("set", ["a", "1"], True),
        ("set_many", [{"a": "2", "b": "ü", "c": ""}], 2),
        ("set_if_absent", ["a", "3"], False),
        ("incr", ["a", 5], 7),
        ("remove", ["c"], True),
        ("get", ["b"], "ü"),
        ("len", [], 2),
        ("all", [], [["a", "7"], ["b", "ü"]]),
        ("scan", [], [["a", "7"], ["b", "ü"]]),
    ],
    "set": [
        ("add", ["x"], 1),
        ("pop", [], "x"),
        ("pop", [], None),
        ("add", ["a", "b", "c"], 3),
        ("remove", ["b"], True),
        ("contains", ["b"], False),
        ("len", [], 2),
        ("members", [], ["a", "c"]),
        ("scan", [], ["a", "c"]),
    ],
    "sorted_set": [
        ("add", ["a", 1.5], True),
        ("add_many", [{"b": 2, "c": 3, "d": 4, "e": 5}], 4),
        ("incr", ["a", -2], -0.5),
        ("remove", ["d"], True),
        ("pop", [], {"highest": True}, ["e", 5]),
        ("score", ["e"], None),
        ("rank", ["a"], {"highest": True}, 2),
        ("len", [], 3),
        ("range", [1, -1], [["b", 2], ["c", 3]]),
        ("range_by_score", [-1, 2], {"highest": True, "limit": 1}, [["b", 2]]),
        ("scan", [], [["a", -0.5], ["b", 2], ["c", 3]]),
    ],
    "list": [
        *[("push", [value], length) for length, value in enumerate("bcd", 1)],
        ("push", ["a"], {"front": True}, 4),
        ("pop", [], "d"),
        ("set", [1, "B"], None),
        ("trim", [0, 1], None),
        ("len", [], 2),
        ("range", [-1, -1], ["B"]),
        ("scan", [], ["a", "B"]),
    ],
}
# test_scenarios.py and test_python_api.py have these.
ELSEWHERE = {"bucket", "using", "close", "cas", "watch_prefix", "publish"}


def named(method, *args, **options):
    return {"method": method, "args": args, "options": options}


@pytest.fixture(scope="module", params=CLIENTS)
def kv(request, cluster):
    """A driver, in a linearizable bucket of its own."""
    cluster.create_bucket(request.param, "--level", "linearizable", "--feed", "1h")
    with driver(request.param) as kv:
        kv("connect", **addresses(cluster))
        yield lambda *args, **fields: kv(*args, bucket=request.param, **fields)


@pytest.fixture
def call(kv):
    return lambda *args, **options: kv("call", calls=[named(*args, **options)])


def test_no_method_of_python_is_left_out():
    classes = "Client Transaction Hash Set SortedSet List Log".split()
    program = f"import quorate\nfor it in {classes}: print(*dir(getattr(quorate, it)))"
    lines = subprocess.check_output([installed_python(), "-c", program], text=True).splitlines()
    used = {*re.findall(r'(?:call|named|kv)\("([\w.]+)"', Path(__file__).read_text()), *ELSEWHERE, *COLLECTIONS, "log"}
    used |= {f"{kind}.{row[0]}" for kind, rows in COLLECTIONS.items() for row in rows}
    for prefix, line in zip(["", "", "hash.", "set.", "sorted_set.", "list.", "log."], lines, strict=True):
        assert {prefix + name for name in line.split() if not name.startswith("_")} <= used


@pytest.mark.parametrize("kind", COLLECTIONS)
def test_a_collection_answers_alike_alone_and_in_a_transaction(kv, call, kind):
    def calls(key):
        return [named(f"{kind}.{name}", key, *args, **dict(*options)) for name, args, *options, _ in COLLECTIONS[kind]]

    results = [row[-1] for row in COLLECTIONS[kind]]
    assert [kv("call", calls=[it]) for it in calls(kind)] == results
    assert kv("transaction", calls=calls(f"{kind} /?ü")) == results
    assert call(f"{kind}.scan", f"{kind} /?ü") == results[-1]


def test_a_transaction_changes_values_logs_and_collections_or_none_of_them(kv, call):
    call("hash.set", "cart", "cap", "2")
    kv("put", "text", "a")
    steps = [named("hash.all", "cart"), named("delete", "cart"), named("hash.len", "cart"), named("read", "text")]
    steps += [named("put", "order", "cap"), named("get", "order"), named("incr", "sold", 2)]
    steps += [named("append", "text", "b"), named("push", "events", "sold"), named("list.push", "orders", "cap")]
    with pytest.raises(NotApplied):
        kv("transaction", calls=[*steps, named("set.add", "orders", "it is a list")])
    with pytest.raises(NotApplied, match="type|kind"):
        kv("transaction", calls=[*steps, named("incr", "orders", 1)])
    with pytest.raises(NotApplied, match="at most 64 commands"):
        kv("transaction", calls=steps[-1:] * 5000)
    assert kv("transaction", calls=steps) == [[["cap", "2"]], None, 0, ["a"], None, "cap", None, None, None, 1]
    assert call("read_many", ["cart", "order", "sold", "text"]) == [[], ["cap"], ["2"], ["ab"]]
    assert call("log.read", "events", 0) == [[0, "sold"]]


def test_a_transaction_changes_a_large_collection(kv, call):
    for first in range(0, 3000, 500):
        call("hash.set_many", "large", {f"field {it}": "v" * 100 for it in range(first, first + 500)})
    steps = [named("hash.remove", "large", "field 7"), named("hash.len", "large"), named("put", "beside", "1")]
    assert kv("transaction", calls=steps) == [True, 2999, None]
    assert len(call("hash.scan", "large")) == 2999


def test_scans_have_two_ends_and_two_directions(kv, call):
    keys = [f"o:{number:04}" for number in range(1200)]
    assert len(kv("call", calls=[named("put_many", {it: it for it in ["o", *keys, "o;"]})], level="quorum")) == 1202
    kv("delete", keys.pop())

    def scan(*args, **options):
        return kv("call", calls=[named(*args, **options)], level="quorum")

    assert call("count", "o:000", after=keys[0]) == 9
    assert scan("keys", "o:") == keys
    assert scan("keys", "o:", reverse=True) == keys[::-1]
    assert call("keys", "o:", after=keys[3], before=keys[6]) == keys[4:6]
    assert call("keys", "o:", after=keys[3], before=keys[6], reverse=True) == [keys[5], keys[4]]
    assert call("keys", "o:", after=keys[6], before=keys[3]) == []
    assert call("scan", "o:", reverse=True, limit=2) == [[keys[-1]], [keys[-2]]]


def test_functions_of_one_key(kv, call):
    assert [call("append", "tail", "ab"), call("append", "tail", "ü")] == [2, 4]
    assert [call("set_if_greater", "most", it) for it in (5, 3)] == [5, 5]
    assert [call("expire", "most", 600), call("expire", "nothing", 600)] == [True, False]
    assert kv("get", "most")["ttl_ms"] > 300_000
    assert call("persist", "most") and not kv("get", "most")["ttl_ms"]
    call("update", "most")
    call("commit", "most", "least")
    assert call("read_many", ["most", "least"]) == [["7"], ["-1"]]


def test_an_operation_is_settled_by_its_id(kv, call):
    applied, unsent = (f"{os.urandom(16).hex()}.0.1.{time.time_ns() // 10**6}" for _ in range(2))
    kv("incr", "settled", by=1, operation=applied)
    assert [call("settle", "settled", it) for it in (applied, unsent)] == [True, False]
    with pytest.raises(NotApplied):
        kv("incr", "settled", by=1, operation=unsent)


def test_a_log(call):
    assert [call("log.push", "log", "a", "b"), call("log.push", "log", "c")] == [0, 2]
    call("log.trim", "log", 1)
    assert call("log.read", "log", 1) == [[1, "b"], [2, "c"]]
    assert call("log.follow", "log", 2) == [2, "c"]


def test_a_lock_excludes_and_fences(kv, call):
    first, second = call("lock", "lock", "guarded"), call("lock", "lock", "guarded")
    assert first["excluded"] and second["excluded"]
    with pytest.raises(NotApplied, match="has lost the lock"):
        kv("incr", "guarded", by=1, fence=first["token"])
    assert kv("incr", "guarded", by=1, fence=second["token"]) == 3


def test_watches_and_feeds_say_when_they_are_up_to_date(kv, call):
    kv("put", "watched", "1")
    assert call("watch", "watched") == 1
    eventually(lambda: set(call("feed", "watched")) == {"watched"})
