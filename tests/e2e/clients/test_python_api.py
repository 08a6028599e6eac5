"""What applications need of the Python client: resolvers, JSON, expiry, idempotency keys, fences, buckets and types."""

import asyncio
import inspect
import json
import os
import subprocess
import threading
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import pytest

from pages import ROOT
from test_python import PATIENT, make_siblings, quorate, testing, union
from wheel import TARGET, site_packages


@pytest.fixture(scope="module")
def cluster():
    with testing.Cluster() as running:
        yield running


@pytest.fixture
def kv(cluster):
    with cluster.client(**PATIENT) as client:
        yield client


def run(coroutine):
    """In a thread of its own: Playwright may have left a loop running in the main thread."""
    with ThreadPoolExecutor() as pool:
        return pool.submit(asyncio.run, coroutine).result()


def content_type(cluster, key):
    with urllib.request.urlopen(f"http://127.0.0.1:{cluster.ports['n1']['http']}/v1/kv/default/{key}") as response:
        return response.headers["Content-Type"]


def first_in_feed(kv, key):
    return next(it.read for page in kv.feed(prefix=key) for it in page.events if it.kind == "key")


def test_an_idempotency_key_names_a_command_in_any_client_and_spelling(cluster, kv):
    def over_http(*words, text="order 1"):
        url = f"http://127.0.0.1:{cluster.ports['n1']['http']}/v1/command"
        request = urllib.request.Request(url, json.dumps(words).encode(), {"Idempotency-Key": text})
        with urllib.request.urlopen(request) as response:
            return json.load(response)["result"]

    once, second = {"idempotency_key": "order 1"}, {"idempotency_key": "order 2"}
    assert kv.incr("once:n", **once) == over_http("INCR", "once:n") == over_http("decrby", "once:n", -1) == 1
    jobs, scores = kv.list("once:jobs"), kv.sorted_set("once:scores")
    assert jobs.push("a", **once) == over_http("rpush", "once:jobs", "a") == 1
    jobs.push("b")
    assert (jobs.pop(**second), over_http("RPOP", "once:jobs", text="order 2"), jobs.len()) == (b"b", "b", 1)
    assert scores.add("kim", 2, **once) == over_http("ZADD", "once:scores", "2.0", "kim") == 1
    assert scores.incr("kim", 3, **second) == float(over_http("ZINCRBY", "once:scores", 3, "kim", text="order 2")) == 5


def test_a_bucket_is_created_once_and_gets_a_feed(kv):
    for _ in range(2):
        kv.create_bucket("orders", level="linearizable", replicas=2)
    assert kv.bucket("orders").put("order", 1).level == "linearizable"
    with pytest.raises(quorate.NotApplied, match="other settings"):
        kv.create_bucket("orders", level="one")
    kv.enable_feed("orders", 3600)
    assert first_in_feed(kv.bucket("orders"), "order").value == b"1"
    with pytest.raises(quorate.NotApplied, match="no such bucket"):
        kv.enable_feed("nowhere", 3600)


def test_every_read_uses_the_resolver_in_the_thread_of_its_caller(cluster, kv):
    def merge(values):
        assert threading.current_thread() is caller
        return union(values)

    caller = threading.current_thread()
    kv.create_bucket("carts", feed=3600)
    plain = kv.bucket("carts")
    make_siblings(plain, "cart")
    newest = plain.read("cart").values[-1]
    for carts, value in (
        (cluster.client(resolve="newest", **PATIENT).bucket("carts"), newest),
        (kv.bucket("carts", resolve=merge), b"a,b"),
        (plain.using(resolve="newest").using(resolve=merge).using(level="all"), b"a,b"),
    ):
        reads = [carts.read("cart"), *carts.read_many(["cart"]), *carts.scan(), next(carts.watch("cart"))]
        reads += [first_in_feed(carts, "cart"), carts.transaction(lambda it: it.read("cart"))]
        # On a busy machine a write with a context may be retried, and is then there twice.
        assert [(read.value, set(read.values)) for read in reads] == [(value, {b"a", b"b"})] * 6
        assert carts.get("cart") == carts.transaction(lambda it: it.get("cart")) == value
        assert carts.commit().get("cart").send().value("cart") == value
    assert carts.get("cart", merge=min) == b"a"
    for unresolved in (
        lambda: plain.get("cart"),
        lambda: plain.transaction(lambda it: it.get("cart")),
        lambda: plain.commit().get("cart").send().value("cart"),
        lambda: carts.transaction(lambda it: it.put("cart", it.append("cart", ",c").get("cart"))),
    ):
        with pytest.raises(quorate.Siblings, match="resolver"):
            unresolved()
    assert carts.update("cart", lambda cart: cart + b",c") == b"a,b,c"
    assert set(plain.read("cart").values) == {b"a,b,c"}


def test_json_values_need_no_encoding(cluster, kv):
    kv = kv.using(level="linearizable")
    docs, kim = kv.json(), {"name": "Kïm", "tags": [1, 2.5, None, True]}
    docs.put("json:put", kim)
    docs.put_many({"json:many": kim}, ttl=600, level="all")
    assert docs.cas("json:cas", kim, expect=None) and docs.cas("json:cas", 1, expect=None).found == [kim]
    assert docs.cas("json:cas", kim, expect=kim)
    kv.put("json:update", '{"name": "Kïm"}')
    assert docs.update("json:update", lambda old: old | kim) == kim
    docs.commit().check("json:put", kim).put("json:commit", kim).send()
    docs.transaction(lambda it: it.put("json:transaction", it.get("json:put"), ttl=600))
    kv.transaction(lambda it: it.list("mixed").push(1) and it.json().put("json:mixed", kim))
    kv.commit().incr("counted").json().put("json:mixed-commit", kim).send()
    kv.update("json:put", bytes)
    keys = [key.decode() for key in kv.keys("json:")]
    reads = [*docs.scan("json:"), *docs.read_many(keys), next(docs.watch("json:put"))]
    assert [read.value for read in reads] == [kim] * 17
    assert {read.value for read in kv.scan("json:")} == {'{"name":"Kïm","tags":[1,2.5,null,true]}'.encode()}
    assert {content_type(cluster, key) for key in keys} == {"application/json"}
    assert docs.read("json:many").ttl and docs.read("json:transaction").ttl
    assert docs.commit().get("json:put").send().values("json:put") == [kim]
    kv.put("text", "milk")
    with pytest.raises(quorate.NotApplied, match="text.* is no JSON"):
        docs.get("text")


def test_a_resolver_gets_the_values_of_the_client_that_took_it(kv):
    context = kv.read("lists").context
    for value in [1], [2]:
        kv.json().put("lists", value, context=context)
    assert kv.json().using(resolve=lambda lists: sorted({*sum(lists, [])})).get("lists") == [1, 2]
    assert kv.using(resolve=lambda texts: max(texts) + b" ").json().get("lists") == [2]
    with pytest.raises(TypeError, match="resolver has returned None"):
        kv.json().using(resolve=lambda lists: lists[0].extend(lists[1])).update("lists", lambda old: old or [])
    assert sorted(kv.json().read("lists").values) == [[1], [2]]


@pytest.mark.parametrize("level", ["quorum", "linearizable"])
def test_update_keeps_the_expiry_unless_it_is_given_one(kv, level):
    """`update` made a session permanent."""
    kv = kv.using(level=level, resolve="newest")
    kv.put(level, "kim", ttl=600)
    before = kv.read(level).ttl
    kv.update(level, lambda old: old + b",dark")
    assert 0 < kv.read(level).ttl <= before
    kv.update(level, bytes, ttl=6000)
    assert kv.read(level).ttl > 600


def test_a_change_and_its_expiry_are_one_step(kv):
    def session(transaction):
        transaction.hash("ttl:hash").set("user", "kim")
        transaction.expire("ttl:hash", 600).incr("ttl:function", ttl=600).append("ttl:tail", "a", ttl=600)

    assert kv.incr("ttl:incr", ttl=600) == kv.append("ttl:append", "a", ttl=600) == 1
    kv.commit().incr("ttl:commit").expire("ttl:commit", 600).send()
    kv.transaction(session)
    kv.put_many({"ttl:many": 1}, ttl=600)
    assert [0 < read.ttl <= 601 for read in kv.read_many(kv.keys("ttl:"))] == [True] * 7
    kv.commit().persist("ttl:incr").send()
    kv.transaction(lambda it: it.persist("ttl:hash"))
    assert kv.read("ttl:incr").ttl is kv.read("ttl:hash").ttl is None


def test_another_client_repeats_a_write_by_its_idempotency_key(cluster, kv):
    def ship(transaction):
        return transaction.claim("ship 7") and bool(transaction.incr("shipped"))

    once = {"idempotency_key": "order 7"}
    for is_repeat, client in enumerate([kv, cluster.client(**PATIENT)]):
        client.put("once:put", "first", **once)
        client.delete("once:delete", **once)
        assert client.cas("once:cas", 1, expect=None, **once)
        assert client.incr("once:incr", **once) == client.append("once:append", "a", **once) == 1
        assert client.list("once:list").push("a", **once) == client.set("once:set").add("a", **once) == 1
        assert client.hash("once:hash").incr("a", **once) == client.sorted_set("once:scores").incr("a", **once) == 1
        assert client.log("once:log").push("a", **once) == 0
        assert client.commit().incr("packed").send(**once).repeated == is_repeat
        assert client.transaction(ship) != is_repeat
        if not is_repeat:
            kv.put_many({"once:put": "later", "once:delete": "later"}, level="linearizable")
    assert [it.value for it in kv.read_many(["once:put", "once:delete"])] == [b"later"] * 2
    assert kv.get("packed") == kv.get("shipped") == b"1"


def test_an_idempotency_key_with_other_content_is_refused(kv):
    once = {"idempotency_key": "order 9"}
    kv.json().put("reused:order", {"id": 7, "state": "paid"}, **once)
    kv.put("reused:order", "shipped", level="linearizable")
    kv.json().put("reused:order", {"state": "paid", "id": 7}, **once)
    kv.commit().incr("reused:paid").send(**once)
    with pytest.raises(quorate.NotApplied, match="other content"):
        kv.json().put("reused:order", {"id": 8}, **once)
    with pytest.raises(quorate.NotApplied, match="other content"):
        kv.commit().incr("reused:paid", 900).send(**once)
    assert (kv.get("reused:order"), kv.get("reused:paid")) == (b"shipped", b"1")


def test_the_transaction_of_a_late_holder_changes_nothing(kv):
    with kv.lock("report") as first:
        late = kv.using(fence=first.token)
    with kv.lock("report") as second:
        kv.using(fence=second.token).transaction(lambda it: it.put("total", 2))
    with pytest.raises(quorate.Fenced):
        late.commit().put("beside", 1).put("total", 1).send()
    with pytest.raises(quorate.Fenced):
        late.transaction(lambda it: it.put("beside", 1).incr("total"))
    assert (kv.get("beside"), kv.get("total")) == (None, b"2")


def test_one_caller_hears_that_a_member_is_new(cluster):
    """At the default level, both callers heard that for up to 39 of 100 names."""

    def claim(kv):
        return sum(start.wait() * 0 + kv.set(f"name:{name}").add("taken") for name in range(30))

    start = threading.Barrier(2, timeout=PATIENT["timeout"])
    with ThreadPoolExecutor(2) as pool:
        assert sum(pool.map(claim, [cluster.client(**PATIENT), cluster.client(**PATIENT)])) == 30


def test_an_unknown_push_is_settled_and_a_missing_await_is_not_true():
    async def main(kv):
        await kv.using(via="n1").get("connected")
        cluster.pause("n1")
        with pytest.raises(quorate.OutcomeUnknown) as raised:
            await kv.using(via="n1", timeout=1).list("jobs").push("job")
        forgotten = raised.value.settle()
        with pytest.raises(TypeError, match="await"):
            bool(forgotten)
        forgotten.close()
        cluster.resume("n1")
        applied = await kv.settle(raised.value)
        assert await kv.list("jobs").len() == applied

    with testing.Cluster() as cluster:
        run(main(cluster.async_client(**PATIENT)))


def test_an_async_call_is_a_coroutine_without_a_truth_value(cluster):
    async def main(kv):
        me = kv.using(session=(session := quorate.Session()))
        for call in (
            lambda: kv.cas("seat", 1, expect=None),
            lambda: kv.set("members").contains("a"),
            lambda: kv.json().get("seat"),
            lambda: kv.transaction(lambda it: it.claim("seat")),
            me.publish,
            session.publish,
        ):
            assert inspect.iscoroutine(pending := call()) and asyncio.iscoroutine(pending)
            with pytest.raises(TypeError, match="await"):
                bool(pending)
            assert "coro=" in repr(task := asyncio.create_task(pending))
            await asyncio.gather(task, call(), asyncio.wait_for(call(), PATIENT["timeout"]))

    run(main(cluster.async_client(**PATIENT)))


@pytest.mark.parametrize("make", [lambda it: mock.create_autospec(it, instance=True), mock.MagicMock])
def test_only_the_mock_of_an_async_class_is_awaited(make):
    for kind in quorate.AsyncClient, quorate.AsyncJsonClient, quorate.AsyncTransaction:
        fake = make(kind)
        fake.get.return_value = b"milk"
        assert run(fake.get("cart")) == b"milk"
        assert not inspect.isawaitable(fake.bucket("other"))
        assert inspect.iscoroutinefunction(kind.get)
    run(make(quorate.AsyncClient).transaction(print))
    assert not inspect.isawaitable(make(quorate.Client).get("cart"))


# Strict mypy reports an `ignore` that is not needed, so each one asserts an error.
MISTAKES = """
    from typing import TypedDict, assert_type
    import quorate

    class Cart(TypedDict):
        items: list[str]

    async def mistakes(kv: quorate.AsyncClient, error: quorate.OutcomeUnknown, setting: str) -> None:
        await kv.put("a", "b", level="qourum")  # type: ignore[arg-type]
        kv.using(level="within:2s").using(level=quorate.as_level(setting)).using(level=(await kv.read("a")).level)
        if error.settle():  # type: ignore[truthy-bool]
            kv.publish()  # type: ignore[unused-coroutine]
        if kv.settle(error):  # type: ignore[truthy-bool]
            kv.transaction(lambda it: it.claim("a"))  # type: ignore[unused-coroutine]
        carts: quorate.AsyncJsonClient[Cart] = kv.json()
        await carts.put("a", {"item": []})  # type: ignore[typeddict-item, typeddict-unknown-key]
        assert_type(await carts.using(resolve=lambda it: it[0]).get("a"), Cart | None)
        assert_type([read.value async for read in carts.scan()], list[Cart | None])
        assert_type(await carts.transaction(lambda it: it.get("a")), Cart | None)
        assert_type((await carts.commit().get("a").send()).values("a"), list[Cart])

    def blocking(kv: quorate.Client, error: quorate.OutcomeUnknown) -> None:
        if kv.settle(error):
            kv.using(resolve="oldest")  # type: ignore[arg-type]
"""
RELEASED = """
    import asyncio
    import quorate

    def blocking(kv: quorate.Client, error: quorate.OutcomeUnknown, read: quorate.Read, cas: quorate.Cas) -> bytes:
        applied: bool = error.settle()
        quorate.Session().publish()
        commit: quorate.Commit[quorate.Blocking] = kv.commit()
        done: quorate.Committed = commit.put("a", 1).append("b", "c").send()
        if error.settle() and error.settle() is True and applied and cas.found:
            return cas.found[0] + done.values("a")[0]
        return read.values[0]

    async def waiting(error: quorate.OutcomeUnknown, page: quorate.FeedPage) -> bytes | None:
        await quorate.Session().publish()
        if await error.settle() and await asyncio.create_task(error.settle()):
            return page.events[0].read.value
        return None
"""


@pytest.mark.parametrize(
    ("text", "flags"), [(MISTAKES, ["--enable-error-code=truthy-bool"]), (RELEASED, [])], ids=["mistakes", "released"]
)
def test_mypy_reports_mistakes_and_accepts_released_programs(text, flags, tmp_path):
    subprocess.run([ROOT / "scripts/prepare", "--scripts"], check=True)
    command = [TARGET / "lint/venv/bin/mypy", "--strict", *flags, "-c", text := inspect.cleandoc(text)]
    subprocess.run(command, cwd=tmp_path, env=os.environ | {"PYTHONPATH": site_packages()}, check=True)
    exec(text, {"__name__": __name__})
