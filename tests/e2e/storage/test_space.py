"""Disk space comes back by itself, without further writes."""

import os

import pytest

from advice import Shop
from conftest import eventually

KEYS, VALUE_BYTES = 96, 256 << 10


def table_bytes(shop):
    return shop.metric("quorate_rocksdb_live_table_bytes")


@pytest.mark.parametrize("how", ["delete", "expire", "clear", "restart", "drain"])
def test_the_space_of_removed_values_comes_back(tmp_path, how):
    with Shop(tmp_path, size=1, options="--set store.write_buffer=8MiB --set peer.compare_every=1s") as shop:
        shop.do("bucket create large")
        paths = [f"/v1/kv/large/{key}" for key in range(KEYS)]
        for path in paths:
            assert shop.http("PUT", path + ("?ttl=10s" if how == "expire" else ""), data=os.urandom(VALUE_BYTES)).ok
        eventually(lambda: table_bytes(shop) > KEYS * VALUE_BYTES / 2)
        if how in ("delete", "restart"):
            assert all(shop.http("DELETE", path).ok for path in paths)
        if how == "restart":
            shop.stop(1)
            shop.start(1)
            shop.until_ready()
        elif how == "clear":
            shop.do("bucket clear large --yes")
        elif how == "drain":
            shop.join(2)
            shop.do("node drain n1 --yes")
        eventually(lambda: table_bytes(shop) < KEYS * VALUE_BYTES / 8)


def test_the_space_comes_back_after_linearizable_deletes_whose_records_keep_the_values_for_a_while(tmp_path):
    keys, value_bytes = 24, 1_000_000
    with Shop(tmp_path, size=1, options="--set store.write_buffer=4MiB") as shop:
        paths = [f"/v1/kv/default/{key}?level=linearizable" for key in range(keys)]
        assert all(shop.http("PUT", path, data=os.urandom(value_bytes)).ok for path in paths)
        eventually(lambda: table_bytes(shop) > keys * value_bytes / 2)
        assert all(shop.http("DELETE", path).ok for path in paths)
        eventually(lambda: table_bytes(shop) < keys * value_bytes / 8)
