"""Session tokens and idempotency keys, over HTTP and Redis."""

import pytest
import requests

from conftest import eventually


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
    token, redis = "new", cluster.connect()
    for number in range(33):
        token = redis("QUORATE", "PUT", f"token {number}", "v", "SESSION", token)[1]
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
    assert call("PUT", "jam", key="order", context=context).status_code == 422
    assert call("PUT", "jam", key="second order", context=context).ok
    both = call("GET", level="all", suffix="?siblings=true").json()
    assert [it["value"] for it in both["siblings"]] == ["eggs", "jam"]
    assert call("DELETE", key="third order", context=both["context"]).ok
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


def test_a_command_with_an_idempotency_key_is_applied_once(cluster):
    def run(*words, node=1):
        return requests.post(f"{cluster.url(node)}/v1/command", json=words, headers={"Idempotency-Key": "job"}).json()

    assert [run("RPUSH", "jobs", "a", node=node)["result"] for node in (1, 2, 3)] == [1, 1, 1]
    assert (run("RPUSH", "jobs", "b")["status"], run("LLEN", "jobs")["result"]) == (422, 1)
    assert "takes no Idempotency-Key" in run("SET", "jobs", "c")["detail"]


def test_an_own_operation_id_keeps_the_level_and_a_late_request_is_refused(cluster, call):
    new = requests.post(f"{cluster.url()}/v1/clients").json()
    for sequence, level in enumerate(["all", "linearizable"], 1):
        own = f"{new['client']}.0.{sequence}.{new['now_ms'] + sequence}"
        assert call("PUT", level, key=own, attempt="1", level=level).headers["Quorate-Level"] == level
    assert call("PUT", "late", deadline=str(new["now_ms"])).status_code == 408
    assert call("PUT", "wrong", attempt="0").status_code == 400
    assert call("GET").text == "linearizable"


def test_a_write_of_several_keys_is_unknown_only_if_one_may_be_written(cluster):
    redis = cluster.connect()
    assert redis("QUORATE", "LEVEL", "all") == "OK"
    with cluster.fault("partition n1|n2|n3"):
        eventually(lambda: not any(cluster.is_ready("quorum", node) for node in (1, 2, 3)))
        assert redis("MSET", "none:a", 1, "none:b", 1).startswith("-UNAVAILABLE")
    assert redis("MGET", "none:a", "none:b") == [None, None]
