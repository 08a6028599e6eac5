"""A cluster goes from the binary in QUORATE_PREVIOUS to this one, back, forward again, and is finalised.

`make upgrade` runs it.
"""

import itertools
import json
import os
import random
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from conftest import eventually
from nodes import Nodes, counting, operation
from resp import PATIENCE

NEW, OLD = os.environ["QUORATE"], os.environ.get("QUORATE_PREVIOUS")
pytestmark = pytest.mark.skipif(not OLD, reason="`make upgrade` names the binary of the last release")

MIXES = {"quorum": "50r50w", "linearizable": "40r40w20c"}
LARGE_TRANSACTION = ["txn", "--timeout", "30s", *(f"put many:{key} 1" for key in range(129))]


def bench(nodes, login, stop):
    """Clients that keep their connections: one short load after the other, since all use the same keys."""
    histories = []
    for level, binary in itertools.cycle(itertools.product(MIXES, [OLD, NEW])):
        if stop.is_set() and len(histories) >= 4:
            return histories
        histories.append(nodes.home / f"history-{len(histories)}.jsonl")
        options = f"--level {level} --mix {MIXES[level]} --rate 100 --keys 20 --seconds 1 --timeout 20s --history"
        command = [binary, "bench", *options.split(), histories[-1]]
        subprocess.run(command, cwd=nodes.home, env=nodes.environment(login), stdout=subprocess.DEVNULL, check=True)


def commands(nodes, process, binary, stop):
    """Clients that connect for each operation. Both releases share the linearizable key. Returns what they saw."""
    seen = []
    while not stop.wait(0.05):
        for level, key in ("quorum", f"own:{process}"), ("linearizable", "shared"):
            value, call = f"{process}.{len(seen)}", time.monotonic_ns()
            nodes.run("put", key, value, "--level", level, binary=binary)
            seen.append(operation(process, "write", key, value, level, call))
            call = time.monotonic_ns()
            # A blind put that was retried leaves the old value as a sibling.
            values = [it["value"] for it in nodes.json("get", key, "--level", level, binary=binary)["siblings"]]
            seen.append(operation(process, "read", key, values[0] if len(values) == 1 else values, level, call))
    return seen


@contextmanager
def clients_of_both_releases(nodes, login):
    """No request of theirs fails, and their histories keep the promises of their levels."""
    stop = threading.Event()
    with ThreadPoolExecutor() as pool:
        benched = pool.submit(bench, nodes, login, stop)
        commanded = [pool.submit(commands, nodes, *client, stop) for client in enumerate([OLD, NEW], 1)]
        try:
            yield
        finally:
            stop.set()
    together = nodes.home / "commands.jsonl"
    together.write_text("".join(json.dumps(line) + "\n" for seen in commanded for line in seen.result()))
    earlier = set()
    for history in [together, *benched.result()]:
        lines = [json.loads(line) for line in history.read_text().splitlines()]
        operations = [line for line in lines if "op" in line]
        # A blind write at `quorum` may leave a value of an earlier load as a sibling, which this history does not know.
        for read in (it for it in operations if it.get("level") == "quorum" and isinstance(it.get("value"), list)):
            read["value"] = [value for value in read["value"] if value not in earlier]
        earlier |= {it["value"] for it in operations if it["op"] in ("write", "cas")}
        history.write_text("".join(json.dumps(line) + "\n" for line in lines))
        # A compare-and-set that has observed another value has been served.
        failed = [it for it in operations if it["outcome"] != "ok" and "observed" not in it]
        assert len(operations) > 20 and not failed, history
        nodes.run("check", history)


def restart_all(nodes, binary, turn, login):
    for node in 1, 2, 3:
        eventually(lambda: nodes.run("node", "ok-to-stop", f"n{node}", code=None).startswith("yes"))
        with counting(nodes.redis("app", node=node % 3 + 1), f"hits:{turn}:{node}"):
            nodes.stop(node)
            nodes.run("put", f"missed:{turn}:{node}", "value", login=login)
            nodes.start(node, binary=binary)
            # The old binary says that it is ready too early.
            nodes.until_ready() if binary == OLD else eventually(lambda: nodes.is_ready(node))
        nodes.run("sync")
        # The users are agreed on by nodes of both releases.
        nodes.run("user", "set", "app", "--allow", f"read:default/{turn}:{node}")
        path = f"/v1/replicas/default/missed:{turn}:{node}"
        eventually(lambda: nodes.http("GET", path, "app").text.count('"value":"value"') == 3)
        if binary == NEW and node == 1:
            assert "n2 speaks protocol 18" in nodes.run("upgrade", "finalize", code=6)
    assert nodes.run("get", "old", "--level", "all", login=login) == "value"


def versions(nodes):
    status = nodes.json("upgrade", "status")
    return status["cluster_version"], {(node["protocol"], node["data_format"]) for node in status["nodes"]}


def test_nodes_are_upgraded_and_go_back_and_are_finalised_while_clients_work(tmp_path):
    with Nodes(tmp_path, binary=OLD) as nodes:
        login = nodes.user("app", "write:default")
        nodes.run("put", "old", "value", "--level", "all")
        with clients_of_both_releases(nodes, login):
            for turn, (binary, protocol) in enumerate([(NEW, 19), (OLD, 18), (NEW, 19)]):
                restart_all(nodes, binary, turn, login)
                assert versions(nodes) == (18, {(protocol, 12)})
                nodes.run("put", "scoped", turn, "--level", "local_quorum", "--region", "eu")
                assert "is finalised" in " ".join(nodes.run(*LARGE_TRANSACTION, code=2).split())
            script = "redis.call('rpush', 'q', 'a', 'b', 'c') redis.call('lrem', 'q', 1, 'b') redis.call('incr', 'n')"
            redis = nodes.redis("app")
            assert redis("EVALSHA", redis("SCRIPT", "LOAD", script), 0) is None
            assert [redis("BLPOP", "q", 1), redis("LRANGE", "q", 0, -1)] == [["q", "a"], ["c"]]
            assert "regions only after" in nodes.run("region", "add", "eu", "n1", "--yes", code=2)
            with counting(nodes.redis("app"), "hits:finalize"):
                nodes.run("upgrade", "finalize")
            assert versions(nodes) == (19, {(19, 13)})
            nodes.run("upgrade", "finalize")
            nodes.run(*LARGE_TRANSACTION)
            # An operator's old command line reads the layout, and changes it.
            nodes.run("bucket", "create", "later", binary=OLD)
            assert "later" in nodes.run("bucket", "list", binary=OLD)
            assert versions(nodes)[0] == 19
            nodes.run(*"region add eu n1 n2 --yes".split())
            nodes.run(*"region add us n3 --yes".split())
            nodes.run(*"bucket set default --replicas eu=2,us=1".split())
            eventually(lambda: "partition" not in nodes.run("region", "list"))
            assert nodes.run("get", "old", "--level", "local_quorum@us") == nodes.run("get", "old", binary=OLD)
            assert "later" in nodes.run("bucket", "list", binary=OLD)

        # An old client reads a collection only as one value.
        redis = nodes.redis("app")
        assert [redis("RPUSH", "large", "v" * 800_000) for _ in range(3)][-1] == 3
        assert nodes.run("get", "large", "--output", "raw", binary=OLD).count("v" * 800_000) == 3

        nodes.stop(3)
        nodes.start(3, binary=OLD)
        assert nodes.ended(3) != 0 and "was written in format 13" in nodes.log(3)
        nodes.start(3)
        nodes.run("cert", f"n4={nodes.host(4)}")
        nodes.configure(4, [4])
        nodes.start(4, "--init", "--join", f"{nodes.host(1)}:7400", binary=OLD)
        assert nodes.ended(4) != 0 and "the cluster is at version 19" in " ".join(nodes.log(4).split())


def test_both_releases_found_a_cluster_together_and_join_it(tmp_path):
    with Nodes(tmp_path, started=False) as nodes:
        nodes.run("cert", *(f"n{node}={nodes.host(node)}" for node in (4, 5)))
        for node in 1, 2:
            nodes.start(node, "--init", binary=OLD)
        eventually(lambda: all("node is listening" in nodes.log(node) for node in (1, 2)))
        nodes.start(3, "--init")
        nodes.until_ready()
        nodes.run("put", "key", "value", "--level", "all")
        for node, member, mode, binary in (4, 1, "--auto", NEW), (5, 3, "--init", OLD):
            nodes.configure(node, [node])
            nodes.start(node, mode, "--join", f"{nodes.host(member)}:7400", binary=binary)
            nodes.until_ready()
        assert nodes.run("get", "key", "--level", "linearizable", node=5) == "value"
        assert versions(nodes) == (18, {(18, 12), (19, 12)})

        nodes.lose(3)
        nodes.start(3, "--auto")
        eventually(lambda: "cannot rebuild it under its name" in nodes.log(3))
        assert "n3 does not answer" in nodes.run("upgrade", "status")


def test_nodes_are_killed_while_they_migrate_their_data(tmp_path):
    count, begun, ended = 100_000, "building the repair index", "the repair index is complete"
    (tmp_path / "rows.tsv").write_text("".join(f"key:{it}\t{it:0600}\n" for it in range(count)))
    with Nodes(tmp_path, tls=False, binary=OLD) as nodes:

        def kill_again_and_again(node):
            """Returns how many kills came before the end of the migration."""
            deadline, early = time.monotonic() + PATIENCE, 0
            while begun not in nodes.log(node):
                assert time.monotonic() < deadline
                time.sleep(0.005)
            while early < 8 and ended not in nodes.log(node):
                nodes.kill(node)
                early += 1
                nodes.start(node)
                time.sleep(random.uniform(0.1, 0.8))
            return early

        for node in 1, 2, 3:
            nodes.stop(node)
            nodes.start(node)
            nodes.until_ready()
        nodes.run("load", "rows.tsv", "--level", "all")
        assert versions(nodes) == (18, {(19, 12)})
        with ThreadPoolExecutor() as pool:
            kills = pool.map(kill_again_and_again, (1, 2, 3))
            eventually(lambda: nodes.json("upgrade", "finalize", code=None)["outcome"] == "ok")
            assert sum(kills) > 0
        nodes.until_ready()
        assert versions(nodes) == (19, {(19, 13)})
        assert f"{count}" in nodes.run("count", "--level", "all")
        # A kill may come between the last page and its line in the log.
        eventually(lambda: sum(ended in nodes.log(node) for node in (1, 2, 3)) >= 2)
        # The scrub compares the index and the stored trees with the records.
        nodes.run("scrub")
        for node in 1, 2, 3:
            assert "did not match" not in nodes.log(node)
