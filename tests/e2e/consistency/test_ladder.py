"""A read at `quorum` sees every linearizable write, also through another node. ROUNDS says how often to try."""

import os

import pytest

ROUNDS = int(os.environ.get("ROUNDS", "200"))

# For each case: what one client does, what the other does then, and the answer to that. KEY is new in each round.
CASES = {
    "del": (["SET KEY 1", "DEL KEY"], "GET KEY", None),
    "incr": (["INCR KEY", "INCR KEY"], "GET KEY", "2"),
    "set-nx": (["SET KEY 1 NX"], "GET KEY", "1"),
    "lpop": (["RPUSH KEY a b", "LPOP KEY"], "LRANGE KEY 0 -1", ["b"]),
    "exec": (["MULTI", "SET KEY 1", "INCR KEY:other", "EXEC"], "MGET KEY KEY:other", ["1", "1"]),
    "scan": (["INCR {KEY}", "DEL {KEY}"], "KEYS {KEY}*", []),
    "command": (["SADD KEY a", "SPOP KEY"], "SADD KEY a", 1),
}


@pytest.mark.parametrize("case", CASES)
def test_another_node_shows_a_linearizable_write_at_once(cluster, case):
    writes, read, expected = CASES[case]
    nodes = [cluster.connect(node=node) for node in (1, 2, 3)]
    for number in range(ROUNDS):
        writer, reader, key = nodes[number % 3], nodes[(number + 1) % 3], f"{case}:{number}"
        answers = [writer(*write.replace("KEY", key).split()) for write in writes]
        command, arguments = read.split(maxsplit=1)
        assert reader(command, *arguments.replace("KEY", key).split()) == expected, f"{key} after {answers}"
