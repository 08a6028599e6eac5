"""Plain puts leave one value for every door, and siblings never pass for a value."""

import contextlib
import importlib
import json
import os
import shlex
import subprocess
import sys
from random import Random

import pytest
import requests

from conftest import eventually
from every_door import CommandLine, Http, Library, Python, Redis
from resp import PATIENCE
from test_scenarios import CLIENTS, driver
from wheel import site_packages

sys.path.append(site_packages())
quorate = importlib.import_module("quorate")


@pytest.fixture
def kv(cluster):
    with quorate.Client(cluster.seeds, timeout=PATIENCE, connect_timeout=PATIENCE) as client:
        yield client


@pytest.fixture(scope="module")
def doors(cluster):
    with contextlib.ExitStack() as stack:
        gateways = [door(cluster, node) for door in (Http, Redis) for node in (1, 2, 3)]
        libraries = [
            (Python if client == "python" else Library)(client, stack.enter_context(driver(client)), cluster, Random(1))
            for client in CLIENTS
        ]
        yield [*(stack.enter_context(contextlib.closing(it)) for it in gateways), *libraries, CommandLine(cluster)]


def edit_twice(kv, key, values=("170", "250")):
    seen = kv.read(key).context
    for value in values:
        kv.put(key, value, context=seen, level="all")


def shell(cluster, *words):
    command = [os.environ["QUORATE"], "--cluster", cluster.seeds, "--timeout", "20s", *words]
    ran = subprocess.run(command, capture_output=True, text=True)
    return ran.returncode, ran.stdout


def test_puts_that_have_not_seen_each_other_leave_one_value(cluster, kv, doors):
    keys = ["plain:read", "plain:incr", "plain:cas", "plain:redis"]
    with cluster.fault("partition n1|n2,n3"):
        for key in keys:
            for node, value in ("n1", 10), ("n2", 20):
                kv.using(via=node).put(key, value, level="one")
    for key in keys:
        assert kv.get(key, level="all") == b"20"
    replicas = requests.get(f"{cluster.url(1)}/v1/replicas/default/plain:read").text
    assert '"value":"10"' in replicas, "the puts have overlapped"
    for level in "one", "quorum", "linearizable":
        assert {door.name: door.get(level, "plain:read") for door in doors} == {door.name: ["20"] for door in doors}
    assert shell(cluster, "get", "plain:read") == (0, "20")
    assert [read.value for read in kv.scan("plain:")] == [b"20"] * len(keys)
    assert kv.incr("plain:incr") == 21
    assert kv.cas("plain:cas", "new", expect="20")
    assert cluster.connect()("INCR", "plain:redis") == 21


def test_a_plain_put_that_travels_in_a_transaction_leaves_one_value(cluster, kv):
    far, redis = kv.using(via="n2"), cluster.connect(node=2)
    puts = {
        "named": lambda key: far.put(key, 20, idempotency_key="order 1"),
        "mset": lambda key: redis("MSET", key, 20, f"{key}:other", 1),
        "exec": lambda key: [redis(*it) for it in (["MULTI"], ["SET", key, 20], ["INCR", f"{key}:other"], ["EXEC"])],
        "script": lambda key: redis("EVAL", "return redis.call('set', KEYS[1], 20)", 1, key),
    }
    with cluster.fault("partition n1|n2,n3"):
        for key, put in {**puts, "native": lambda key: far.commit().put(key, 20).send()}.items():
            kv.using(via="n1").put(f"travels:{key}", 10, level="one")
            put(f"travels:{key}")
    assert {key: kv.read(f"travels:{key}", level="all").values for key in puts} == {key: [b"20"] for key in puts}
    assert kv.read("travels:native", level="all").values == [b"10", b"20"], "a native transaction is no plain put"


def test_a_later_plain_put_hides_no_write_with_a_context(cluster, kv):
    seen = kv.read("mixed").context
    with cluster.fault("partition n1|n2,n3"):
        kv.using(via="n1").put("mixed", "edited", context=seen, level="one")
        kv.using(via="n2").put("mixed", "plain")
    assert kv.read("mixed", level="all").values == [b"edited", b"plain"]


@pytest.mark.parametrize("words", ["get loud", "mget loud", "scan --prefix loud", "snapshot loud"])
def test_the_command_line_prints_no_sibling_as_the_value(cluster, kv, words):
    words = words.split()
    kv.delete("loud", level="all")
    edit_twice(kv, "loud")
    code, printed = shell(cluster, *words)
    assert code == 5 and "170" not in printed and "250" not in printed
    code, printed = shell(cluster, *words, "--output", "json")
    assert code == 0 and '"170"' in printed and '"250"' in printed


def test_http_lists_siblings_only_for_a_reader_that_asks(cluster, kv):
    edit_twice(kv, "http")
    url = f"{cluster.url(2)}/v1/kv/default/http"
    plain = requests.get(url)
    assert (plain.status_code, plain.json()["siblings"]) == (409, 2)
    assert "Quorate-Context" not in plain.headers, "a write with that context would replace values that nobody has seen"
    assert [it["value"] for it in requests.get(url, {"siblings": "true"}).json()["siblings"]] == ["170", "250"]
    assert requests.get(url, headers={"Accept": "multipart/mixed"}).status_code == 300
    assert requests.post(f"{cluster.url(2)}/v1/command", json.dumps(["SET", "http", "1"])).ok
    assert kv.get("http") == b"1"


@pytest.mark.parametrize("command", ["GET", "STRLEN", "GETDEL", "INCR", "DECRBY 2", "APPEND 0", "EXPIRE 99", "PERSIST"])
def test_no_command_takes_one_sibling_for_the_value(cluster, kv, command):
    name, *arguments = command.split()
    refusals = {
        "redis": lambda *words: cluster.connect()(*words).startswith("-CONFLICT"),
        "http": lambda *words: requests.post(f"{cluster.url(2)}/v1/command", json.dumps(words)).status_code == 409,
        "call": lambda *words: shell(cluster, "call", *words) == (5, ""),
    }
    for door, refuses in refusals.items():
        key = f"{name}:{door}"
        edit_twice(kv, key)
        # The first command finds the siblings outside the key's Paxos state, and the second inside.
        assert refuses(name, key, *arguments) and refuses(name, key, *arguments), door
        assert kv.read(key).values == [b"170", b"250"]


@pytest.mark.parametrize("was_read", [False, True])
def test_del_removes_all_siblings(cluster, kv, was_read):
    for delete in lambda: cluster.connect()("DEL", "gone") == 1, lambda: shell(cluster, "call", "DEL", "gone")[0] == 0:
        edit_twice(kv, "gone")
        assert len(kv.read("gone", level="linearizable" if was_read else "all").values) == 2
        assert delete() and kv.read("gone").values == []


def test_the_command_line_advises_a_command_that_replaces_siblings(cluster):
    assert shell(cluster, "bucket", "create", "advised")[0] == 0
    place = "p$x y", "--bucket", "advised"
    assert [shell(cluster, "put", *place, "--concurrent", value)[0] for value in "12"] == [0, 0]
    assert [shell(cluster, command, *place)[0] for command in ("incr", "persist")] == [5, 5]
    get = [os.environ["QUORATE"], "--cluster", cluster.seeds, "get", *place]
    advice = subprocess.run(get, capture_output=True, text=True).stderr.splitlines()[-1]
    assert shell(cluster, *shlex.split(advice[advice.index("put ") :]))[0] == 0
    assert shell(cluster, "get", *place) == (0, "VALUE")


def test_redis_drops_no_sibling_unless_a_weaker_level_is_named(cluster, kv):
    edit_twice(kv, "redis")
    edit_twice(kv, "taken")
    redis = cluster.connect(node=3)
    assert redis("MGET", "redis", "other").startswith("-CONFLICT")
    assert "CONFLICT" in redis("EVAL", "return redis.call('get', KEYS[1])", 1, "redis")
    assert kv.read("redis").values == [b"170", b"250"]
    assert redis("QUORATE", "LEVEL", "quorum") == "OK"
    assert (redis("GET", "redis"), redis("GETDEL", "taken")) == ("250", "250")
    assert (redis("QUORATE", "LEVEL", "default"), redis("SET", "redis", 1), redis("INCR", "redis")) == ("OK", "OK", 2)


def test_redis_shows_the_sibling_that_stays_when_the_other_has_expired(cluster, kv):
    seen, redis = kv.read("outlives").context, cluster.connect()
    kv.put("outlives", "stays", context=seen, level="all")
    kv.put("outlives", "expires", context=seen, level="all", ttl=0.2)
    eventually(lambda: redis("GET", "outlives") == "stays")


def test_every_library_lists_siblings(kv, doors):
    edit_twice(kv, "listed")
    libraries = [door for door in doors if isinstance(door, Library)]
    assert [door.get("quorum", "listed") for door in libraries] == [["170", "250"]] * len(CLIENTS)
    with pytest.raises(quorate.Siblings):
        kv.get("listed")


@pytest.mark.parametrize("text", [None, "order 7"])
@pytest.mark.parametrize("resolve", ["newest", b"+".join], ids=["newest", "merge"])
def test_a_cas_with_the_value_of_the_resolver_succeeds(kv, request, resolve, text):
    key, carts = request.node.name, kv.using(resolve=resolve)
    edit_twice(kv, key)
    assert not carts.cas(key, "wrong", expect="170")
    assert not kv.cas(key, "wrong", expect="250"), "without a resolver, no sibling is the value"
    assert carts.cas(key, "new", expect=carts.get(key), idempotency_key=text)
    assert kv.read(key).values == [b"new"]
