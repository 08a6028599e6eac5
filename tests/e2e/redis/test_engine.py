"""Where a cluster could differ silently from one Redis server: time, `WATCH`, waiting, rights and the audit log."""

import itertools
import signal
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from conftest import eventually
from nodes import Nodes
from resp import encode


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    """Node 3 lets only administrators flush."""
    with Nodes(tmp_path_factory.mktemp("engine"), started=False) as nodes:
        for node in 1, 2, 3:
            setting = f"redis.flush_needs_admin={str(node == 3).lower()}"
            nodes.start(node, "--init", "--set", setting, "--set", "cluster.partitions=16")
        nodes.until_ready()
        nodes.user("owner", "admin:default")
        nodes.user("app", "write:*")
        nodes.user("prefix", "write:default/a:", "read:default/r:")
        eventually(lambda: all(nodes.redis(node=it)("AUTH", "prefix", "prefix-password") == "OK" for it in (1, 2, 3)))
        yield nodes


def run(redis, lines):
    return [redis(*line.split()) for line in lines.split(";")][-1]


def fill(shop):
    """So many keys that a flush clears the bucket."""
    shop.run("load", "-", stdin="".join(f"k{number}\tv\n" for number in range(1100)))


def test_each_script_has_its_own_time(shop):
    script = "local t = redis.call('time') redis.call('incr', KEYS[1]) return t[1] * 1e6 + t[2]"
    clients = [shop.redis("app", node) for node in (1, 2, 3)]
    for redis in clients:
        redis.send(encode("EVAL", script, 1, "window") * 100)
    times = [[redis.read()[1] for _ in range(100)] for redis in clients]
    assert len(set(itertools.chain(*times))) == 300
    assert all(own == sorted(own) for own in times)


def test_a_script_that_compiles_for_long_is_refused(shop):
    redis, slow = shop.redis("app"), "local a return a" + " or a" * 200_000
    assert "compiles for at most 2 s" in redis("SCRIPT", "LOAD", slow)
    assert "compiles for at most 2 s" in redis("EVAL", "return select(2, loadstring(ARGV[1]))", 0, slow)
    assert redis("EVAL", "local a = 0 " + "a = a + 1 " * 50_000 + "return a", 0) == 50_000


@pytest.mark.parametrize("user", ["app", "prefix"])
@pytest.mark.parametrize("lines", ["LPOP {}", "SREM {} x", "HDEL {} x", "MULTI; GET {}; SET other 1; EXEC"])
def test_watch_of_an_absent_key_overlooks_what_writes_nothing(shop, user, lines):
    watcher, key = shop.redis(user), f"r:{user}:{lines[0]}"
    assert watcher("WATCH", key) == "OK"
    run(shop.redis("app", 2), "QUORATE LEVEL linearizable;" + lines.format(key))
    assert run(watcher, "MULTI; SET a:1 1; EXEC") == ["OK"]


def test_a_pinned_key_shows_a_write_that_has_left_no_trace(shop):
    watcher = shop.redis("app")
    tokens = {key: shop.json("get", key, "--pin", code=None)["token"] for key in ("quiet", "seat")}
    assert f"token {tokens['quiet']}" in shop.run("get", "quiet", "--pin", code=3)
    shop.run("cas", "quiet", "--expect", f"token:{tokens['quiet']}", "--set", 1)
    assert watcher("WATCH", "watched") == "OK"
    fill(shop)
    assert run(shop.redis("app", 2), "MSET seat 1 watched 1; FLUSHDB") == "OK"
    assert run(watcher, "MULTI; SET watched 2; EXEC") is None
    shop.run("cas", "seat", "--expect", f"token:{tokens['seat']}", "--set", 1, code=4)
    assert "leave out --level" in shop.run("get", "seat", "--pin", "--level", "one", code=2)


def test_a_waiting_client_is_not_overtaken_and_keeps_no_spare_entry_from_others(shop):
    first, second = shop.redis("app"), shop.redis("app")
    for entries, left in [(["a"], None), (["a", "b"], ["token", "b"])] * 30:
        first.send(encode("BLPOP", "token", 0))
        eventually(lambda: "blocked_clients:1" in second("INFO"))
        second.send(encode("RPUSH", "token", *entries) + encode("BLPOP", "token", 0.001))
        assert [second.read()[1], second.read()[1], first.read()[1]] == [len(entries), left, ["token", "a"]]


def test_commands_wait_for_a_large_rename(shop):
    def connect(node):
        """The nodes run only half of the time."""
        redis = shop.redis("app", node)
        redis.socket.settimeout(240)
        return redis

    redis = connect(1)
    for first in range(0, 100_000, 1_000):
        assert redis("SADD", "next", *range(first, first + 1_000)) == 1_000

    def repeat(line):
        other = connect(2)
        while not renamed.done():
            assert not str(reply := run(other, line)).startswith("-"), reply

    def stutter():
        """As on a busy machine, deadlines pass in the middle of a round."""
        while not renamed.done():
            for order in signal.SIGSTOP, signal.SIGCONT:
                for process in shop.processes.values():
                    process.send_signal(order)
                time.sleep(0.05)  # waits for: the end of the pause, or of the work between two

    with ThreadPoolExecutor(6) as pool:
        renamed = pool.submit(redis, "RENAME", "next", "board")
        pool.submit(stutter)
        list(pool.map(repeat, ["SCARD board", "DBSIZE", "KEYS b*", "SCAN 0 MATCH b*"]))
    assert [renamed.result(), redis("DEL", "board")] == ["OK", 1]


@pytest.mark.parametrize(
    ("lines", "word"),
    [
        ("MSET a:1 new b:1 new", "NOPERM"),
        ("DEL a:1 r:absent", "NOPERM"),
        ("MULTI; SET a:1 new; COPY a:absent r:1; EXEC", "NOPERM"),
        ("BLPOP r:empty 0", "NOPERM"),
        ("MULTI; SET a:1 new; PUBLISH b:news x; EXEC", "EXECABORT"),
        ("MULTI; SET a:1 new; SCRIPT FLUSH; EXEC", "EXECABORT"),
        ("MULTI; SET a:1 new; SELECT 1; GET a:1; EXEC", "EXECABORT"),
        ("EVAL redis.call('del','a:1')redis.pcall('publish','b:news','x') 0", "NOPERM"),
        pytest.param(f"MSET a:1 new a:{'k' * 2_000} new", "ERR", id="a key that is too long"),
    ],
)
def test_a_refused_command_changes_nothing(shop, lines, word):
    redis = shop.redis("prefix")
    assert redis("SET", "a:1", "old") == "OK"
    assert run(redis, lines).startswith(f"-{word} ")
    assert redis("GET", "a:1") == "old"


def test_the_source_of_a_copy_is_only_read(shop):
    assert shop.redis("app")("SADD", "r:set", "m") == 1
    assert run(shop.redis("prefix"), "MULTI; SUNIONSTORE a:union r:set; COPY r:set a:copy; EXEC") == [1, 1]


def test_a_listing_holds_up_only_writes_under_its_prefix(shop):
    reader, inside, outside = shop.redis("prefix"), shop.redis("app", 2), shop.redis("app", 3)
    slow, waits = "redis.call('keys', 'r:*') for i = 1, 5e6 do end return 1", "quorate_redis_lock_wait_seconds_count"
    before = {node: shop.metric(waits, node) for node in (2, 3)}

    def write(redis, key, script):
        while not script.done():
            assert redis("SET", key, 1) == "OK"

    def has_locked():
        with ThreadPoolExecutor(3) as pool:
            script = pool.submit(reader, "EVAL_RO", slow, 1, "cart")
            list(pool.map(write, [inside, outside], ["r:1", "cart"], [script] * 2))
        assert script.result() == 1
        return shop.metric(waits, 2) > before[2]

    eventually(has_locked)
    assert shop.metric(waits, 3) == before[3]


FLUSHES = ["FLUSHDB", "MULTI; FLUSHDB; EXEC", "EVAL return(redis.call('flushdb')) 0", "SCRIPT FLUSH", "FLUSHALL"]


@pytest.mark.parametrize(("lines", "is_large"), [("FLUSHDB", True)] + [(lines, False) for lines in FLUSHES])
def test_the_audit_log_says_who_has_flushed(shop, lines, is_large):
    if is_large:
        fill(shop)
    redis = shop.redis("app")
    assert run(redis, lines) in ("OK", ["OK"])
    address = "{}:{} ".format(*redis.socket.getsockname())
    its = [line for line in shop.run("audit").splitlines() if address in line]
    assert any("user app" in line and "flush" in line and "done" in line for line in its), its
    assert any("clear" in line for line in its) == is_large


def test_an_operator_grants_writes_without_flushes(shop):
    redis = shop.redis("app", 3)
    assert redis("SET", "kept", 1) == "OK"
    assert all(run(redis, lines).startswith(("-NOPERM", "-EXECABORT")) for lines in FLUSHES)
    assert "admin:default" in redis("FLUSHDB")
    assert [redis("GET", "kept"), shop.redis("owner", 3)("FLUSHDB"), redis("GET", "kept")] == ["1", "OK", None]


def test_a_load_into_a_missing_database_stores_nothing(shop):
    dump = "".join(f'{{"bucket":"{it}","key":"new","siblings":[{{"value":"v"}}]}}\n' for it in ("default", "redis-7"))
    assert 'no bucket is called "redis-7"' in shop.run("load", "-", stdin=dump, code=2)
    redis = shop.redis("app")
    assert [redis("EXISTS", "new"), redis("SELECT", 7)] == [0, "OK"]
    assert any("user app" in line and "create bucket redis-7" in line for line in shop.run("audit").splitlines())
    shop.run("load", "-", stdin=dump, node=1)
    assert redis("GET", "new") == "v"


def test_commands_errors_and_scripts_are_counted(shop):
    names = 'commands_total{command="eval"}', 'errors_total{error="ERR"}', "script_seconds_count"
    before = [shop.metric(f"quorate_redis_{name}") for name in names]
    run(shop.redis("app"), "EVAL return(1) 0; EVAL return(1) 0; EVAL ( 0")
    assert [shop.metric(f"quorate_redis_{name}") - it for name, it in zip(names, before, strict=True)] == [3, 1, 2]
