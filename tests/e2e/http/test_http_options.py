"""The options of HTTP requests: expiry, fences, idempotency keys and JSON values, and the refusal of all others."""

import http.client
import json
import time

import pytest
import requests
from requests import get, post, put

from conftest import Cluster

Json = dict[str, object]
TOKEN = "0.0.0.0.1"
OPTIONS = {
    "level": {"headers": {"Quorate-Level": "quorum"}},
    "level=": {"params": {"level": "quorum"}},
    "session": {"headers": {"Quorate-Session": "new"}},
    "context": {"headers": {"Quorate-Context": "c1."}},
    "deadline": {"headers": {"Quorate-Deadline": str(2**53)}},
    "idempotency": {"headers": {"Idempotency-Key": "order 7"}},
    "if-match": {"headers": {"If-Match": TOKEN}},
    "if-none-match": {"headers": {"If-None-Match": "*"}},
    "fence=": {"params": {"fence": TOKEN}},
    "ttl=": {"params": {"ttl": "1h"}},
    "quorate-fence": {"headers": {"Quorate-Fence": TOKEN}},
}
WRITE = "level session deadline idempotency fence"
# A request, its body, and the options that it takes. A GET is safe to repeat, so it takes any idempotency key.
ROUTES = [
    ("GET kv/default/a", None, "level session deadline idempotency if-match if-none-match"),
    ("PUT kv/default/a", 1, f"{WRITE} context if-match if-none-match ttl"),
    ("DELETE kv/default/a", None, f"{WRITE} context if-match if-none-match"),
    ("GET kv/default", None, "level deadline idempotency"),
    ("GET entries/default/a", None, "level session deadline idempotency"),
    ("GET log/default/a", None, "level deadline idempotency"),
    ("GET feed", None, "deadline idempotency"),
    ("GET watch?key=a", None, "level idempotency"),
    ("GET receipt?text=a", None, "level deadline idempotency"),
    ("POST batch", {"operations": []}, "level deadline idempotency"),
    ("POST transaction", {"operations": [{"op": "incr", "key": "b"}]}, "level deadline idempotency fence"),
    ("POST command", ["INCR", "c"], f"{WRITE} ttl"),
    ("POST change", ["append", "d", "x"], f"{WRITE} ttl"),
    ("POST preview", {"command": ["HLEN", "e"]}, "level deadline"),
    ("POST settle", {"operation": "none", "keys": []}, "level deadline"),
    ("POST publish", None, "level session deadline"),
    ("POST clients", None, ""),
    ("PUT buckets/default", {}, "deadline"),
    *((f"GET {it}", None, "idempotency") for it in ("replicas/default/a", "cluster", "ring", "repair", "activity")),
]


@pytest.mark.parametrize(("route", "body", "taken"), ROUTES, ids=[it[0] for it in ROUTES])
def test_a_route_refuses_each_option_that_it_does_not_apply(cluster: Cluster, route: str, body: object, taken: str):
    method, path = route.split()
    for name, option in OPTIONS.items():
        with requests.request(method, f"{cluster.url()}/v1/{path}", json=body, stream=True, **option) as answer:
            is_refused = answer.status_code == 400 and answer.json()["detail"].startswith("there is no ")
        assert is_refused == (name.rstrip("=") not in taken.split()), name


def commit(cluster: Cluster, *operations: Json, query: str = "", **fields: object) -> requests.Response:
    return post(f"{cluster.url()}/v1/transaction?{query}", json={"operations": operations, **fields})


def read(cluster: Cluster, key: str) -> requests.Response:
    return get(f"{cluster.url()}/v1/kv/default/{key}?level=linearizable")


def test_a_field_that_is_not_for_its_operation_is_refused(cluster: Cluster):
    wrong = [("get", "value"), ("get", "context"), ("get", "if_match"), ("delete", "ttl"), ("delete", "content_type")]
    for op, field in wrong:
        answer = post(f"{cluster.url()}/v1/batch", json={"operations": [{"op": op, "key": "a", field: "1s"}]})
        assert answer.status_code == 400 and field in answer.json()["detail"]
    for op in "delete", "persist", "get":
        assert "ttl" in commit(cluster, {"op": op, "key": "a", "ttl": "1s"}).json()["detail"]
    for route, words in ("command", ["HSET", "a", "b", "c"]), ("change", ["set_if_greater", "a", 1]):
        assert "ttl" in post(f"{cluster.url()}/v1/{route}?ttl=1s", json=words).json()["detail"]


def test_a_count_and_a_transaction_set_an_expiry(cluster: Cluster):
    assert post(f"{cluster.url()}/v1/command?ttl=1h", json=["INCRBY", "e1", 5]).json() == {"result": 5}
    steps = [
        {"op": "incr", "key": "e2", "ttl": "1h"},
        {"op": "incr", "key": "e3"},
        {"op": "command", "key": "e3", "command": ["EXPIRE", "e3", 3600]},
        {"op": "expire", "key": "e4", "ttl": "1h"},
        {"op": "command", "key": "e4", "command": ["HSET", "e4", "user", "kim"]},
    ]
    assert commit(cluster, *steps).ok
    for key in "e1", "e2", "e3", "e4":
        assert 3_000_000 < int(read(cluster, key).headers["Quorate-Ttl-Ms"]) < 3_602_000
    assert commit(cluster, {"op": "persist", "key": "e1"}).ok and "Quorate-Ttl-Ms" not in read(cluster, "e1").headers


def test_a_time_of_expiry_is_written_and_read(cluster: Cluster):
    at_ms, url = int(1000 * time.time()) + 3_600_000, f"{cluster.url()}/v1/kv/default/at1"
    assert put(f"{url}?expires_ms={at_ms}", "1").ok
    step = {"op": "put", "value": "1", "expires_ms": at_ms}
    assert commit(cluster, step | {"key": "at2"}).ok
    assert post(f"{cluster.url()}/v1/batch", json={"operations": [step | {"key": "at3"}]}).ok
    assert {read(cluster, f"at{it}").headers["Quorate-Expires-Ms"] for it in "123"} == {str(at_ms)}
    assert put(f"{url}?expires_ms={at_ms}&ttl=1h", "1").status_code == 400


def test_a_fenced_transaction_of_an_earlier_holder_changes_nothing(cluster: Cluster):
    old, new = (commit(cluster, {"op": "incr", "key": "lock"}).json()["results"][0]["token"] for _ in range(2))
    assert commit(cluster, {"op": "incr", "key": "guarded"}, query=f"fence={new}").ok
    late = commit(cluster, {"op": "incr", "key": "guarded"}, {"op": "incr", "key": "other"}, query=f"fence={old}")
    assert (late.status_code, late.json()["fenced"], read(cluster, "other").status_code) == (409, True, 404)


def test_a_transaction_with_an_idempotency_key_is_applied_once(cluster: Cluster):
    step = {"op": "incr", "key": "orders"}
    assert "repeated" not in commit(cluster, step, idempotency_key="order 9").json()
    headers = {"Idempotency-Key": "order 9"}
    again = post(f"{cluster.url(2)}/v1/transaction", json={"operations": [step]}, headers=headers)
    assert (again.json()["repeated"], again.json()["results"], read(cluster, "orders").text) == (True, [], "1")


def test_json_values_need_no_encoding(cluster: Cluster):
    value = '{ "b" : [ 12345678901234567890123, "a \\" b\\\\" ],\n "a" : null }'
    for route in "batch", "transaction":
        body = f'{{"operations": [{{"op": "put", "key": "json:{route}", "json": {value}}}]}}'
        assert post(f"{cluster.url()}/v1/{route}", body).ok
        stored = read(cluster, f"json:{route}")
        assert stored.text == '{"b":[12345678901234567890123,"a \\" b\\\\"],"a":null}'
        assert stored.headers["Content-Type"] == "application/json"
        gets = {"operations": [{"op": "get", "key": f"json:{route}"}]}
        found = post(f"{cluster.url()}/v1/{route}?json=true", json=gets)
        assert found.json()["results"][0]["siblings"][0]["json"] == json.loads(value)
    null, text = {"op": "put", "key": "json:null", "json": None}, {"op": "put", "key": "json:x", "value": "x"}
    assert commit(cluster, null, text).ok
    shown = [it["siblings"][0] for it in get(f"{cluster.url()}/v1/kv/default?prefix=json:&json=true").json()["items"]]
    assert [it.get("json", it.get("value")) for it in shown] == [json.loads(value), None, json.loads(value), "x"]


def test_a_batch_that_arrives_twice_runs_once(cluster: Cluster):
    headers = {"Quorate-Delivery": f"{post(f'{cluster.url()}/v1/clients').json()['ticket']}.0.1"}
    batch = {"operations": [{"op": "put", "key": "delivered", "value": "1", "if_none_match": "*"}]}
    first, second, other = (post(f"{cluster.url(node)}/v1/batch", json=batch, headers=headers) for node in (1, 1, 2))
    assert first.json()["results"][0]["status"] == 204 and second.json() == first.json()
    assert (other.status_code, other.json()["outcome"]) == (410, "unknown")


def test_a_parameter_that_is_given_twice_is_refused(cluster: Cluster) -> None:
    refused = put(f"{cluster.url()}/v1/kv/default/twice?ttl=30s&ttl=1h", "x")
    assert refused.status_code == 400 and "given twice" in refused.text


@pytest.mark.parametrize(
    ("header", "first", "second", "status"),
    [
        ("Quorate-Level", "one", "all", 400),
        ("Idempotency-Key", "order 1", "order 2", 400),
        ("Quorate-Level", "all", "all", 204),
        ("Accept", "text/plain", "application/json", 204),
    ],
)
def test_an_option_header_with_two_values_is_refused(cluster: Cluster, header, first, second, status):
    key = f"{header}-{first}".replace(" ", "-")
    connection = http.client.HTTPConnection("127.0.0.1", cluster.port("http"))
    connection.putrequest("PUT", f"/v1/kv/default/{key}")
    for name, value in (header, first), (header, second), ("Content-Length", "1"):
        connection.putheader(name, value)
    connection.endheaders(b"x")
    assert connection.getresponse().status == status
    connection.close()
    assert read(cluster, key).ok == (status == 204)


def test_the_parameter_overrides_the_header_and_the_answer_names_the_level(cluster: Cluster):
    url = f"{cluster.url()}/v1/kv/default/overridden"
    for header, parameter in ("one", "linearizable"), ("linearizable", "all"):
        options = {"headers": {"Quorate-Level": header}, "params": {"level": parameter}}
        assert put(url, "x", **options).headers["Quorate-Level"] == parameter
        assert get(url, **options).headers["Quorate-Level"] == parameter


@pytest.mark.parametrize(("coding", "status"), [("chunked", 204), ("gzip, chunked", 400)])
def test_no_transfer_coding_is_stored_as_the_value(cluster: Cluster, coding: str, status: int):
    connection = http.client.HTTPConnection("127.0.0.1", cluster.port("http"))
    connection.request("PUT", f"/v1/kv/default/coded{status}", b"1\r\nx\r\n0\r\n\r\n", {"Transfer-Encoding": coding})
    assert connection.getresponse().status == status
    connection.close()
    assert read(cluster, f"coded{status}").ok == (status == 204)
