"""A node with little memory answers long pipelines and large answers, also if the client reads late."""

import socket

import pytest

from conftest import demo
from resp import encode

LEVELS = ["one", "quorum", "linearizable"]


@pytest.fixture(scope="module")
def cluster():
    with demo("--nodes", "1", "--set", "node.memory=512MiB") as running:
        yield running


def value(number, kib):
    return f"{number:04}".ljust(kib << 10, "v")


def fill(redis, count, kib):
    assert all(redis("SET", number, value(number, kib)) == "OK" for number in range(count))


@pytest.mark.parametrize("level", LEVELS)
@pytest.mark.parametrize("count, kib", [(400, 300), (200, 1000)])
def test_several_clients_get_all_their_large_answers(cluster, level, count, kib):
    """The node waited for input while commands were still unparsed, or ran out of memory and closed the connection."""
    readers = [cluster.connect(level=level) for _ in range(3)]
    fill(readers[0], count, kib)
    for reader in readers:
        reader.send(b"".join(encode("GET", number) for number in range(count)))
    for reader in readers:
        assert all(reader.read()[1] == value(number, kib) for number in range(count))


@pytest.mark.parametrize("level", LEVELS)
@pytest.mark.parametrize("command", [["GETDEL"], ["EVAL", "return redis.call('get', KEYS[1])", 1]])
def test_writes_and_scripts_get_all_their_large_answers(cluster, level, command):
    redis = cluster.connect(level=level)
    fill(redis, 150, 1000)
    redis.send(b"".join(encode(*command, number) for number in range(150)))
    for number in range(150):
        assert (answer := redis.read()[1]) == value(number, 1000), answer[:200]


@pytest.mark.parametrize("level", ["quorum", "linearizable"])
def test_a_read_that_runs_again_does_not_see_a_later_write(cluster, level):
    redis = cluster.connect(level=level)
    fill(redis, 40, 300)
    commands = [["GET", number] for number in range(40)] + [["SET", number, "later"] for number in range(40)]
    redis.send(b"".join(encode(*words) for words in commands))
    assert [redis.read()[1] for _ in commands] == [value(number, 300) for number in range(40)] + ["OK"] * 40


@pytest.mark.parametrize("level", LEVELS)
def test_a_client_may_send_200_000_commands_and_close_its_side_before_it_reads(cluster, level):
    """The node stopped reading when its output was full, and the client never came to read."""
    redis, key = cluster.connect(level=level), "session:" + "7" * 64
    assert redis("SET", key, value(7, 1)) == "OK"
    redis.send(encode("GET", key) * 200_000)
    redis.socket.shutdown(socket.SHUT_WR)
    expected = value(7, 1)
    assert all(redis.read()[1] == expected for _ in range(200_000))
    assert redis.input.read() == b""


def test_a_client_that_never_reads_loses_its_connection(cluster):
    redis, key = cluster.connect(), "k" * 1000
    assert redis("SET", key, value(7, 100)) == "OK"
    with pytest.raises(ConnectionError):
        for _ in range(200):
            redis.send(encode("GET", key) * 1000)
