"""`quorate compare --run` on programs that know nothing of levels. RUNS says how often each shop is compared."""

import json
import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from conftest import eventually
from pages import blocks, read
from tarball import installed_package
from wheel import installed_python

RUNS = int(os.environ.get("RUNS", "1"))
QUORATE = os.environ["QUORATE"]


def compare(home, command, *options, code=0):
    words, environment = [QUORATE, "compare", "--run", command, *options], os.environ | {"TMPDIR": str(home)}
    ran = subprocess.run(words, cwd=home, env=environment, capture_output=True, text=True, check=False)
    assert ran.returncode == code, ran.stdout + ran.stderr
    eventually(lambda: not processes_in(home))
    return ran


def processes_in(home):
    """The nodes and the command work in the directory of `compare`."""

    def is_there(process):
        try:
            return (process / "cwd").readlink() == home
        except OSError:
            return False

    return [process for process in Path("/proc").glob("[0-9]*") if is_there(process)]


def report(home):
    found = json.loads((home / "quorate-report/report.json").read_text())
    return {need["keys"]: (need["level"], need["condition"]) for need in found["needs"]}, found["runs"]


def python(home, text, interpreter=sys.executable):
    (home / "program.py").write_text(text)
    return f"{interpreter} program.py"


@pytest.mark.alone
@pytest.mark.parametrize("run", range(RUNS))
@pytest.mark.parametrize("library", ["redis-py", "typescript"])
def test_three_kinds_of_keys_are_told_apart(library, run, tmp_path):
    (tmp_path / "test_shop.py").write_text(blocks(read("test-your-level.md"))[0][2])
    pytest_alone = f"PYTEST_DISABLE_PLUGIN_AUTOLOAD=1 {sys.executable} -m pytest"
    compare(tmp_path, pytest_alone if library == "redis-py" else f"node {installed_package()}/shop-at-any-level.js")
    needs, runs = report(tmp_path)
    assert needs == {"sold:*": ("quorum", True), "login:*": ("quorum", False), "banner:*": ("one", False)}
    assert [run["ended"] for run in runs] == ["failed", "passed", "passed"]
    assert [run["groups"]["sold:*"]["lost_updates"] for run in runs] == [2, 0, 0]


RACES = """
import os, redis
ann, bob = (redis.from_url(os.environ["REDIS_URL"]) for _ in range(2))
for buyer in ann, bob:
    buyer.get("plain"), buyer.hget("field", "f"), buyer.get("queued"), buyer.get("atomic")
for buyer in ann, bob:
    buyer.set("plain", 1), buyer.hset("field", "f", 1), buyer.pipeline().set("queued", 1).execute()
    buyer.incr("atomic")
ann.get("two-programs"), bob.set("two-programs", 1)
ann.transaction(lambda pipe: (pipe.get("watched"), pipe.multi(), pipe.set("watched", 1)), "watched")
"""


@pytest.mark.alone
def test_a_race_loses_an_update_at_every_level_unless_the_write_has_a_condition(tmp_path):
    compare(tmp_path, python(tmp_path, RACES))
    needs, runs = report(tmp_path)
    lost = {"plain", "field", "queued"}
    assert {keys for keys, (_, condition) in needs.items() if condition} == lost
    for run in runs:
        counts = {keys: it["lost_updates"] for keys, it in run["groups"].items() if it["lost_updates"]}
        assert counts == dict.fromkeys(lost, 1), run["level"]


NATIVE = """
import os, quorate
kv = quorate.Client(os.environ["QUORATE_CLUSTER"], timeout=30)
kv.put("shop:7:list", "x"), list(kv.scan("shop:7:list"))
kv.commit().put("commit", "x").incr("count").send(), kv.get("commit")
kv.put("named", "x"), kv.get("named", level="one")
kv.put("deleted", "x"), kv.delete("deleted"), kv.get("deleted")
kv.get("updated"), kv.update("updated", lambda _: "x")
"""


@pytest.mark.alone
def test_scans_transactions_and_named_levels_of_the_native_client_are_judged(tmp_path):
    compare(tmp_path, python(tmp_path, NATIVE, installed_python()), "--group", "shop:*:list", "--levels=one,quorum")
    assert report(tmp_path)[0] == {
        "shop:*:list": ("quorum", False),
        "commit": ("quorum", False),
        "named": (None, False),
        **dict.fromkeys(["count", "deleted", "updated"], ("one", False)),
    }


COMMANDS = """
import os, time, redis, requests
port, url = redis.from_url(os.environ["REDIS_URL"]), os.environ["QUORATE_URL"] + "/v1"
port.rpush("waits", "x"), port.blpop("waits", 0.1)
port.rpush("pops", "x"), port.lpop("pops")
port.set("expired", 1, px=50), time.sleep(0.1), port.get("expired")
requests.post(f"{url}/command", json=["INCR", "count"], headers={"Idempotency-Key": "x"}).raise_for_status()
requests.put(f"{url}/buckets/own", json={"level": "linearizable"}).raise_for_status()
requests.put(f"{url}/kv/own/key", "x"), requests.get(f"{url}/kv/own/key").raise_for_status()
"""


@pytest.mark.alone
def test_pops_expiry_and_buckets_with_a_level_get_the_right_verdict(tmp_path):
    table = compare(tmp_path, python(tmp_path, COMMANDS), "--levels=quorum,one").stdout
    assert re.search(r"^own/key .* linearizable, as it has$", table, re.M), table
    assert re.search(r"^pops +1 change missed a write, \S+ +ok, \S+ +quorum$", table, re.M), table
    needs = {keys: level for keys, (level, _) in report(tmp_path)[0].items()}
    assert needs == {"waits": "quorum", "pops": "quorum", "expired": "one", "count": "one", "own/key": "one"}


MERGES = """
import os, quorate
kv = quorate.Client(os.environ["QUORATE_CLUSTER"], timeout=30)
context = kv.read("cart").context
kv.put("cart", "eggs", context=context), kv.put("cart", "jam", context=context), kv.read("cart")
"""


@pytest.mark.alone
def test_a_level_at_which_only_the_command_fails_is_not_advised(tmp_path):
    program = python(tmp_path, MERGES, installed_python())
    table = compare(tmp_path, program).stdout
    assert re.search(r"^cart .* quorum, and a merge$", table, re.M) and "failed at linearizable" in table, table


def test_a_group_whose_requests_all_failed_gets_no_level(tmp_path):
    command = f"until ! {QUORATE} put up 1 --level all; do sleep 0.1; done; ! {QUORATE} put a 1 --level all"
    table = compare(tmp_path, command, "--faults=kill:n3@0s-50s", "--seconds=60", "--levels=one").stdout
    assert "unknown: all requests failed" in table and report(tmp_path)[0]["a"] == (None, False)


def test_the_table_is_shown_if_the_report_cannot_be_written(tmp_path):
    said = compare(tmp_path, f"{QUORATE} put a 1; mkdir quorate-report/report.json", "--levels=one", code=1).stderr
    assert "one, in this run" in said and "cannot write" in said


def test_a_command_that_sends_nothing_is_run_once_and_shows_its_output(tmp_path):
    said = compare(tmp_path, "no-such-program", code=1).stderr
    assert "sent no request for a key, and ended with exit code 127" in said and "no-such-program" in said
    assert said.count("running the command") == 1


def test_a_command_that_hangs_is_killed_with_its_children(tmp_path):
    ran = compare(tmp_path, f"{QUORATE} put a 1; sleep 600 & sleep 600", "--seconds=5", "--levels=one", code=1)
    assert "killed after" in ran.stdout and "passed at no level" in ran.stderr and "--seconds" in ran.stderr


def test_a_signal_leaves_no_process_and_no_directory(tmp_path):
    words = [QUORATE, "compare", "--run", "touch begun; sleep 600"]
    with subprocess.Popen(words, cwd=tmp_path, env=os.environ | {"TMPDIR": str(tmp_path)}) as process:
        eventually((tmp_path / "begun").exists)
        process.send_signal(signal.SIGINT)
    assert process.returncode == 1
    eventually(lambda: not processes_in(tmp_path))
    assert {path.name for path in tmp_path.iterdir()} == {"begun", "quorate-report"}


def test_the_command_runs_under_the_faults_that_are_asked_for(tmp_path):
    command = f"until ! {QUORATE} put a 1 --level all; do sleep 0.1; done"
    compare(tmp_path, command, "--faults=kill:n3@1s-50s", "--seconds=60", "--levels=quorum")
    assert report(tmp_path)[1][0]["groups"]["a"]["failures"] > 0


@pytest.mark.parametrize("option", ["--levels=one+session", "--levels=any", "--levels=one,one", "--clients=2"])
def test_an_option_that_cannot_apply_is_refused(option, tmp_path):
    compare(tmp_path, "true", option, code=2)
