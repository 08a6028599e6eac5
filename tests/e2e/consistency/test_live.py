"""`quorate check --live` on real nodes. LIVE_SECONDS says for how long it must stay silent under faults."""

import json
import os
import random
import subprocess
import time

import pytest

from conftest import demo, eventually
from nodes import Nodes
from probe import probing
from resp import PATIENCE

SECONDS = int(os.environ.get("LIVE_SECONDS", "0"))
FAULTS = {"kill {0}": "restart {0}", "pause {0}": "resume {0}", "partition {0}|{1},{2}": "heal"}
DEFAULT_LEVELS = ["one", "one+session", "quorum", "linearizable"]
# A busy machine fails no operation.
PATIENT = "--timeout=20s"


def check(cluster, home, *words, code):
    command = [os.environ["QUORATE"], "check", f"--cluster={cluster.seeds}", PATIENT, *words]
    ran = subprocess.run(command, cwd=home, capture_output=True, text=True, timeout=PATIENCE, check=False)
    assert ran.returncode == code, ran.stdout + ran.stderr
    return ran.stdout + ran.stderr


def keys(cluster, probe, *options):
    return cluster.cli("keys", "--level=all", f"--prefix={probe.prefix}", PATIENT, *options).split()


@pytest.mark.timeout(SECONDS + 300)
def test_two_probes_are_silent_under_kills_pauses_and_partitions(cluster, tmp_path):
    common = tmp_path, f"--cluster={cluster.seeds}"
    others = "--levels=quorum,all,r2w2,r1w3,r3w1,one/any,quorum/linearizable,one/linearizable+session"
    # In the long form, the rounds of the second one span several faults.
    levels, length = (others, "20s") if SECONDS else ("--levels=quorum", "1s")
    with probing(*common) as probe, probing(*common, levels, length=length) as second:
        end, count = time.monotonic() + SECONDS, 0
        probe.until_kept()
        while not count or time.monotonic() < end:
            for fault, undo in FAULTS.items():
                nodes, count = random.sample(["n1", "n2", "n3"], 3), count + 1
                with cluster.fault(fault.format(*nodes), undo.format(*nodes)):
                    probe.until_kept("one", rounds=random.randint(1, 4) if SECONDS else 1)
        probe.until_kept()
        eventually(lambda: all(second.rounds("kept").values()))
        print(f"{count} faults", *probe.stop().values(), *second.stop().values(), sep="\n")
    assert not list(tmp_path.glob("*.jsonl"))


def test_a_partition_shows_as_staleness_and_leaves_no_key(cluster, tmp_path):
    with probing(tmp_path, f"--cluster={cluster.seeds}", "--levels=one") as probe:
        with cluster.fault("partition n1|n2,n3"):
            eventually(lambda: probe.by_level("stale_reads_total")["one"])
        assert probe.by_level("staleness_seconds_sum")["one"] > 0
        written = set(keys(cluster, probe))
        eventually(lambda: not written & set(keys(cluster, probe)))
        one = probe.stop()["one"]
    assert one["reads"] >= one["stale"] > 0 and one["t_max_ns"] > 0


def test_a_level_that_was_never_reached_is_undecided(cluster, tmp_path):
    options = f"--cluster={cluster.seeds}", "--levels=one,all"
    with cluster.fault("kill n3", "restart n3"), probing(tmp_path, *options) as probe:
        probe.until_kept("one")
        levels = probe.stop(code=8)
    assert [level["verdict"] for level in levels.values()] == ["kept", "undecided"]
    assert probe.log().count("all is not judged") == 1 and "not all replicas confirmed" in probe.log()


@pytest.mark.parametrize("level", ["quorum", "linearizable"])
def test_a_value_that_the_probe_never_wrote_raises_an_alert_with_its_history(cluster, tmp_path, level):
    with probing(tmp_path, f"--cluster={cluster.seeds}", f"--levels={level}", PATIENT, length="100ms") as probe:

        def spoil_the_next_rounds():
            done = int(sum(probe.rounds(verdict)[level] for verdict in ("kept", "violation", "undecided")))
            pairs = [word for it in range(done + 2, done + 20) for word in (f"{probe.prefix}-{it}:{level}", "foreign")]
            cluster.cli("mput", *pairs, PATIENT)
            return probe.rounds("violation")[level] > 10

        eventually(spoil_the_next_rounds)
        histories = probe.stop(code=9)[level]["histories"]
    assert f"{level} broke its promise" in probe.log() and f"quorate check {histories[0]}" in probe.log()
    assert len(histories) == len(list(tmp_path.glob("*.jsonl"))) == 10
    assert all("foreign" in check(cluster, tmp_path, history, code=9) for history in histories)


@pytest.mark.parametrize(
    ("name", "settings", "options"),
    [
        ("locks", ["--write-mode=lin_only"], []),
        ("careful", ["--blind-writes=false", "--siblings-max=1"], []),
        ("unsynced", ["--fsync-before-ack=false"], ["--levels=r2w2,r1w3,one+session,quorum"]),
        ("single", ["--replicas=1"], []),
    ],
)
def test_any_bucket_is_judged_and_left_empty(cluster, tmp_path, name, settings, options):
    cluster.create_bucket(name, *settings)
    with probing(tmp_path, f"--cluster={cluster.seeds}", f"--bucket={name}", PATIENT, *options) as probe:
        probe.until_kept(rounds=2)
        assert len(probe.stop()) == 4
    assert not keys(cluster, probe, f"--bucket={name}")


def test_a_cleared_bucket_raises_no_alert(cluster, tmp_path):
    cluster.create_bucket("cleared")
    with probing(tmp_path, f"--cluster={cluster.seeds}", "--bucket=cleared", PATIENT) as probe:
        probe.until_kept()
        cluster.cli("bucket", "clear", "cleared", "--yes", PATIENT)
        probe.until_kept(rounds=2)
        probe.stop()
    assert "is not judged: the bucket was changed, cleared or removed" in probe.log()


def test_the_keys_of_a_killed_probe_expire_and_do_not_disturb_the_next(cluster, tmp_path):
    with probing(tmp_path, f"--cluster={cluster.seeds}", length="5m") as killed:
        eventually(lambda: len(keys(cluster, killed)) == len(DEFAULT_LEVELS))
    for key in keys(cluster, killed):
        assert 0 < json.loads(cluster.cli("ttl", key, "--output=json", PATIENT))["ttl_ms"] < 25 * 3_600_000
    with probing(tmp_path, f"--cluster={cluster.seeds}") as probe:
        probe.until_kept()
        assert list(probe.stop()) == DEFAULT_LEVELS


def test_each_region_gets_its_local_quorum_probed(tmp_path):
    with demo("--regions=eu=2,us=1") as cluster, probing(tmp_path, f"--cluster={cluster.seeds}") as probe:
        probe.until_kept()
        assert set(probe.stop()) == {*DEFAULT_LEVELS, "local_quorum@eu", "local_quorum@us"}


def test_with_tls_the_right_to_its_prefix_is_enough(tmp_path):
    with Nodes(tmp_path) as nodes:
        login = nodes.user("probe", "write:default/quorate-probe:")
        with probing(tmp_path, PATIENT, env=nodes.environment(login)) as probe:
            probe.until_kept()
            probe.stop()
        assert probe.prefix not in nodes.run("keys", "--level=all")
        assert "lacks the right" in nodes.run("check", "--live", "--prefix=other:", login=login, code=10)


@pytest.mark.parametrize(
    ("line", "says"),
    [
        ("", "<FILE>"),
        ("--live h.jsonl", "cannot be used with"),
        ("h.jsonl --rate=1", "cannot be used with"),
        ("--live --hold-to=linearizable", "cannot be used with"),
        ("--live --rate=0", "--rate"),
        ("--live --round=1h", "up to 5m"),
        ("--live --duration=10", "such as 30s"),
        ("--live --bucket=missing", "missing"),
        ("--live --levels=r4w1", "r4w1"),
        ("--live --levels=local_quorum", "needs a region"),
        ("--live --levels=linearizable/one", "cannot be probed"),
        ("--live --out=/dev/null/histories", "cannot write"),
        ("--live --metrics-address=127.0.0.1:{taken}", "cannot serve metrics"),
    ],
)
def test_wrong_options_are_refused(cluster, tmp_path, line, says):
    assert says in check(cluster, tmp_path, *line.format(taken=cluster.port()).split(), code=2)
