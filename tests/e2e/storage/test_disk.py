"""Full disks: values are refused, every kind of delete works, and writes resume by themselves."""

import contextlib
import itertools
import os
import subprocess

import pytest

from conftest import eventually
from nodes import Nodes

ALL = (1, 2, 3)
VALUE_BYTES = 128 << 10


@pytest.fixture
def shop(tmp_path):
    """Three nodes with 40 MiB of disk each."""
    with contextlib.ExitStack() as stack:
        for disk in (tmp_path / f"n{node}" for node in ALL):
            disk.mkdir()
            if subprocess.run(["mount", "-t", "tmpfs", "-o", "size=40m", "tmpfs", disk], check=False).returncode:
                pytest.skip("mounting needs root")
            stack.callback(subprocess.run, ["umount", "-l", disk], check=True)
        yield stack.enter_context(Nodes(tmp_path, tls=False))


def put(shop, key, level="all", node=1):
    return shop.http("PUT", f"/v1/kv/default/{key}?level={level}", node=node, data=os.urandom(VALUE_BYTES))


def full_nodes(shop):
    return sum(shop.metric("quorate_disk_full", node) for node in ALL)


def fill(shop):
    """Writes until all nodes refuse. Returns the keys that were tried."""
    keys = []
    for node in itertools.cycle(ALL):
        keys.append(f"k{len(keys)}")
        if not put(shop, keys[-1], node=node).ok and full_nodes(shop) == len(ALL):
            return keys
        assert len(keys) < 1000


def take_the_rest(shop, node):
    with contextlib.suppress(OSError), open(shop.home / f"n{node}/other", "ab", buffering=0) as other:
        while other.write(bytes(1 << 20)):
            pass


def delete(redis, keys):
    for key in keys:
        eventually(lambda key=key: redis("DEL", key) in (0, 1))


def test_every_kind_of_delete_works_and_half_of_them_make_room(shop):
    with contextlib.closing(shop.redis().at("quorum")) as redis:
        assert (redis("HSET", "hash", "a", 1, "b", 2), redis("HINCRBY", "hash", "n", 1)) == (2, 1)
        assert redis("RPUSH", "list", "a", "b") == 2
        assert 0 < shop.metric("quorate_disk_room_bytes") < shop.metric("quorate_disk_size_bytes")
        keys = fill(shop)
        assert len(keys) * VALUE_BYTES > 20 << 20
        assert not any(put(shop, "more", level).ok for level in ("any", "quorum", "linearizable"))
        assert all(map(shop.is_ready, ALL)), "or no balancer would bring the deletes"
        shop.run("bucket", "create", "layouts-change")
        assert (redis("HDEL", "hash", "a"), redis("HDEL", "hash", "n"), redis("LPOP", "list")) == (1, 1, "a")
        assert redis("DEL", "hash", "list", keys.pop(0)) == 3
        for level in "any", "one", "quorum", "all", "linearizable":
            shop.run("del", keys.pop(0), "--level", level)
        delete(redis, keys[::2])
        eventually(lambda: all(shop.metric("quorate_disk_room_bytes", node) > 6 << 20 for node in ALL))
        assert put(shop, "again").ok
        assert all(len(redis("GET", key)) == VALUE_BYTES for key in keys[1:100:2])


def test_keys_are_deleted_and_purged_when_another_program_has_taken_the_rest(shop):
    """One node is killed before, one is stopped, and one runs on."""
    keys = fill(shop)
    shop.kill(1)
    shop.stop(2)
    for node in ALL:
        take_the_rest(shop, node)
    for node in 1, 2:
        shop.start(node, "--set", "peer.compare_every=1s")
    shop.until_ready()
    for key in keys:
        eventually(lambda key=key: shop.http("DELETE", f"/v1/kv/default/{key}?level=all").ok)
    eventually(lambda: full_nodes(shop) == 0 and put(shop, "again").ok)
    eventually(lambda: shop.metric("quorate_keys_purged_total") > 0)
    eventually(lambda: all((shop.home / f"n{node}/db.reserve").exists() for node in ALL))


def test_a_key_that_the_full_replicas_have_refused_is_deleted(shop):
    for node in 2, 3:
        take_the_rest(shop, node)
    eventually(lambda: full_nodes(shop) == 2)
    for key, level in ("a", "one"), ("b", "linearizable"), ("c", "one"), ("d", "one"):
        assert put(shop, key, level).ok == (level == "one")
    # A linearizable delete sees a write at `one` only if its majority has n1.
    shop.kill(3)
    with contextlib.closing(shop.redis().at("quorum")) as redis:
        answers = [redis("DEL", *keys) for keys in ("a", "b", "cd")]
        assert all(isinstance(answer, int) for answer in answers), answers
        assert redis("MGET", *"abcd") == [None] * 4


def test_a_collection_that_has_filled_the_disks_is_read_and_removed(shop):
    with contextlib.closing(shop.redis().at("quorum")) as redis:
        pushed = []
        while not full_nodes(shop):
            values = [os.urandom(2_000).hex() for _ in range(64)]
            pushed += values if isinstance(redis("RPUSH", "list", *values), int) else []
            assert len(pushed) < 50_000
        eventually(lambda: redis("LRANGE", "list", 0, 63) == pushed[:64])
        eventually(lambda: redis("DEL", "list") in (0, 1))
        eventually(lambda: all(shop.metric("quorate_disk_room_bytes", node) > 12 << 20 for node in ALL))
        eventually(lambda: put(shop, "again").ok)
