"""Session tokens and idempotency keys, over HTTP and Redis."""

import pytest
import requests


@pytest.fixture
def call(cluster, request):
    """A request about the test's own key."""

    def call(method, value=None, node=1, suffix="", key=None, **headers):
        headers = {f"Quorate-{name}": it for name, it in headers.items()} | {"Idempotency-Key": key}
        url = f"{cluster.url(node)}/v1/kv/default/{request.node.name}{suffix}"
        return requests.request(method, url, data=value, headers=headers)

    return call


def test_a_stale_node_does_not_show_a_session_the_past(cluster, call, request):
    key, near, far = request.node.name, cluster.connect(), cluster.connect(node=3)
    call("PUT", "old", level="all")
    with cluster.fault("partition n1,n2|n3"):
        tokens = [
            call("PUT", "new", session="new").headers["Quorate-Session"],
            call("GET", session="new").headers["Quorate-Session"],
            near("QUORATE", "PUT", key, "new", "SESSION", "NEW")[1],
        ]
        assert call("GET", node=3, level="one").text == "old"
        for token in tokens:
            read = call("GET", node=3, level="one", session=token)
            assert read.status_code == 503 or read.text == "new"
        read = far("QUORATE", "GET", key, "LEVEL", "one", "SESSION", tokens[0])
        assert read[0] == "new" or read.startswith("-UNAVAILABLE")
    assert far("QUORATE", "GET", key, "LEVEL", "one", "SESSION", tokens[2])[0] == "new"


def test_a_token_that_cannot_be_honoured_is_refused(cluster, call):
    token = "new"
    for number in range(33):
        token = call("PUT", "v", suffix=number, session=token).headers["Quorate-Session"]
    assert "more than 32 keys" in call("PUT", "v", session=token).json()["detail"]
    for wrong in "", "old", "s1.", token[:51]:
        assert "no session token" in call("PUT", "v", session=wrong).json()["detail"]
    assert call("GET").status_code == 404
    assert requests.get(f"{cluster.url()}/v1/kv/default", headers={"Quorate-Session": "new"}).status_code == 400


def test_a_named_write_with_a_context_leaves_one_version(call):
    context = call("PUT", "milk", level="all").headers["Quorate-Context"]
    for node in 1, 2, 3:
        written = call("PUT", "eggs", node, key="order", context=context)
        assert (written.status_code, written.headers["Quorate-Level"]) == (204, "quorum")
    assert call("GET", level="all").text == "eggs"
    assert call("PUT", "jam", key="order", context=context).ok
    both = call("GET", level="all").json()
    assert [it["value"] for it in both["siblings"]] == ["eggs", "jam"]
    assert call("DELETE", key="order", context=both["context"]).ok
    assert call("GET").status_code == 404


def test_an_invalid_first_try_is_not_applied(call):
    own, foreign = (call("PUT", "v", suffix=it).headers["Quorate-Context"] for it in ("", "other"))
    for wrong in {"context": foreign}, {"context": own, "level": "linearizable"}, {"suffix": "?ttl=0s"}:
        problem = call("PUT", "w", key="first", **wrong).json()
        assert (problem["status"], problem["outcome"]) == (400, "not_applied")
        assert "unknown" not in problem["detail"]


@pytest.mark.parametrize("command", ["PUT named:put v EX 600", "CAS named:cas ABSENT v PX 600000"])
def test_a_redis_write_with_an_id_expires_and_is_applied_once(cluster, command):
    redis, words = cluster.connect("redis_linearizable"), ["QUORATE", *command.split(), "ID", "order"]
    assert not cluster.connect()(*words).startswith("-")
    assert 300 < redis("TTL", words[2]) <= 601
    redis("SET", words[2], "later")
    assert not cluster.connect(node=2)(*words).startswith("-")
    assert redis("GET", words[2]) == "later"


def test_wrong_options_write_nothing(cluster):
    redis = cluster.connect()
    for options in ["EX", 0], ["EX", "x"], ["EX", 2**62], ["EX", 1, "PX", 1], ["ID", ""], ["ID"], ["SESSION", "x"]:
        assert redis("QUORATE", "PUT", "wrong", "v", *options).startswith("-ERR"), options
    assert redis("QUORATE", "CAS", "wrong", "ABSENT", "v", "LEVEL", "one") == "-ERR syntax error"
    assert redis("GET", "wrong") is None
