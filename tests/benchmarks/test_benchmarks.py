"""Each script in lab/benchmarks/ runs once with tiny sizes, and prints its figures. The figures' values are not judged.

`make test-benchmarks` runs these tests, as a part of `make test-long`. QUORATE names the binary.
"""

import contextlib
import os
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

import pytest

from wheel import site_packages

BENCHMARKS = Path(__file__).resolve().parents[2] / "lab/benchmarks"
FIGURE = r"\d[\d,]*(\.\d+)?"


class Run(NamedTuple):
    arguments: str
    # A pattern for the start of a line that the script prints late. `#` stands for a figure, a space for any spaces.
    prints: str
    # Programs from Debian that `scripts/prepare --e2e` does not install. The test is skipped without them.
    needs: tuple[str, ...] = ()
    needs_wheel: bool = False


RUNS = {
    "broken-node": Run("BINARY 2", r"\| flapping \| # \| # \|"),
    "collections": Run("BINARY --entries 2000 --requests 40 --wear 1000", r"LPOP: # a second on a new queue, # after"),
    "feed": Run("BINARY --keys 10000", r"after # writes under faults, .*: # keys", needs_wheel=True),
    "floor": Run("--count 20", r"overwrite 4 KiB and sync # #"),
    "gateways": Run("BINARY 1 0.02", r"# \(#-#\) # # HTTP SET at quorum", needs=("wrk",)),
    "jobs": Run("BINARY --jobs 30 --kills 1 --rows kill-others", r"\| bullmq \| Quorate \|.* # \| 0 \| # \|"),
    "many-nodes": Run("BINARY 3", r" idle with a size quota: # ms of CPU and # messages"),
    "move": Run("BINARY --records 2000 --operations 50", r"\w+ p99 during: median # ms"),
    "noisy-client": Run("BINARY 1", r"\s*# # #$"),
    "peers": Run(
        "BINARY --rounds 1 --keys 100 --only GET --interfaces --peers etcd",
        r"GET 1 # # # # etcd",
        needs=("wrk", "h2load", "etcd"),
    ),
    "python": Run("1", r"\| tasks: 64 \| # \| # \| # \|", needs_wheel=True),
    "regions": Run("BINARY --share 0.02", r"eu put local_quorum # ms # of one room; cut off #"),
    "scale": Run("BINARY 2000", r"\| peak memory of a node, MB \| # \| # \|"),
    "slow-disk": Run("BINARY --records 2000 --seconds 1", r"\| usual again \| # \| # \|"),
    "work-per-op": Run("BINARY --only ^get$", r"set # # #", needs=("valgrind",)),
}


def test_every_script_has_a_run() -> None:
    """Modules, sources in C and recorded counts have an extension, and are not executable."""
    files = (it for it in BENCHMARKS.iterdir() if it.is_file())
    assert {it.name for it in files if not it.suffix or os.access(it, os.X_OK)} == set(RUNS)


@pytest.mark.timeout(900)
@pytest.mark.parametrize("script", RUNS)
def test_a_script_ends_well_and_prints_figures(script: str, tmp_path: Path) -> None:
    run = RUNS[script]
    if missing := [it for it in run.needs if not shutil.which(it)]:
        pytest.skip(f"install {missing[0]}")
    # Redis chooses what to be by the name that it is called with.
    (tmp_path / "redis-server").symlink_to(shutil.which("redis-check-rdb") or pytest.fail("install redis-tools"))
    # The scripts get the Python of these tests, which has redis-py.
    path = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"], str(tmp_path)])
    env = os.environ | {"PATH": path, "TMPDIR": str(tmp_path), "no_proxy": "*"}
    if run.needs_wheel:
        env["PYTHONPATH"] = site_packages()
    arguments = [os.environ["QUORATE"] if it == "BINARY" else it for it in run.arguments.split()]
    command = [BENCHMARKS / script, *arguments]
    with subprocess.Popen(command, env=env, stdout=subprocess.PIPE, text=True, start_new_session=True) as process:
        try:
            printed = process.communicate()[0]
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
    print(printed)
    assert process.returncode == 0
    assert re.search("^" + run.prints.replace(" ", " +").replace("#", FIGURE), printed, re.M)
