"""Login tokens are listed, ended one by one, and expire."""

import contextlib

import pytest

from conftest import eventually
from nodes import Nodes


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    with Nodes(tmp_path_factory.mktemp("tokens")) as running:
        yield running


def gets_in(nodes, token):
    headers = {"Authorization": f"Bearer {token['token']}"}
    return nodes.http("PUT", "/v1/kv/default/cart", headers=headers, data="tea").ok


def test_one_token_ends_and_the_others_go_on(nodes):
    nodes.user("app", "write:default")
    tokens = [nodes.json("user", "token", "app") for _ in range(8)]
    assert "user revoke app --only ID" in nodes.run("user", "token", "app", code=2)
    assert [it["id"] for it in nodes.json("user", "tokens", "app")["tokens"]] == [it["id"] for it in tokens]
    nodes.run("user", "revoke", "app", "--only", tokens[1]["id"], "--dry-run")
    assert "app.typo" not in nodes.run("user", "revoke", "app", "--only", "app.typo", code=2)
    nodes.run("user", "revoke", "app", "--only", tokens[4]["token"])
    nodes.run("user", "revoke", "app", "--only", "oldest")
    nodes.run("user", "revoke", "app", "--only", tokens[2]["id"])
    assert [gets_in(nodes, it) for it in tokens[:5]] == [False, True, False, True, False]


def test_an_expired_token_ends_its_open_connections_and_frees_its_place(nodes):
    nodes.user("job", "write:default")
    lasting = nodes.json("user", "token", "job", "--expires-in", "90d")
    brief = nodes.json("user", "token", "job", "--expires-in", "10s")
    with contextlib.closing(nodes.redis()) as redis:
        assert redis("AUTH", brief["token"]) == "OK"
        assert redis("SET", "cart", "tea") == "OK"
        eventually(lambda: not gets_in(nodes, brief))
        assert redis("SET", "cart", "tea") != "OK"
        assert redis("GET", "cart") != "tea"
    assert gets_in(nodes, lasting)
    eventually(lambda: [it["expired"] for it in nodes.json("user", "tokens", "job")["tokens"]] == [False, True])
    assert [it["tokens"] for it in nodes.json("user", "list")["users"] if it["name"] == "job"] == [1]
    nodes.run("user", "token", "job")
    assert [it["expires"] for it in nodes.json("user", "tokens", "job")["tokens"]] == [lasting["expires"], None]
