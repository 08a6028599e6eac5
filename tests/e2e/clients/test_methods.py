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

import contextlib
import json
import os
import re
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import requests

from conftest import eventually
from resp import PATIENCE
from test_scenarios import CLIENTS, NotApplied, OutcomeUnknown, addresses, all_paused, connected, driver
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
READS = "get read_many scan watch feed snapshot transaction".split()
JSON_WRITES = "put put_many cas update commit transaction".split()


def named(method, *args, **options):
    return {"method": method, "args": args, "options": options}


@pytest.fixture(scope="module", params=CLIENTS)
def kv(request, cluster):
    """A driver, in a linearizable bucket of its own."""
    with driver(request.param) as kv:
        kv("connect", **addresses(cluster))
        kv("create_bucket", request.param, level="linearizable", feed_ms=3_600_000)
        yield lambda *args, **fields: kv(*args, **{"bucket": request.param, **fields})


@pytest.fixture(scope="module")
def everybody(cluster):
    """A driver of each client. The bucket `default` has a feed."""
    with connected(cluster) as drivers:
        drivers["rust"]("enable_feed", "default", feed_ms=3_600_000)
        yield drivers


@pytest.fixture
def call(kv):
    return lambda *args, **options: kv("call", calls=[named(*args, **options)])


def test_no_method_of_python_is_left_out():
    classes = "Client Transaction Hash Set SortedSet List Log".split()
    program = f"import quorate\nfor it in {classes}: print(*dir(getattr(quorate, it)))"
    lines = subprocess.check_output([installed_python(), "-c", program], text=True).splitlines()
    used = {*re.findall(r'(?:call|named|kv)\("([\w.]+)"', Path(__file__).read_text()), *ELSEWHERE, *COLLECTIONS, "log"}
    used |= {"json"}  # The drivers call it for `json_writes` and `reads`.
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


def test_a_transaction_claims_a_text_once(kv, call):
    assert kv("transaction", calls=[named("claim", "order 7"), named("claim", "order 7")]) == [True, False]
    kv("put", "no number", "x")
    with pytest.raises(NotApplied):
        kv("transaction", calls=[named("claim", "order 8"), named("incr", "no number", 1)])
    assert kv("transaction", calls=[named("claim", f"order {it}") for it in (7, 8)]) == [False, True]
    assert kv("get", "idempotency:order 7")["values"] == []


def test_every_client_finds_the_claims_of_the_others(everybody):
    for name in everybody:
        claimed = [kv("transaction", calls=[named("claim", name)]) for kv in (everybody[name], *everybody.values())]
        assert claimed == [[True], [False], [False], [False]]


# Each row has the steps of a transaction on a key that holds 1 for an hour, and the minutes that the key has left then.
EXPIRIES = [
    ([("expire", 600)], 10),
    ([("persist",)], None),
    ([("incr", 1)], 60),
    ([("incr", 1), ("expire", 600)], 10),
    ([("expire", 600), ("incr", 1)], 10),
    ([("expire", 600), ("append", "0")], 10),
    ([("persist",), ("incr", 1)], None),
    ([("put", "2"), ("expire", 600)], 10),
    ([("expire", 600), ("put", "2")], None),
    ([("expire", 600), ("persist",)], None),
    ([("persist",), ("expire", 600)], 10),
    ([("expire", 600), ("delete",), ("incr", 1)], None),
    ([("delete",), ("set.add", "a"), ("expire", 600)], 10),
    ([("delete",), ("expire", 600), ("set.add", "a")], 10),
]


def stored(cluster, bucket, key):
    """The answer of HTTP, which shows the content type and the expiry."""
    return requests.get(f"{cluster.url()}/v1/kv/{bucket}/{key}?level=linearizable")


def test_a_transaction_sets_and_removes_expiries(everybody, cluster):
    def minutes_left(kv, key, steps):
        kv("put", key, "1", ttl_ms=3_600_000)
        kv("transaction", calls=[named(method, key, *args) for method, *args in steps])
        answer = stored(cluster, "default", key)
        assert answer.ok, steps
        left_ms = answer.headers.get("Quorate-Ttl-Ms")
        return left_ms and 10 * round(int(left_ms) / 600_000)

    for name, kv in everybody.items():
        found = [(steps, minutes_left(kv, f"expiry:{name}{row}", steps)) for row, (steps, _) in enumerate(EXPIRIES)]
        assert found == EXPIRIES, name


@pytest.mark.parametrize("level", ["quorum", "linearizable"])
def test_an_update_keeps_the_moment_of_the_expiry_and_the_content_type(everybody, cluster, level):
    def expiries():
        items = requests.get(f"{cluster.url()}/v1/kv/default?prefix=kept:{level}").json()["items"]
        return {(it["content_type"], it["expires_ms"]) for item in items for it in item["siblings"]}

    url = f"{cluster.url()}/v1/kv/default/kept:{level}?ttl=1h&level={level}"
    assert requests.put(url, "0", headers={"Content-Type": "text/x-count"}).ok
    before = expiries()
    for name, kv in everybody.items():
        kv("call", calls=[named("update", f"kept:{level}")], level=level, resolve="newest")
        assert expiries() == before, name
    assert stored(cluster, "default", f"kept:{level}").text == "3"


def test_concurrent_updates_that_name_no_level_lose_no_change(cluster):
    """They wrote at `quorum`, and the resolver dropped all siblings but one."""
    def count(client):
        with driver(client) as kv:
            kv("connect", **addresses(cluster))
            barrier.wait(PATIENCE)
            for _ in range(10):
                kv("call", calls=[named("update", "raced")], resolve="newest")

    barrier = threading.Barrier(len(2 * CLIENTS))
    with ThreadPoolExecutor(barrier.parties) as pool:
        list(pool.map(count, 2 * CLIENTS))
    assert stored(cluster, "default", "raced").text == str(10 * barrier.parties)


def test_an_update_in_a_weak_bucket_needs_no_majority(cluster):
    cluster.create_bucket("weak", "--level", "one")
    with cluster.fault("partition n1|n2,n3"):
        # A node that noticed the partition only after its end would refuse the next test's requests.
        eventually(lambda: not any(cluster.is_ready("all", node) for node in (1, 2, 3)))
        for client in CLIENTS:
            with driver(client) as kv:
                kv("connect", **addresses(cluster, order=[1]))
                kv("call", calls=[named("update", client)], bucket="weak")


def siblings(cluster, key, *values):
    """Writes concurrent values, the oldest first."""
    url = f"{cluster.url()}/v1/kv/default/{key}?level=all"
    context = requests.put(url, "0").headers["Quorate-Context"]
    for value in values:
        assert requests.put(url, value, headers={"Quorate-Context": context}).ok


@pytest.mark.parametrize("client", CLIENTS)
def test_every_kind_of_read_uses_the_resolver(everybody, cluster, client):
    kv, key = everybody[client], f"resolved:{client}"
    siblings(cluster, key, "2", "3", "1")
    assert kv("reads", key, resolve="newest") == dict.fromkeys(READS, "1")
    assert kv("reads", key, resolve="merge") == dict.fromkeys(READS, "231")
    assert kv("reads", key, resolve="newest", json=True) == dict.fromkeys(READS, 1)
    assert kv("reads", key, resolve="merge", json=True) == dict.fromkeys(READS, [2, 3, 1])
    assert kv("get", key, resolve="merge")["values"] == ["2", "3", "1"]
    with pytest.raises(NotApplied, match="siblings|3 values"):
        kv("reads", key)
    for level in "quorum", "linearizable":
        siblings(cluster, key + level, "2", "3", "1")
        kv("call", calls=[named("update", key + level)], level=level, resolve="merge")
        assert set(kv("get", key + level)["values"]) == {"232"}


@pytest.mark.parametrize("writer", CLIENTS)
def test_every_client_reads_the_json_of_the_others(everybody, cluster, writer):
    # The keys are in order, so each language's encoder gives the same bytes.
    text = '{"empty":{},"items":[1,-2.5,true,null,"süß \\" \\n 🍎"],"n":9007199254740991}'
    everybody[writer]("json_writes", f"json:{writer}:", text, level="linearizable")
    for key in (f"json:{writer}:{way}." for way in JSON_WRITES):
        answer = stored(cluster, "default", key)
        assert (answer.content.decode(), answer.headers["Content-Type"]) == (text, "application/json"), key
    for name, kv in everybody.items():
        assert kv("reads", f"json:{writer}:put.", json=True) == dict.fromkeys(READS, json.loads(text)), name
    everybody[writer]("put", f"untyped:{writer}", "[1]", level="linearizable")
    assert everybody[writer]("reads", f"untyped:{writer}", json=True) == dict.fromkeys(READS, [1])


@pytest.mark.parametrize("client", CLIENTS)
def test_a_new_bucket_works_at_once_and_may_be_created_again(everybody, cluster, client):
    kv, name = everybody[client], f"new-{client}"
    kv("create_bucket", name, level="linearizable", replicas=2)
    for node in "n1", "n2", "n3":
        assert kv("cas", node, "v", bucket=name, via=node)["applied"]
    for other in everybody.values():
        other("create_bucket", name, level="linearizable", replicas=2)
        assert other("get", "n1", bucket=name)["token"]
    for wrong in {"key": name, "level": "one"}, {"key": name, "replicas": 3}, {"key": "a b"}:
        with pytest.raises(NotApplied):
            kv("create_bucket", **wrong)
    with pytest.raises(NotApplied):
        kv("enable_feed", "nowhere", feed_ms=3_600_000)
    kv("enable_feed", name, feed_ms=3_600_000)
    assert kv("reads", "n1", bucket=name)["feed"] == "v"


def test_by_default_only_one_caller_hears_that_a_member_is_new(everybody):
    def add(kv, member):
        return kv("call", calls=[named("set.add", "names", member)])

    with ThreadPoolExecutor() as pool:
        for member in map(str, range(50)):
            assert sorted(pool.map(add, everybody.values(), [member] * 3)) == [0, 0, 1]


def test_by_default_a_push_with_an_unknown_outcome_can_be_settled(everybody, cluster):
    def push(name, **fields):
        return everybody[name]("call", calls=[named("list.push", f"queue:{name}", "job")], **fields)

    def answered(ask):
        """After their pause, the nodes may take each other for dead for a moment."""
        with contextlib.suppress(NotApplied, OutcomeUnknown):
            return [ask()]

    def is_unknown(name):
        with pytest.raises((NotApplied, OutcomeUnknown)) as error:
            push(name, timeout_ms=300)
        return error.type is OutcomeUnknown

    def settle_unknown_pushes():
        lengths = {name: eventually(lambda it=name: answered(lambda: push(it)))[0] for name in left}
        with all_paused(cluster):
            unknown = list(filter(is_unknown, left))
        for name in unknown:
            (is_applied,) = eventually(lambda it=name: answered(lambda: everybody[it]("settle")))
            assert push(name) == lengths[name] + is_applied + 1, name
            left.remove(name)
        return not left

    left = list(everybody)
    eventually(settle_unknown_pushes)


def test_collections_merge_at_a_named_level_and_in_a_weak_bucket(everybody, cluster):
    def add(kv, member, **fields):
        return kv("call", calls=[named("set.add", "merged", member)], **fields)

    cluster.create_bucket("weak", "--level", "one")
    with cluster.fault("partition n1,n2|n3"):
        eventually(lambda: not cluster.is_ready("quorum", 3))
        for name, kv in everybody.items():
            for merging in {"level": "one"}, {"bucket": "weak"}:
                assert [add(kv, name, via=node, **merging) for node in ("n1", "n3")] == [1, 1], name
                add(kv, f"{name} at n3", via="n3", **merging)
            for exact in {}, {"bucket": "weak", "level": "linearizable"}:
                with pytest.raises((NotApplied, OutcomeUnknown)):
                    add(kv, name, via="n3", timeout_ms=300, **exact)
    members = sorted(name + where for name in everybody for where in ("", " at n3"))
    for kv in everybody.values():
        for bucket in "default", "weak":
            assert kv("call", calls=[named("set.members", "merged")], bucket=bucket, level="all") == members
