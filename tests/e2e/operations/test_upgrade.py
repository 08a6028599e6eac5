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
            # A binary of protocol 18 says that it is ready too early.
            nodes.until_ready() if (binary, OLD_PROTOCOL) == (OLD, 18) else eventually(lambda: nodes.is_ready(node))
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
                if OLD_PROTOCOL == 18:
                    assert "is finalised" in " ".join(nodes.run(*LARGE_TRANSACTION, code=2).split())
                else:
                    nodes.run(*LARGE_TRANSACTION)
            script = "redis.call('rpush', 'q', 'a', 'b', 'c') redis.call('lrem', 'q', 1, 'b') redis.call('incr', 'n')"
            redis = nodes.redis("app")
            assert redis("EVALSHA", redis("SCRIPT", "LOAD", script), 0) is None
            assert [redis("BLPOP", "q", 1), redis("LRANGE", "q", 0, -1)] == [["q", "a"], ["c"]]
            if OLD_PROTOCOL == 18:
                assert "regions only after" in nodes.run("region", "add", "eu", "n1", "--yes", code=2)
            if OLD_PROTOCOL < 20:
                assert "only after" in nodes.run("bucket", "set", "default", "--feed", "1h", code=2)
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
        # A client of protocol 18 reads a collection only as one value.
        read = "get large --output raw" if OLD_PROTOCOL == 18 else "call LRANGE large 0 2"
        assert nodes.run(*read.split(), binary=OLD).count("v" * 800_000) == 3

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
        for node in 1, 2, 3:
            nodes.stop(node)
            nodes.start(node)
            nodes.until_ready()
        assert OLD_PROTOCOL >= 20 or not has_retry_replaced()
        nodes.run("upgrade", "finalize")
        # Replicas that have just started cannot vouch for the earlier attempts of a write.
        eventually(has_retry_replaced)
        for key, (one, two, three) in zip(keys, itertools.cycle(itertools.permutations((1, 2, 3)))):
            assert ask(one, "PUT", key, f"{key} retried", headers=retry()) == ask(two, "GET", key)
            for method, value in ("DELETE", None), ("PUT", f"{key} new"):
                ask(one, "PUT", key, f"{key} before {method}", "linearizable")
                assert ask(two, method, key, value) == ask(three, "GET", key, level="all")


@pytest.mark.skipif(OLD_PROTOCOL != 21, reason="only that release has all idempotency keys, and no hidden receipts")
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


@pytest.mark.skipif(OLD_PROTOCOL > 20, reason="the earlier release knows the right")
def test_the_right_for_backups_waits_for_the_upgrade_and_older_commands_still_work(tmp_path):
    with Nodes(tmp_path, binary=OLD) as nodes:
        nodes.run("put", "key", "value")
        give = "user", "set", "admin", "--allow", "backup:*"
        assert "restart it with the new binary" in nodes.run(*give, code=6)
        for node in 1, 2, 3:
            nodes.stop(node)
            nodes.start(node)
        nodes.until_ready()
        assert "exists only after `quorate upgrade finalize`" in nodes.run(*give, code=2)
        nodes.run("upgrade", "finalize")
        nodes.run("backup", "create", "backups", login=nodes.user("keeper", "backup:*"))
        assert "keeper" in nodes.run("user", "list", binary=OLD)
        nodes.run("backup", "verify", "backups", binary=OLD)
        nodes.run("backup", "create", "older", binary=OLD)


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
        assert versions(nodes) == (OLD_PROTOCOL, {(OLD_PROTOCOL, OLD_FORMAT), (NEW_PROTOCOL, OLD_FORMAT)})

        nodes.lose(3)
        nodes.start(3, "--auto")
        if OLD_PROTOCOL == 18:
            eventually(lambda: "cannot rebuild it under its name" in nodes.log(3))
            assert "n3 does not answer" in nodes.run("upgrade", "status")
        else:
            nodes.until_ready()
            eventually(lambda: nodes.run("get", "key", "--level", "all", node=3, code=None) == "value")
            assert versions(nodes) == (OLD_PROTOCOL, {(OLD_PROTOCOL, OLD_FORMAT), (NEW_PROTOCOL, OLD_FORMAT)})


@pytest.mark.skipif(OLD_FORMAT > 12, reason="only data of format 12 are migrated")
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
        assert versions(nodes) == (OLD_PROTOCOL, {(NEW_PROTOCOL, OLD_FORMAT)})
        with ThreadPoolExecutor() as pool:
            kills = pool.map(kill_again_and_again, (1, 2, 3))
            eventually(lambda: nodes.json("upgrade", "finalize", code=None)["outcome"] == "ok")
            assert sum(kills) > 0
        nodes.until_ready()
        assert versions(nodes) == FINALISED
        assert f"{count}" in nodes.run("count", "--level", "all")
        # A kill may come between the last page and its line in the log.
        eventually(lambda: sum(ended in nodes.log(node) for node in (1, 2, 3)) >= 2)
        # The scrub compares the index and the stored trees with the records.
        nodes.run("scrub")
        for node in 1, 2, 3:
            assert "did not match" not in nodes.log(node)


@pytest.mark.skipif(OLD_PROTOCOL >= 20, reason="the old release scans in reverse")
def test_a_reverse_scan_waits_for_the_upgrade(tmp_path):
    with Nodes(tmp_path, tls=False, binary=OLD) as nodes:
        nodes.run("mput", "a", 1, "b", 2)
        nodes.run("backup", "create", "backups", binary=OLD)
        for node in 1, 2, 3:
            assert "needs an upgraded cluster" in nodes.run("keys", "--reverse", code=None)
            nodes.stop(node)
            nodes.start(node)
            nodes.until_ready()
        eventually(lambda: nodes.json("upgrade", "finalize", code=None)["outcome"] == "ok")
        nodes.run("del", "a")
        nodes.run("backup", "restore", "backups", "--key", "a", "--only-missing")
        eventually(lambda: nodes.run("keys", "--reverse", code=None).split()[:2] == ["b", "a"])


def requests_of_version_21(kv, token):
    """Each writes the key that it is given. An old node could apply some of them without the fence or the expiry."""
    fenced = kv.using(fence=token)

    def count_and_expire(transaction, key):
        transaction.incr(key)
        transaction.expire(key, 3600)

    return {
        "fenced": lambda key: fenced.transaction(lambda transaction: transaction.put(key, "1")),
        "counted": lambda key: kv.incr(key, ttl=3600),
        "appended": lambda key: kv.append(key, "1", ttl=3600),
        "expired": lambda key: kv.transaction(lambda transaction: count_and_expire(transaction, key)),
    }


@pytest.mark.skipif(OLD_PROTOCOL >= 21, reason="the old release has these requests")
def test_fenced_transactions_and_counts_with_an_expiry_wait_for_the_upgrade(tmp_path):
    sys.path.append(site_packages())
    quorate = importlib.import_module("quorate")
    late, token = "1.5.1.1.4", "1.5.1.1.5"

    def connect():
        return quorate.Client(f"{nodes.host()}:7400", timeout=PATIENCE, connect_timeout=PATIENCE)

    def over_http(node, name, fence=token):
        step = {"op": "put", "value": "1"} if name == "fenced" else {"op": "incr", "ttl": "1h"}
        path = f"/v1/transaction?fence={fence}" if name == "fenced" else "/v1/transaction"
        return nodes.http("POST", path, node=node, json={"operations": [{"key": f"{name}:http", **step}]})

    def is_refused(kv, node, name):
        with pytest.raises(quorate.NotApplied, match="quorate upgrade"):
            requests_of_version_21(kv.using(via=f"n{node}"), quorate.Token(token))[name](name)

    def is_refused_over_http(node, name, is_new):
        answer = over_http(node, name)
        assert answer.status_code >= 400 and answer.json()["outcome"] == "not_applied", answer.text
        # An old gateway gives no advice. It refuses the parameter or the field that it does not know.
        assert not is_new or "quorate upgrade" in answer.text, answer.text

    def all_are_refused(upgraded):
        # A client repeats a refused request for some seconds, so all run at once.
        with connect() as kv, ThreadPoolExecutor(18) as pool:
            checks = []
            for node in 1, 2, 3:
                checks += [pool.submit(is_refused, kv, node, name) for name in requests_of_version_21(kv, None)]
                is_new = node <= upgraded
                checks += [pool.submit(is_refused_over_http, node, name, is_new) for name in ("fenced", "counted")]
            for check in checks:
                check.result()
        assert nodes.json("count", "--level", "all")["keys"] == 0

    with Nodes(tmp_path, tls=False, binary=OLD) as nodes:
        all_are_refused(upgraded=0)
        for node in 1, 2, 3:
            nodes.stop(node)
            nodes.start(node)
            nodes.until_ready()
            all_are_refused(upgraded=node)
        # This client has connected before the upgrade was finalised.
        with connect() as kv:
            eventually(lambda: nodes.json("upgrade", "finalize", code=None)["outcome"] == "ok")
            for name, request in requests_of_version_21(kv, quorate.Token(token)).items():
                request(name)
                assert kv.get(name) == b"1" and (kv.read(name).ttl is None) == (name == "fenced")
                assert nodes.run("get", name, "--level", "linearizable", binary=OLD) == "1"
            with pytest.raises(quorate.Fenced):
                requests_of_version_21(kv, quorate.Token(late))["fenced"]("fenced")
            assert over_http(1, "fenced").ok and over_http(2, "fenced", late).json()["fenced"]
            assert over_http(3, "counted").ok and kv.read("counted:http").ttl
