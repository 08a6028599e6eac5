"""A terminal gets no control code that a client has stored. A pipe gets the exact bytes."""

import contextlib
import json
import os
import pty
import re
import subprocess

import pytest

# Sets the window's title, hides text, clears the screen in one byte of C1, and overwrites the line.
CODES = "\x1b]0;planted\x07\x1b[8m\x9b2J\x7f\r\b"
KEY = f"k'{CODES}"


@pytest.fixture(scope="module")
def planted(cluster):
    cluster.cli("bucket", "set", "default", "--feed", "1h")
    redis = cluster.connect()
    for key in KEY, "plain":
        redis("SET", key, CODES)
    redis("HSET", "zhash", KEY, CODES)
    cluster.cli("log", "push", "zlog", CODES)
    return cluster


def at_terminal(cluster, words):
    """What a command shows, without colours."""
    screen, terminal = pty.openpty()
    environment = {**os.environ, "QUORATE_CLUSTER": cluster.seeds, "TERM": "dumb"}
    command, shown = [os.environ["QUORATE"], "--timeout", "20s", "--color", "always", *words], b""
    with subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, stdout=terminal, stderr=terminal):
        os.close(terminal)
        with contextlib.suppress(OSError):
            while chunk := os.read(screen, 65536):
                shown += chunk
    os.close(screen)
    return re.sub("\x1b\\[(0|1|31)m", "", shown.decode()).replace("\r\n", "\n")


@pytest.mark.parametrize("output", ["table", "raw", "json"])
def test_no_command_hands_stored_control_codes_to_a_terminal(planted, output):
    for line in [
        "scan",
        "scan --limit 1",
        "keys --limit 1",
        "feed --once",
        "watch --prefix k --once",
        "get plain",
        "mget plain",
        "siblings plain",
        "snapshot plain",
        "entries zhash",
        "call HGETALL zhash",
        "call GET plain",
        "log read zlog",
        "cas plain --expect absent --set x",
        "dump --format jsonl",
    ]:
        shown = at_terminal(planted, [*line.split(), "--output", output])
        assert re.search("planted|_base64", shown), (line, shown)
        assert not re.search("[\0-\b\v-\x1f\x7f-\x9f]", shown), (line, shown)


def test_an_error_escapes_what_it_quotes(planted):
    shown = at_terminal(planted, ["load", CODES])
    assert "planted" in shown and "\x1b" not in shown and "\x9b" not in shown


def test_the_advice_to_go_on_can_be_copied_into_a_shell(planted):
    option = at_terminal(planted, ["keys", "--limit", "1"]).split("to go on: ")[1]
    assert subprocess.check_output(["bash", "-c", f"printf %s {option}"]).decode() == f"--after={KEY}"


def test_a_pipe_gets_the_exact_value(planted):
    """JSON lost the character DEL on its way into a pipe."""
    command = [os.environ["QUORATE"], "--timeout", "20s", "--cluster", planted.seeds, "get", "plain", "--output"]
    assert subprocess.check_output([*command, "raw"]).decode() == CODES
    assert json.loads(subprocess.check_output([*command, "json"]))["value"] == CODES
