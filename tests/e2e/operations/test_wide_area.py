"""Real nodes in regions that are far apart. CUT_SECONDS says how long one of them stays cut off."""

import contextlib
import itertools
import json
import os
import statistics
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from conftest import eventually
from nodes import Nodes, operation
from resp import PATIENCE

REGIONS = {1: "eu", 2: "eu", 3: "eu", 4: "us", 5: "us", 6: "ap", 7: "ap"}
ROUND_TRIPS_MS = {("eu", "us"): 40, ("ap", "us"): 80, ("ap", "eu"): 120}
LEVELS = ["one", "local_quorum", "quorum", "each_quorum", "all", "linearizable"]
CUT_SECONDS = int(os.environ.get("CUT_SECONDS", "4"))
OPTIONS = "--enable-faults", "--set=cluster.partitions=8"


def set_links(shop, cut_off=None):
    links = []
    for here, there in itertools.permutations(REGIONS, 2):
        pair = tuple(sorted([REGIONS[here], REGIONS[there]]))
        if ms := ROUND_TRIPS_MS.get(pair):
            links.append({"from": f"n{here}", "to": f"n{there}", "delay_ms": ms // 2, "cut": cut_off in pair})
    eventually(lambda: not shop.http("PUT", "/v1/faults", json=links).json()["silent"])


def work(shop, history, node, level, stop):
    """Writes and reads. All regions share a linearizable key; at other levels each key is written once."""
    named = f"{level}@{REGIONS[node]}" if level == "local_quorum" else level
    for number in itertools.count():
        keys = ["shared"] * 2 if level == "linearizable" else [f"{level}:{node}:{it}" for it in (number, number // 2)]
        for kind, key, value in ("write", keys[0], f"{node}.{number}"), ("read", keys[1], None):
            call, path = time.monotonic_ns(), f"/v1/kv/default/{key}?level={named}"
            answer = shop.http("PUT" if value else "GET", path, node=node, data=value)
            line = operation(call, kind, key, value or (answer.text if answer.ok else None), named, call)
            if not answer.ok and answer.status_code != 404:
                assert level not in ("one", "local_quorum"), answer.text
                line |= {"outcome": "unknown", "return": None} if answer.status_code == 504 else {"outcome": "fail"}
            history.append(line)
        if stop.wait(0.3):
            return


@contextlib.contextmanager
def clients(shop, history, node):
    stop = threading.Event()
    with ThreadPoolExecutor(len(LEVELS)) as pool:
        running = [pool.submit(work, shop, history, node, level, stop) for level in LEVELS]
        try:
            yield
        finally:
            stop.set()
        for client in running:
            client.result()


def until_moved(shop):
    eventually(lambda: shop.json("status")["partitions_moving"] == 0)


def test_no_local_request_fails_while_regions_come_are_cut_off_and_go(tmp_path):
    with Nodes(tmp_path, tls=False, started=False) as shop:

        def lag():
            return shop.metric('quorate_region_lag_seconds{from="eu"', 6)

        for node in REGIONS:
            shop.configure(node, REGIONS)
            shop.start(node, "--init", *OPTIONS)
        shop.until_ready()
        shop.run(*"region add eu n1 n2 n3 --yes".split())
        shop.run(*"region add us n4 n5 --yes".split())
        shop.run(*"bucket set default --replicas eu=3,us=2".split())
        until_moved(shop)
        set_links(shop)
        history = []
        with clients(shop, history, 1), contextlib.ExitStack() as in_us:
            in_us.enter_context(clients(shop, history, 4))
            shop.run(*"region add ap n6 n7 --copies 2 --yes".split())
            until_moved(shop)
            with clients(shop, history, 6):
                set_links(shop, cut_off="ap")
                time.sleep(CUT_SECONDS)
                eventually(lambda: lag() > CUT_SECONDS)
                shop.run("put", "during", "the cut", "--level=local_quorum@eu")
                set_links(shop)
                healed = time.monotonic()
                eventually(lambda: lag() < time.monotonic() - healed - 4, PATIENCE + CUT_SECONDS / 5)
                print(f"caught up after {time.monotonic() - healed:.0f} s")
                assert shop.run("get", "during", "--level=local_quorum@ap") == "the cut"
                in_us.close()
                shop.run(*"region remove us --yes".split())
        assert {it["level"].partition("@")[0] for it in history if it["outcome"] == "ok"} == set(LEVELS)
        lines = (json.dumps(it | {"process": number}) for number, it in enumerate(history))
        (tmp_path / "history.jsonl").write_text("\n".join(lines) + "\n")
        print(shop.run("check", "history.jsonl"))

        # Two of five members are no majority, but they are their region.
        until_moved(shop)
        for node in 1, 2, 3, 6:
            shop.kill(node)
        shop.start(6, *OPTIONS)
        eventually(lambda: shop.is_ready(6))
        assert shop.run("get", "during", "--level=local_quorum@ap", node=6) == "the cut"


def test_requests_that_wait_for_a_far_region_leave_room_for_local_ones(tmp_path):
    with Nodes(tmp_path, tls=False, started=False) as shop, ThreadPoolExecutor(12) as pool:
        settings = "--set=node.requests_in_flight_max=8", "--set=peer.heartbeat_timeout=1m"
        for node in 1, 2, 3:
            shop.start(node, "--init", *OPTIONS, *settings)
        shop.until_ready()
        shop.run(*"region add eu n1 --yes".split())
        shop.run(*"region add us n2 n3 --yes".split())
        shop.run(*"bucket set default --replicas eu=1,us=2".split())
        until_moved(shop)
        shop.http("PUT", "/v1/faults", json=[{"from": "n1", "to": it, "cut": True} for it in ("n2", "n3")])
        stop, in_flight = threading.Event(), []

        def read_from_afar():
            while not stop.wait(0.05):
                shop.http("GET", "/v1/kv/default/far?level=all")

        try:
            for _ in range(12):
                pool.submit(read_from_afar)
            eventually(lambda: shop.metric("quorate_overloaded_total") > 0)
            for _ in range(9):
                assert shop.http("PUT", "/v1/kv/default/near?level=local_quorum", data="value").ok
                in_flight.append(shop.metric("quorate_requests_in_flight"))
        finally:
            stop.set()
        assert statistics.median(in_flight) <= 6
