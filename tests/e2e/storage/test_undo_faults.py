"""An undo beside the clients of a large collection, or after an interruption, and the service on a full disk."""

import contextlib
import itertools
import os
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

import test_undo
from conftest import eventually
from test_undo import KEY, service, until_backed_up

nodes = test_undo.nodes
UNDO = "backup", "restore", "backups", "--backup", 1, "--key", "large", "--only-missing"
ENTRIES = [f"{number:0200}" for number in range(12_000)]


def back_up(nodes, command, words):
    redis = nodes.redis()
    assert redis("QUORATE", "LEVEL", "linearizable") == "OK"
    for at in range(0, len(words), 1_000):
        assert redis(command, "large", *words[at : at + 1_000]) > 0
    nodes.run("backup", "create", "backups")
    return redis


def undo_beside(nodes, redis, write):
    """Writes from the moment when the key is back. Returns how often."""
    assert redis("DEL", "large") == 1
    with ThreadPoolExecutor() as pool:
        undone = pool.submit(nodes.run, *UNDO)
        while not undone.done() and redis("EXISTS", "large") != 1:
            pass
        for count in itertools.count(1):
            assert write(count) >= 0
            if undone.done() or count == 100:
                undone.result()
                return count


def test_a_push_during_an_undo_displaces_no_entry(nodes):
    redis = back_up(nodes, "RPUSH", ENTRIES)
    count = undo_beside(nodes, redis, lambda _: redis("RPUSH", "large", "later"))
    assert sorted(redis("LRANGE", "large", 0, -1), key="later".__eq__) == ENTRIES + ["later"] * count


def test_an_undo_replaces_no_field_that_is_set_meanwhile(nodes):
    redis = back_up(nodes, "HSET", [word for it in ENTRIES for word in (it, "old")])
    count = undo_beside(nodes, redis, lambda count: redis("HSET", "large", ENTRIES[-count], "later"))
    assert sorted(redis("HVALS", "large")) == ["later"] * count + ["old"] * (len(ENTRIES) - count)


def test_a_partial_collection_is_named_and_completed_on_request(nodes):
    redis = back_up(nodes, "RPUSH", ENTRIES)
    assert "--again" not in nodes.run(*UNDO)
    assert redis("LTRIM", "large", 0, 7_499) == "OK"
    assert "--again adds the rest" in nodes.run(*UNDO)
    assert nodes.json(*UNDO, "--again", "--dry-run")["restored_keys"] == 1
    assert redis("LLEN", "large") == 7_500
    assert [nodes.json(*UNDO, "--again")["restored_keys"] for _ in range(2)] == [1, 0]
    assert redis("LRANGE", "large", 0, -1) == ENTRIES


def test_a_partial_hash_that_a_client_has_changed_is_completed_only_by_name(nodes):
    redis = back_up(nodes, "HSET", [word for it in ENTRIES for word in (it, "old")])
    assert redis("DEL", "large") == 1
    assert redis("HSET", "large", ENTRIES[0], "later", "new", "later") == 2
    said = nodes.run(*UNDO[:5], "--prefix", "l", "--only-missing", "--again", code=9)
    assert '"large" has 2 entries, and 12000' in said and redis("HLEN", "large") == 2
    nodes.run(*UNDO, "--again")
    assert sorted(redis("HVALS", "large")) == ["later"] * 2 + ["old"] * (len(ENTRIES) - 1)


def test_a_partial_list_that_a_client_has_changed_is_restored_beside_it(nodes):
    redis = back_up(nodes, "RPUSH", ENTRIES)
    assert redis("LTRIM", "large", 1, 2) == "OK"
    assert "--backup 1 --into" in nodes.run(*UNDO, "--again", code=9)
    assert redis("LRANGE", "large", 0, -1) == ENTRIES[1:3]
    nodes.run(*UNDO, "--into", "old")
    assert "12000" in nodes.run("call", "--bucket", "old", "LLEN", "large")


def test_an_undo_goes_on_only_with_the_number_of_its_backup(nodes):
    assert back_up(nodes, "RPUSH", ["one"])("DEL", "large") == 1
    nodes.run("backup", "create", "backups")
    for choice in ["--at", "1 second ago"], ["--only-missing"]:
        assert "needs --backup" in nodes.run(*UNDO[:3], "--prefix", "l", *choice, "--again", code=2)
    assert nodes.json(*UNDO, "--again")["restored_keys"] == 1


def test_a_bucket_has_its_properties_before_its_first_key(nodes):
    nodes.run("bucket", "set", "default", "--feed", "1h")
    back_up(nodes, "RPUSH", ENTRIES)
    with ThreadPoolExecutor() as pool:
        undone = pool.submit(nodes.run, *UNDO, "--into", "old")
        eventually(lambda: nodes.run("call", "--bucket", "old", "EXISTS", "large", code=None).strip().endswith("1"))
        rows = {name: rest for name, *rest in map(str.split, nodes.run("bucket", "list").splitlines())}
        undone.result()
    assert rows["old"] == rows["default"]


def test_a_bucket_that_a_restore_creates_has_its_feed(nodes):
    nodes.run("bucket", "create", "users", "--feed", "1h")
    nodes.run("put", "kim", 7, "--bucket", "users")
    nodes.run("backup", "create", "backups")
    nodes.run("backup", "restore", "backups", "--bucket", "users", "--into", "old")
    eventually(lambda: "kim\t7" in nodes.run("feed", "--bucket", "old", "--once", code=None))


def test_the_service_goes_on_once_its_disk_has_space(nodes):
    (disk := nodes.home / "disk").mkdir()
    if subprocess.run(["mount", "-t", "tmpfs", "-o", "size=8m", "tmpfs", disk], check=False).returncode:
        pytest.skip("mounting needs root")
    with contextlib.ExitStack() as stack:
        stack.callback(subprocess.run, ["umount", "-l", disk], check=True)
        with service(nodes, "disk/backups", *KEY) as metric:
            until_backed_up(metric)
            with pytest.raises(OSError, match="No space"):
                (disk / "other").write_bytes(bytes(9 << 20))
            assert nodes.redis()("SET", "later", value := os.urandom(100_000).hex()) == "OK"
            eventually(lambda: metric("failures") > 0)
            nodes.run("backup", "verify", "disk/backups", *KEY)
            (disk / "other").unlink()
            until_backed_up(metric)
        assert nodes.redis()("DEL", "later") == 1
        nodes.run("backup", "restore", "disk/backups", *KEY, "--key", "later")
    assert nodes.redis()("GET", "later") == value
