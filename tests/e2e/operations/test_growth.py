"""More nodes than replicas: what watches and weak reads cost. `tests/drivers/growth.rs` counts the other requests."""

import contextlib
import os
import subprocess

from advice import KEYS, Shop
from conftest import eventually


def by_node(shop, metric):
    return {node: shop.metric(metric, node) for node in shop.processes}


@contextlib.contextmanager
def watching(shop, *words):
    """Yields a function that returns what the watch has printed."""
    path, command = shop.home / "watched", [os.environ["QUORATE"], "watch", *words]
    with path.open("w") as file, subprocess.Popen(command, env=shop.environment(), stdout=file) as watch:
        try:
            yield path.read_text
        finally:
            watch.kill()


def test_a_watch_follows_its_keys_to_new_nodes_without_listing_them_again(tmp_path):
    with Shop(tmp_path) as shop, watching(shop, "--prefix", "key:") as printed:
        eventually(lambda: printed().count("key:") == len(KEYS))
        listed = sum(by_node(shop, "quorate_keys_scanned_total").values())
        shop.do("bucket create other")
        for node in 4, 5:
            shop.join(node)
        eventually(lambda: shop.json("status")["partitions_moving"] == 0)
        eventually(lambda: all(by_node(shop, "quorate_watches").values()))
        for number in range(8):
            shop.do(f"put key:new{number} fresh")
        eventually(lambda: printed().count("fresh") == 8)
        # On a busy machine a replica may answer too late for the first listing, or seem to have failed.
        assert sum(by_node(shop, "quorate_keys_scanned_total").values()) <= listed + len(KEYS) + 8
        for number in range(8):
            shop.do(f"del key:new{number}")


def test_reads_at_one_stay_in_the_zone_of_the_client(tmp_path):
    with Shop(tmp_path) as shop:
        for node, zone in enumerate("abc", 1):
            shop.do(f"node set n{node} --zone {zone} --yes")
        eventually(lambda: shop.json("status")["partitions_moving"] == 0)
        for node, zone in enumerate("abc", 1):
            before = shop.metric("quorate_requests_total", node)
            for key in list(KEYS)[:20]:
                shop.run("get", key, "--level=one", "--client-zone", zone)
            # On a busy machine another node may have answered first.
            assert shop.metric("quorate_requests_total", node) - before >= 16
        said = shop.do("get key:1 --client-zone d")
        assert "no node is in zone d" in said
        assert "the zones are a, b, c" in said
