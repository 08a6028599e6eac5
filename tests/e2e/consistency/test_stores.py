"""`quorate compare --store` with real Redis, Sentinel and etcd, and with the example adapter."""

import contextlib
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import warnings
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import redis
import requests

from conftest import eventually
from pages import ROOT, type_page

EXAMPLES = ROOT / "lab" / "examples"
LIGHT = ["--rate", "60", "--clients", "6", "--keys", "4", "--seed", "7"]
CUT = "partition:n1|n2+n3"


@pytest.fixture(scope="module", autouse=True)
def binaries(tmp_path_factory):
    """Puts on PATH what `scripts/prepare` has fetched. Redis stands in for Valkey where that is missing."""
    folder = tmp_path_factory.mktemp("bin")
    for name in "redis-server", "valkey-server":
        (folder / name).symlink_to(shutil.which("redis-check-rdb"))
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", f"{os.environ['PATH']}:{folder}:{Path(os.environ['NODE_PATH']).parent / 'etcd'}")
        yield


def start(home, store, *options, **environment):
    (home / "tmp").mkdir(parents=True, exist_ok=True)
    command = [os.environ["QUORATE"], "compare", "--store", store, "--out", home, *LIGHT, *options]
    environment = {**os.environ, "TMPDIR": str(home / "tmp"), **environment}
    return subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)


def states(home):
    """The state of each process that a comparison in `home` has started."""
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            # Redis overwrites its environment, but works in its directory.
            marks = (process / "environ").read_bytes() + bytes((process / "cwd").readlink())
            if bytes(home / "tmp") in marks:
                found.append((process / "stat").read_text().rsplit(") ", 1)[1][0])
    return found


def compare(home, store, *options, **environment):
    """The exit code, and all that was printed as one line. Nothing may be left behind."""
    process = start(home, store, *options, **environment)
    printed = process.communicate()[0]
    eventually(lambda: not states(home))
    assert not list((home / "tmp").iterdir())
    return process.returncode, " ".join(printed.replace("│", "").split())


def levels(home):
    return json.loads((home / "report.json").read_text())["levels"]


def stale(level):
    return level["staleness"]["reads"]["count"]


def lost(level):
    return level["lost_writes"]["count"]


def trial(home, store, faults, shows, *options):
    """Runs one mode under faults, each (what, from, until) in seconds. Returns the exit code and its report.

    A busy machine may need longer faults to notice them or to fail over, so they grow until the run `shows` enough.
    """
    for scale in 1, 2, 4, 8:
        timed = ",".join(f"{what}@{begin * scale}s-{end * scale}s" for what, begin, end in faults)
        code, printed = compare(home, store, "--faults", timed, "--seconds", str(faults[-1][2] * scale), *options)
        if code == 9 or (code == 0 and shows(levels(home)[0])):
            [level] = levels(home)
            check = [os.environ["QUORATE"], "check", home / level["history"]]
            assert subprocess.run(check, capture_output=True, check=False).returncode == code
            return code, level
        warnings.warn(f"{store} runs again: {printed}", stacklevel=1)
    raise AssertionError(printed)


def altered_example(home, old, new):
    shutil.copytree(EXAMPLES, home / "example")
    adapter = home / "example" / "adapter.py"
    assert old in adapter.read_text()
    adapter.write_text(adapter.read_text().replace(old, new))
    return f"adapter={sys.executable} {adapter}"


@pytest.fixture(scope="module")
def trials(tmp_path_factory):
    """They mostly wait, so they run at the same time."""
    liar = altered_example(tmp_path_factory.mktemp("liar"), "written-values", "linearizable")
    plans = {
        "sentinel": ("redis:sentinel", [(CUT, 0, 8)], lost),
        "replica": ("redis:replica", [("slow:n1", 0, 2), ("one-way:n1>n2", 2, 4), ("kill:n1", 4, 6)], stale),
        "wait": ("redis:wait", [("pause:n3", 2, 4)], lambda level: level["operations"]["write"]["unknown"]),
        "serializable": ("etcd:serializable", [(CUT, 1, 6)], stale),
        "linearizable": ("etcd:linearizable", [(CUT, 1, 5), ("kill:n2", 6, 8)], bool),
        "liar": (liar, [(CUT, 0, 3)], stale),
    }
    with ThreadPoolExecutor(len(plans)) as pool:
        return {name: pool.submit(trial, tmp_path_factory.mktemp(name), *plan) for name, plan in plans.items()}


def test_a_failover_loses_writes_and_breaks_no_promise(trials):
    code, level = trials["sentinel"].result()
    assert (code, level["name"], level["promise"]["promised"]) == (0, "redis:sentinel", ["written-values"])
    assert lost(level) > 0


@pytest.mark.parametrize("mode", ["replica", "serializable"])
def test_local_reads_are_stale_and_nothing_is_lost(trials, mode):
    code, level = trials[mode].result()
    assert (code, level["linearizability"]["verdict"], lost(level)) == (0, "violation", 0)
    assert level["lost_writes"]["judged"] > 0


@pytest.mark.parametrize("mode", ["wait", "linearizable"])
def test_strong_modes_are_never_stale(trials, mode):
    code, level = trials[mode].result()
    assert (code, stale(level), lost(level)) == (0, 0, 0)
    assert all(fault["effect"] for fault in level["faults"])


def test_operations_behind_one_that_hangs_count_as_refused(trials):
    _, level = trials["serializable"].result()
    assert level["operations"]["read"]["refused"] > 0


def test_a_store_that_promises_too_much_is_caught(trials):
    code, level = trials["liar"].result()
    assert (code, level["counter_examples"][0]["breaks"]) == (9, "promise")


def test_a_partition_that_the_store_goes_around_proves_nothing(tmp_path):
    store = altered_example(tmp_path, '"proxies"', '"ports"')
    code, printed = compare(tmp_path, store, "--faults", f"{CUT}@0s-2s", "--seconds", "2")
    assert code == 1
    assert "never took effect" in printed


def test_the_pages_go_as_they_say(tmp_path):
    short = "none --seconds 1 --keys 4 --clients 3 --timeout 10s"
    replace = {
        f"'{CUT}@2s-9s,kill:n2@13s-16s' --seconds 20 --rate 200": f"{short} --rate 20",
        "replica+sentinel,etcd --levels one,": "primary --levels ",
        "partition --seconds 6 --rate 100": f"{short} --rate 20",
        "lab/examples": EXAMPLES,
    }
    for page in "stores.md", "adapters.md":
        type_page(page, tmp_path, {"TMPDIR": str(tmp_path)}, replace)
    assert [level["name"] for level in levels(tmp_path / "stores")] == ["quorate:linearizable", "valkey:primary"]


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL])
def test_no_process_outlives_the_command_not_even_a_paused_one(tmp_path, number):
    with start(tmp_path, "redis:primary", "--faults", "pause:n2@0s-600s", "--seconds", "600") as process:
        try:
            eventually(lambda: "T" in states(tmp_path))
        finally:
            process.send_signal(number)
        process.communicate()
    eventually(lambda: not states(tmp_path))
    assert number == signal.SIGKILL or not list((tmp_path / "tmp").iterdir())


@pytest.fixture
def port():
    """Gives ports that stay ours: bound, but not listening, and open to a server with SO_REUSEADDR."""
    with contextlib.ExitStack() as held:

        def take():
            holder = held.enter_context(socket.socket())
            holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            holder.bind(("127.0.0.1", 0))
            return holder.getsockname()[1]

        yield take


@pytest.fixture
def serve(tmp_path):
    """Starts a server, and waits until it listens."""
    with contextlib.ExitStack() as running:

        def listens(port):
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", port)) == 0

        def run(command, port):
            process = running.enter_context(subprocess.Popen(command.split(), cwd=tmp_path))
            running.callback(process.kill)
            eventually(lambda: listens(port))
            return process

        yield run


SHORT = ["--seconds", "1", "--timeout", "10s"]
REDIS = "redis-server --bind 127.0.0.1 --requirepass s3cret --masterauth s3cret --repl-diskless-sync-delay 0 --port"


def test_a_running_redis_gets_only_keys_under_the_prefix_and_no_faults(tmp_path, port, serve):
    serve(f"{REDIS} {(own := port())}", own)
    admin = redis.Redis("127.0.0.1", own, db=2, password="s3cret")
    admin.execute_command("ACL", "SETUSER", "kim", "on", ">s3cret,@", "~mine/*", "+@all", "-@dangerous")
    store = f"redis=redis://kim:s3cret%2C@@127.0.0.1:{own}/2"
    code, printed = compare(tmp_path, store, "--prefix", "mine/", *SHORT)
    assert (code, levels(tmp_path)[0]["faults"], admin.acl_log()) == (0, [], []), printed
    assert admin.keys("mine/*")
    assert "s3cret" not in printed + "".join(file.read_text() for file in tmp_path.glob("*.*"))
    assert "NOPERM" in compare(tmp_path, store)[1]
    assert "--fault-command" in compare(tmp_path, store, "--faults", "kill")[1]
    assert "REDISCLI_AUTH" in compare(tmp_path, f"redis=127.0.0.1:{own}")[1]


def test_a_running_redis_is_found_by_its_sentinel_and_gets_faults_from_a_command(tmp_path, port, serve):
    first, second, third = port(), port(), port()
    serve(f"{REDIS} {first}", first)
    replica = serve(f"{REDIS} {second} --replicaof 127.0.0.1 {first}", second)
    eventually(lambda: redis.Redis("127.0.0.1", second, password="s3cret").info()["master_link_status"] == "up")
    (tmp_path / "s.conf").write_text(f"sentinel monitor main 127.0.0.1 {first} 1\nsentinel auth-pass main s3cret\n")
    serve(f"redis-server s.conf --sentinel --bind 127.0.0.1 --port {third}", third)
    eventually(lambda: redis.Redis("127.0.0.1", third).sentinel_slaves("main"))
    script = tmp_path / "fault"
    script.write_text(f'signal=CONT; [ "$*" != "make pause n2 redis" ] || signal=STOP; kill -$signal {replica.pid}')
    store = f"redis:sentinel=s3cret@127.0.0.1:{third}"
    code, level = trial(tmp_path, store, [("pause:n2", 0, 2)], bool, "--fault-command", f"sh {script}")
    assert (code, level["faults"][0]["effect"]) == (0, "n2 stopped answering")

    def is_paused():
        return ") T " in Path(f"/proc/{replica.pid}/stat").read_text()

    options = ["--faults", "pause:n2@0s-600s", "--seconds", "600", "--fault-command", f"sh {script}"]
    with start(tmp_path, store, *options) as process:
        try:
            eventually(is_paused)
        finally:
            process.send_signal(signal.SIGINT)
        process.communicate()
    assert not is_paused()


def test_a_running_etcd_takes_the_login_of_etcdctl(tmp_path, port, serve):
    url, peer = f"http://127.0.0.1:{(own := port())}", f"http://127.0.0.1:{port()}"
    urls = f"--listen-client-urls {url} --advertise-client-urls {url} --listen-peer-urls {peer}"
    serve(f"etcd {urls} --initial-advertise-peer-urls {peer} --initial-cluster default={peer}", own)
    for path, body in {
        "user/add": {"name": "root", "password": "s3cret", "options": {}},
        "user/grant": {"user": "root", "role": "root"},
        "enable": {},
    }.items():
        requests.post(f"{url}/v3/auth/{path}", json=body).raise_for_status()
    code, printed = compare(tmp_path, f"etcd:linearizable={url}", *SHORT, ETCDCTL_USER="root:s3cret")
    assert code == 0, printed
    for login in {}, {"ETCDCTL_USER": "root:wrong"}:
        assert "refused the login" in compare(tmp_path, f"etcd={url}", **login)[1]


@pytest.mark.parametrize(
    ("words", "exit_code", "advice"),
    [
        (["valky"], 2, "write quorate, valkey"),
        (["etcd:fast"], 2, "it has linearizable, serializable"),
        (["redis,redis:wait"], 2, "twice"),
        (["redis=kim:s3cret,s3cret@127.0.0.1"], 2, "is no address"),
        (["redis://kim:s3cret@127.0.0.1:PORT"], 2, "follows the store's name"),
        (["etcd=https://127.0.0.1:PORT"], 2, "TLS"),
        (["etcd=127.0.0.1:PORT"], 6, "Connection refused"),
        (["redis=s3cret@127.0.0.1:PORT"], 6, "Connection refused"),
        (["redis", "--faults", "skew"], 2, "skew cannot be done"),
        (["redis", "--levels", "one"], 2, "are for Quorate"),
        (["redis", "--nodes", "10"], 2, "1 to 9 nodes"),
        (["adapter=true"], 1, "the program ended"),
        (["adapter=echo hello"], 1, "`hello` is no JSON"),
        (["adapter=cat"], 1, "missing field"),
    ],
)
def test_bad_input_is_explained(tmp_path, port, words, exit_code, advice):
    code, printed = compare(tmp_path, *(word.replace("PORT", str(port())) for word in words))
    assert (code, advice in printed, "s3cret" in printed) == (exit_code, True, False), printed


def test_a_binary_that_is_missing_or_ends_is_explained(tmp_path):
    assert "etcd is not on PATH" in compare(tmp_path, "quorate,etcd", PATH=str(tmp_path))[1]
    (tmp_path / "etcd").write_text("#!/bin/sh\necho no room; exit 3")
    (tmp_path / "etcd").chmod(0o755)
    assert "its log ends: no room" in compare(tmp_path, "etcd", PATH=str(tmp_path))[1]
