"""The level `within:T` and the barrier of a session, on real nodes."""

import contextlib
import importlib
import json
import sys
import time

import pytest
import requests

from conftest import eventually
from pages import blocks, read
from resp import PATIENCE
from wheel import site_packages

sys.path.append(site_packages())
quorate = importlib.import_module("quorate")


@pytest.fixture
def kv(cluster):
    with quorate.Client(cluster.seeds, timeout=PATIENCE, connect_timeout=PATIENCE, hedging=False) as client:
        yield client


def test_every_client_names_the_level_and_learns_how_it_was_answered(cluster, kv):
    def answer():
        return json.loads(cluster.cli("get", "price", "--level", "within:20s", "--output", "json"))["staleness"]

    def answered_alone(*command):
        local = 'quorate_bounded_reads_total{answer="local"}'
        before, found = cluster.metric(local), redis(*command)
        return cluster.metric(local) > before and found

    kv.put("price", "10", level="within:20s")
    assert answer() == "no_feed"
    cluster.cli("bucket", "set", "default", "--feed", "1h")
    eventually(lambda: answer() == "local")
    assert eventually(lambda: kv.read("price", level="within:20s").behind) <= 20
    assert [it.value for it in kv.using(level="within:20s").scan("price")] == [b"10"]
    with contextlib.closing(cluster.connect()) as redis:
        assert redis("QUORATE", "LEVEL", "within:20s") == "OK"
        eventually(lambda: kv.using(via="n1").read("price", level="within:20s").behind)
        assert next(iter(kv.using(via="n1", level="within:20s").watch("price"))).behind is None
        assert redis("HSET", "hash", "field", "1") == 1
        eventually(lambda: answered_alone("GET", "price") == "10")
        eventually(lambda: answered_alone("HGET", "hash", "field") == "1")


def test_a_replica_that_is_cut_off_answers_no_longer_than_the_bound(cluster, kv):
    cluster.create_bucket("prices", "--level", "within:3s", "--feed", "1h")
    prices, url = kv.bucket("prices").using(via="n1"), f"{cluster.url(3)}/v1/kv/prices/tea"
    prices.put("tea", "10", level="all")
    eventually(lambda: requests.get(url).headers.get("quorate-staleness", "").startswith("local; behind-ms="))
    with cluster.fault("partition n1,n2|n3"):
        prices.put("tea", "12")
        written = asked = time.monotonic()
        # A replica whose disk stalls also refuses within the bound.
        while requests.get(url).text == "10" or asked - written <= 3:
            assert asked - written <= 3
            asked = time.monotonic()
        assert not requests.get(url).ok
        assert eventually(lambda: requests.get(f"{url}?level=within:1h")).text == "10"
    assert eventually(lambda: requests.get(url)).text == "12"


@pytest.mark.parametrize("level", ["one", "quorum", "linearizable"])
@pytest.mark.parametrize("has_written", [True, False])
def test_a_barrier_fails_until_every_replica_has_what_the_session_has_seen(cluster, kv, level, has_written):
    session, key, near = quorate.Session(), f"photo:{level}:{has_written}", kv.using(level=level, via="n1")
    with cluster.fault("partition n1,n2|n3"):
        (near.using(session=session) if has_written else near).put(key, "cat")
        if not has_written:
            # At `one`, n1 may ask a replica that the write has not reached yet.
            eventually(lambda: near.using(session=session).get(key) == b"cat", within=PATIENCE if level == "one" else 0)
        near.using(session=session, timeout=0.5)
        with pytest.raises(quorate.NotApplied):
            session.publish()
    near.using(session=session)
    session.publish()
    assert kv.using(level="one", via="n3").get(key) == b"cat"


def test_a_removed_bucket_does_not_block_a_barrier(cluster, kv):
    session = quorate.Session()
    cluster.create_bucket("gone")
    kv.bucket("gone").using(session=session).put("key", "1")
    cluster.cli("bucket", "remove", "gone", "--yes")
    kv.using(session=session, level="one").put("kept", "1")
    session.publish()
    assert kv.using(level="one", via="n3").get("kept") == b"1"


def test_the_barrier_of_the_manual_runs(kv):
    (code,) = (text for _, kind, text in blocks(read("levels.md")) if kind == "python")
    exec(code, {"quorate": quorate, "kv": kv})
    assert {kv.using(level="one", via=f"n{node}").get("photo:9") for node in (1, 2, 3)} == {b"picture"}
