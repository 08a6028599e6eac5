"""The cures for exit codes, for the first words of Redis errors and for HTTP statuses work."""

import contextlib
import json
import time

import pytest

from advice import Shop
from conftest import eventually
from nodes import operation
from resp import Connection

# The step after `!` fails with that code. All others must succeed.
EXITS = {
    "exit 2": "!get; get key:1",
    "exit 4": "put c 1; !cas c --expect absent --set 2; get c; cas c --expect value:1 --set 2",
    "exit 5": "put s 1; put s 2 --concurrent; !get s --fail-on-siblings; put s 1,2; get s --fail-on-siblings",
    "exit 8": "!check /dev/null; check history.jsonl",
    "exit 10": "cert new; !count --certificate tls/new.pem; user add new --allow read:*; cert new; "
    "count --certificate tls/new.pem",
}
ADMIN = "AUTH root root-password"
REDIS = {
    "-ERR": f"{ADMIN}; !GET; GET key:1",
    "-EXECABORT": f"{ADMIN}; MULTI; DEL key:1; ?SET e; !EXEC; MULTI; SET e 1; EXEC",
    "-NOPROTO": f"{ADMIN}; !HELLO 4; HELLO 3; HELLO 2",
    "-NOSCRIPT": f"{ADMIN}; !EVALSHA 930269f31393d0be681588b6ab08dccee7d6bb67 0; EVAL return(1) 0",
    "-WRONGPASS": f"!AUTH root misspelt; {ADMIN}",
    "-NOAUTH": f"!GET key:1; {ADMIN}; GET key:1",
}
# How a put differs from one that succeeds.
HTTP = {
    "HTTP 400": {"params": {"level": "quorom"}},
    "HTTP 401": {"user": None},
    "HTTP 405": {"method": "PATCH"},
    "HTTP 412": {"headers": {"If-None-Match": "*"}},
    "HTTP 415": {"headers": {"Content-Encoding": "gzip"}},
    "HTTP 413": {"data": None, "headers": {"Content-Length": str(2**20 + 1)}},
}


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    buckets = '--set redis.buckets=["default","later"]'
    with Shop(tmp_path_factory.mktemp("codes"), size=1, tls=True, options=buckets) as shop:
        shop.user("root", "admin:*")
        (shop.home / "history.jsonl").write_text(json.dumps(operation(1, "write", "k", "v", "linearizable", 0)))
        yield shop


@pytest.fixture(scope="module", autouse=True)
def slow_put(tmp_path_factory):
    """A put without its body. The other tests run while its node waits."""
    with Shop(tmp_path_factory.mktemp("slow"), size=1) as shop:
        with contextlib.closing(Connection((shop.host(), 8400))) as connection:
            connection.send(b"PUT /v1/kv/default/slow HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n\r\n")
            yield shop, connection


def status(answer):
    return f"HTTP {answer.status_code}"


@pytest.mark.parametrize("row", EXITS)
def test_a_command_ends_with_0_after_its_cure(shop, row):
    for line in EXITS[row].split("; "):
        shop.do(line.lstrip("!"), code=int(row.split()[1]) if line[0] == "!" else 0)


@pytest.mark.parametrize("row", REDIS)
def test_a_redis_command_succeeds_after_its_cure(shop, row):
    """A step after `?` is the mistake that leads to the error."""
    redis = shop.redis()
    for line in REDIS[row].split("; "):
        word = str(redis(*line.lstrip("!?").split())).split()[0]
        assert (word if word[0] == "-" else None) == {"!": row, "?": "-ERR"}.get(line[0]), line


@pytest.mark.parametrize("row", HTTP)
def test_a_put_succeeds_once_it_is_corrected(shop, row):
    put = {"method": "PUT", "path": "/v1/kv/default/web", "user": "root", "data": "new"}
    shop.do("put web old")
    assert (status(shop.http(**put | HTTP[row])), shop.do("get web")) == (row, "old")
    assert shop.http(**put).ok and shop.do("get web") == "new"


def test_a_user_gets_the_right_and_waits_for_its_quota(shop):
    def get():
        return shop.http("GET", "/v1/kv/default/key:1", "kim")

    shop.user("kim")
    redis = shop.redis("kim")
    assert redis("GET", "key:1").startswith("-NOPERM") and status(get()) == "HTTP 403"
    shop.do("user set kim --allow read:default --operations-per-second 1")
    eventually(lambda: redis("GET", "key:1").startswith("-OVERLOADED"))
    eventually(lambda: redis("GET", "key:1") == "value 1")
    time.sleep(int(eventually(lambda: status(answer := get()) == "HTTP 429" and answer.headers["Retry-After"])))
    assert get().text == "value 1"


def test_a_bucket_is_made_and_its_siblings_are_merged(shop):
    redis, path = shop.redis("root").resp3(), "/v1/kv/later/k"
    assert redis("SELECT", 1) == "OK" and "later" in redis("GET", "k")
    shop.do("bucket create later --siblings-max 2 --show-newest false")
    stale = {"Quorate-Context": shop.http("PUT", path, "root", data="0").headers["Quorate-Context"]}
    answers = [status(shop.http("PUT", path, "root", data=value, headers=stale)) for value in "123"]
    assert answers == ["HTTP 204", "HTTP 204", "HTTP 409"]
    eventually(lambda: isinstance(redis("CLUSTER", "SLOTS"), list))
    assert all(redis("GET", "k").startswith("-CONFLICT") for _ in range(2))
    redis("QUORATE", "PUT", "k", "1,2,3", "CONTEXT", redis("QUORATE", "SIBLINGS", "k")["context"])
    assert redis("GET", "k") == shop.http("GET", path, "root").text == "1,2,3"


def test_a_caller_leaves_a_node_that_cannot_serve_or_tries_again(tmp_path):
    with Shop(tmp_path) as shop:
        redis = shop.redis()
        for node in 2, 3:
            shop.kill(node)
        eventually(lambda: redis("GET", "key:1").startswith("-UNAVAILABLE"))
        assert status(shop.http("GET", "/v1/kv/default/key:1")) == "HTTP 503"
        assert f"exit {shop.json('get', 'key:1', '--timeout', '1s', code=6)['exit']}" == "exit 6"
        assert (redis("QUORATE", "LEVEL", "one"), redis("GET", "key:1")) == ("OK", "value 1")
        shop.restart(1)
        shop.logs(1, "gateway is listening")
        assert shop.redis()("CLUSTER", "SLOTS").startswith("-CLUSTERDOWN")
        for node in 2, 3:
            shop.start(node)
        shop.until_ready()
        eventually(lambda: isinstance(shop.redis(node=2)("CLUSTER", "SLOTS"), list))
        eventually(lambda: shop.http("GET", "/v1/kv/default/key:1").text == "value 1")
        assert shop.do("get key:1") == "value 1"


def test_a_body_that_came_too_late_is_sent_again(slow_put):
    shop, connection = slow_put
    assert f"HTTP {int(connection.input.readline().split()[1])}" == "HTTP 408"
    shop.do("get slow", code=3)
    assert shop.http("PUT", "/v1/kv/default/slow", data="v").ok and shop.do("get slow") == "v"
