"""Whatever waits says so when it cannot know, and a node that is cut off does not look healthy."""

import contextlib
import os
import socket
import subprocess

import pytest
import requests

from advice import Shop
from conftest import eventually
from resp import PATIENCE, encode


@pytest.fixture
def shop(tmp_path):
    with Shop(tmp_path) as shop:
        yield shop


@contextlib.contextmanager
def running(shop, line):
    """Yields a function that waits until the command has printed some words."""
    log, command = shop.home / line, [os.environ["QUORATE"], *line.split()]
    with open(log, "w") as file, subprocess.Popen(command, env=shop.environment(), stdout=file, stderr=file) as process:
        try:
            yield lambda words: eventually(lambda: words in log.read_text())
        finally:
            process.kill()


def test_all_that_wait_notice_a_silent_majority(shop):
    def readiness():
        queries = "", "connected=true", "level=quorum", "level=one", "level=most"
        return [requests.get(f"http://{shop.host()}:9400/readyz?{it}").status_code for it in queries]

    shop.do("log push orders first")
    events = shop.http("GET", "/v1/watch?key=key:1&level=linearizable", stream=True, timeout=PATIENCE).iter_lines()
    assert b"event: up-to-date" in events
    (popping := shop.redis()).send(encode("BLPOP", "jobs", 0))
    with running(shop, "watch --prefix key:") as watch, running(shop, "log read orders --follow") as follow:
        watch("value 59"), follow("first")
        with shop.paused(2), shop.paused(3):
            assert b"event: problem" in list(events)
            watch("cannot know"), follow("cannot know")
            assert popping.read()[0].startswith(b"-UNAVAILABLE")
            assert readiness() == [200, 503, 503, 200, 400]
        eventually(lambda: readiness() == [200, 200, 200, 200, 400])
        shop.do("log push orders second")
        watch("up to date again"), follow("second")


def test_a_wait_for_a_lock_reports_an_outage(shop):
    shop.do("put job someone --ttl 1h --level linearizable")
    reads = 'quorate_requests_total{op="get",level="linearizable"'
    with running(shop, "lock job -- true") as lock:
        eventually(lambda: sum(shop.metric(reads, node) for node in (1, 2, 3)) > 2)
        with shop.paused(2), shop.paused(3):
            lock("cannot know whether the lock is free")


def test_a_node_with_damage_is_not_ready_until_it_has_healed(shop):
    shop.do("load - --level all", stdin="".join(f"noise:{it}\t{os.urandom(500).hex()}\n" for it in range(100)))
    shop.stop(3), shop.kill(2)
    table = max((shop.home / "n3").glob("db/*.sst"), key=lambda it: it.stat().st_size)
    with open(table, "r+b") as file:
        file.seek(table.stat().st_size // 2)
        file.write(b"damage")
    shop.start(3)
    shop.comes_to_say("scrub", "heal once n2 is back")
    assert "damaged files" in requests.get(f"http://{shop.host(3)}:9400/readyz").text
    assert "n3 has damaged files" in shop.do("node ok-to-stop n1", code=6)
    shop.start(2)


def test_a_gateway_takes_more_watches_than_one_client(shop):
    with contextlib.ExitStack() as stack:
        for number in range(520):
            watcher = stack.enter_context(socket.create_connection((shop.host(), 8400), PATIENCE))
            watcher.sendall(f"GET /v1/watch?key={number} HTTP/1.1\r\nHost: {shop.host()}\r\n\r\n".encode())
            assert watcher.recv(12) == b"HTTP/1.1 200"


def test_only_failures_of_the_cluster_count_for_the_alert(shop):
    redis = shop.redis()
    assert redis("HSET", "hash", "f", 1) == 1 and redis("INCR", "hash").startswith("-WRONGTYPE")
    failed = 'quorate_requests_failed_total{level="linearizable"}'
    assert not any(shop.metric(failed, node) for node in (1, 2, 3))
    with shop.paused(2), shop.paused(3):
        eventually(lambda: redis("INCR", "count").startswith("-") and shop.metric(failed))
