"""Situations in which a node said that all was well, although a write was missing or an old value stayed."""

import contextlib
import itertools
import os
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import requests

from conftest import demo, eventually
from nodes import Nodes

KEYS = [f"k{number}" for number in range(40)]


def kv(cluster, node, method, key, level="quorum", value=None, **query):
    url = f"{cluster.url(node)}/v1/kv/default/{key}"
    return requests.request(method, url, params={"level": level, **query}, data=value)


def put(cluster, node, key, value, level="quorum", **query):
    eventually(lambda: kv(cluster, node, "PUT", key, level, value, **query).ok)


class Consumer:
    def __init__(self, cluster, node=1):
        self.url, self.cursor, self.values, self.resets = f"{cluster.url(node)}/v1/feed", "", {}, 0

    def page(self):
        answer = requests.post(self.url, data=self.cursor)
        page = answer.json() if answer.ok else {"events": [], "cursor": self.cursor, "up_to_date": False}
        for event in page["events"]:
            self.resets += event["event"] == "reset"
            if event["event"] == "key":
                self.values[event["key"]] = {it["value"] for it in event.get("siblings", [])}
        self.cursor = page["cursor"]
        return page

    def drain(self):
        """The keys with a value after the first page that is up to date."""
        assert eventually(lambda: (page := self.page())["up_to_date"] and page)["behind_ms"] == 0
        return {key: values for key, values in self.values.items() if values}


@pytest.fixture
def fed():
    with demo() as cluster:
        cluster.cli("bucket", "set", "default", "--feed", "1h")
        yield cluster


def cut(cluster, *pairs):
    links = [{"from": f"n{a}", "to": f"n{b}", "cut": True} for pair in pairs for a, b in (pair, pair[::-1])]
    assert requests.put(f"{cluster.url()}/v1/faults", json=links).ok


def test_a_page_is_up_to_date_only_with_the_writes_that_its_replica_has_missed(fed):
    consumer = Consumer(fed)
    assert consumer.drain() == {}
    resets = consumer.resets
    cut(fed, (1, 2))
    eventually(lambda: not fed.is_ready("all", 2))
    for level in "quorum", "linearizable":
        for key in KEYS:
            put(fed, 2, key, level, level)
        assert consumer.drain() == {key: {level} for key in KEYS}
    assert consumer.resets == resets


def test_a_page_and_a_metric_say_how_far_behind_the_consumer_is(fed):
    consumer = Consumer(fed)
    assert "behind_ms" not in consumer.page()
    consumer.drain()
    began = time.monotonic()
    fed.cli("load", "-", input="".join(f"{{one}}{number}\tv\n" for number in range(3_000)))
    eventually(lambda: time.monotonic() > began + 2)
    page = consumer.page()
    assert not page["up_to_date"] and page["behind_ms"] >= 1_500
    assert max(metric_of(fed, node) for node in (1, 2, 3)) >= 1
    assert len(consumer.drain()) == 3_000


def metric_of(cluster, node):
    with contextlib.suppress(StopIteration):
        return cluster.metric('quorate_feed_behind_seconds{bucket="default"}', node)
    return 0


def test_every_kind_of_expiry_is_an_event_while_a_node_is_down(fed):
    consumer = Consumer(fed)
    consumer.drain()
    assert fed.prompt("kill n3")["succeeded"]
    for level in "one", "quorum", "linearizable":
        put(fed, 1, level, "v", level, ttl="3s")
    put(fed, 1, "fenced", "v", ttl="3s", fence="0.0.0.0.1")
    put(fed, 1, "siblings", "stays")
    fed.cli("put", "siblings", "goes", "--concurrent", "--ttl", "3s")
    with contextlib.closing(fed.connect(level="quorum")) as redis:
        assert [redis("HSET", "hash", "a", "b"), redis("INCR", "count")] == [1, 1]
        assert [redis("EXPIRE", key, 3) for key in ("hash", "count")] == [1, 1]
    consumer.drain()
    eventually(lambda: consumer.drain() == {"siblings": {"stays"}})
    assert len(consumer.values) == 7


def test_a_join_resets_no_running_consumer(fed):
    for key in KEYS:
        put(fed, 1, key, "v")
    consumer = Consumer(fed)
    consumer.drain()
    resets = consumer.resets
    with ThreadPoolExecutor() as pool:
        joined = pool.submit(fed.prompt, "add")
        eventually(lambda: consumer.drain() and joined.done() and "joins" not in fed.cli("node", "list"), within=120)
    assert joined.result()["succeeded"] and len(consumer.drain()) == len(KEYS) and consumer.resets == resets


def test_a_cut_off_replica_bounds_keys_that_never_rest(fed):
    stop = threading.Event()

    def count(key):
        with contextlib.closing(fed.connect(node=2)) as redis:
            while not stop.is_set():
                redis("INCR", key)

    def is_local(key):
        return kv(fed, 1, "GET", key, "within:1h").headers.get("Quorate-Staleness", "").startswith("local")

    with ThreadPoolExecutor() as pool:
        counting = [pool.submit(count, key) for key in KEYS[:4]]
        try:
            eventually(lambda: all(map(is_local, KEYS[:4])))
            cut(fed, (1, 2), (1, 3))
            eventually(lambda: not fed.is_ready("quorum", 1))
            assert all(map(is_local, KEYS[:4]))
        finally:
            stop.set()
    for it in counting:
        it.result()


@pytest.mark.parametrize("replicas", [1, 3])
def test_a_put_that_is_retried_after_a_crash_of_all_replicas_replaces_the_old_value(tmp_path, replicas):
    def send(key, value, operation, attempt):
        headers = {"Idempotency-Key": operation, "Quorate-Attempt": str(attempt)}
        return nodes.http("PUT", f"/v1/kv/b/{key}", data=value, headers=headers).ok

    def values(key):
        answer = nodes.http("GET", f"/v1/kv/b/{key}?siblings=true")
        return {it["value"] for it in answer.json()["siblings"]} if answer.status_code == 300 else {answer.text}

    with Nodes(tmp_path, tls=False) as nodes:
        nodes.run("bucket", "create", "b", "--replicas", replicas)
        lost, replaced = (f"{os.urandom(16).hex()}.0.1.{time.time_ns() // 1_000_000}" for _ in range(2))
        assert send("replaced", "first", replaced, 1)
        nodes.run("mput", "lost", "old", "replaced", "second", "--bucket=b", "--level=all")
        began = time.monotonic()
        for step, node in itertools.product((nodes.kill, nodes.start), (1, 2, 3)):
            step(node)
        nodes.until_ready()
        if time.monotonic() > began + 20:
            pytest.skip("the restart has taken longer than traces last")
        assert send("lost", "new", lost, 2) and send("replaced", "first", replaced, 2)
        assert values("lost") == {"new"} and "second" in values("replaced")


def test_a_large_hash_can_be_read_throughout_a_rolling_restart(tmp_path):
    with Nodes(tmp_path, tls=False) as nodes, contextlib.closing(nodes.redis(node=2).at("quorum")) as redis:
        nodes.stop(3)
        for first in range(0, 60_000, 1_000):
            words = (it for name in range(first, first + 1_000) for it in (name, "v" * 50))
            assert redis("HSET", "users", *words) == 1_000
        nodes.start(3)
        nodes.until_ready()
        eventually(lambda: nodes.json("node", "ok-to-stop", "n1", code=None)["ok_to_stop"])
        nodes.stop(1)
        assert redis("HLEN", "users") == 60_000


def test_a_feed_that_is_stopped_before_it_is_up_to_date_fails(fed):
    fed.cli("load", "-", input="".join(f"k{number}\t{'v' * 100}\n" for number in range(10_000)))
    command = [os.environ["QUORATE"], "--cluster", fed.seeds, "feed", "--once"]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as feed:
        # The pipe is full long before the listing ends.
        feed.stdout.readline()
        feed.terminate()
        assert len(feed.stdout.readlines()) < 9_999
    assert feed.returncode == 1
