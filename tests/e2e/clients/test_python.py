"""The installed wheel against real nodes. test_scenarios.py has what all clients share."""

import asyncio
import contextlib
import importlib
import inspect
import os
import pickle
import random
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest

from conftest import eventually
from nodes import Nodes
from pages import ROOT, blocks, read
from resp import PATIENCE
from wheel import TARGET, installed_python, site_packages

sys.path.append(site_packages())
quorate, testing = map(importlib.import_module, ["quorate", "quorate.testing"])
PATIENT = {"timeout": PATIENCE, "connect_timeout": PATIENCE, "hedging": False}


@pytest.fixture(scope="module")
def cluster():
    with testing.Cluster() as running:
        running.run("bucket", "create", "other", "--timeout=20s")
        yield running


@pytest.fixture
def kv(cluster):
    with cluster.client(level="linearizable", **PATIENT) as client:
        yield client


def union(values):
    return b",".join(sorted({item for value in values for item in value.split(b",")}))


def make_siblings(kv, key):
    context = kv.read(key, level="all").context
    for value in "ab":
        kv.put(key, value, context=context, level="all")


def program(cluster, text, **options):
    text = f"import asyncio, os, quorate\nkv = quorate.Client(**{PATIENT})\n{inspect.cleandoc(text)}"
    environment = os.environ | {"QUORATE_CLUSTER": cluster.seeds}
    return subprocess.Popen([installed_python(), "-uc", text], env=environment, text=True, **options)


def test_values_expiry_and_functions(kv):
    for value, stored in ("ä", "ä".encode()), (b"\0\xff", b"\0\xff"), (bytearray(b""), b""), (-7, b"-7"):
        kv.put(b"\xffkey", value, ttl=timedelta(hours=1))
        assert kv.get(b"\xffkey") == stored
    assert 3000 < kv.read(b"\xffkey").ttl <= 3600
    assert kv.persist(b"\xffkey") and kv.read(b"\xffkey").ttl is None
    assert (kv.set_if_greater("n", 5), kv.set_if_greater("n", 3), kv.append("n", 0), kv.incr("n")) == (5, 5, 2, 51)
    token = kv.read("n").token
    assert pickle.loads(pickle.dumps(token)) == token < kv.cas("n", 1, expect=token).token
    assert kv.cas("n", 2, expect=token).found == [b"1"]
    assert kv.expire("n", 0.01)
    eventually(lambda: kv.get("n") is None)


@pytest.mark.parametrize(
    ("call", "error", "says"),
    [
        (lambda kv: kv.put("bad", None), TypeError, "not NoneType"),
        (lambda kv: kv.put("bad", True), TypeError, "not bool"),
        (lambda kv: kv.put("bad", 1, ttl=-1), ValueError, "no time"),
        (lambda kv: kv.put("bad", 1, ttl="5s"), TypeError, "no time"),
        (lambda kv: kv.put("bad", 1, level="quorom"), ValueError, "quorum"),
        (lambda kv: kv.put("bad", 1, context="x"), ValueError, "context"),
        (lambda kv: kv.put("bad", bytes(2 << 20)), quorate.NotApplied, "not applied"),
        (lambda kv: kv.cas("bad", 1, expect=kv.read("bad", level="one").token), ValueError, "linearizable"),
        (lambda kv: kv.sorted_set("bad").add("a", float("nan")), quorate.NotApplied, "not applied"),
        (lambda kv: kv.bucket("nowhere").get("bad"), quorate.NotApplied, "nowhere"),
        (
            lambda kv: kv.using(timeout=0.01).transaction(lambda it: it.put("bad", 1) and time.sleep(0.02)),
            quorate.NotApplied,
            "function ran beyond",
        ),
        (lambda kv: kv.read_many("bad"), TypeError, "list"),
        (lambda kv: kv.using(fence=kv.read("bad").token).create_bucket("bad"), quorate.NotApplied, "fence"),
        (lambda kv: kv.cas("bad", None, expect=None, ttl=1), quorate.NotApplied, "ttl|expir|time to live"),
        (lambda kv: kv.put("bad", 1, context=kv.read("bad").context), quorate.NotApplied, "context"),
        (
            lambda kv: kv.transaction(lambda it: it.set("bad").add(1, idempotency_key="7")),
            quorate.NotApplied,
            "idempotency key",
        ),
        (lambda kv: kv.using(resolve="oldest"), ValueError, "newest"),
        (lambda kv: kv.json().put("bad", {1}), TypeError, "JSON"),
        (lambda kv: kv.json().put("bad", float("nan")), ValueError, "JSON"),
        (lambda kv: kv.settle("bad"), TypeError, "op_id"),
        (lambda kv: kv.publish(), ValueError, "session"),
        (lambda kv: quorate.as_level("within:2"), ValueError, "within"),
        (lambda kv: quorate.Client(user="kim", password="secret", token="kim"), ValueError, "either"),
        (lambda kv: quorate.Client("no-port").get("bad"), quorate.ConnectError, "host:port"),
        (lambda kv: list(quorate.AsyncClient("no-port").keys()), TypeError, "async for"),
    ],
)
def test_bad_input_is_refused(kv, call, error, says):
    with pytest.raises(error, match=says):
        call(kv)
    assert kv.get("bad") is None


def test_siblings_are_raised_or_merged(kv):
    make_siblings(kv, "cart")
    with pytest.raises(quorate.Siblings) as raised:
        kv.get("cart", level="all")
    assert sorted(pickle.loads(pickle.dumps(raised.value)).values) == [b"a", b"b"]
    assert kv.get("cart", merge=union) == b"a,b"
    assert kv.update("cart", lambda cart: cart + b",c", merge=union, level="all") == kv.get("cart") == b"a,b,c"


def test_batches_and_scans(kv):
    kv = kv.using(level="quorum")
    pairs = {b"many:%04d" % number: b"%d" % number for number in range(1500)}
    assert len(kv.put_many(pairs)) == kv.count("many:") == 1500
    for reads in kv.read_many(pairs), kv.scan("many:"):
        assert [(read.key, read.values[0]) for read in reads] == list(pairs.items())
    assert list(kv.keys("many:", after="many:0007", limit=2)) == [b"many:0008", b"many:0009"]
    with pytest.raises(quorate.BatchError, match="1 of 2") as raised:
        kv.put_many([("fine", 1), ("", 2)])
    assert list(map(type, raised.value.results)) == [quorate.Written, quorate.NotApplied]


@pytest.mark.timeout(900)
def test_a_long_batch_loses_no_wake_up_when_it_moves_to_the_background_thread(cluster):
    """It moves after 50 ms. A pause of the process makes many answers arrive at that very moment."""
    text = f"""
        import signal
        for _ in range(100):
            signal.alarm({PATIENCE})
            print()
            assert len(kv.read_many(map(str, range(1500)))) == 1500
    """
    with program(cluster, text, stdout=subprocess.PIPE) as process:
        try:
            # One pause for each batch. Further ones would come after the move, and starve it on a busy machine.
            for _ in process.stdout:
                time.sleep(random.uniform(0, 0.05))
                process.send_signal(signal.SIGSTOP)
                time.sleep(0.055)
                process.send_signal(signal.SIGCONT)
            assert process.wait(PATIENCE) == 0
        finally:
            process.kill()


def test_collections_and_logs(kv):
    it = kv.hash("hash")
    assert [it.set("a", 1), it.set_many({"a": 2, "b": 3}), it.set_if_absent("b", 4), it.incr("a")] == [1, 1, 0, 3]
    assert [it.get("b"), it.remove("b"), it.all(), it.len()] == [b"3", True, {b"a": b"3"}, 1]
    it = kv.set("set")
    assert [it.add("a", "b"), it.remove("a"), it.contains("a"), it.members(), it.len()] == [2, 1, 0, {b"b"}, 1]
    assert [it.pop(), it.pop()] == [b"b", None]
    it = kv.sorted_set("scores")
    assert [it.add("a", 1), it.add("b", 2), it.add("c", 0), it.incr("a", 1.5), it.score("b")] == [1, 1, 1, 2.5, 2]
    assert [it.pop(highest=True), it.remove("c"), it.range(), it.len()] == [(b"a", 2.5), True, [(b"b", 2)], 1]
    it = kv.list("list")
    assert [it.push("b"), it.push("a", front=True), it.push("c"), it.set(1, "B")] == [1, 2, 3, None]
    assert [it.trim(0, 1), it.range(), it.pop(front=True), it.len()] == [None, [b"a", b"B"], b"a", 1]
    it = kv.log("log")
    assert [it.push("a", "b"), it.trim(1), it.read(1), next(it.follow(1))] == [0, None, [(1, b"b")], (1, b"b")]
    assert kv.read("hash").kind == "hash"
    for wrong in lambda: kv.get("hash"), kv.set("hash").members, lambda: kv.transaction(lambda it: it.get("hash")):
        with pytest.raises(quorate.NotApplied):
            wrong()


def test_large_collections_are_iterated(kv, cluster):
    names = [b"%03d" % n for n in range(200)]
    fields, scores = {name: name * 2500 for name in names}, {name: -int(name) for name in names}
    for half in names[:100], names[100:]:
        assert kv.hash("many:hash").set_many({name: fields[name] for name in half}) == 100
        kv.list("many:list").push(*map(fields.get, half))
    board = kv.sorted_set("many:scores")
    assert board.add_many(scores) == kv.set("many:set").add(*names) == 200
    assert dict(kv.hash("many:hash").scan()) == kv.hash("many:hash").all() == fields
    assert (list(kv.set("many:set").scan()), list(board.scan())) == (names, list(scores.items()))
    assert [board.rank("001"), board.rank("001", highest=True), board.rank("nobody")] == [198, 1, None]
    assert board.range_by_score(-2, -1) == [(b"002", -2), (b"001", -1)]
    assert board.range_by_score(limit=1, highest=True) == [(b"000", 0)]
    assert kv.read("many:list").kind == "list"
    for wrong in lambda: kv.get("many:hash"), lambda: next(kv.set("many:hash").scan()):
        with pytest.raises(quorate.NotApplied):
            wrong()

    async def values():
        async with quorate.AsyncClient(cluster.seeds, **PATIENT) as client:
            return [value async for value in client.list("many:list").scan()]

    with ThreadPoolExecutor() as pool:
        assert pool.submit(asyncio.run, values()).result() == list(fields.values())


def test_threads_lose_no_update(kv):
    lock = kv.lock("mutex")

    def transfer(transaction):
        transaction.put("from", int(transaction.get("from") or 0) - 1).bucket("other").incr("to")

    def work(_):
        kv.transaction(transfer)
        kv.update("updated", lambda old: int(old or 0) + 1)
        with lock:
            kv.put("guarded", int(kv.get("guarded") or 0) + 1)

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(work, range(20)))
    assert kv.get("from") == b"-20"
    assert kv.bucket("other").get("to") == kv.get("updated") == kv.get("guarded") == b"20"


def test_a_transaction_that_raises_writes_nothing_and_runs_again_if_it_has_read_two_moments(kv):
    tries = []

    def decide(transaction):
        tries.append(transaction.put("never", 1))
        left = transaction.get("left")
        if len(tries) == 1:
            assert kv.commit().incr("left").incr("right").send().number("left") == 1
        raise LookupError(left == transaction.get("right"))

    with pytest.raises(LookupError, match="True"):
        kv.transaction(decide)
    with pytest.raises(RuntimeError, match="has ended"):
        tries[1].put("never", 2)
    with pytest.raises(quorate.Conflict):
        kv.commit().check("left", None).put("never", 3).send()
    assert kv.commit().get("never").get("left").send().values("never") == []


def test_a_lost_lock_is_told_and_its_writes_are_fenced(kv):
    with kv.lock("job", holder="me", ttl=PATIENCE), pytest.raises(quorate.LockTaken, match="me"):
        kv.lock("job", wait=0).__enter__()
    with pytest.raises(quorate.LockLost), kv.lock("job", ttl=1) as first:
        kv.delete("job")
        with kv.lock("job") as second:
            kv.using(fence=second.token).put("report", 2)
        with pytest.raises(quorate.Fenced):
            kv.using(fence=first.token).put("report", 1)
        eventually(lambda: first.left == 0)


def test_a_watch_raises_in_an_outage_if_asked_to(tmp_path):
    with Nodes(tmp_path, tls=False) as nodes, quorate.Client(f"{nodes.host()}:7400", connect_timeout=PATIENCE) as kv:
        nodes.run("put", "leader", "first")
        watch = kv.watch("leader", report_outages=True)
        assert next(watch).value == b"first"
        nodes.kill(2), nodes.kill(3)
        with pytest.raises(quorate.NotApplied):
            next(watch)


def test_many_watches_become_one(kv):
    def begins(watch):
        with contextlib.suppress(quorate.NotApplied):
            return next(watch).value == b"1"

    kv.put("followed:1", 1)
    watches = [kv.watch("followed:1", level="quorum") for _ in range(512)]
    assert all(map(begins, watches))
    with pytest.raises(quorate.NotApplied, match="keys or prefixes already"):
        next(kv.watch("followed:1"))
    for watch in watches:
        watch.close()
    eventually(lambda: begins(kv.watch_prefix("followed:")))


def test_a_watch_is_resumed_and_closed_from_another_thread(kv):
    session = quorate.Session()
    kv.put("watched:a", 1)
    assert next(kv.watch_prefix("watched:", resume=session)).value == b"1"
    kv.put("watched:b", 2)
    watch = kv.watch_prefix("watched:", resume=pickle.loads(pickle.dumps(session)))
    assert next(watch).key == b"watched:b"
    with ThreadPoolExecutor() as pool:
        rest = pool.submit(list, watch)
        eventually(rest.running)
        kv.get("meanwhile")
        watch.close()
        assert rest.result(PATIENCE) == []


def test_asyncio_runs_side_by_side_in_several_loops_and_a_cancelled_wait_loses_nothing(cluster):
    kv = cluster.async_client(**PATIENT)

    async def double(transaction):
        transaction.put("tasks", 2 * int(await transaction.get("tasks")))
        return await transaction.get("tasks")

    async def count():
        assert sorted(await asyncio.gather(*(kv.incr("tasks") for _ in range(200)))) == list(range(1, 201))
        async with kv.lock("turn"):
            assert await kv.transaction(double) == b"400"
        assert [key async for key in kv.keys("tasks")] == [b"tasks"]

    async def follow():
        await kv.log("events").push(*range(60))
        entries, seen = kv.log("events").follow(), []
        while len(seen) < 60:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(os.urandom(1)[0] % 2 * 0.01):
                    seen.append((await anext(entries))[0])
        assert seen == list(range(60))

    # Playwright may have left a loop running in the main thread.
    with ThreadPoolExecutor() as pool:
        list(pool.map(asyncio.run, [count(), follow()]))


@pytest.mark.parametrize(
    "wait",
    ["list(kv.watch('still'))", "kv.lock('held').__enter__()", "asyncio.run(anything())"],
)
def test_ctrl_c_ends_a_wait(cluster, kv, wait):
    text = f"""
        import signal, threading
        async def anything():
            return [read async for read in quorate.AsyncClient(**{PATIENT}).watch("still")]
        signal.signal(signal.SIGINT, signal.default_int_handler)
        try:
            threading.Timer(0.3, print).start()  # runs only if the wait has released the GIL
            {wait}
        except KeyboardInterrupt:
            print(kv.get("still"))
    """
    with kv.lock("held"), program(cluster, text, stdout=subprocess.PIPE) as process:
        process.stdout.readline()
        process.send_signal(signal.SIGINT)
        assert (process.communicate(timeout=PATIENCE)[0], process.returncode) == ("None\n", 0)


def test_forked_children_count_as_clients_of_their_own_and_leave_the_lock(cluster, kv):
    text = """
        in_session = kv.using(session=quorate.Session())
        with kv.lock("parent", holder="parent"):
            for _ in range(4):
                if os.fork() == 0:
                    for _ in range(25):
                        kv.incr("forked")
                    try:
                        in_session.get("forked")
                    except RuntimeError as error:
                        raise SystemExit("before a fork" not in str(error))
                    os._exit(1)
                kv.incr("forked")
            assert [os.wait()[1] for _ in range(4)] == [0] * 4
            assert kv.get("parent") == b"parent"
    """
    with program(cluster, text) as process:
        assert process.wait(PATIENCE) == 0
    assert kv.get("forked") == b"104"


def test_an_unknown_outcome_is_retried_or_settled_and_stays_unknown_without_a_connection():
    with testing.Cluster() as cluster, cluster.client(level="linearizable", **PATIENT) as kv:
        kv.using(via="n1").get("connected")
        cluster.pause("n1")
        hasty, ids = kv.using(via="n1", timeout=1), []
        for send in lambda: hasty.incr("a"), lambda: hasty.incr("b"), hasty.commit().incr("c").incr("d").send:
            with pytest.raises(quorate.OutcomeUnknown) as raised:
                send()
            ids.append(raised.value.op_id)
        with pytest.raises(quorate.OutcomeUnknown) as raised:
            quorate.Client("no-port").incr("a", op_id=ids[0])
        assert kv.incr("a", op_id=raised.value.op_id) == 1
        assert not kv.settle("b", ids[1]) and not kv.commit().get("c").get("d").settle(ids[2])
        cluster.resume("n1")
        assert [kv.get(key) for key in "abcd"] == [b"1", None, None, None]
        with pytest.raises(testing.ClusterError, match="no n9"):
            cluster.kill("n9")


def test_tls_and_logins(tmp_path):
    with Nodes(tmp_path) as shop:
        shop.user("kim", "read:*")
        token = shop.json("user", "token", "kim")["token"]

        def client(**login):
            return quorate.Client(f"{shop.host()}:7400", authority=shop.authority, **login, **PATIENT)

        client(certificate=tmp_path / "tls/admin.pem").put("secret", 1)
        for login in {"user": "kim", "password": "kim-password"}, {"token": token}:
            assert client(**login).get("secret") == b"1"
            with pytest.raises(quorate.Denied):
                client(**login).put("secret", 2)
        with pytest.raises(quorate.Denied):
            client(user="kim", password="wrong").get("secret")


def test_a_transaction_says_that_it_ran_out_of_time_or_has_ended(kv):
    def disturbed(transaction):
        transaction.get("disturbed")
        kv.incr("disturbed")
        transaction.put("disturbed", 0)

    def says_so():
        with pytest.raises(quorate.Error) as error:
            kv.using(timeout=1).transaction(disturbed)
        return error.type is quorate.Conflict and error.value.retryable and "ran out of time" in str(error.value)

    eventually(says_so)
    with pytest.raises(RuntimeError, match="the transaction has ended"):
        kv.transaction(lambda it: it.hash("kept")).set("a", 1)
    assert kv.transaction(lambda it: it.put("disturbed", 0).hash("kept").set("a", 1))


def test_a_watch_awaits_its_callback(cluster):
    async def main():
        async def up_to_date():
            watch.close()

        async with quorate.AsyncClient(cluster.seeds, **PATIENT) as kv:
            watch = kv.watch_prefix("nothing has this prefix", on_up_to_date=up_to_date)
            return [it async for it in watch]

    assert asyncio.run(main()) == []


def python_of(page):
    return "\n".join(text for _, kind, text in blocks(read(page)) if kind == "python")


@pytest.mark.parametrize("page", ["README.md", "python.md", "modelling.md"])
def test_the_python_of_a_page_runs(page, tmp_path):
    """Under pytest, which finds the fixture by the wheel's entry point."""
    with testing.Cluster() as cluster:
        text = python_of(page).replace("127.0.0.1:7400,127.0.0.1:7401", cluster.seeds)
        (tmp_path / "test_page.py").write_text(text + "\ndef test_it_has_written(): assert kv.count()")
        environment = os.environ | {"PYTHONPATH": site_packages(), "QUORATE_CLUSTER": cluster.seeds}
        subprocess.run([sys.executable, "-m", "pytest", "-q"], cwd=tmp_path, env=environment, check=True)


def test_mypy_knows_both_modes_and_the_stub_is_true(tmp_path):
    subprocess.run([ROOT / "scripts/prepare", "--scripts"], check=True)
    checks = """
        from typing import assert_type
        async def both(blocking: quorate.Client, waiting: quorate.AsyncClient) -> None:
            assert_type(blocking.bucket("b").get("k"), bytes | None)
            assert_type(await waiting.hash("k").all(), dict[bytes, bytes])
            assert_type([key async for key in waiting.keys()], list[bytes])
            assert_type(blocking.transaction(lambda it: it.read("k")), quorate.Read)
            blocking.put("k", 1.5)  # type: ignore[arg-type]
            waiting.put("k", 1)  # type: ignore[unused-coroutine]
    """
    (tmp_path / "page.py").write_text(f"{python_of('python.md')}\n{inspect.cleandoc(checks)}")
    options = {"cwd": tmp_path, "env": os.environ | {"PYTHONPATH": site_packages()}, "check": True}
    tools = TARGET / "lint/venv/bin"
    subprocess.run([tools / "mypy", "--strict", "page.py", ROOT / "python/examples/cart.py"], **options)
    (tmp_path / "allowed").write_text(".*__(all|class_getitem)__")
    subprocess.run([tools / "stubtest", "--allowlist", "allowed", "quorate._native"], **options)
