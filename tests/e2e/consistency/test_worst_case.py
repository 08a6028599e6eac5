"""Worst-case clusters, and the faults of one write. RUNS says how many histories `quorate check` judges."""

import importlib
import itertools
import json
import os
import random
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
import requests

from conftest import eventually
from nodes import operation
from pages import blocks, read
from resp import PATIENCE
from tarball import installed_package
from wheel import site_packages

sys.path.append(site_packages())
quorate, testing = map(importlib.import_module, ["quorate", "quorate.testing"])

RUNS = int(os.environ.get("RUNS", "7"))
NODES = "n1", "n2", "n3"
PATIENT = {"timeout": PATIENCE, "connect_timeout": PATIENCE, "hedging": False}
# How many of the three replicas each level waits for.
REPLICAS = {"one": 1, "r2w2": 2, "quorum": 2, "linearizable": 2, "all": 3}


@pytest.fixture(scope="module")
def cluster():
    with testing.Cluster(worst_case=True) as running:
        yield running


def missed(write, read):
    """Whether a read misses a write. A try that took as long as a read waits for the last replica shows nothing."""

    def once():
        key, began = os.urandom(8).hex(), time.monotonic()
        write(key)
        is_missed = not read(key)
        return time.monotonic() - began < 1 and [is_missed]

    return eventually(once)[0]


@pytest.mark.parametrize(("written", "level"), list(itertools.product(REPLICAS, REPLICAS)))
def test_a_read_misses_exactly_the_writes_that_its_level_may_miss(cluster, written, level):
    for writer, reader in zip(NODES, random.sample(NODES, 3), strict=True):
        w, r = cluster.client_at(writer, level=written, **PATIENT), cluster.client_at(reader, level=level, **PATIENT)
        kinds = [
            (lambda key, w=w: w.put(key, "yes"), r.get),
            (lambda key, w=w: w.hash(key).set("f", "yes"), lambda key, r=r: r.hash(key).get("f")),
            (lambda key, w=w: w.put(key, "yes"), lambda key, r=r: list(r.scan(key))),
        ]
        found = [missed(*kind) for kind in kinds]
        # A weak read does not look for a write that its replicas have accepted, but do not know to be chosen.
        may_miss = REPLICAS[written] + REPLICAS[level] <= 3 or (written, level) == ("linearizable", "r2w2")
        assert found == [may_miss] * 3, (writer, reader)


@pytest.mark.parametrize("written", REPLICAS)
def test_a_linearizable_change_misses_exactly_the_writes_that_it_may_miss(cluster, written):
    for writer, changer in itertools.product(NODES, NODES):
        w, c = cluster.client_at(writer, level=written, **PATIENT), cluster.client_at(changer, **PATIENT)
        kinds = [
            (lambda key, w=w: w.put(key, "7"), lambda key, c=c: c.incr(key) == 8),
            (lambda key, w=w: w.put(key, "Ann"), lambda key, c=c: not c.cas(key, "Bob", expect=None)),
            (lambda key, w=w: w.list(key).push("job"), lambda key, c=c: c.list(key).pop()),
        ]
        assert [missed(*kind) for kind in kinds] == [written == "one"] * 3, (writer, changer)


def test_neither_a_repair_nor_a_background_sync_brings_a_write_before_the_lag(cluster):
    kv = cluster.client(**PATIENT)
    began = time.monotonic()
    keys = {"lag:one": "one", "lag:quorum": "quorum"} | {f"lag:{node}": "linearizable" for node in NODES}
    for (key, level), node in zip(keys.items(), itertools.cycle(NODES), strict=False):
        kv.using(via=node).put(key, "yes", level=level)

    def arrived():
        for level in "r2w2", "quorum", "linearizable":
            kv.read_many(keys, level=level)
        found = [kv.get(key, level="one") for key in keys]
        assert not any(found) or time.monotonic() - began >= 2
        return all(found)

    eventually(arrived)


@pytest.mark.parametrize("node", NODES)
def test_a_watch_does_not_wait_for_the_lag(cluster, node):
    def once():
        key, kv = os.urandom(8).hex(), cluster.client_at(node, **PATIENT)
        kv.put(key, "old")
        changes = iter(kv.watch(key))
        next(changes)
        with ThreadPoolExecutor() as threads:
            change = threads.submit(next, changes)
            time.sleep(0.2)  # The watch should be waiting at the replicas.
            began = time.monotonic()
            kv.put(key, "new")
            change.result()
        return time.monotonic() - began < 0.5

    eventually(once)


def test_the_next_replica_takes_the_place_of_a_dead_one():
    with testing.Cluster(worst_case=True) as cluster:
        kv = cluster.client(**PATIENT)
        cluster.kill("n1")
        assert missed(lambda key: kv.put(key, "yes", level="one"), lambda key: kv.get(key, level="one"))
        kv.put("seat", "Ann")
        assert (kv.incr("sold"), kv.get("seat")) == (1, b"Ann")
        cluster.restart("n1")
        cluster.sync()
        assert kv.get("sold", level="all") == b"1"
        cluster.partition("n1", "n2,n3")
        with pytest.raises(testing.ClusterError, match="first `heal`"):
            cluster.sync()


def test_a_first_replica_that_has_not_caught_up_keeps_its_writes():
    with testing.Cluster(worst_case=True) as cluster:
        writer, reader = (cluster.client_at(node, level="one", **PATIENT) for node in ("n1", "n3"))
        cluster.slow("n1", 0.2)
        cluster.kill("n1")
        cluster.restart("n1")
        assert all(missed(lambda key: writer.put(key, "yes"), reader.get) for _ in range(10))


def work(cluster, process, run, level, has_session):
    """The history of one client. A field of a hash counts as a key of its own."""
    session = quorate.Session() if has_session else None
    kv = cluster.client_at(NODES[process], level=level, **PATIENT).using(session=session)
    name, lines = level + "+session" * has_session, []
    for step in range(25):
        key, value, (kind,) = f"{run}:{random.randrange(2)}", f"{process}.{step}", random.choices("rrrwwd")
        fields, is_field, call = kv.hash(f"{key}:hash"), random.random() < 0.4, time.monotonic_ns()
        if kind == "r":
            value = fields.get("f") if is_field else kv.get(key)
            value = value and value.decode()
        elif kind == "w":
            fields.set("f", value) if is_field else kv.put(key, value)
        else:
            fields.remove("f") if is_field else kv.delete(key)
        kind = {"r": "read", "w": "write", "d": "delete"}[kind]
        line = operation(process, kind, key + "/f" * is_field, value, name, call)
        lines.append({name: it for name, it in line.items() if name != "value" or kind != "delete"})
    return lines


@pytest.mark.parametrize("run", range(RUNS))
def test_each_level_keeps_its_promise(cluster, run, tmp_path):
    levels = [("one", True), ("r2w2", True), *((level, False) for level in REPLICAS)]
    with ThreadPoolExecutor() as threads:
        clients = [threads.submit(work, cluster, process, run, *levels[run % len(levels)]) for process in range(3)]
        if run % 3 == 0:
            cluster.sync()
        lines = [{"header": {"replicas": 3}}, *(line for client in clients for line in client.result())]
    (tmp_path / "history").write_text("\n".join(map(json.dumps, lines)))
    assert json.loads(cluster.run("check", str(tmp_path / "history"), "--output", "json"))["verdict"] == "kept"


def test_one_answer_is_lost_and_the_retry_applies_nothing(cluster):
    kv = cluster.client(**PATIENT)
    cluster.lose_answer("it's sold")
    assert kv.incr("other") == 1
    with pytest.raises(quorate.OutcomeUnknown, match="the answer was lost") as lost:
        kv.incr("it's sold")
    assert (kv.incr("it's sold", op_id=lost.value.op_id), kv.incr("it's sold")) == (1, 2)

    cluster.lose_answer("paid:")
    with pytest.raises(quorate.OutcomeUnknown) as lost:
        kv.commit().put("order:1", "cap").incr("paid:1").send()
    assert lost.value.settle()
    assert kv.get("paid:1") == b"1"

    port = redis.Redis(port=cluster.ports["n2"]["redis"], socket_timeout=PATIENCE)
    cluster.lose_answer("visits")
    with pytest.raises(redis.ResponseError, match="UNKNOWN"):
        port.incr("visits")
    assert port.incr("visits") == 2


def test_of_many_writes_at_all_nodes_one_loses_its_answer(cluster):
    def status(number):
        url = f"http://127.0.0.1:{cluster.ports[NODES[number % 3]]['http']}/v1/kv/default/many:{number}"
        return requests.put(url, "yes", timeout=PATIENCE).ok

    cluster.lose_answer("many:")
    with ThreadPoolExecutor(12) as threads:
        assert list(threads.map(status, range(12))).count(False) == 1
    assert cluster.client(**PATIENT).count("many:") == 12


def test_a_held_write_stays_held_through_its_retries(cluster):
    kv = cluster.client(timeout=PATIENCE)
    with ThreadPoolExecutor() as threads:
        cluster.hold_write("held:")
        ann = threads.submit(kv.cas, "held:1", "Ann", expect=None)
        cluster.wait_until_held()
        with pytest.raises(TimeoutError):
            ann.result(timeout=1.6)
        assert kv.cas("held:1", "Bob", expect=None)
        cluster.release()
        assert not ann.result()


def test_the_manual_makes_its_tests_fail_every_time():
    program = blocks(read("test-your-level.md"))[-1][2]
    subprocess.run([sys.executable, "-c", program], env=os.environ | {"PYTHONPATH": site_packages()}, check=True)


def test_the_typescript_cluster_has_the_same_faults():
    subprocess.check_call(["node", installed_package() / "worst-case.js"])


def test_a_session_goes_from_python_over_http_to_typescript_and_back(cluster):
    url, session = f"http://127.0.0.1:{cluster.ports['n3']['http']}", quorate.Session()
    cluster.client(level="one", **PATIENT).using(session=session).put("by python/é", "1")
    headers = {"Quorate-Session": str(session), "Quorate-Level": "one"}
    answer = requests.put(f"{url}/v1/kv/default/by-http", "2", headers=headers, timeout=PATIENCE)
    code = """
        import { Client, Session } from "quorate";
        const session = new Session(process.argv[2]);
        const kv = new Client([process.argv[1]], { level: "one" }).session(session);
        await kv.put("by typescript", `${(await kv.get("by python/é")).value}${(await kv.get("by-http")).value}`);
        console.log(await session.token());
    """
    node = ["node", "--input-type=module", "-e", code, url, answer.headers["Quorate-Session"]]
    session = quorate.Session(subprocess.check_output(node, cwd=installed_package(), text=True).strip())
    kv = cluster.client(level="one", **PATIENT).using(session=session)
    assert [kv.get(key) for key in ("by python/é", "by-http", "by typescript")] == [b"1", b"2", b"12"]
