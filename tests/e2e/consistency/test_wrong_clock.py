"""A wrong clock on one machine of three changes no answer of its node's doors, or of programs that run on it."""

import json
import os
import time
from datetime import datetime
from pathlib import Path

import pytest

from conftest import eventually
from nodes import Nodes

HOUR = 3600


@pytest.fixture(scope="module", params=["+1d", "-1d"])
def nodes(request, tmp_path_factory):
    """The clock of n1 is wrong, and so is that of the binary `nodes.there`."""
    home = tmp_path_factory.mktemp("clock")
    library = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"))
    settings = f"LD_PRELOAD={library} FAKETIME={request.param} DONT_FAKE_MONOTONIC=1 NO_FAKE_STAT=1"
    with Nodes(home, tls=False, started=False) as nodes:
        nodes.there = home / "quorate-there"
        nodes.there.write_text(f'#!/bin/sh\n{settings} exec "{os.environ["QUORATE"]}" "$@"\n')
        nodes.there.chmod(0o755)
        for node in 1, 2, 3:
            nodes.start(node, "--init", binary=nodes.there if node == 1 else None)
        nodes.until_ready()
        eventually(lambda: "the clock of this machine disagrees" in nodes.log(1))
        eventually(lambda: all(abs(int(nodes.redis(node=it)("TIME")[0]) - time.time()) < 60 for it in (2, 3)))
        yield nodes


def is_an_hour(seconds):
    return HOUR - 300 < int(seconds) < HOUR + 5


def lasts_an_hour(nodes, key):
    return all(is_an_hour(nodes.redis(node=node)("TTL", key)) for node in (1, 2, 3))


def test_redis(nodes):
    redis = nodes.redis().at("quorum")
    answers = {
        "SET a 1": "OK",
        "INCR a": 2,
        "DEL a": 1,
        f"SET lease 1 NX EX {HOUR}": "OK",
        "SET lease 2 NX": None,
        f"SETEX plain {HOUR} 1": "OK",
        "HSET hash a 1": 1,
        f"EXPIREAT hash {int(time.time()) + HOUR}": 1,
        "SET brief 1 NX PX 50": "OK",
        "MULTI": "OK",
        "INCR x": "QUEUED",
        "INCR y": "QUEUED",
        "EXEC": [1, 1],
    }
    assert {command: redis(*command.split()) for command in answers} == answers
    assert all(lasts_an_hour(nodes, key) for key in ("lease", "plain", "hash"))
    eventually(lambda: redis("GET", "brief") is None)


def test_http(nodes):
    assert nodes.http("PUT", "/v1/kv/default/web?level=linearizable&ttl=1h", data="1").ok
    assert lasts_an_hour(nodes, "web")
    assert nodes.http("POST", "/v1/command", json=["PERSIST", "web"]).ok
    assert nodes.http("POST", "/v1/command", json=["EXPIRE", "web", str(HOUR)]).ok
    assert lasts_an_hour(nodes, "web")


@pytest.mark.parametrize("seed", [1, 2])
def test_the_command_line_and_its_rust_client(nodes, seed):
    def run(line, **options):
        return nodes.run(*line.split(), binary=nodes.there, node=seed, **options)

    run(f"cas n{seed} --expect absent --set 1")
    assert run(f"call INCR n{seed}") == "2\n"
    run(f"call EXPIRE n{seed} {HOUR}")
    assert lasts_an_hour(nodes, f"n{seed}") and is_an_hour(run(f"call TTL n{seed}"))
    run("lock job -- true")
    run("snapshot a b")
    record = {"key": f"loaded{seed}", "siblings": [{"value": "1", "expires_ms": int(time.time() + HOUR) * 1000}]}
    run("load - --format jsonl", stdin=json.dumps(record) + "\n")
    assert lasts_an_hour(nodes, f"loaded{seed}")


def test_backup_and_restore(nodes, tmp_path):
    nodes.run("put", "kept", 1, "--ttl", "1h", binary=nodes.there)
    begun = nodes.json("backup", "create", tmp_path / "backups", binary=nodes.there)["backups"][0]["begun"]
    assert abs(datetime.fromisoformat(begun).timestamp() - time.time()) < 300
    with Nodes(tmp_path, name="shop-2", tls=False) as restored:
        restored.run("backup", "restore", "backups", binary=nodes.there)
        assert lasts_an_hour(restored, "kept")
        token = restored.json("put", "job", 1, "--level", "linearizable")["token"]
        assert abs(int(token.split(".")[0]) / 2**20 - time.time()) < 300
