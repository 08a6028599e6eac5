"""What docs/manual/diagnose.md promises: the slow log, the top keys, and settings that change while a node runs."""

import base64
import os
import re
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

from conftest import eventually
from nodes import Nodes
from pages import ROOT
from resp import encode


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    with Nodes(tmp_path_factory.mktemp("diagnose")) as nodes:
        nodes.user("app", "read:*", "write:*")
        yield nodes


@pytest.fixture
def reload(nodes):
    """Gives n1 its first file with an addition, and returns what it logs until it has said `until`."""
    file = nodes.home / "n1.toml"
    first = file.read_text()

    def reload(addition, until="configuration reloaded", node=""):
        before = len(nodes.log())
        file.write_text(first.replace("[node]\n", f"[node]\n{node}\n") + addition)
        nodes.processes[1].send_signal(signal.SIGHUP)
        eventually(lambda: until in nodes.log()[before:])
        return nodes.log()[before:]

    yield reload
    reload("")


def threshold(nodes):
    return nodes.json("slow")["nodes"][0]["slow_after_micros"]


def test_top_names_the_hot_the_contended_and_the_large_key_and_that_with_siblings(nodes):
    def first(kind):
        return next((it["key"] for it in nodes.json("top")[kind]), None)

    def contend(node):
        redis = nodes.redis("app", node)
        for number in range(30):
            redis("EVAL", "redis.call('INCR', KEYS[1]) redis.call('INCR', KEYS[2])", 2, "stock", f"{node}:{number}")

    def is_contended():
        with ThreadPoolExecutor(6) as pool:
            list(pool.map(contend, [1, 2, 3] * 2))
        return first("contended") == "stock"

    def is_hot():
        for number in range(1500):
            redis("GET", "celebrity" if number % 2 else f"user:{number}")
        return first("hot") == "celebrity"

    redis = nodes.redis("app")
    assert redis("SET", "video", "secret" * 100_000) == "OK"
    for value in "abcde":
        nodes.run("put", "cart", f"secret {value}", "--concurrent")
    nodes.run("get", "cart", code=None)
    eventually(is_hot)
    eventually(is_contended)
    assert (first("large"), first("siblings")) == ("video", "cart")
    assert "secret" not in nodes.run("top")


@pytest.mark.parametrize(
    "command", [("INCR",), ("SET", "v"), ("GETSET", "v"), ("EVAL", "return redis.call('INCR', KEYS[1])", 1)], ids=str
)
def test_top_counts_each_of_the_commands_that_share_a_request(nodes, command):
    hot, other = f"shared:{command[0]}", f"read:{command[0]}"
    words = (*command, hot) if command[0] == "EVAL" else (command[0], hot, *command[1:])
    writers, reader = [nodes.redis(certificate="tls/admin.pem") for _ in range(42)], nodes.redis("app", 2)

    def is_hotter():
        for _ in range(50):
            for writer in writers:
                writer.send(encode(*words))
            for _ in range(14):
                reader("GET", other)
            for writer in writers:
                writer.read()
        rates = {it["key"]: it["figure"] for it in nodes.json("top", "--limit", 100)["hot"]}
        return rates.get(hot, 0) > 1.5 * rates.get(other, float("inf"))

    eventually(is_hotter)


def test_a_slow_script_has_its_key_and_user_in_both_slow_logs(nodes, reload):
    reload('[monitor]\nslow_after = "5ms"\n')
    redis = nodes.redis("app")
    assert redis("EVAL", "local n = 0 for i = 1, 5e6 do n = n + 1 end return n", 1, "report", "secret") == 5_000_000
    slow = nodes.json("slow", "--limit", 999)["slow"]
    [entry] = [it for it in slow if it["key"] == "report" and "EVAL" in it["request"]]
    assert (entry["key"], entry["user"], entry["node"]) == ("report", "app", "n1")
    assert "computing" in entry["phases"]
    logged = str(redis("SLOWLOG", "GET", 256))
    assert "report" in logged and "secret" not in logged
    admin = nodes.redis(certificate="tls/admin.pem")
    assert admin("SLOWLOG", "LEN") > 0 and admin("SLOWLOG", "RESET") == "OK"
    assert "report" not in str(admin("SLOWLOG", "GET", 256))


def test_a_key_has_its_name_only_for_those_who_may_read_it(nodes, reload):
    reload('[monitor]\nslow_after = "0s"\n')
    kim = nodes.user("kim", "read:default/kim:")
    for node in 1, 2, 3:
        nodes.redis(node=node, certificate="tls/admin.pem")("SLOWLOG", "RESET")
    for key in "kim:1", "lee:1":
        nodes.redis("app")("SET", key, "secret" * 9000)
    views = [nodes.run(it, "--limit", 999, login=kim) for it in ("slow", "top")]
    views += [nodes.http("GET", "/v1/activity?limit=255", "kim").text, str(nodes.redis("kim")("SLOWLOG", "GET", 256))]
    for view in views:
        assert "kim:1" in view and "lee:1" not in view and "secret" not in view
    assert nodes.http("GET", "/v1/activity").status_code == 401


def test_every_key_has_a_size(nodes):
    redis = nodes.redis("app")
    redis("SET", "sized:text", "12345")
    for field in range(15):
        redis("HSET", "sized:hash", field, "v" * 100_000)
    listed = dict(line.split() for line in nodes.run("keys", "--sizes", "--prefix", "sized:").splitlines())
    for size in lambda key: int(listed[key]), lambda key: redis("MEMORY", "USAGE", key, "SAMPLES", 0):
        assert size("sized:text") == 5 and 1_500_000 <= size("sized:hash") < 1_510_000
    assert redis("MEMORY", "USAGE", "absent") is None


def test_a_reload_changes_what_it_can_and_names_the_rest(nodes, reload):
    added = '[monitor]\nslow_after = "7s"\nmetrics_by_bucket = true\n[peer]\ncompare_every = "77s"\n'
    assert "peer.compare_every" in reload(added + '[log]\nfilter = "debug"\n', "these changes need a restart")
    assert threshold(nodes) == 7_000_000
    # A write that n1 forwards counts at the other node.
    redis, counted = nodes.redis("app"), 'quorate_bucket_requests_total{bucket="default"'
    eventually(lambda: redis("SET", "counted", 1) == "OK" and nodes.metric(counted) > 0)
    eventually(lambda: "DEBUG" in nodes.log())


@pytest.mark.parametrize("wrong", ["[trace]\nsample = 2", "slow_entrys = 1", "[", '[log]\nfilter = "a=b=c"'])
def test_a_bad_file_is_refused_whole(nodes, reload, wrong):
    reload(f'[monitor]\nslow_after = "7s"\n{wrong}\n', "configuration refused")
    assert threshold(nodes) == 100_000
    assert nodes.metric("quorate_reload_refused") == 1
    reload("")
    assert nodes.metric("quorate_reload_refused") == 0


def test_a_reload_asks_for_a_restart_only_if_the_secret_has_changed(nodes, reload):
    secret = nodes.home / "tls/secret"
    first = secret.read_text()
    assert "need a restart" not in reload("")
    try:
        secret.write_text("another secret of enough characters")
        assert "cluster.secret" in reload("", "these changes need a restart")
        secret.write_text("short")
        assert "fewer than 16 characters" in reload("", "configuration refused")
    finally:
        secret.write_text(first)


def test_a_reloaded_limit_holds(nodes, reload):
    def is_overloaded():
        nodes.run("bench", "--seconds", 1, "--keys", 100, code=None)
        return nodes.metric("quorate_overloaded_total") > before

    before = nodes.metric("quorate_overloaded_total")
    reload("", node="requests_in_flight_max = 1")
    eventually(is_overloaded)


def test_slow_names_the_node_with_a_slow_disk(tmp_path, monkeypatch):
    subprocess.check_call(["cc", "-shared", "-fPIC", "-o", tmp_path / "slow.so", ROOT / "lab/benchmarks/slow-disk.c"])
    with Nodes(tmp_path, tls=False, started=False) as nodes:
        with monkeypatch.context() as patch:
            patch.setenv("LD_PRELOAD", str(tmp_path / "slow.so"))
            for node in 1, 2, 3:
                patch.setenv("SLOW_SYNC", f"delay-{node}")
                nodes.start(node, "--init")
        nodes.until_ready()
        (tmp_path / "delay-2").write_bytes(bytes(400_000))

        def is_found():
            nodes.run("put", base64.b16encode(os.urandom(4)).decode(), "1", "--level", "all", code=None)
            said = nodes.json("slow")
            return [it["node"] for it in said["nodes"] if it["slow_disk"]] == ["n2"] and "n2" in str(said["slow"])

        eventually(is_found)
        nodes.stop(3)
        nodes.run("incr", "paxos")
        phases = [it["phases"] for it in nodes.json("slow", "--limit", 999, code=6)["slow"] if it["key"] == "paxos"]
        assert re.search(r"n2 answered after (\d{3,}ms|[\d.]+s)", str(phases))
