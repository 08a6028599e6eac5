"""Every shell command in the book is run against real nodes. `pages.py` says how a page is typed."""

import os
import re
import shutil
import subprocess
import sys

import pytest

from conftest import demo, own_network
from pages import BUILDS, ROOT, blocks, commands, read, type_page

PAGES = sorted({page.name for page in (ROOT / "docs").glob("*/*.md")})
LANGUAGES = ["rust", "python", "ts", "js", "go", "java", "toml", "json", "yaml"]

# Which test runs which page. Pages that are typed here beside a demo of their own:
WITH_A_DEMO = [
    "README.md",
    "backup.md",
    "command-line.md",
    "compare.md",
    "diagnose.md",
    "feature-tests.md",
    "feed.md",
    "first-hour.md",
    "how-it-works.md",
    "http.md",
    "levels.md",
    "live-check.md",
    "locks.md",
    "modelling.md",
    "performance.md",
    "ranges.md",
    "redis-scripts.md",
    "redis.md",
    "test-your-level.md",
    "testing.md",
    "transactions.md",
    "types.md",
    "watch.md",
]
# Pages that are typed here, and start the nodes that they need:
ALONE = [
    "bug-catalogue.md",
    "configuration.md",
    "grow.md",
    "model-checking.md",
    "regions.md",
    "run-nodes.md",
    "security.md",
    "stories.md",
    "try-it.md",
    "upgrade.md",
]
# Pages that another test types. (`tests/processes/demo.rs` types the prompts of README.md and try-it.md, and
# `client/tests/client/readme.rs` has the Rust of README.md and rust.md.)
ELSEWHERE = {
    "adapters.md": "tests/e2e/consistency/test_stores.py",
    "stores.md": "tests/e2e/consistency/test_stores.py",
    "applications.md": "tests/processes/applications.rs",
    "install.md": "tests/e2e/packaging/test_package.py",
    "redis-import.md": "tests/e2e/redis/test_import.py",
    "kubernetes.md": "tests/e2e/packaging/test_helm.py",
}


def with_any_times(name):
    """The table of `compare --run`, with the Python of these tests."""
    (table,) = re.findall(r"^keys  .*?^\.\.$", read(name), re.M | re.S)
    return {"'pytest": f"'{sys.executable} -m pytest", table: re.sub(r" +", " ", re.sub(r"[\d.]+[um]s", "..", table))}


# What is typed in place of the text of a page, mostly to take less time.
INSTEAD = {
    # Here and in types.md a request at `one` follows a write, sooner than a reader could type it.
    "README.md": {
        "--faults partition": "--faults partition --seconds 6",
        **with_any_times("README.md"),
        "put user:kim": "put --level all user:kim",
        # The other two machines are missing. `test_package.py` types this line with all three.
        "--certificate tls/admin.pem": "--certificate tls/admin.pem --timeout 1s  # exit code 6",
    },
    "bug-catalogue.md": {
        "docs/internals/bug-catalogue.md --trials 2 --seeds 2000": (
            "c.md --trials 1 --seeds 1  # exit code 9: it misses bugs"
        ),
        "repair --seeds 2000": "repair --seeds 2000 --from 1 --no-shrink",
    },
    "compare.md": {
        "partition,kill,slow --seconds 20": "kill --seconds 4",
        "--out regions/": "--out regions/ --levels each_quorum --faults none --seconds 1 --keys 4",
    },
    "feature-tests.md": {
        "--duration 60s": "--duration 3s --clients 4",
        "--out carts": "--out carts --faults kill --seconds 4",
        "--seeds 20000": "--seeds 5 --from 1",
    },
    "live-check.md": {"--duration 1m": "--duration 1s"},
    "performance.md": {"--seconds 10": "--seconds 1", "--ycsb a,b,c,f": "--ycsb a,b,c,f --seconds 1 --keys 1000"},
    "test-your-level.md": with_any_times("test-your-level.md"),
    "testing.md": {
        "--seeds 2000": "--seeds 5 --from 1",
        "repair-overwrites --seeds 2000": "repair-overwrites --seeds 2000 --from 1 --no-shrink",
        "--seconds 5": "--seconds 1",
        "--keys 50": "--keys 50 --seconds 1",
        "1000000": "10000",
    },
    "types.md": {"milk 1 tea 2": "milk 1 tea 2 --level all"},
    "try-it.md": {"make -s demo": "quorate demo"},
    # A drawing differs from run to run. The command itself checks that the story went as it is told.
    "stories.md": {shown: "..\n" for _, *block in blocks(read("stories.md")) for _, shown in commands(*block) if shown},
}


def shell_commands(name):
    return [command for _, kind, text in blocks(read(name)) for command, _ in commands(kind, text)]


@pytest.fixture
def home(tmp_path):
    """A directory with the files that the pages take for granted."""
    (tmp_path / "kim.jpg").write_bytes(bytes(range(256)))
    (tmp_path / "users.csv").write_text("id,name\n1,Kim\n")
    (tmp_path / "test_shop.py").write_text(blocks(read("test-your-level.md"))[0][2])
    for program in "job", "make-report":
        (tmp_path / program).symlink_to(shutil.which("true"))
    return tmp_path


@pytest.fixture
def network():
    """The beginning of addresses on loopback that nobody else uses, so that the ports of a page are free."""
    return own_network()


@pytest.mark.parametrize("name", WITH_A_DEMO)
def test_a_page_goes_as_it_says_beside_a_demo(name, home, network):
    with demo() as cluster:
        if name == "watch.md":
            cluster.cli("mput", "cart:7", "milk", "user:kim", "7")
        ports = {"6379": cluster.port(), "8400": cluster.port("http")}
        # A node that the page starts itself keeps its ports, at another address.
        own = {"10.0.0.": network, "127.0.0.9": f"{network}9", '"127.0.0.1:': f'"{network}1:'}
        prompt = cluster.prompt if name == "first-hour.md" else None
        environment = {"QUORATE_CLUSTER": cluster.seeds, "TMPDIR": str(home)}
        type_page(name, home, environment, {**ports, **own, **INSTEAD.get(name, {})}, prompt)


@pytest.mark.parametrize("name", ALONE)
def test_a_page_goes_as_it_says(name, home, network):
    replace = {"127.0.0.": network, **INSTEAD.get(name, {})}
    if name == "configuration.md":
        (home / "quorate.toml").write_text(read("configuration.toml").replace("127.0.0.", network))
    type_page(name, home, {"TMPDIR": str(home), "XDG_DATA_HOME": str(home)}, replace)


@pytest.mark.parametrize("name", PAGES)
def test_somebody_runs_the_commands_of_a_page(name):
    for _, kind, text in blocks(read(name)):
        assert kind in {"sh", "console", "text", *LANGUAGES}, "use sh or console"
        assert kind in {"sh", "console"} or not re.search(r"^(\$|quorate) ", text, re.M), f"nobody runs {text}"
    if name in ELSEWHERE:
        assert name in (ROOT / ELSEWHERE[name]).read_text()
    else:
        assert name in WITH_A_DEMO + ALONE or not shell_commands(name), "add the page to a list in this file"
    assert all(old in read(name) for old in INSTEAD.get(name, {}))


@pytest.mark.parametrize("name", PAGES)
def test_commands_that_build_name_what_exists(name):
    in_prose = re.findall(r"`([^`\n]+)`", read(name))
    for command in filter(BUILDS.match, shell_commands(name) + in_prose):
        if target := re.match(r"make (?:-s )?([a-z0-9-]+)", command):
            assert f"\n{target[1]}:" in (ROOT / "Makefile").read_text(), command
        if target := re.match(r"scripts/fuzz (\w+)", command):
            assert any([*ROOT.glob(f"{crate}fuzz/*/{target[1]}.rs")] for crate in ("", "*/")), command
        for kind, target in re.findall(r"--(test|example) (\w+)", command):
            places = (f"{crate}{kind}s/{target}{end}" for crate in ("", "*/", "*/*/") for end in (".rs", "/main.rs"))
            assert any(list(ROOT.glob(place)) for place in places), command


def test_the_certificates_of_the_readme_fit_its_configuration(tmp_path):
    (configuration,) = (text for _, kind, text in blocks(read("README.md")) if kind == "toml")
    (tmp_path / "quorate.toml").write_text(configuration)
    for words in map(str.split, shell_commands("README.md")):
        if words[1] in ("cert", "config"):
            ran = subprocess.run([os.environ["QUORATE"], *words[1:]], cwd=tmp_path, capture_output=True, text=True)
    assert "ok for node n1" in ran.stdout and not ran.stderr


def test_commands_within_sentences_name_what_exists():
    """Many of them are fragments, so they are not run: the binary must know their words and options."""
    prose = "".join(re.sub(r"```.*?```", "", read(name), flags=re.S) for name in PAGES)
    unknown = []
    for command in set(re.findall(r"`quorate\s([^`]+)`", prose)):
        words = re.match(r"(?:(?:node|region|bucket|config|backup|user|quota)\s)?(?:[a-z][a-z-]*)?", command)[0].split()
        words = command.split() if words == ["help"] else [*words, "--help"]
        known = subprocess.run([os.environ["QUORATE"], *words], capture_output=True, text=True)
        if known.returncode or any(option not in known.stdout for option in re.findall(r"--[a-z-]+", command)):
            unknown.append(command)
    assert not unknown


@pytest.mark.parametrize("block", ["sh\nfalse\ntrue", "sh\ntrue  # exit code 4", "console\n$ echo milk\neggs"])
def test_a_page_that_is_wrong_fails(block, tmp_path):
    (tmp_path / "wrong.md").write_text(f"```{block}\n```\n")
    with pytest.raises(AssertionError):
        type_page(tmp_path / "wrong.md", tmp_path, {})
