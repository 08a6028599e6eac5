"""`/v1/command` and `quorate call` keep the promise of the level that was asked for, and name the level used."""

import subprocess

import pytest
import requests


def command(cluster, query, *words):
    return requests.post(f"{cluster.url()}/v1/command?{query}", json=words, timeout=60)


def test_the_answer_names_the_level_that_was_applied(cluster):
    for words, level in [
        (["SADD", "levels:set", "a"], "one"),
        (["SMEMBERS", "levels:set"], "one"),
        (["INCR", "levels:count"], "linearizable"),
        (["SPOP", "levels:set"], "linearizable"),
    ]:
        assert command(cluster, "level=one", *words).headers["Quorate-Level"] == level, words


def test_a_change_at_all_fails_without_the_third_replica(cluster):
    cluster.create_bucket("everywhere", "--level", "all")
    assert command(cluster, "level=all", "SET", "levels:a", "old").ok
    assert requests.get(f"{cluster.url(3)}/v1/kv/default/levels:a?level=one", timeout=60).text == "old"
    with cluster.fault("partition n3|n1,n2"):
        for query, *words in [
            ("level=all", "SET", "levels:a", "new"),
            ("level=all", "GETSET", "levels:b", "new"),
            ("bucket=everywhere", "HSET", "levels:d", "field", "new"),
        ]:
            problem = command(cluster, query, *words).json()
            assert problem["outcome"] == "unknown" and problem["advice"].startswith("read the key"), words
        with pytest.raises(subprocess.CalledProcessError, match="exit status 7"):
            cluster.cli("call", "SET", "levels:a", "new", "--level", "all")


def test_a_command_runs_in_a_bucket_that_is_no_database_of_the_redis_port(cluster):
    cluster.create_bucket("aside")
    fields = [word for n in range(300) for word in (f"f{n}", n)]
    assert command(cluster, "bucket=aside", "HSET", "aside:h", *fields).json() == {"result": 300}
    assert cluster.cli("call", "HINCRBYFLOAT", "aside:h", "f7", "0.5", "--bucket", "aside").strip() == "7.5"
    assert len(command(cluster, "bucket=aside", "HRANDFIELD", "aside:h", 100).json()["result"]) == 100
    assert command(cluster, "", "EXISTS", "aside:h").json() == {"result": 0}


def test_a_refusal_names_the_key_or_the_word(cluster):
    assert command(cluster, "bucket=nope", "SET", "a", "b").json()["detail"].startswith('change "a" in bucket nope')
    assert "a word must be a text, a number" in command(cluster, "", "SET", "a", None).json()["detail"]
