"""The advice about replicas that are slow, down or cut off works, and loses no write."""

import contextlib
import itertools
import json

import pytest

from advice import Shop
from conftest import eventually

ALL = (1, 2, 3)


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    """Its nodes do not notice a pause, so they begin requests that they cannot finish."""
    options = "--enable-faults --set peer.heartbeat_timeout=60s"
    # Each hint for a huge key would make its replica write the whole key.
    options += " --set hints.per_peer_max=1 --set hints.replay_batch=1"
    with Shop(tmp_path_factory.mktemp("replicas"), options=options) as shop:
        shop.fill("single", "--replicas 1")
        yield shop


@pytest.fixture
def shop(running):
    yield running
    running.until_ready()
    running.has_all_keys()


@contextlib.contextmanager
def down(shop, *nodes):
    for node in nodes:
        shop.kill(node)
    try:
        yield
    finally:
        for node in nodes:
            shop.start(node)
        shop.until_ready()


@contextlib.contextmanager
def cut_apart(shop):
    links = [{"from": f"n{a}", "to": f"n{b}", "cut": True, "delay_ms": 0} for a, b in itertools.permutations(ALL, 2)]
    eventually(lambda: shop.http("PUT", "/v1/faults", json=links).json()["silent"] == [])
    try:
        yield
    finally:
        eventually(lambda: shop.http("DELETE", "/v1/faults", node=min(shop.processes)).json()["links"] == [])


def test_a_slow_replica_gets_more_time(shop):
    links = [{"from": f"n{a}", "to": f"n{b}", "cut": False, "delay_ms": 400} for a, b in itertools.permutations(ALL, 2)]
    assert shop.http("PUT", "/v1/faults", json=links).ok
    shop.comes_to_say("get key:1 --level all --timeout 300ms", "answered before the deadline")
    assert shop.do("get key:1 --level all --timeout 20s") == "value 1"
    assert shop.http("DELETE", "/v1/faults").ok


def test_a_paused_node_is_resumed(shop):
    with shop.paused(3):
        shop.comes_to_say("get key:1 --timeout 2s", "no answer to the connection within", node=3)
    assert shop.do("get key:1", node=3) == "value 1"


def test_a_node_that_has_started_alone_gets_its_peers(shop):
    with down(shop, 2, 3):
        shop.restart(1, "--set=node.serve_alone=false")
        said = shop.comes_to_say("put early v --level one --timeout 1s", "the coordinating replica")
        assert "waits for its peers to accept its data directory" in " ".join(said.split())
    shop.do("get early --level all", code=3)
    shop.do("put early v --level one")


def test_a_session_reads_later_or_is_left_out(shop):
    get = f"get {(key := shop.key_on(1, 'default', 'seen'))} --level one"
    shop.do(f"put {key} old --level all")
    with contextlib.ExitStack() as stack:
        with cut_apart(shop):
            written = shop.json("put", key, "new", "--level", "one", "--session", "session")
            stack.enter_context(down(shop, int(written["receipt"]["coordinator"][1:])))
        shop.comes_to_say(f"{get} --session session --timeout 1s", "no reachable replica has caught up")
        assert shop.do(get) == "old"
    assert shop.do(f"{get} --session session") == "new"


def test_a_held_key_is_free_when_the_other_key_has_its_replica_again(shop):
    def hold():
        shop.do(f"txn 'incr {here} 1' 'incr {there} 1' --bucket single --timeout 1s", code=None, node=1)
        said = shop.do(f"get {here} --bucket single --level linearizable --timeout 1s", code=None, node=1)
        return "a transaction holds the key" in said

    here, there = (shop.key_on(node, "single", "held") for node in (1, 3))
    with shop.paused(3):
        eventually(hold)
    first, second = shop.json("txn", f"incr {here} 1", f"incr {there} 1", "--bucket", "single")["keys"]
    assert first["number"] == second["number"]


def test_a_full_log_takes_entries_when_the_nodes_are_back(shop):
    log, entry = f"{shop.key_on(1, 'single', 'log')} --bucket single", "x" * 4000
    with down(shop, 2, 3):
        shop.comes_to_say(f"log push {log} --timeout 1s", "the log is full", stdin=f"{entry}\n" * 400)
    position = shop.json("log", "push", *log.split(), entry)["position"]
    assert shop.do(f"log read {log}").count(entry) == position + 1 > 200


def test_siblings_that_no_message_can_carry_are_replaced(shop):
    """A read saves only those of one side, and only before repair has spread the others."""
    path = "/v1/kv/default/huge"
    headers = {"Quorate-Context": shop.http("PUT", f"{path}?level=all", data="v").headers["Quorate-Context"]}
    with cut_apart(shop):
        for node, number in itertools.product(ALL, range(12)):
            value = f"{node}.{number}".ljust(2**20)
            assert shop.http("PUT", f"{path}?level=one", node=node, data=value, headers=headers).ok
        saved = shop.http("GET", f"{path}?level=one&siblings=true").json()["siblings"]
        assert len(saved) == 12
    shop.until_ready()
    shop.do("sync")
    # The client retries until its deadline, and names only the last failure.
    reads = (shop.do(f"get huge --level all --output raw --timeout {seconds}s", code=None) for seconds in range(3, 17))
    # Replicas that agree with the coordinator send no value. Then its own answer is too large.
    causes = "has more siblings of this key than one message can carry", "the key with all its siblings comes to"
    assert any(cause in said for said in reads for cause in causes)
    shop.do("bucket set default --feed 1h")
    shop.do("put {huge}neighbour v")

    def fed():
        lines = shop.do("feed --once --cursor huge.cursor --output json", code=None).splitlines()
        events = [json.loads(line) for line in lines if line.startswith('{"event"')]
        told.update((it["key"], it["event"]) for it in events if "key" in it)
        return told.get("huge"), told.get("{huge}neighbour")

    told = {}
    eventually(lambda: fed() == ("too_large", "key"))

    def replace():
        is_stored = shop.do("put huge merged", code=None).startswith("stored")
        return is_stored and shop.do("get huge --level all --output raw", code=None) == "merged"

    eventually(replace)
    eventually(lambda: fed() == ("key", "key"))
