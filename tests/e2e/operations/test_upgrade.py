"""A cluster goes from the binary in QUORATE_PREVIOUS to this one, back, forward again, and is finalised.

`make upgrade` runs it.
"""

import importlib
import itertools
import json
import os
import random
import re
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from conftest import eventually
from nodes import Nodes, counting, operation
from resp import PATIENCE
from wheel import site_packages

NEW, OLD = os.environ["QUORATE"], os.environ.get("QUORATE_PREVIOUS")
pytestmark = pytest.mark.skipif(not OLD, reason="`make upgrade` names the binary of the last release")


def protocol_and_format(binary):
    said = subprocess.check_output([binary, "--version"], text=True)
    return tuple(map(int, re.search(r"protocol (\d+), data directory format (\d+)", said).groups()))


NEW_PROTOCOL, NEW_FORMAT = protocol_and_format(NEW)
OLD_PROTOCOL, OLD_FORMAT = protocol_and_format(OLD or NEW)
FINALISED = NEW_PROTOCOL, {(NEW_PROTOCOL, NEW_FORMAT)}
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
            # Below version 20, a blind put that was retried leaves the old value as a sibling.
            values = [it["value"] for it in nodes.json("get", key, "--level", level, binary=binary)["siblings"]]
            seen.append(operation(process, "read", key, values[0] if len(values) == 1 else values, level, call))
    return seen


def write_history(path, lines):
    path.write_text("".join(json.dumps(line) + "\n" for line in lines))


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
    write_history(together, [line for seen in commanded for line in seen.result()])
    earlier = set()
    for history in [together, *benched.result()]:
        lines = [json.loads(line) for line in history.read_text().splitlines()]
        operations = [line for line in lines if "op" in line]
        # A blind write at `quorum` may leave a value of an earlier load as a sibling, which this history does not know.
        for read in (it for it in operations if it.get("level") == "quorum" and isinstance(it.get("value"), list)):
            read["value"] = [value for value in read["value"] if value not in earlier]
        earlier |= {it["value"] for it in operations if it["op"] in ("write", "cas")}
        header = next((line["header"] for line in lines if "header" in line), {}) | {"cluster_version": OLD_PROTOCOL}
        write_history(history, [{"header": header}, *(line for line in lines if "header" not in line)])
        # A compare-and-set that has met a conflict has been served. Its retry is told only the token.
        failed = [it for it in operations if it["outcome"] != "ok" and not {"observed", "token"} & it.keys()]
        assert len(operations) > 20 and not failed, history
        nodes.run("check", history)


def restart_all(nodes, binary, turn, login):
    for node in 1, 2, 3:
        eventually(lambda: nodes.run("node", "ok-to-stop", f"n{node}", code=None).startswith("yes"))
        with counting(nodes.redis("app", node=node % 3 + 1), f"hits:{turn}:{node}"):
            nodes.stop(node)
            nodes.run("put", f"missed:{turn}:{node}", "value", login=login)
            nodes.start(node, binary=binary)
            eventually(lambda: nodes.is_ready(node))
        nodes.run("sync")
        # The users are agreed on by nodes of both releases.
        nodes.run("user", "set", "app", "--allow", f"read:default/{turn}:{node}")
        path = f"/v1/replicas/default/missed:{turn}:{node}"
        eventually(lambda: nodes.http("GET", path, "app").text.count('"value":"value"') == 3)
        if binary == NEW and node == 1:
            assert f"n2 speaks protocol {OLD_PROTOCOL}" in nodes.run("upgrade", "finalize", code=6)
    assert nodes.run("get", "old", "--level", "all", login=login) == "value"


def versions(nodes):
    status = nodes.json("upgrade", "status")
    return status["cluster_version"], {(node["protocol"], node["data_format"]) for node in status["nodes"]}


def a_feed_has_old_keys_and_the_writes_of_old_clients(nodes):
    nodes.run("bucket", "set", "default", "--feed", "1h")
    feed = "feed --prefix old --cursor cursor --once".split()
    assert "old\tvalue\n" in nodes.run(*feed)
    nodes.run("put", "old:client", "new", "--level", "all", binary=OLD)
    assert "old:client\tnew\n" in nodes.run(*feed)
    eventually(lambda: nodes.json("get", "old", "--level", "within:10s")["staleness"] == "local")
    nodes.run("bucket", "create", "bounded", "--level", "within:2s", "--feed", "1h")
    nodes.run("put", "key", "value", "--bucket", "bounded", binary=OLD)
    assert nodes.run("get", "key", "--bucket", "bounded", binary=OLD) == "value"


def test_nodes_are_upgraded_and_go_back_and_are_finalised_while_clients_work(tmp_path):
    with Nodes(tmp_path, binary=OLD) as nodes:
        login = nodes.user("app", "write:default")
        nodes.run("put", "old", "value", "--level", "all")
        with clients_of_both_releases(nodes, login):
            for turn, (binary, protocol) in enumerate([(NEW, NEW_PROTOCOL), (OLD, OLD_PROTOCOL), (NEW, NEW_PROTOCOL)]):
                restart_all(nodes, binary, turn, login)
                assert versions(nodes) == (OLD_PROTOCOL, {(protocol, OLD_FORMAT)})
                nodes.run("put", "scoped", turn, "--level", "local_quorum", "--region", "eu")
                nodes.run(*LARGE_TRANSACTION)
            script = "redis.call('rpush', 'q', 'a', 'b', 'c') redis.call('lrem', 'q', 1, 'b') redis.call('incr', 'n')"
            redis = nodes.redis("app")
            assert redis("EVALSHA", redis("SCRIPT", "LOAD", script), 0) is None
            assert [redis("BLPOP", "q", 1), redis("LRANGE", "q", 0, -1)] == [["q", "a"], ["c"]]
            assert nodes.json("get", "old", "--level", "within:2s")["staleness"] == "no_feed"
            with counting(nodes.redis("app"), "hits:finalize"):
                nodes.run("upgrade", "finalize")
            assert versions(nodes) == FINALISED
            nodes.run("upgrade", "finalize")
            nodes.run(*LARGE_TRANSACTION)
            a_feed_has_old_keys_and_the_writes_of_old_clients(nodes)
            # An operator's old command line reads the layout, and changes it.
            nodes.run("bucket", "create", "later", binary=OLD)
            assert "later" in nodes.run("bucket", "list", binary=OLD)
            assert versions(nodes)[0] == NEW_PROTOCOL
            nodes.run(*"region add eu n1 n2 --yes".split())
            nodes.run(*"region add us n3 --yes".split())
            nodes.run(*"bucket set default --replicas eu=2,us=1".split())
            eventually(lambda: "partition" not in nodes.run("region", "list"))
            assert nodes.run("get", "old", "--level", "local_quorum@us") == nodes.run("get", "old", binary=OLD)
            assert "later" in nodes.run("bucket", "list", binary=OLD)

        redis = nodes.redis("app")
        assert [redis("RPUSH", "large", "v" * 800_000) for _ in range(3)][-1] == 3
        assert nodes.run(*"call LRANGE large 0 2".split(), binary=OLD).count("v" * 800_000) == 3

        nodes.stop(3)
        nodes.start(3, binary=OLD)
        assert nodes.ended(3) != 0 and f"was written in format {NEW_FORMAT}" in nodes.log(3)
        nodes.start(3)
        nodes.run("cert", f"n4={nodes.host(4)}")
        nodes.configure(4, [4])
        nodes.start(4, "--init", "--join", f"{nodes.host(1)}:7400", binary=OLD)
        assert nodes.ended(4) != 0 and f"the cluster is at version {NEW_PROTOCOL}" in " ".join(nodes.log(4).split())


def test_quorum_is_a_map_once_the_upgrade_is_finalised(tmp_path):
    """Also for keys that the old release has written, and for a retry whose first attempt never arrived."""
    keys = [f"key:{number}" for number in range(30)]

    def ask(node, method, key, value=None, level="quorum", headers=None):
        answer = nodes.http(method, f"/v1/kv/default/{key}?level={level}", node=node, data=value, headers=headers)
        assert answer.status_code in (200, 204, 404), answer.text
        return answer.text if answer.status_code == 200 else value

    def retry():
        greeting = nodes.http("POST", "/v1/clients").json()
        return {"Idempotency-Key": f"{greeting['client']}.0.1.{greeting['now_ms']}", "Quorate-Attempt": "2"}

    def has_retry_replaced():
        for value, headers in ("old", None), ("new", retry()):
            nodes.http("PUT", "/v1/kv/default/probe?level=all", data=value, headers=headers)
        return nodes.http("GET", "/v1/kv/default/probe").text == "new"

    with Nodes(tmp_path, tls=False, binary=OLD) as nodes:
        for key, level in zip(keys, itertools.cycle(["all", "linearizable"])):
            ask(1, "PUT", key, f"{key} old", level)
        assert "needs a node of 0.1.4 or later" in nodes.run("call", "INCR", "count", code=6)
        for node in 1, 2, 3:
            nodes.stop(node)
            nodes.start(node)
            nodes.until_ready()
            assert nodes.run("call", "INCR", "count") == f"{node}\n"
        nodes.run("upgrade", "finalize")
        # Replicas that have just started cannot vouch for the earlier attempts of a write.
        eventually(has_retry_replaced)
        for key, (one, two, three) in zip(keys, itertools.cycle(itertools.permutations((1, 2, 3)))):
            assert ask(one, "PUT", key, f"{key} retried", headers=retry()) == ask(two, "GET", key)
            for method, value in ("DELETE", None), ("PUT", f"{key} new"):
                ask(one, "PUT", key, f"{key} before {method}", "linearizable")
                assert ask(two, method, key, value) == ask(three, "GET", key, level="all")


def test_an_idempotency_key_holds_across_the_upgrade(tmp_path):
    def send(path, body, text, node=1):
        return nodes.http("POST", f"/v1/{path}", node=node, json=body, headers={"Idempotency-Key": text})

    def sell(*orders):
        for order, node in itertools.product(orders, (1, 2, 3)):
            text = f'"order {order}"' if order % 2 else f"order {order}"
            assert send("command", ["INCR", "sold"], text, node).json() == {"result": order}
            assert send("transaction", {"operations": [{"op": "incr", "key": "packed"}]}, text, node).ok
        assert nodes.run("get", "packed", "--level", "linearizable").strip() == str(max(orders))

    with Nodes(tmp_path, tls=False, binary=OLD) as nodes:
        sell(1)
        for node in 1, 2, 3:
            nodes.stop(node)
            nodes.start(node)
            nodes.until_ready()
            sell(1, node + 1)
        assert all(send("command", ["INCRBY", "other", by], "before").ok for by in (1, 2))
        nodes.run("upgrade", "finalize")
        sell(1, 2, 3, 4, 5)
        assert [send("command", ["INCRBY", "other", by], "after").status_code for by in (1, 2)] == [200, 422]
        assert nodes.run("count", "--prefix", "idempotency:").strip() == "4"


def test_both_releases_found_a_cluster_together_and_join_it(tmp_path):
    with Nodes(tmp_path, started=False) as nodes:
        nodes.run("cert", *(f"n{node}={nodes.host(node)}" for node in (4, 5)))
        for node in 1, 2:
            nodes.start(node, "--init", binary=OLD)
        eventually(lambda: all("node is listening" in nodes.log(node) for node in (1, 2)))
        nodes.start(3, "--init")
        nodes.until_ready()
        nodes.run("put", "key", "value", "--level", "all")
        for node, member, mode, binary in (4, 1, "--auto", NEW), (5, 3, "--auto", OLD):
            nodes.configure(node, [node])
            nodes.start(node, mode, "--join", f"{nodes.host(member)}:7400", binary=binary)
            nodes.until_ready()
        assert nodes.run("get", "key", "--level", "linearizable", node=5) == "value"
        assert versions(nodes) == (OLD_PROTOCOL, {(OLD_PROTOCOL, OLD_FORMAT), (NEW_PROTOCOL, OLD_FORMAT)})

        nodes.lose(3)
        nodes.start(3, "--auto")
        nodes.until_ready()
        eventually(lambda: nodes.run("get", "key", "--level", "all", node=3, code=None) == "value")
        assert versions(nodes) == (OLD_PROTOCOL, {(OLD_PROTOCOL, OLD_FORMAT), (NEW_PROTOCOL, OLD_FORMAT)})
