"""Paging through collections over HTTP and on the command line, and how both show one that is too large for a value."""

import itertools
import json
import os
import subprocess

import pytest
import requests

from conftest import demo
from resp import PATIENCE

FIELDS = {f"f{n:03}": f"{n:03}" * 2000 for n in range(300)}


@pytest.fixture(scope="module")
def cluster():
    with demo() as running:
        fill(running, "large")
        yield running


def fill(cluster, key):
    redis, words = cluster.connect(), [*itertools.chain(*FIELDS.items())]
    for start in range(0, len(words), 100):
        assert redis("HSET", key, *words[start : start + 100]) == 50


def page(cluster, key, node=1, **params):
    return requests.get(f"{cluster.url(node)}/v1/entries/default/{key}", params)


def pages(cluster, key, limit):
    """Asks another node for each."""
    cursor = None
    for node in itertools.cycle([1, 2, 3]):
        found = page(cluster, key, node, limit=limit, cursor=cursor).json()
        yield found["entries"]
        if not (cursor := found.get("next")):
            return


def run(cluster, line, code=0):
    command = [os.environ["QUORATE"], "--cluster", cluster.seeds, "--timeout", "20s", *line.split()]
    ran = subprocess.run(command, capture_output=True, text=True, check=False)
    assert ran.returncode == code, ran.stderr
    return ran


def test_a_page_ends_at_its_limit_or_its_size(cluster):
    for limit, count in (100, 3), (10_000, 2):
        found = list(pages(cluster, "large", limit))
        assert len(found) == count
        assert [(it["name"], it["value"]) for it in itertools.chain(*found)] == list(FIELDS.items())


def test_each_kind_has_its_fields(cluster):
    binary = {"name_base64": "/w==", "value_base64": "AA=="}
    for words, entries in [
        (("HSET", "hash", "", "", b"\xff", b"\0"), [{"name": "", "value": ""}, binary]),
        (("SADD", "set", "b", "a"), [{"name": "a"}, {"name": "b"}]),
        (("ZADD", "zset", "inf", "a", "1.5", "b"), [{"name": "a", "score": "inf"}, {"name": "b", "score": "1.5"}]),
        (("RPUSH", "list", "b", "a"), [{"value": "b"}, {"value": "a"}]),
    ]:
        kind = words[1]
        assert cluster.connect()(*words) == 2
        assert page(cluster, kind).json() == {"type": kind, "count": 2, "entries": entries}
        assert list(pages(cluster, kind, 1)) == [[entry] for entry in entries]
        assert [*map(json.loads, run(cluster, f"entries {kind} --output json").stdout.splitlines())] == entries


def test_a_cursor_outlives_its_entry(cluster):
    redis, members, told = cluster.connect(), [f"{n:03}" for n in range(300)], []
    assert redis("SADD", "shrinking", *members) == 300
    for found in pages(cluster, "shrinking", 70):
        names = [entry["name"] for entry in found]
        assert redis("SREM", "shrinking", *names) == len(names)
        told += names
    assert told == members


def test_names_that_fit_no_url_come_once(cluster):
    members = sorted(letter * length for letter in "ab" for length in (1, 1023, 1024, 1025, 1026, 100_000))
    assert cluster.connect()("SADD", "long", *members) == len(members)
    for limit in 1, 2, 5:
        assert sorted(entry["name"] for found in pages(cluster, "long", limit) for entry in found) == members


def test_wrong_requests_are_refused(cluster):
    run(cluster, "put plain 1")
    for key, params, status, code in [
        ("absent", {}, 404, 3),
        ("plain", {}, 409, 1),
        ("large", {"cursor": "list..1"}, 409, 1),
        ("large", {"cursor": "f001"}, 400, 2),
        ("large", {"limit": 0}, 400, 2),
        ("large", {"after": "f001"}, 400, 2),
        ("large", {"cursor": f"hash..{2**64 - 1}"}, 200, 0),
    ]:
        assert page(cluster, key, **params).status_code == status, params
        options = " ".join(f"--{name}={value}" for name, value in params.items())
        assert run(cluster, f"entries {key} {options}", code).stdout == ""


def test_the_command_says_how_to_go_on(cluster):
    first = run(cluster, "entries large --limit 7")
    rest = run(cluster, f"entries large {first.stderr.split()[-1]}")
    assert (first.stdout + rest.stdout).splitlines() == [*map("\t".join, FIELDS.items())]
    assert rest.stderr == ""
    noted = json.loads(run(cluster, "entries large --limit 7 --output json").stderr)
    assert noted == {"printed": 7, "cursor": page(cluster, "large", limit=7).json()["next"]}


def test_an_outline_is_not_shown_as_data(cluster):
    for command in "get", "siblings", "mget", "snapshot", "scan --prefix", "watch --once":
        assert "hash of 300 entries, 1.7 MiB; see `quorate entries`" in run(cluster, f"{command} large").stdout, command
    raw = run(cluster, "get large --output raw", code=1)
    assert (raw.stdout, "quorate entries" in raw.stderr) == ("", True)
    [sibling] = json.loads(run(cluster, "get large --output json").stdout)["siblings"]
    assert (sibling["outline"]["type"], sibling["outline"]["entries"]) == ("hash", 300)
    read = requests.get(f"{cluster.url()}/v1/kv/default/large")
    assert (read.headers["Content-Type"], read.json()["entries"]) == ("application/vnd.quorate.outline+json", 300)


@pytest.mark.parametrize("level", ["quorum", "linearizable"])
def test_a_watch_tells_each_change_of_a_large_collection(cluster, level):
    fill(cluster, level)
    redis, url = cluster.connect(level=level), f"{cluster.url()}/v1/watch?key={level}&level={level}"
    with requests.get(url, stream=True, timeout=PATIENCE) as events:
        items = (json.loads(line[5:]) for line in events.iter_lines(chunk_size=1) if b"siblings" in line)
        outlines = (json.loads(item["siblings"][0]["value"]) for item in items)
        digests = {next(outlines)["digest"]}
        for name, words, count in ("HSET", ("f000", "x" * 6000), 300), ("HDEL", ("f001",), 299):
            assert redis(name, level, *words) in (0, 1)
            digests.add(next(it["digest"] for it in outlines if it["digest"] not in digests and it["entries"] == count))


def test_the_numbers_of_a_command_keep_their_digits(cluster):
    def command(text):
        headers = {"Content-Type": "application/json"}
        return requests.post(f"{cluster.url()}/v1/command", data=text, headers=headers).json()["result"]

    exact = ["18446744073709551557", "18446744073709551533", "-7", "0.12345678901234567890123", "1767561583.8044503"]
    exact += [repr(1e9 + 1e9 / it) for it in range(1, 900)]
    command(f'["RPUSH", "digits", {",".join(exact)}, 1.50, 1e3]')
    assert command('["LRANGE", "digits", 0, -1]') == [*exact, "1.5", "1000.0"]


@pytest.mark.parametrize("change", ["LPOP 3", "LPUSH new new new", "RPOP 1", "RPUSH new"])
@pytest.mark.parametrize("padding", [0, 70_000])
def test_a_cursor_keeps_its_place_in_a_list_that_changes_at_one_end(cluster, change, padding):
    redis, key, (command, *words) = cluster.connect(), f"jobs {change} {padding}", change.split()
    jobs, seen = [f"job{number}" + "." * padding for number in range(40)], []
    assert all(redis("RPUSH", key, job) for job in jobs)
    for entries in pages(cluster, key, 10):
        seen += [entry["value"] for entry in entries if entry["value"] != "new"]
        redis(command, key, *words)
    assert seen == jobs[: len(seen)] and len(seen) >= (37 if command == "RPOP" else 40)


@pytest.mark.parametrize(
    ("values", "changes"),
    [(range(20), ["LPOP 3", "RPUSH a b c"]), (range(20), ["LPOP 15"]), ([7] * 20, ["LPOP 1"]), (range(20), ["DEL"])],
)
def test_a_cursor_that_has_lost_its_place_is_refused(cluster, values, changes):
    redis, key = cluster.connect(), f"lost {changes}"
    redis("RPUSH", key, *values)
    cursor = page(cluster, key, limit=10).json()["next"]
    for command, *words in map(str.split, changes):
        redis(command, key, *words)
    refused = page(cluster, key, cursor=cursor)
    assert refused.status_code == 409 and "lost its place" in refused.text
