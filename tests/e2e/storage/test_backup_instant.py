"""A backup is of one instant, fetches only changes, goes on after an interruption, and is pruned or restored in part.

`BACKUP_ROUNDS=20` repeats the test with the bank and the logs twenty times.
"""

import contextlib
import itertools
import json
import os
import random
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from conftest import eventually
from nodes import Nodes
from test_backup import dump

ACCOUNTS = [f"account:{number}" for number in range(20)]
LOGS = [f"orders{number}" for number in range(4)]


def load(nodes, count, *options, value="v"):
    nodes.run("load", "-", "--level", "all", *options, stdin="".join(f"key:{key}\t{value}\n" for key in range(count)))


def create(nodes, *options):
    return nodes.json("backup", "create", "backups", *options)["backups"][0]


@contextlib.contextmanager
def slow_backup(nodes):
    """Starts a backup of 2,000 keys of 100 bytes, and waits until it has saved a part of them."""
    command = [os.environ["QUORATE"], "backup", "create", "backups", "--bytes-per-second", "30kB", "--output", "json"]
    with subprocess.Popen(command, cwd=nodes.home, env=nodes.environment(), stdout=subprocess.PIPE) as process:
        try:
            eventually((nodes.home / "backups/000001.draft").exists)
            yield process
        finally:
            process.kill()


@contextlib.contextmanager
def restored(old):
    (home := old.home / "new").mkdir()
    with Nodes(home, name="shop-2", tls=False) as new:
        new.run("backup", "restore", "../backups")
        yield new


def transfer(nodes, node, stop):
    with contextlib.closing(nodes.redis(node=node)) as redis:
        while not stop.is_set():
            (giver, taker), amount = random.sample(ACCOUNTS, 2), random.randrange(1, 1000)
            for command in ["MULTI"], ["DECRBY", giver, amount], ["INCRBY", taker, amount], ["EXEC"]:
                redis(*command)


def push(nodes, log, acknowledged, stop):
    for first in itertools.count(0, 20):
        nodes.run("log", "push", log, stdin="".join(f"{entry}\n" for entry in range(first, first + 20)))
        acknowledged[log] = first + 20
        if stop.wait(0.2):
            return


@pytest.mark.parametrize("turn", range(int(os.environ.get("BACKUP_ROUNDS", "1"))))
def test_the_bank_and_four_logs_are_whole_although_a_node_is_killed(tmp_path, turn):
    stop, acknowledged, victim = threading.Event(), dict.fromkeys(LOGS, 0), 3 - turn % 3
    with Nodes(tmp_path, tls=False) as old, ThreadPoolExecutor(8) as pool:
        load(old, 2000, value="v" * 100)
        workers = [pool.submit(transfer, old, node, stop) for node in [1, 2, 3] * 2 if node != victim]
        workers += [pool.submit(push, old, log, acknowledged, stop) for log in LOGS]
        try:
            eventually(lambda: min(acknowledged.values()) > 64)
            before = dict(acknowledged)
            with slow_backup(old) as backup:
                old.kill(victim)
                assert json.loads(backup.communicate(timeout=300)[0])["backups"][0]["one_instant"]
        finally:
            stop.set()
        for worker in workers:
            worker.result()
    with restored(old) as new:
        balances = [int(it or 0) for it in new.redis()("MGET", *ACCOUNTS)]
        assert any(balances)
        assert sum(balances) == 0
        for log in LOGS:
            entries = [int(line.split()[-1]) for line in new.run("log", "read", log).splitlines()]
            assert entries == list(range(max(len(entries), before[log])))


def test_an_interrupted_backup_goes_on_and_a_later_one_fetches_only_changes(tmp_path):
    with Nodes(tmp_path, tls=False) as old:
        load(old, 2000, value="v" * 100)
        # These share a partition, and fill several pages.
        old.run("load", "-", "--level", "all", stdin="".join(f"{{one}}{key}\tv\n" for key in range(4500)))
        with slow_backup(old):
            pass
        assert old.json("backup", "list", "backups")["backups"] == []
        load(old, 100, value="meanwhile")
        assert "backup 1 goes on" in old.run("backup", "create", "backups")
        assert 6500 <= old.json("backup", "list", "backups")["backups"][0]["fetched_keys"] <= 6600
        assert create(old)["fetched_keys"] == 0
        load(old, 10, value="later")
        old.run("del", "key:77", "--level", "all")
        assert create(old)["fetched_keys"] in (10, 11), "the deleted key may be purged already"
        old.run("load", "-", "--level", "all", stdin="".join(f"{{one}}{key}\tw\n" for key in range(200, 4600)))
        old.run("del", "key:78", "--level", "all")
        eventually(lambda: old.run("sync") and not any(old.metric("quorate_keys_deleted", it) for it in (1, 2, 3)))
        last = create(old)
        assert (last["keys"], last["fetched_keys"], last["needs"]) == (6598, 4400, [1, 2, 3])
        with restored(old) as new:
            assert dump(new) == dump(old)


def test_a_backup_follows_buckets_that_are_cleared_or_removed(tmp_path):
    with Nodes(tmp_path, tls=False) as old:
        old.run("bucket", "create", "carts")
        load(old, 20, "--bucket", "carts")
        load(old, 20)
        create(old)
        old.run("bucket", "clear", "default", "--yes")
        old.run("bucket", "remove", "carts", "--yes")
        load(old, 5, value="new")
        assert create(old)["keys"] == 5
        with restored(old) as new:
            assert dump(new) == dump(old)
        old.run("backup", "restore", "backups", "--backup", 1, "--bucket", "carts")
        assert create(old)["keys"] == 25


def test_a_new_cluster_of_the_same_name_does_not_build_on_the_old_one(tmp_path):
    for value in "old", "new":
        with Nodes(tmp_path, tls=False) as nodes:
            load(nodes, 1, value=value)
            assert create(nodes)["needs"] == []
            for node in 1, 2, 3:
                nodes.lose(node)


def test_pruning_keeps_what_the_rule_names_and_what_that_needs(tmp_path):
    def pruned(*rule):
        return [it["number"] for it in nodes.json("backup", "prune", "backups", *rule)["backups"]]

    with Nodes(tmp_path, tls=False) as nodes:
        load(nodes, 100)
        for number in range(1, 6):
            load(nodes, 1, value=number)
            create(nodes, *["--full"] * (number == 3))
    (tmp_path / "backups/000002/notes.txt").touch()
    nodes.run("backup", "prune", "backups", code=2)
    assert pruned("--keep-last", 4) == pruned("--keep-last", 1, "--keep-within", "1d") == []
    assert pruned("--keep-within", "0s", "--dry-run") in ([], [1, 2]), "times are in whole seconds"
    assert pruned("--keep-last", 1, "--dry-run") == pruned("--keep-last", 1) == [1, 2]
    assert {it.name for it in (tmp_path / "backups").glob("00000[12]*")} == {"000002"}
    assert [it.name for it in (tmp_path / "backups/000002").iterdir()] == ["notes.txt"]
    nodes.run("backup", "verify", "backups")


def test_a_bucket_or_prefix_is_restored_into_the_running_cluster(tmp_path):
    def restore(options, code=0):
        return nodes.run("backup", "restore", "backups", *options.split(), code=code)

    def held(bucket):
        return {key: values for (name, key), values in dump(nodes).items() if name == bucket}

    with Nodes(tmp_path, tls=False) as nodes:
        nodes.run("bucket", "create", "carts")
        load(nodes, 30, "--bucket", "carts")
        nodes.run("put", "key:1", "beside", "--bucket", "carts", "--concurrent", "--level", "all")
        nodes.run("call", "--bucket", "carts", "SADD", "key:1:set", "a")
        nodes.run("log", "push", "orders", stdin="entry\n" * 200)
        nodes.run("bucket", "set", "carts", "--blind-writes", "false")
        nodes.run("bucket", "create", "locks", "--write-mode", "lin_only", "--blind-writes", "false")
        nodes.run("cas", "job", "--expect", "absent", "--set", "mine", "--bucket", "locks")
        create(nodes)
        before = held("carts")
        for key in "key:1", "key:100", "key:2":
            nodes.run("put", key, "newer", "--bucket", "carts", "--concurrent")
        newer = held("carts")
        for wrong in "--bucket cart", "--bucket carts --prefix typo --replace":
            assert "the backup has no keys in" in restore(wrong, code=2)
        assert "there are keys in carts/ already" in restore("--bucket carts", code=2)
        restore("--bucket carts --into yesterday")
        restore("--bucket carts --into yesterday --again")
        assert (held("yesterday"), held("carts")) == (before, newer)
        restore("--bucket carts --prefix key:1 --replace")
        assert held("carts") == {**before, "key:2": newer["key:2"]}
        nodes.run("cas", "other", "--expect", "absent", "--set", "yours", "--bucket", "locks")
        restore("--bucket locks --replace")
        assert list(held("locks")) == ["job"]

        next((tmp_path / "backups/000001").glob("*.index")).unlink()
        restore("--bucket default --prefix orders --into-prefix old-orders")
        assert nodes.run("log", "read", "old-orders") == nodes.run("log", "read", "orders")
        assert "no later backup can build on it" in nodes.run("backup", "verify", "backups", code=9)
        create(nodes, "--full")
