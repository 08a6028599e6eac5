"""The backup service, encryption, and bringing back what was deleted."""

import contextlib
import datetime
import os
import re
import subprocess

import pytest
import requests

import test_backup_places
from conftest import eventually
from nodes import Nodes, counting

server, place = test_backup_places.server, test_backup_places.place
KEY = "--identity", "backup.key"


@pytest.fixture
def nodes(tmp_path):
    with Nodes(tmp_path, tls=False) as nodes:
        nodes.run("backup", "keygen", "backup.key")
        yield nodes


@contextlib.contextmanager
def service(nodes, *words):
    """Yields a function that reads one of its metrics."""
    address = f"{nodes.host()}:9402"
    command = [os.environ["QUORATE"], "backup", "create", *words, "--every", "1s", "--metrics-address", address]

    def metric(name):
        with contextlib.suppress(requests.ConnectionError):
            text = requests.get(f"http://{address}/metrics").text
            return float(re.search(rf"^quorate_backup_{name}\w* (\S+)$", text, re.M)[1])
        return 0

    with subprocess.Popen(command, cwd=nodes.home, env=nodes.environment()) as process:
        try:
            yield metric
        finally:
            process.terminate()
    assert process.returncode == 0


def until_backed_up(metric):
    """The first backup to end may have begun earlier."""
    seen = {0, metric("last_success")}
    wanted = len(seen) + 2
    eventually(lambda: seen.add(metric("last_success")) or len(seen) == wanted)


def test_a_prefix_that_was_deleted_under_load_comes_back_from_s3_and_later_writes_stay(nodes, place):
    redis, keys = nodes.redis(), [f"cart:{number}" for number in range(200)]
    with counting(nodes.redis(node=2), "load"), service(nodes, place, *KEY, "--keep-within", "1h") as metric:
        assert all(redis("SET", key, f"of {key}") == "OK" for key in [*keys, "other"])
        assert redis("HSET", "cart:hash", "cap", 1) == 1
        until_backed_up(metric)
        before = datetime.datetime.now(datetime.UTC).isoformat()
        assert all(redis("DEL", key) == 1 for key in [*keys, "cart:hash", "other"])
        assert redis("SET", keys[0], "later") == redis("SET", "cart:new", "later") == "OK"
        until_backed_up(metric)
        undo = "backup", "restore", place, *KEY, "--at", before, "--only-missing"
        assert "cart:" in nodes.run(*undo, "--prefix", "cart:", "--dry-run")
        assert nodes.json(*undo, "--key", keys[1])["restored_keys"] == 1
        assert redis("MGET", *keys[1:3], keys[10]) == [f"of {keys[1]}", None, None]
        assert nodes.json(*undo, "--prefix", "cart:")["restored_keys"] == 199
    assert redis("MGET", "other", "cart:new", *keys) == [None, "later", "later", *(f"of {it}" for it in keys[1:])]
    assert redis("HGET", "cart:hash", "cap") == "1"


def test_the_service_outlasts_an_outage_and_keeps_what_its_rule_says(nodes):
    with service(nodes, "backups", "--full", "--keep-last", "2") as metric:
        until_backed_up(metric)
        for node in 1, 2, 3:
            nodes.kill(node)
        eventually(lambda: metric("failures") > 0)
        for node in 1, 2, 3:
            nodes.start(node)
        until_backed_up(metric)
        until_backed_up(metric)
    listed = nodes.json("backup", "list", "backups")["backups"]
    assert len(listed) < listed[-1]["number"]
    nodes.run("backup", "verify", "backups")


def test_a_wrong_key_or_time_or_a_changed_file_is_refused_before_any_write(nodes):
    def refused(*options):
        said = nodes.run("backup", "restore", "backups", "--key", "private", "--only-missing", *options, code=None)
        assert nodes.redis()("GET", "private") is None
        return said

    nodes.run("put", "private", "secret")
    nodes.run("backup", "create", "backups", *KEY)
    nodes.run("del", "private")
    files = [it for it in (nodes.home / "backups").rglob("*") if it.is_file()]
    assert not any(word in it.read_bytes() for it in files for word in (b"private", b"secret"))
    nodes.run("backup", "keygen", "other.key")
    assert "exists" in nodes.run("backup", "keygen", "other.key", code=None)
    assert "name the file with its key" in refused()
    assert "another key" in refused("--identity", "other.key")
    assert "AGE-SECRET-KEY-1" in refused("--identity", "n1.toml")
    assert "no backup is from" in refused(*KEY, "--at", "10 minutes ago")
    for file in [it for it in files if it.suffix != ".index"]:
        whole = file.read_bytes()
        file.write_bytes(whole[:-9] + bytes([whole[-9] ^ 1]) + whole[-8:])
        assert "is damaged" in refused(*KEY)
        file.write_bytes(whole)
    nodes.run("backup", "restore", "backups", *KEY, "--key", "private", "--only-missing")
    assert nodes.redis()("GET", "private") == "secret"


def test_a_large_collection_comes_back_after_its_backups_were_merged(nodes):
    redis, fields = nodes.redis(), {f"field {it}": "v" * 200 for it in range(2000)}
    assert redis("HSET", "large", *(word for pair in fields.items() for word in pair)) == len(fields)
    for number in range(20):
        fields[f"new {number}"] = fields.pop(f"field {number * 99}")
        assert redis("HDEL", "large", f"field {number * 99}") == redis("HSET", "large", f"new {number}", "v" * 200) == 1
        nodes.run("backup", "create", "backups", *KEY, "--keep-last", 1)
    assert len(nodes.json("backup", "list", "backups", *KEY)["backups"]) <= 16
    assert redis("DEL", "large") == 1
    nodes.run("backup", "restore", "backups", *KEY, "--key", "large", "--only-missing")
    assert set(redis("HKEYS", "large")) == set(fields)


def test_the_service_takes_a_new_key_while_it_runs(nodes):
    nodes.run("put", "a", 1)
    nodes.run("backup", "keygen", "new.key")
    with service(nodes, "backups", *KEY, "--keep-last", "2") as metric:
        until_backed_up(metric)
        subprocess.check_call("cat new.key backup.key >both && mv both backup.key", shell=True, cwd=nodes.home)
        until_backed_up(metric)
    nodes.run("backup", "verify", "backups", "--identity", "new.key")


def test_a_log_comes_back_with_its_chunks(nodes):
    nodes.run("log", "push", "events", stdin="".join(f"{it}\n" for it in range(180)))
    eventually(lambda: "events/log/" in nodes.run("keys"))
    entries = nodes.run("log", "read", "events")
    nodes.run("backup", "create", "backups")
    nodes.run("backup", "restore", "backups", "--key", "events", "--into", "old")
    assert nodes.run("log", "read", "events", "--bucket", "old") == entries
