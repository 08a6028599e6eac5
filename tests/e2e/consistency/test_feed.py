"""The change feed on real nodes: through Python, HTTP and the command line."""

import asyncio
import contextlib
import importlib
import itertools
import json
import os
import random
import shutil
import signal
import sqlite3
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from conftest import eventually
from nodes import Nodes
from pages import ROOT, read
from resp import PATIENCE
from wheel import installed_python, site_packages

sys.path.append(site_packages())
quorate = importlib.import_module("quorate")
EXAMPLE, NUMBERS = ROOT / "python/examples/index.py", itertools.count()


def seeds(nodes):
    return nodes.environment()["QUORATE_CLUSTER"]


def connect(nodes, **options):
    return quorate.Client(seeds(nodes), timeout=PATIENCE, connect_timeout=PATIENCE, hedging=False, **options)


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    with Nodes(tmp_path_factory.mktemp("feed"), tls=False) as running:
        yield running


@pytest.fixture
def name(nodes):
    name = f"b{next(NUMBERS)}"
    nodes.run("bucket", "create", name, "--feed", "1h")
    return name


@pytest.fixture
def bucket(nodes, name):
    with connect(nodes, level="all") as kv:
        yield kv.bucket(name)


class Copy:
    """A consumer. `told` and `resets` are those of its last `drain`."""

    def __init__(self, bucket, **options):
        self.bucket, self.options, self.cursor, self.parts = bucket, options, None, {}

    def drain(self):
        self.told, self.resets = set(), 0
        for page in self.bucket.feed(self.cursor, **self.options):
            for event in page.events:
                part, marked = self.parts.setdefault(event.partition, ({}, set()))
                if event.kind == "key":
                    key = event.read.key.decode()
                    part[key] = event.read.values if event.read.kind == "value" else [event.read.kind.encode()]
                    marked.discard(key)
                    self.told.add(key)
                elif event.kind == "reset":
                    marked.update(part)
                    self.resets += 1
                else:
                    part.update(dict.fromkeys(marked))
            self.cursor = page.cursor
            if page.up_to_date:
                break
        return {key: b"+".join(sorted(set(it))) for part, _ in self.parts.values() for key, it in part.items() if it}


def test_a_listing_has_all_keys_and_a_resumed_feed_only_the_changed_ones(bucket):
    stored = {f"{{one partition}}{n}": b"v" for n in range(1_500)} | {f"k{n}": b"v" for n in range(500)}
    bucket.put_many(stored)
    for n in range(12):
        bucket.put(f"{{large}}{n}", stored.setdefault(f"{{large}}{n}", random.randbytes(1_000_000)))
    copy = Copy(bucket)
    assert copy.drain() == stored
    changed = {f"{{one partition}}{n}": b"w" for n in range(1_200)}
    bucket.put_many(changed)
    bucket.delete("k1")
    del stored["k1"]
    assert copy.drain() == stored | changed
    assert (copy.told, copy.resets) == ({*changed, "k1"}, 0)


def test_neither_a_scrub_nor_a_crash_of_all_nodes_resets_a_cursor(nodes, bucket):
    copy = Copy(bucket)
    bucket.put("old", "1")
    copy.drain()
    bucket.put("new", "2")
    nodes.run("scrub")
    for step in nodes.kill, nodes.start:
        for node in 1, 2, 3:
            step(node)
    nodes.until_ready()
    assert copy.drain() == {"old": b"1", "new": b"2"} and not copy.resets


@pytest.mark.parametrize("was_running", [False, True])
def test_a_rollback_of_all_data_directories_resets_a_cursor(tmp_path, was_running):
    def each(*steps):
        for step, node in itertools.product(steps, (1, 2, 3)):
            step(node)
        nodes.until_ready()

    def save(node):
        shutil.copytree(tmp_path / f"n{node}", tmp_path / f"old{node}")

    def pause(node):
        nodes.processes[node].send_signal(signal.SIGSTOP)
        os.waitpid(nodes.processes[node].pid, os.WUNTRACED)

    with Nodes(tmp_path, tls=False) as nodes, connect(nodes, level="all") as kv:
        nodes.run("bucket", "create", "users", "--feed", "1h")
        copy = Copy(bucket := kv.bucket("users"))
        bucket.put("kept", "1")
        copy.drain()
        if was_running:
            each(pause, save, lambda node: nodes.processes[node].send_signal(signal.SIGCONT))
        else:
            each(nodes.stop, save, nodes.start)
        for key in "kept", "undone":
            eventually(lambda key=key: "stored" in nodes.run("put", key, 2, "--bucket=users", "--level=all", code=None))
        assert copy.drain() == {"kept": b"2", "undone": b"2"}
        each(nodes.lose, lambda node: (tmp_path / f"old{node}").rename(tmp_path / f"n{node}"), nodes.start)
        assert copy.drain() == {"kept": b"1"} and copy.resets
        assert copy.drain() == {"kept": b"1"} and not copy.resets


def test_every_kind_of_write_is_fed(nodes, name, bucket):
    copy = Copy(bucket)
    copy.drain()
    bucket.put("any", "1", level="any")
    bucket.using(level="linearizable").incr("count")
    nodes.run("txn", "--bucket", name, "put a 1", "put b 2")
    for value in "xy":
        nodes.run("put", "siblings", value, "--bucket", name, "--concurrent")
    eventually(lambda: copy.drain() == {"any": b"1", "count": b"1", "a": b"1", "b": b"2", "siblings": b"x+y"})
    nodes.run("call", "--bucket", name, "HSET", "hash", "field", "value")
    eventually(lambda: copy.drain().get("hash") == b"hash")
    assert "vnd.quorate.hash" in nodes.run("feed", "--bucket", name, "--prefix=hash", "--once", "--output", "json")


def test_shares_split_the_keys_and_options_narrow_them(bucket):
    stored = {f"{prefix}:{n}": b"v" for prefix in "ab" for n in range(50)}
    bucket.put_many(stored)
    shares = [Copy(bucket, share=f"{index}/3").drain() for index in range(3)]
    assert all(shares) and sorted(key for share in shares for key in share) == sorted(stored)
    assert len(Copy(bucket, prefix="a:").drain()) == 50
    later = Copy(bucket, prefix="b:", skip_existing=True)
    assert later.drain() == {}
    bucket.put_many({"a:1": "w", "b:1": "w"})
    assert later.drain() == {"b:1": b"w"}


@pytest.mark.parametrize("gap", ["trim", "clear", "off"])
def test_a_gap_is_announced(nodes, name, bucket, gap):
    def logged():
        return [nodes.metric(f'quorate_feed_log_bytes{{bucket="{name}"', node) for node in (1, 2, 3)]

    copy = Copy(bucket)
    bucket.put("old", "1")
    assert copy.drain() == {"old": b"1"}
    if gap == "clear":
        nodes.run("bucket", "clear", name, "--yes")
    elif gap == "off":
        nodes.run("bucket", "set", name, "--feed", "off")
        bucket.delete("old")
        with pytest.raises(quorate.NotApplied, match="has no change feed"):
            copy.drain()
    else:
        bucket.delete("old")
        eventually(lambda: min(logged()) >= 2 * (20 + len("old")))
        nodes.run("bucket", "set", name, "--feed", "1s")
        eventually(lambda: not any(logged()))
    nodes.run("bucket", "set", name, "--feed", "1h")
    bucket.put("new", "2")
    assert copy.drain() == {"new": b"2"} and copy.resets


def test_plain_output_fails_at_a_gap_and_keeps_its_cursor(nodes, name, bucket):
    follow = "feed", "--bucket", name, "--cursor", f"{name}.cursor", "--once"
    bucket.put("old", "1")
    assert "old\t1" in nodes.run(*follow)
    nodes.run("bucket", "clear", name, "--yes")
    bucket.put("new", "2")
    for _ in range(2):
        assert "would hide deletes" in nodes.run(*follow, code=1)
    assert '"reset"' in nodes.run(*follow, "--output", "json")
    bucket.put("newer", "3")
    assert "newer\t3" in nodes.run(*follow)


def test_an_async_consumer_waits_for_a_change(nodes, name, bucket):
    async def first_key():
        async with quorate.AsyncClient(seeds(nodes), timeout=PATIENCE, connect_timeout=PATIENCE) as kv:
            async for page in kv.bucket(name).feed(skip_existing=True):
                if keys := [event.read.key for event in page.events if event.kind == "key"]:
                    return keys[0]
                if page.up_to_date:
                    bucket.put("late", "1")

    assert asyncio.run(asyncio.wait_for(first_key(), PATIENCE)) == b"late"


def test_the_command_leaves_a_cursor_that_it_refuses(nodes, name, bucket):
    file = nodes.home / "cursor"
    feed = "feed", "--bucket", name, "--cursor", file, "--once"
    bucket.put("key", "1")
    lines = list(map(json.loads, nodes.run(*feed, "--output", "json").splitlines()))
    assert {it["event"] for it in lines} == {"reset", "key", "listed", "cursor"}
    assert (cursor := lines[-1]["cursor"]) == file.read_text().strip()
    assert "belongs to share 0/1" in nodes.run(*feed, "--share", "1/2", code=2)
    for damaged in "", cursor[:-9], "my notes":
        file.write_text(damaged)
        assert "damaged" in nodes.run(*feed, code=2) and file.read_text() == damaged
    file.write_text(f"{cursor}\r\n", encoding="utf-16")
    bucket.delete("key")
    assert nodes.run(*feed).split() == ["key"]


def test_http_serves_pages_at_any_node_with_the_rights_of_a_watch(tmp_path):
    with Nodes(tmp_path) as nodes:
        nodes.run("bucket", "set", "default", "--feed", "1h")
        login = nodes.user("ann", "read:default/a:")
        assert "ann" in nodes.run("feed", "--once", login=login, code=None)
        assert nodes.http("GET", "/v1/feed", "ann").status_code == 403
        assert nodes.http("GET", "/v1/feed?prefix=a:&cursor=feed1.x", "ann").status_code == 400
        page = eventually(lambda: nodes.http("GET", "/v1/feed?prefix=a:&skip_existing=true", "ann")).json()
        nodes.run("mput", "a:1", "mine", "b:1", "secret", "--level", "all")
        path, cursor = "/v1/feed?prefix=a:&wait_ms=9000", page["cursor"]
        events = eventually(lambda: nodes.http("POST", path, "ann", node=2, data=cursor).json().get("events"))
        assert [(it["event"], it["key"]) for it in events] == [("key", "a:1")]
        nodes.kill(2)
        nodes.kill(3)
        assert "n1 cannot reach" in nodes.run("feed", "--once", code=6)
        assert nodes.http("POST", path, "ann", data=cursor).status_code == 503


def test_a_restored_cluster_has_the_feed_and_refuses_the_old_cursors(tmp_path):
    (tmp_path / "new").mkdir()
    with Nodes(tmp_path, tls=False) as old, connect(old, level="all") as kv:
        old.run("bucket", "create", "users", "--feed", "1h")
        copy = Copy(kv.bucket("users"))
        copy.bucket.put("kept", "1")
        old.run("backup", "create", tmp_path / "backups")
        copy.bucket.put("lost", "2")
        assert len(copy.drain()) == 2
    with Nodes(tmp_path / "new", "shop2", tls=False) as new, connect(new) as kv:
        new.run("backup", "restore", tmp_path / "backups")
        copy.bucket = kv.bucket("users")
        with pytest.raises(quorate.NotApplied, match="belongs to cluster shop,"):
            copy.drain()
        assert Copy(copy.bucket).drain() == {"kept": b"1"}


def test_the_index_of_the_manual_ends_equal_to_its_bucket(tmp_path):
    assert EXAMPLE.read_text() in read("feed-consumers.md")
    stop, file = threading.Event(), tmp_path / "index.db"

    def write(users):
        while not stop.wait(0.005):
            key = f"user:{random.randrange(2_000)}"
            with contextlib.suppress(quorate.Error):
                users.delete(key) if random.random() < 0.3 else users.put(key, str(next(NUMBERS)))

    def indexed():
        with contextlib.closing(sqlite3.connect(file)) as db, contextlib.suppress(sqlite3.OperationalError):
            return dict(db.execute("SELECT key, value FROM users"))

    @contextlib.contextmanager
    def consumer():
        with subprocess.Popen([installed_python(), EXAMPLE, seeds(nodes), file]) as process:
            try:
                before = indexed() or {}
                eventually(lambda: (indexed() or before) != before)
                yield
                assert process.poll() is None
            finally:
                process.kill()

    with Nodes(tmp_path, tls=False) as nodes, connect(nodes) as kv, ThreadPoolExecutor() as pool:
        nodes.run("bucket", "create", "users", "--feed", "1h")
        users = kv.bucket("users")
        users.put_many({f"user:{n}": "first" for n in range(2_000)})
        writer = pool.submit(write, users)
        try:
            with consumer():
                nodes.kill(1)
            with consumer():
                nodes.start(1)
                nodes.until_ready()
                nodes.lose(2)
                nodes.start(2, "--auto")
                nodes.until_ready()
            with consumer():
                nodes.configure(4, [4])
                nodes.start(4, "--auto", "--join", f"{nodes.host(1)}:7400")
                nodes.until_ready()
                eventually(lambda: nodes.json("status", code=None)["partitions_moving"] == 0, 3 * PATIENCE)
                stop.set()
                writer.result()
                nodes.run("sync")
                eventually(lambda: indexed() == {it.key: it.values[-1] for it in users.scan()})
        finally:
            stop.set()
