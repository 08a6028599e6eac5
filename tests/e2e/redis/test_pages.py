"""The tables of `docs/reference/redis-commands.md` tell the truth. With REWRITE=1 they are written anew."""

import os
import re
from collections import defaultdict
from pathlib import Path

from resp import Connection
from script import Step, sections
from test_redis_waiting import SCENES

DOCS = Path(__file__).parents[3] / "docs/reference"
MARK = "<!-- The rest is generated: REWRITE=1 make test-e2e ARGS='-k pages' -->\n"
SAME = "The same as in Redis."
VERDICTS = ["same", "different", "added", "not there"]

# Of these groups, the page also lists what Quorate lacks.
TYPES = {"string": "Strings", "hash": "Hashes", "set": "Sets", "sorted-set": "Sorted sets", "list": "Lists"}
COMPLETE = {**TYPES, "generic": "Keys", "connection": "Connection", "transactions": "Transactions"}
COMPLETE |= {"stream": "Streams", "scripting": "Scripts", "pubsub": "Channels"}
HEADINGS = {**COMPLETE, "server": "Server", "cluster": "Cluster", "quorate": "Quorate's own"}


def commands(address):
    """What a server says of each command. One with subcommands is replaced by them."""
    told = Connection(address).resp3()("COMMAND", "DOCS")
    flat = (pair for name, docs in told.items() for pair in docs.get("subcommands", {name: docs}).items())
    return {name.upper().replace("|", " "): docs for name, docs in flat}


def last_cells(name, theirs, ours):
    """The last two cells of a command's row. Commands with equal cells share a row."""
    if name not in ours:
        return "not there", ""
    if ours[name]["summary"] == SAME:
        return "same", ""
    return "different" if name in theirs else "added", ours[name]["summary"]


def tables(theirs, ours):
    for group, heading in HEADINGS.items():
        yield f"\n## {heading}\n\n| command | compared with Redis | how |\n|---|---|---|\n"
        listed = {**theirs, **ours} if group in COMPLETE else ours
        rows = defaultdict(list)
        for name in sorted(name for name, docs in listed.items() if docs["group"] == group):
            rows[last_cells(name, theirs, ours)].append(f"`{name}`")
        for verdict, how in sorted(rows, key=lambda row: VERDICTS.index(row[0])):
            yield f"| {', '.join(rows[verdict, how])} | {verdict} | {how}".rstrip() + " |\n"


def test_the_tables_of_commands_are_current(cluster, real_redis):
    # The page compares with Redis 7.0, also where a later one is installed.
    theirs = {name: docs for name, docs in commands(real_redis).items() if re.match(r"[1-6]\.|7\.0\.0", docs["since"])}
    page = DOCS / "redis-commands.md"
    current = page.read_text().split(MARK)[0] + MARK + "".join(tables(theirs, commands(cluster.port())))
    if os.environ.get("REWRITE"):
        page.write_text(current)
    assert page.read_text() == current, "write it anew with REWRITE=1"


def test_each_command_that_is_called_the_same_is_in_the_script(cluster):
    steps = [step for steps in sections().values() for step in steps if not step.ours]
    steps += map(Step, re.findall(r"\b[abc] ([A-Z][^;\n]*)", SCENES))
    compared = {b" ".join(step.words[:length]).upper() for step in steps for length in (1, 2)}
    same = {name.encode() for name, docs in commands(cluster.port()).items() if docs["summary"] == SAME}
    assert same and not same - compared
