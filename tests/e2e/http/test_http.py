"""The HTTP API."""

import email
import http.client
import json
import os
import re
import socket
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
import requests
from requests import delete, get, post, put

from conftest import PATIENCE, eventually

MIB = 1 << 20
LINEARIZABLE = {"level": "linearizable"}


@pytest.fixture
def kv(cluster):
    return f"{cluster.url()}/v1/kv/default"


@pytest.fixture
def url(kv, request):
    """A key of this test's own."""
    return f"{kv}/{request.node.name}"


def done(answer):
    assert answer.status_code == 204, answer.text
    return answer.headers


def problem(answer, status):
    assert (answer.status_code, answer.headers.get("Content-Type")) == (status, "application/problem+json"), answer.text
    found = answer.json()
    assert (found["status"], found["outcome"]) == (status, "not_applied") and found["detail"]
    return found


def values(item):
    return [sibling["value"] for sibling in item["siblings"]]


def events(answer):
    assert answer.headers["Content-Type"] == "text/event-stream"
    for line in answer.iter_lines(chunk_size=None):
        if line.startswith(b"event: "):
            name = line[7:].decode()
        elif line.startswith(b"data: "):
            yield name, json.loads(line[6:])


@pytest.mark.parametrize("value", [b"", bytes(range(256)), b"v" * MIB], ids=len)
def test_a_value_is_put_read_and_deleted(url, value):
    problem(get(url), 404)
    done(put(url, value))
    answer = get(url)
    assert (answer.status_code, answer.content) == (200, value)
    assert answer.headers["Content-Type"] == "application/octet-stream"
    assert requests.head(url).headers["Content-Length"] == str(len(value))
    done(delete(url))
    problem(get(url), 404)


def test_a_key_is_any_bytes_and_the_same_through_both_doors(cluster, kv):
    done(put(f"{kv}/a/b%2F+%20%00%FF%3F/", "1"))
    assert cluster.connect(node=2)("GET", b"a/b/+ \x00\xff?/") == "1"


@pytest.mark.parametrize("level", ["quorum", "linearizable"])
def test_the_content_type_is_kept_also_by_dump_and_load(cluster, level):
    cluster.create_bucket(level, "--level", level)
    url, html = f"{cluster.url()}/v1/kv/{level}/page", "text/html; charset=utf-8"
    done(put(f"{url}?ttl=1h", "<p>", headers={"Content-Type": html}))
    before, dump = get(url), cluster.cli("dump", "--bucket", level, "--format", "jsonl")
    done(delete(url))
    cluster.cli("load", "-", "--bucket", level, input=dump)
    for answer in before, get(url):
        assert (answer.text, answer.headers["Content-Type"]) == ("<p>", html)
        assert answer.headers["Content-Security-Policy"] == "sandbox"
        assert 3_000_000 < int(answer.headers["Quorate-Ttl-Ms"]) <= 3_600_000


def test_a_value_expires(url):
    done(put(f"{url}?ttl=50ms", "1"))
    eventually(lambda: get(url).status_code == 404)


def test_an_answer_tells_its_level_and_its_replicas(url):
    assert done(put(url, "1"))["Quorate-Level"] == "quorum"
    assert get(url, headers={"Quorate-Level": "one"}).headers["Quorate-Level"] == "one"
    timing = get(f"{url}?level=all").headers["Server-Timing"]
    assert sorted(re.findall(r"(\w+);dur=\d", timing)) == ["n1", "n2", "n3", "total"]


def test_if_match_is_compare_and_set(url):
    first = done(put(url, "1", headers={"If-None-Match": "*"}))["ETag"]
    assert get(url, LINEARIZABLE).headers["ETag"] == first
    second = done(put(url, "2", headers={"If-Match": first}))["ETag"]
    for headers in {"If-Match": first}, {"If-None-Match": "*"}:
        for answer in put(url, "3", headers=headers), delete(url, headers=headers):
            assert (problem(answer, 412)["current"], answer.headers["ETag"]) == ([{"value": "2"}], second)
    done(delete(url, headers={"If-Match": second}))
    problem(get(url, LINEARIZABLE), 404)


def test_of_concurrent_writes_with_one_token_one_wins(cluster, kv):
    headers = {"If-Match": done(put(f"{kv}/race", "0", params=LINEARIZABLE))["ETag"]}
    urls = [f"{cluster.url(node)}/v1/kv/default/race" for node in (1, 2, 3) * 2]
    with ThreadPoolExecutor(len(urls)) as pool:
        assert sorted(pool.map(lambda url: put(url, "1", headers=headers).status_code, urls)) == [204] + [412] * 5


def test_siblings_come_as_json_or_as_parts_and_are_resolved(url):
    context = done(put(url, "milk"))["Quorate-Context"]
    written = [(b"eggs", "text/plain"), (b"\xff", "image/png")]
    for value, content_type in written:
        done(put(url, value, headers={"Quorate-Context": context, "Content-Type": content_type}))
    listed, parts = get(url, {"siblings": "true"}), get(url, headers={"Accept": "multipart/mixed"})
    assert listed.status_code == parts.status_code == 300
    text, image = listed.json()["siblings"]
    assert (text["value"], image["value_base64"], image["content_type"]) == ("eggs", "/w==", "image/png")
    message = email.message_from_bytes(f"Content-Type: {parts.headers['Content-Type']}\n\n".encode() + parts.content)
    assert [(part.get_payload(decode=True), part.get_content_type()) for part in message.get_payload()] == written
    done(put(url, "both", headers={"Quorate-Context": parts.headers["Quorate-Context"]}))
    assert get(url).text == "both"


@pytest.mark.parametrize("condition", [None, "*"], ids=["put", "cas"])
def test_a_write_with_an_idempotency_key_is_applied_once(cluster, url, condition):
    headers = {"Idempotency-Key": "order 7", "If-None-Match": condition}
    token = done(put(url, "first", headers=headers))["ETag"]
    done(put(url, "later", params=LINEARIZABLE))
    assert done(put(url.replace(cluster.url(), cluster.url(2)), "first", headers=headers))["ETag"] == token
    assert get(url, LINEARIZABLE).text == "later"


def test_a_scan_comes_in_pages(kv):
    keys = [f"scan &+{number:02}" for number in range(25)]
    for key in keys:
        done(put(f"{kv}/{key}", key))
    pages = [get(f"{kv}?prefix=scan&limit=10").json()]
    while "next" in pages[-1]:
        pages.append(get(f"{kv}?prefix=scan&limit=10&after={pages[-1]['next']}").json())
    assert [len(page["items"]) for page in pages] == [10, 10, 5]
    assert [(item["key"], *values(item)) for page in pages for item in page["items"]] == list(zip(keys, keys))
    assert get(kv, {"prefix": "scan &+", "values": "false"}).json() == {"items": [{"key": key} for key in keys]}


def test_each_operation_of_a_batch_has_its_own_outcome(cluster):
    operations = [
        {"op": "put", "key": "batch", "value": "1"},
        {"op": "get", "key": "batch"},
        {"op": "put", "key": "batch", "value": "2", "if_none_match": "*"},
        {"op": "get", "key": "batch", "bucket": "none"},
        {"op": "put", "key_base64": "/w==", "value_base64": "/g==", "level": "all"},
        {"op": "get", "key_base64": "/w=="},
        {"op": "delete", "key": "batch"},
        {"op": "get", "key": "batch"},
    ]
    results = post(f"{cluster.url()}/v1/batch", json={"operations": operations}).json()["results"]
    assert [result["status"] for result in results] == [204, 200, 412, 404, 204, 200, 204, 404]
    assert values(results[1]) == ["1"] and results[5]["siblings"][0]["value_base64"] == "/g=="


def test_nothing_of_a_wrong_batch_runs(cluster, kv):
    batch, good = f"{cluster.url()}/v1/batch", {"op": "put", "key": "never", "value": "1"}
    for rest in [{"op": "put", "key": "a"}], [{"op": "get", "key": "a", "what": 1}], [good] * 1000:
        problem(post(batch, json={"operations": [good, *rest]}), 400)
    problem(post(f"{batch}?level=most", json={"operations": []}), 400)
    problem(post(batch, "[" * 100_000), 400)
    problem(get(f"{kv}/never"), 404)


@pytest.mark.parametrize("query", ["key=watched", "prefix=watch"])
def test_a_watch_tells_what_is_there_and_each_change(cluster, kv, query):
    done(put(f"{kv}/watched", "1"))
    with get(f"{cluster.url(2)}/v1/watch?{query}", stream=True, timeout=PATIENCE) as answer:
        told = events(answer)
        assert values(next(told)[1]) == ["1"] and next(told) == ("up-to-date", True)
        changes = (values(item) for name, item in told if name != "up-to-date")
        done(put(f"{kv}/watched", "2"))
        assert next(changes) == ["2"]
        done(delete(f"{kv}/watched"))
        assert next(changes) == []


def test_wrong_requests_get_a_problem(cluster, kv, url):
    for wrong in "/a?level=most", "/a?level=any", "/a?level=r7w1", "/a?levle=one", "?limit=0", "?limit=1001":
        problem(get(kv + wrong), 400)
    for name in "If-Match", "If-None-Match", "Quorate-Context", "Quorate-Level":
        problem(put(url, "1", headers={name: "x"}), 400)
    for path in "/none", "/v1/kv/none/a", "/v1/kv/none", "/v1/watch?bucket=none&key=a", "/readyz?bucket=none":
        problem(get(cluster.url() + path, timeout=PATIENCE), 404)
    problem(get(f"{cluster.url()}/v1/watch"), 400)
    problem(put(f"{url}?ttl=soon", "1"), 400)
    problem(post(url), 405)
    problem(get(url), 404)


def test_what_is_too_large_is_refused(cluster, kv, url):
    def status_without_body(method, path, headers):
        connection = http.client.HTTPConnection("127.0.0.1", cluster.port("http"), timeout=PATIENCE)
        connection.request(method, path, headers=headers)
        return connection.getresponse().status

    assert status_without_body("PUT", "/v1/kv/default/a", {"Content-Length": MIB + 1}) == 413
    assert status_without_body("POST", "/v1/batch", {"Content-Length": 8 * MIB + 1}) == 413
    for size, status in (60_000, 404), (65_536, 431), (100_000, 431), (200_000, 431):
        assert get(url, headers={"Long": "x" * size}).status_code == status
    problem(put(url, iter([b"v" * MIB, b"v"])), 413)
    done(put(f"{kv}/{'k' * 1024}", "1"))
    problem(put(f"{kv}/{'k' * 1025}", "1"), 400)


@pytest.mark.parametrize(("commands", "entries", "status"), [(10, 1000, 200), (11, 1000, 400), (65, 1, 400)])
def test_a_preview_has_the_limits_of_a_commit(cluster, commands, entries, status):
    earlier = [["SADD", "previewed", *range(at * entries, (at + 1) * entries)] for at in range(commands)]
    answer = post(f"{cluster.url()}/v1/preview", json={"earlier": earlier, "command": ["SCARD", "previewed"]})
    assert answer.status_code == status
    assert answer.json()["result"] == 10_000 if answer.ok else "10000 entries" in answer.json()["detail"]


@pytest.mark.parametrize("path", ["transaction", "batch"])
def test_the_description_allows_as_many_operations_as_the_node(cluster, path):
    schemas = get(f"{cluster.url()}/openapi.json").json()["components"]["schemas"]
    most = schemas[path.title()]["properties"]["operations"]["maxItems"]
    for count, status in (most, 200), (most + 1, 400):
        operations = [{"op": "get", "key": "described"}] * count
        assert post(f"{cluster.url()}/v1/{path}", json={"operations": operations}).status_code == status


def test_other_sites_are_refused(cluster, url):
    foreign = [{"Origin": origin} for origin in ("http://evil.example", "null", cluster.url(2))]
    foreign += [{"Sec-Fetch-Site": site} for site in ("cross-site", "same-site")]
    foreign += [{"Host": host, "Origin": f"http://{host}"} for host in ("evil.example", "127.0.0.1.evil.example")]
    for headers in foreign:
        for method in "GET", "PUT", "OPTIONS":
            problem(requests.request(method, url, headers=headers), 403)
    problem(get(url), 404)
    for headers in {"Origin": cluster.url(), "Sec-Fetch-Site": "same-origin"}, {"Host": "localhost"}, {"Host": "[::1]"}:
        done(put(url, "1", headers=headers))
    assert get(cluster.url(), headers={"Sec-Fetch-Site": "cross-site"}).ok, "a link to the console is followed"


def test_a_node_tells_of_the_cluster(cluster, kv):
    api = f"{cluster.url()}/v1"
    assert len(get(f"{api}/cluster").json()["nodes"]) == 3
    with get(f"{api}/cluster/events", stream=True, timeout=PATIENCE) as answer:
        assert next(events(answer))[1]["node"] == "n1"
    partitions = get(f"{api}/ring").json()["partitions"]
    assert sum(each["last_slot"] - each["first_slot"] + 1 for each in partitions) == 16384
    eventually(lambda: len(get(f"{api}/repair").json()["nodes"]) == 3)
    done(put(f"{kv}/copied?level=all", "1"))
    assert [values(replica) for replica in get(f"{api}/replicas/default/copied").json()["replicas"]] == [["1"]] * 3


def test_the_small_side_of_a_partition_answers_503(cluster, url):
    done(put(f"{url}?level=all", "old"))
    with cluster.fault("partition n1|n2,n3"):
        eventually(lambda: not cluster.is_ready("quorum"))
        problem(get(f"{cluster.url()}/readyz", LINEARIZABLE), 503)
        assert cluster.is_ready("one") and cluster.is_ready("quorum", node=2) and get(f"{cluster.url()}/healthz").ok
        answer = put(url, "new")
        found = problem(answer, 503)
        assert (found["needed"], found["answered"], len(found["replicas"])) == (2, 1, 3)
        assert "Retry-After" in answer.headers
        assert get(f"{url}?level=one").text == "old"
    assert get(f"{url}?level=all").text == "old"


def test_faults_are_made_and_mended(cluster):
    faults, links = f"{cluster.url()}/v1/faults", [{"from": "n3", "to": "n1", "cut": True, "delay_ms": 0}]
    assert put(faults, json=links).json() == get(faults).json() == {"links": links, "silent": []}
    eventually(lambda: not cluster.is_ready("all"))
    assert delete(faults).json()["links"] == []
    eventually(lambda: cluster.is_ready("all"))
    done(post(f"{faults}/pause?node=n2&ms=1"))


@pytest.fixture(scope="module")
def plain_node(tmp_path_factory):
    """The address of a node that is started as in production."""
    folder = tmp_path_factory.mktemp("node")
    with socket.create_server(("127.0.0.1", 0)) as first, socket.create_server(("127.0.0.1", 0)) as second:
        native, port = first.getsockname()[1], second.getsockname()[1]
    (folder / "node.toml").write_text(f"""
        cluster = {{ id = "plain", replicas = 1, node = [{{ id = "n1", address = "127.0.0.1:{native}" }}] }}
        node = {{ id = "n1", data_dir = "data" }}
        http = {{ address = "127.0.0.1:{port}", level = "linearizable", hosts = ["kv.example.org"] }}
    """)

    def is_ready():
        assert process.poll() is None, "the node has ended"
        try:
            return get(f"http://127.0.0.1:{port}/readyz").ok
        except requests.ConnectionError:
            return False

    with subprocess.Popen([os.environ["QUORATE"], "server", "--config", "node.toml", "--init"], cwd=folder) as process:
        try:
            eventually(is_ready)
            yield f"http://127.0.0.1:{port}"
        finally:
            process.terminate()


def test_faults_are_refused_unless_they_are_enabled(plain_node):
    faults = f"{plain_node}/v1/faults"
    answers = [get(faults), put(faults, "[]"), delete(faults), post(f"{faults}/pause?node=n1&ms=1")]
    for answer in *answers, post(f"{faults}/workload", stream=True):
        assert "--enable-faults" in problem(answer, 403)["detail"]


def test_a_listener_has_the_level_and_the_names_of_its_configuration(plain_node):
    headers = done(put(f"{plain_node}/v1/kv/default/a", "1", headers={"Host": "kv.example.org"}))
    assert headers["Quorate-Level"] == "linearizable"


def test_the_next_write_has_the_new_level_of_its_bucket(cluster):
    """A door once went on at the old level until an answer told it of the change."""
    cluster.create_bucket("raised", "--level", "one")
    url = f"{cluster.url()}/v1/kv/raised/a"
    assert done(put(url, "1"))["Quorate-Level"] == "one"
    cluster.cli("bucket", "set", "raised", "--level", "all")
    assert done(put(url, "2"))["Quorate-Level"] == "all"


def test_a_transaction_is_applied_whole_once_or_not_at_all(cluster, kv):
    def commit(*operations, **headers):
        return post(f"{cluster.url()}/v1/transaction", json={"operations": operations}, headers=headers)

    transfer = [{"op": "incr", "key": "from", "by": -5}, {"op": "incr", "key": "to", "by": 5}]
    opened = commit({"op": "put", "key": "from", "value": "7", "if_none_match": "*"}, {"op": "get", "key": "to"}).json()
    assert opened["results"][1]["siblings"] == []
    check = {"op": "check", "key": "from", "if_match": opened["results"][0]["token"]}
    moved = commit(check, *transfer).json()
    assert [result["number"] for result in moved["results"]] == [2, 2, 5]
    assert problem(commit(check, *transfer), 412)["outcome"] == "not_applied"
    problem(commit({"op": "put", "key": "from", "value": "0"}, {"op": "incr", "key": "to", "by": 2**63 - 1}), 409)
    problem(commit({"op": "delete", "key": "from", "value": "0"}), 400)
    assert [get(f"{kv}/{key}", params=LINEARIZABLE).text for key in ("from", "to")] == ["2", "5"]
    moved = commit(*transfer).json()
    assert commit(*transfer, **{"Idempotency-Key": moved["transaction"]}).json() == moved


def test_a_transaction_reads_no_more_than_its_limit_also_if_it_writes(cluster, kv):
    gets = [{"op": "get", "key": f"large:{number}"} for number in range(5)]
    for step in gets:
        done(put(f"{kv}/{step['key']}", bytes(MIB), params={"level": "all"}))
    for operations in gets, [*gets, {"op": "incr", "key": "large:count"}]:
        refused = post(f"{cluster.url()}/v1/transaction", json={"operations": operations})
        assert "reads at most" in problem(refused, 400)["detail"]
    assert get(f"{kv}/large:count", params=LINEARIZABLE).status_code == 404


def test_a_transaction_from_the_future_is_refused_before_a_key_hears_of_it(cluster):
    """A snapshot with such a name held its keys. Many of them moved a key's horizon ahead, by a minute each."""
    url, snapshot = f"{cluster.url()}/v1/transaction", {"operations": [{"op": "get", "key": "future"}]}
    *name, issued, digest = post(url, json=snapshot).json()["transaction"].split(".")
    ahead = {"Idempotency-Key": ".".join([*name, str(int(issued) + 600_000), digest])}
    refused = post(url, json=snapshot, headers=ahead).json()
    assert "ahead" in refused["detail"] and refused["outcome"] == "not_applied"
