"""What only the TypeScript client has. `test_scenarios.py` tests what it shares with the others."""

import json
import os
import re
import subprocess

import pytest
import requests

from doubling import doubling_proxy
from pages import ROOT
from resp import PATIENCE
from tarball import PAGES, RUNTIMES, installed_package, runtime


def test_the_generated_types_are_current(cluster):
    description, file = requests.get(f"{cluster.url()}/openapi.json").content, ROOT / "typescript/src/api.ts"
    current = subprocess.check_output(["node", ROOT / "typescript/generate-types.js"], input=description).decode()
    if os.environ.get("REWRITE"):
        file.write_text(current)
    assert file.read_text() == current, "write it anew with REWRITE=1"


def test_the_package_has_the_version_of_the_binary_and_needs_no_other(cluster):
    [package] = (installed_package() / "node_modules").glob("*/package.json")
    assert json.loads(package.read_text())["version"] in cluster.cli("--version").split()


@pytest.mark.parametrize("page", PAGES)
def test_the_code_of_a_page_prints_what_its_comments_say(cluster, page):
    code = (installed_package() / f"{page}.js").read_text()
    code = re.sub(r"http://127\.0\.0\.1:840(\d)", lambda found: cluster.url(int(found[1]) + 1), code)
    shown = re.findall(r"console\.log\(.*; // (.*)", code)
    printed = subprocess.check_output(["node", "--input-type=module"], input=code, cwd=installed_package(), text=True)
    assert shown and printed.splitlines() == shown


def test_the_client_behind_a_faulty_fetch(cluster):
    cluster.create_bucket("fed", "--feed", "1h")
    environment = os.environ | {"QUORATE_HTTP": ",".join(map(cluster.url, (1, 2, 3)))}
    subprocess.check_call(["node", installed_package() / "client.js"], env=environment)


def test_each_option_is_applied_or_refused(cluster):
    environment = os.environ | {"QUORATE_HTTP": ",".join(map(cluster.url, (1, 2, 3)))}
    subprocess.check_call(["node", installed_package() / "options.js"], env=environment)


def test_cancelled_calls_leave_nothing_behind_in_a_throwaway_cluster():
    subprocess.check_call(["node", installed_package() / "faults.js"])


def test_a_program_that_does_not_close_its_cluster_ends():
    code = 'import { Cluster } from "quorate/testing"; await (await Cluster.start({ args: ["--nodes", "1"] })).heal();'
    subprocess.check_call(["node", "--input-type=module", "-e", code], cwd=installed_package(), timeout=PATIENCE)


@pytest.mark.parametrize("name", RUNTIMES)
def test_a_request_that_arrives_twice_is_applied_once(cluster, name):
    """Bun and Deno send a request again if its connection breaks. Under Bun an update was applied twice that way."""
    with doubling_proxy([cluster.port("http", node) for node in (1, 2, 3)]) as proxy:
        subprocess.check_call([*runtime(name), installed_package() / "twice.js", proxy, cluster.url(), name])
