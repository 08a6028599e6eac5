"""An idempotency key works for a day, over HTTP and Redis. Its receipt is hidden, needs no right, and is backed up."""

import contextlib
import itertools
import json
import random
import re
import shlex
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import requests

from conftest import eventually
from nodes import Nodes

Write = tuple[str, str, object]
HOUR_MS = 3_600_000


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Nodes]:
    with Nodes(tmp_path_factory.mktemp("shop"), tls=False) as running:
        yield running


def send(nodes: Nodes, write: Write, text: str, node: int = 1, user: str | None = None, **headers: str):
    method, path, body = write
    headers = {name.replace("_", "-"): it for name, it in headers.items()} | {"Idempotency-Key": text}
    data = body if isinstance(body, str | None) else json.dumps(body)
    return nodes.http(method, f"/v1/{path}", user, node, data=data, headers=headers)


def count(key: str, by: int = 1, bucket: str = "default") -> Write:
    return "POST", f"command?bucket={bucket}", ["INCRBY", key, by]


def commit(key: str, by: int = 1, bucket: str = "default") -> Write:
    return "POST", f"transaction?bucket={bucket}", {"operations": [{"op": "incr", "key": key, "by": by}]}


def put(key: str, value: str) -> Write:
    return "PUT", f"kv/default/{key}", value


def value(nodes: Nodes, key: str) -> str:
    return nodes.run("get", key, "--level", "linearizable").strip()


def restart_ahead(nodes: Nodes, hours: int):
    for node in 1, 2, 3:
        nodes.kill(node)
    for node in 1, 2, 3:
        nodes.start(node, "--enable-faults", "--initial-faults", json.dumps({"links": {}, "skew_ms": hours * HOUR_MS}))
    nodes.until_ready()


def test_every_kind_of_write_is_remembered_for_a_day(tmp_path: Path):
    """A quiet key forgot an idempotency key after ten minutes."""
    writes = [
        count("sold"),
        ("POST", "command", ["RPUSH", "jobs", "a"]),
        ("POST", "command", ["RPOP", "jobs"]),
        ("POST", "change", ["append", "text", "a"]),
        ("POST", "change", ["push", "log", "a"]),
        put("state", "paid"),
        ("DELETE", "kv/default/cart", None),
    ]

    def answers(node: int) -> list[object]:
        sent = [send(nodes, write, f"order {number}", node) for number, write in enumerate(writes)]
        assert all(it.ok for it in sent), [it.text for it in sent]
        redis = nodes.redis(node=node)
        assert not redis("QUORATE", "PUT", "by redis", "paid", "ID", "order").startswith("-")
        assert send(nodes, put("by-context", "paid"), "order", node, Quorate_Context=context).ok
        swapped = redis("QUORATE", "CAS", "swapped", "ABSENT", "paid", "ID", "order")
        return [swapped, *((it.text, it.headers.get("ETag")) for it in sent)]

    with Nodes(tmp_path, tls=False) as nodes:
        context = nodes.http("PUT", "/v1/kv/default/by-context", data="open").headers["Quorate-Context"]
        first, replaced = answers(1), ["state", "cart", "by redis", "by-context", "swapped"]
        assert "repeated" not in send(nodes, commit("packed"), "order").json()
        for key in replaced:
            nodes.run("put", key, "later", "--level", "linearizable")
        restart_ahead(nodes, 23)
        assert answers(2) == first
        assert send(nodes, commit("packed"), "order").json()["repeated"]
        assert [value(nodes, key) for key in ["sold", "packed", *replaced]] == ["1", "1", *["later"] * 5]
        restart_ahead(nodes, 25)
        assert send(nodes, count("sold"), "order 0").json() == {"result": 2}


def test_a_busy_key_counts_each_order_once_and_repeats_its_answer(nodes: Nodes):
    """A busy key remembered only its last 256 idempotency keys. Three nodes get the first orders at the same time."""

    def sell(order: int, node: int = 1) -> int:
        return eventually(lambda: send(nodes, count("busy"), f"order {order}", node).json().get("result"))

    with ThreadPoolExecutor(6) as pool:
        sums = list(pool.map(sell, sorted([*range(20)] * 3), [1, 2, 3] * 20))
    assert sums[0::3] == sums[1::3] == sums[2::3] and sorted(sums[0::3]) == list(range(1, 21))
    assert [sell(order) for order in range(20, 300)] == list(range(21, 301))
    assert (sell(0), value(nodes, "busy")) == (sums[0], "300")


def test_each_order_counts_once_while_nodes_are_killed(tmp_path: Path):
    """A coordinator may die between the vote of the key and that of its receipt."""

    def sell(order: int) -> int:
        def result() -> int | None:
            with contextlib.suppress(requests.RequestException):
                return send(nodes, count("sold"), f"order {order}", random.randint(1, 3)).json().get("result")

        return eventually(result)

    def sell_until_stopped() -> dict[int, int]:
        return {order: sell(order) for order in itertools.takewhile(lambda _: not stop.is_set(), orders)}

    orders, stop = itertools.count(), threading.Event()
    with Nodes(tmp_path, tls=False) as nodes, ThreadPoolExecutor() as pool:
        sellers = [pool.submit(sell_until_stopped) for _ in range(3)]
        try:
            for node in 1, 2, 3, 1:
                sell(next(orders))
                nodes.kill(node)
                nodes.start(node)
                nodes.until_ready()
        finally:
            stop.set()
        first = {order: sold for seller in sellers for order, sold in seller.result().items()}
        again = [sell(order) for order in range(next(orders))]
        assert sorted(again) == list(range(1, len(again) + 1)) and value(nodes, "sold") == str(len(again))
        assert all(again[order] == sold for order, sold in first.items())


def test_the_same_text_with_other_content_is_refused(nodes: Nodes):
    """A second transaction succeeded and did nothing. A second write of one key was applied."""
    pairs = [
        (count("other:n"), count("other:n", 2)),
        (put("other:v", "1"), put("other:v", "2")),
        (put("other:v", "1"), ("DELETE", "kv/default/other:v", None)),
        (commit("other:t"), commit("other:t", 2)),
        (commit("other:t"), commit("other:u")),
    ]
    for first, second in pairs:
        assert send(nodes, first, "other").ok
        problem = send(nodes, second, "other", node=2).json()
        assert (problem["status"], problem["outcome"]) == (422, "not_applied") and "other content" in problem["detail"]
    refused = nodes.redis()("QUORATE", "PUT", "other:v", "2", "ID", "other")
    assert refused.startswith("-ERR") and "other content" in refused
    assert [value(nodes, f"other:{it}") for it in "nvt"] == ["1"] * 3


def test_json_in_another_order_and_a_quoted_header_are_a_repeat(nodes: Nodes):
    def in_transaction(document: dict[str, int]) -> Write:
        return "POST", "transaction", {"operations": [{"op": "put", "key": "json", "json": document}]}

    assert send(nodes, put("json", '{"a":1,"b":2}'), 'say "hi"').ok
    assert send(nodes, in_transaction({"a": 1, "b": 2}), "t").ok
    nodes.run("put", "json", "later", "--level", "linearizable")
    assert send(nodes, put("json", '{ "b": 2, "a": 1 }'), r'"say \"hi\""').ok
    assert not nodes.redis()("QUORATE", "PUT", "json", '{"b":2,"a":1}', "ID", 'say "hi"').startswith("-")
    assert send(nodes, in_transaction({"b": 2, "a": 1}), '"t"').json()["repeated"]
    assert value(nodes, "json") == "later"


def test_a_refusal_is_repeated_and_leaves_the_text_free(nodes: Nodes):
    """A late copy of a refused request must not be applied, but the caller may try again with a new condition."""
    nodes.run("put", "seat", "taken", "--level", "linearizable")
    assert send(nodes, put("seat", "kim"), "book", If_None_Match="*").json()["current"][0]["value"] == "taken"
    token = nodes.http("DELETE", "/v1/kv/default/seat?level=linearizable").headers["ETag"]
    assert send(nodes, put("seat", "kim"), "book", If_None_Match="*").status_code == 412
    assert send(nodes, put("seat", "kim"), "book", If_Match=token).ok
    assert send(nodes, put("seat", "kim"), "book", If_None_Match="*").ok and value(nodes, "seat") == "kim"


def test_the_contexts_of_a_write_and_of_its_repeat_replace_what_they_have_seen(nodes: Nodes):
    first, again = (send(nodes, put("cart", "milk"), "cart").headers["Quorate-Context"] for _ in range(2))
    assert nodes.http("DELETE", "/v1/kv/default/cart", headers={"Quorate-Context": again}).ok
    assert value(nodes, "cart") == "milk"
    assert nodes.http("PUT", "/v1/kv/default/cart", data="eggs", headers={"Quorate-Context": first}).ok
    assert value(nodes, "cart") == "eggs"


def test_a_write_with_a_context_needs_only_a_majority_after_a_restart(tmp_path: Path):
    with Nodes(tmp_path, tls=False) as nodes:
        restart_ahead(nodes, 0)
        nodes.kill(3)
        eventually(lambda: nodes.http("DELETE", "/v1/kv/default/cart").ok)
        seen = nodes.http("GET", "/v1/kv/default/cart").headers["Quorate-Context"]
        eventually(lambda: send(nodes, put("cart", "milk"), "order 1", Quorate_Context=seen).ok)
        assert send(nodes, put("cart", "milk"), "order 1", 2, Quorate_Context=seen).ok
        assert nodes.run("get", "cart") == "milk"


@pytest.mark.parametrize(
    ("words", "other"),
    [
        ("put KEY 5", "put KEY 6"),
        ("del KEY", "put KEY 6"),
        ("incr KEY 5", "incr KEY 6"),
        ("cas KEY --expect value:1 --set 5", "cas KEY --expect value:1 --set 6"),
        ("expire KEY 1h", "persist KEY"),
        ("txn 'incr KEY 5'", "txn 'incr KEY 6'"),
    ],
)
def test_the_command_line_repeats_a_write_under_its_idempotency_key(nodes: Nodes, words: str, other: str):
    key = f"shell:{words.split()[0]}"
    words, other = ([*shlex.split(it.replace("KEY", key)), "--idempotency-key", key] for it in (words, other))
    nodes.run("put", key, "1")
    nodes.run(*words)
    nodes.run("put", key, "later")
    nodes.run(*words)
    assert "other content" in nodes.run(*other, code=1)
    assert (value(nodes, key), nodes.run("ttl", key, "--output", "raw")) == ("later", "")


def test_the_command_line_pushes_an_entry_once(nodes: Nodes):
    texts = "order 1", "order 1", "order 2"
    assert [int(nodes.run("log", "push", "sales", "tea", "--idempotency-key", it)) for it in texts] == [0, 0, 1]


def test_the_operation_of_an_unknown_outcome_leads_to_the_receipt(tmp_path: Path):
    def settle(key: str, operation: str) -> bool:
        return nodes.http("POST", "/v1/settle", json={"operation": operation, "keys": [{"key": key}]}).json()["applied"]

    with Nodes(tmp_path, tls=False) as nodes:
        assert send(nodes, count("old"), "order").ok
        for node in 2, 3:
            nodes.kill(node)
        old, new, never = (send(nodes, count(key), "order").json()["operation"] for key in ("old", "new", "never"))
        for node in 2, 3:
            nodes.start(node)
        nodes.until_ready()
        for key, text in ("old", old), ("new", new), ("new", "order"):
            assert send(nodes, count(key), text).json() == {"result": 1}
        assert settle("old", old) and settle("new", new)
        assert settle("never", never) == send(nodes, count("never"), "order").ok


def test_a_transaction_with_an_idempotency_key_is_settled_by_the_name_of_its_receipt(nodes: Nodes):
    greeting = nodes.http("POST", "/v1/clients").json()
    operation = f"{greeting['client']}.0.2.{greeting['now_ms']}"
    body = {"operations": [{"op": "incr", "key": "settled"}], "idempotency_key": "settle 1"}
    whole = send(nodes, ("POST", "transaction", body), operation, Quorate_Attempt="1").json()["transaction"]
    for name in operation, whole:
        asked = {"operation": name, "transaction": True, "keys": [{"key": "settled"}, {"key": "idempotency:settle 1"}]}
        assert nodes.http("POST", "/v1/settle", json=asked).json() == {"applied": True}


def test_receipts_show_in_no_scan_feed_watch_or_count(nodes: Nodes):
    def follow(cursor: str | None) -> tuple[set[str], str | None]:
        keys = set()
        for _ in range(100):
            page = nodes.http("POST", "/v1/feed?bucket=plain", data=cursor).json()
            keys |= {it.get("key", it.get("key_base64")) for it in page["events"] if it["event"] == "key"}
            cursor = page["cursor"]
            if page["up_to_date"]:
                break
        return keys, cursor

    assert nodes.http("PUT", "/v1/buckets/plain", json={"feed": "1h"}).ok
    eventually(lambda: all(nodes.http("GET", "/v1/kv/plain", node=node).ok for node in (1, 2, 3)))
    _, cursor = follow(None)
    with nodes.http("GET", "/v1/watch?bucket=plain&prefix=", stream=True) as watch:
        for order in range(20):
            assert all(send(nodes, write("sold", 1, "plain"), f"order {order}").ok for write in (count, commit))
        assert nodes.http("PUT", "/v1/kv/plain/%ff%ff?level=all", data="last").ok
        events = (json.loads(line[5:]) for line in watch.iter_lines(1) if re.match(rb"data: ?\{", line))
        watched = (it.get("key", it.get("key_base64")) for it in events)
        assert set(iter(watched.__next__, "//8=")) <= {"sold"}
    assert follow(cursor)[0] == follow(None)[0] == {"sold", "//8="}
    for order, keys in ("", ["sold", "//8="]), ("&reverse=true", ["//8=", "sold"]):
        items = nodes.http("GET", f"/v1/kv/plain?limit=5{order}").json()["items"]
        assert [it.get("key", it.get("key_base64")) for it in items] == keys
    assert nodes.run("count", "--bucket", "plain").strip() == "2"


def test_a_receipt_needs_no_right_and_no_quota_and_belongs_to_its_user(tmp_path: Path):
    with Nodes(tmp_path) as nodes:
        for user in "kim", "lee":
            nodes.user(user, "write:default/shop:", options=["--keys", "2"])
        nodes.run("quota", "set", "default", "--keys", "2")
        for user, order in [(user, order) for user in ("kim", "lee", "kim") for order in range(5)]:
            assert all(send(nodes, write("shop:sold"), f"order {order}", user=user).ok for write in (count, commit))
        assert value(nodes, "shop:sold") == "20" and nodes.redis(certificate="tls/admin.pem")("DBSIZE") == 1
        assert "request denied" not in "".join(nodes.log(node) for node in (1, 2, 3))
        kims = nodes.http("GET", "/v1/receipt?text=order+1", "kim").json()
        forged = {"operations": [{"op": "put", "value": "applied", "ttl": "1h"} | kims]}
        lasting = {"operations": [{"op": "put", "value": "applied"} | kims]}
        for user, body in ("lee", forged), ("lee", {"operations": [{"op": "get"} | kims]}), ("kim", lasting):
            assert nodes.http("POST", "/v1/transaction", user, json=body).status_code == requests.codes.forbidden


def test_receipts_move_with_their_keys_and_come_back_from_a_backup(tmp_path: Path):
    def sell(nodes: Nodes, order: int) -> list[object]:
        counts = [send(nodes, count(f"sold:{key}"), f"order {order}").json()["result"] for key in range(20)]
        return [set(counts), send(nodes, commit("packed"), f"order {order}").json().get("repeated", False)]

    (new := tmp_path / "new").mkdir()
    with Nodes(tmp_path, tls=False) as old:
        assert sell(old, 1) == [{1}, False]
        old.configure(4, (1, 2, 3, 4))
        old.start(4, "--auto", "--join", f"{old.host()}:7400")
        eventually(lambda: old.is_ready(4))
        old.run("node", "remove", "n2", "--yes")
        assert sell(old, 1) == [{1}, True]
        old.run("backup", "create", "backups")
        assert sell(old, 2) == [{2}, False]
        old.run("backup", "restore", "backups", "--bucket", "default", "--replace")
        assert (sell(old, 1), sell(old, 2)) == ([{1}, True], [{2}, False])
        assert value(old, "sold:0") == "2"
    with Nodes(new, "new", tls=False) as restored:
        restored.run("backup", "restore", "../backups")
        assert (sell(restored, 1), value(restored, "sold:0")) == ([{1}, True], "1")


@pytest.mark.parametrize("level", ["quorum", "linearizable"])
def test_the_writes_of_a_batch_take_its_operation_id(nodes, level):
    def batch(*keys, op="put"):
        given = {"value": "first"} if op == "put" else {}
        return "POST", f"batch?level={level}", {"operations": [{"op": op, "key": level + it, **given} for it in keys]}

    greeting = nodes.http("POST", "/v1/clients").json()
    operation = f"{greeting['client']}.0.2.{greeting['now_ms']}"
    assert "names each key once" in send(nodes, batch("a", "a"), operation).text
    assert "only puts or deletes" in send(nodes, batch("a", op="get"), operation).text
    assert send(nodes, batch("a"), "no id").status_code == 400
    for attempt, node in ("1", 1), ("2", 2):
        results = send(nodes, batch("a", "b"), operation, node, Quorate_Attempt=attempt).json()["results"]
        assert [it["status"] for it in results] == [204, 204]
        if level == "linearizable" and attempt == "1":
            nodes.run("put", f"{level}a", "later", "--level", level)
    assert value(nodes, f"{level}a") == ("later" if level == "linearizable" else "first")
    assert value(nodes, f"{level}b") == "first"
