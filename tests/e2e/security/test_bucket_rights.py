"""Programs that create buckets: repeats do no harm, and the rights are those of the command line."""

from concurrent.futures import ThreadPoolExecutor

import pytest
import requests

from conftest import demo
from nodes import Nodes
from test_python import PATIENT, quorate


def test_a_request_may_arrive_twice_and_at_several_nodes_at_once(cluster):
    def put(path, body=None, node=1, **options):
        return requests.put(f"{cluster.url(node)}/v1/buckets/{path}", json=body, **options)

    wanted = {"level": "linearizable", "feed": "1h"}
    with ThreadPoolExecutor(6) as pool:
        statuses = set(pool.map(lambda node: put("orders", wanted, node).status_code, [1, 2, 3] * 2))
    assert statuses in ({201}, {200, 201})
    for node in 1, 2, 3:
        assert requests.put(f"{cluster.url(node)}/v1/kv/orders/7", data="paid").ok
        assert requests.get(f"{cluster.url(node)}/v1/feed?bucket=orders").ok
    assert [put("orders", body).status_code for body in (wanted, {}, None)] == [200, 200, 200]
    assert [put("carts").status_code for _ in range(2)] == [201, 200]
    assert [put("carts/feed", {"keep": "2h"}).status_code for _ in range(2)] == [204, 204]
    for status, answer in [
        (409, put("orders", {"level": "one"})),
        (409, put("orders", {"feed": "2h"})),
        (404, put("other/feed", {"keep": "1h"})),
        (400, put("orders/feed", {"keep": "0s"})),
        (400, put("Other")),
        (400, put("other", {"replicas": 4})),
        (400, put("other", {"feed": "soon"})),
        (400, put("other", {"feed": "1ms"})),
        (400, put("other", {"levle": "one"})),
        (400, put("other?level=one")),
        (400, put("other", headers={"Quorate-Session": "new"})),
        (408, put("other", headers={"Quorate-Deadline": "1"})),
    ]:
        assert (answer.status_code, answer.json()["outcome"]) == (status, "not_applied"), answer.text
    assert "other" not in cluster.cli("bucket", "list")


def test_only_an_administrator_of_a_bucket_creates_it_and_that_is_audited(tmp_path):
    with Nodes(tmp_path) as nodes:
        nodes.user("owner", "admin:own")
        nodes.user("writer", "write:*")

        def put(path, user, **body):
            return nodes.http("PUT", f"/v1/buckets/{path}", user, json=body).status_code

        assert [put("own", None), put("own", "writer"), put("other", "owner")] == [401, 403, 403]
        assert put("own", "owner", feed="1h") == 201
        assert [put("own", "writer"), put("own/feed", "writer", keep="1s")] == [403, 403]
        assert [put("default/feed", "owner", keep="1h"), put("own/feed", "owner", keep="2h")] == [403, 204]
        acts = [act for act in nodes.json("audit")["acts"] if act["outcome"] == "done" and act["who"] != "user admin"]
        assert [act["who"] for act in acts] == ["user owner"] * 3
        assert acts[0]["what"].startswith("create bucket own") and acts[0]["from"].startswith("127.")

        # The Python package is the Rust client, which opens operator connections with its own login.
        seeds, options = f"{nodes.host()}:7400", {"authority": nodes.authority, **PATIENT}
        owner = quorate.Client(seeds, user="owner", password="owner-password", **options)
        writer = quorate.Client(seeds, user="writer", password="writer-password", **options)
        nodes.run("bucket", "remove", "own", "--yes")
        for client, name in (writer, "own"), (writer, "default"), (owner, "other"):
            with pytest.raises(quorate.Denied):
                client.create_bucket(name)
        owner.create_bucket("own", feed=3600)
        owner.bucket("own").put("7", "paid")
        with pytest.raises(quorate.Denied):
            writer.enable_feed("own", 1)


def test_the_gateway_does_not_lend_out_the_secret_of_its_node():
    with demo("--nodes", "1", "--set", "cluster.secret=0f3a9c51d27e48b6a1c4e7f09b2d5836") as cluster:
        for path, body in ("orders", {}), ("default/feed", {"keep": "1h"}):
            answer = requests.put(f"{cluster.url()}/v1/buckets/{path}", json=body)
            assert answer.status_code == 403 and "has a secret" in answer.text
