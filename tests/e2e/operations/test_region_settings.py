"""A cluster that has regions from its configuration: default levels, listeners, slot maps, and what operators see."""

import contextlib

import pytest

from conftest import eventually
from nodes import Nodes
from regional import DISTANCE_MICROS, REGIONS, cut_off, regional, settings
from resp import Connection


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    with regional(tmp_path_factory.mktemp("shop")) as nodes:
        yield nodes


def redis(shop, node, port, *words):
    with contextlib.closing(Connection((shop.host(node), port))) as connection:
        return connection(*words)


def link(shop, source, target):
    return next(it for it in shop.json("status")["region_links"] if (it["from"], it["to"]) == (source, target))


def test_the_cluster_is_what_config_check_has_said(shop):
    checked, running = shop.json("config", "check", "--config=n1.toml", *settings(shop)), shop.json("region", "list")
    assert (running["epoch"], running["outages"]) == (1, checked["outages"])
    assert running["warnings"] and set(running["warnings"]) <= set(checked["warnings"])
    without_us = {"region": "us", "stops": {"default": ["each_quorum", "all"]}, "stops_layout_changes": False}
    assert running["outages"][2] == without_us
    for command in ["status"], ["node", "list"], ["ring"]:
        assert [it["region"] for it in shop.json(*command)["nodes"]] == list(REGIONS.values())
        assert " region " in shop.run(*command)
    assert "n3 (us)" in shop.run("ring", "--key=k")
    two = settings(shop, {1: "eu", 2: "eu", 3: "us"})
    assert "without region eu, the layout cannot change" in shop.run("config", "check", "--config=n1.toml", *two)


def test_the_default_level_follows_the_region_of_the_client(shop):
    for region, level in ("us", "local_quorum@us"), ("", "each_quorum"):
        for command in ["put", level, "v"], ["get", level]:
            assert shop.json(*command, login={"REGION": region})["receipt"]["level"] == level
    assert shop.json("put", "k", "v", "--level=quorum", "--region=us")["receipt"]["level"] == "quorum"
    assert [redis(shop, 1, port, "QUORATE", "LEVEL") for port in (6379, 6381)] == ["local_quorum", "each_quorum"]
    for change, level in (
        ("create carts --level=each_quorum", "each_quorum"),
        ("set carts --level=local_quorum", "local_quorum@eu"),
        ("set carts --siblings-max=9", "local_quorum@eu"),
        ("set carts --level=quorum", "quorum"),
    ):
        shop.run("bucket", *change.split())
        assert shop.http("PUT", "/v1/kv/carts/k", data="v").headers["Quorate-Level"] == level
    shop.run("bucket", "remove", "carts", "--yes")


@pytest.mark.parametrize(("node", "port", "listed"), [(1, 6379, [1, 2]), (3, 6379, [3, 1, 2, 4]), (2, 6381, [2, 1])])
def test_the_slot_map_stays_at_the_level_and_in_a_region_with_another_node(shop, node, port, listed):
    expected = [[shop.host(it), port] for it in listed]
    eventually(lambda: [it[:2] for it in redis(shop, node, port, "CLUSTER", "SLOTS")[0][2:]] == expected)


def test_a_region_that_is_cut_off_serves_its_default_level_and_healing_keeps_its_distance(shop):
    assert shop.http("GET", "/v1/faults").json()["links"] == []
    cut_off(shop, 3)
    eventually(lambda: "cluster_state:fail" in redis(shop, 3, 6380, "CLUSTER", "INFO"))
    assert "cluster_state:ok" in redis(shop, 3, 6379, "CLUSTER", "INFO")
    assert redis(shop, 3, 6379, "SET", "alone", "v") == "OK"
    eventually(lambda: link(shop, "us", "eu")["rtt_micros"] is None)
    eventually(lambda: (link(shop, "us", "eu")["lag_ms"] or 0) > 1_000)
    assert "no contact" in shop.run("status")
    assert " at each_quorum: " in str(redis(shop, 1, 6381, "GET", "k"))
    assert " at each_quorum: " in shop.http("GET", "/v1/kv/default/k?level=each_quorum").json()["detail"]
    assert " at each_quorum: " in shop.run("get", "k", "--timeout=1s", code=6)

    assert shop.http("DELETE", "/v1/faults").json() == {"links": [], "silent": []}
    shop.until_ready()
    for _ in range(3):
        assert shop.json("put", "k", "v")["receipt"]["micros"] >= 2 * DISTANCE_MICROS
    eventually(lambda: (link(shop, "us", "eu")["rtt_micros"] or 0) >= DISTANCE_MICROS)


@pytest.mark.parametrize(("node", "how"), [(5, "--init"), (6, "--auto")])
def test_a_node_joins_in_its_region(shop, node, how):
    shop.configure(node, [node])
    shop.start(node, how, f"--join={shop.host()}:7400", "--set=node.region=us")
    shop.until_ready()
    assert shop.json("node", "list")["nodes"][-1]["region"] == "us"


def test_founders_who_disagree_about_regions_found_nothing(tmp_path):
    with Nodes(tmp_path, tls=False, started=False) as nodes:
        for node, regions in (1, REGIONS), (2, REGIONS | {4: "us"}):
            nodes.start(node, "--auto", *settings(nodes, regions))
        eventually(lambda: "n2 has other [cluster] or [[bucket]] sections" in nodes.log(1))
        assert not nodes.is_ready(1)
