"""A log that nobody reads, or an audit file that hangs, stops no node."""

import contextlib
import os

from conftest import eventually
from nodes import Nodes


def reader_of(path):
    return open(os.open(path, os.O_RDWR | os.O_NONBLOCK), "r+b", buffering=0)


@contextlib.contextmanager
def full_pipe(path):
    """Makes `path` a pipe that takes no further byte."""
    os.mkfifo(path)
    with reader_of(path) as pipe:
        while pipe.write(b"\n" * 4096):
            pass
        yield


def test_nodes_serve_and_stop_while_nobody_reads_their_log(tmp_path):
    with full_pipe(tmp_path / "n1.log"), full_pipe(tmp_path / "n2.log"), Nodes(tmp_path, tls=False) as nodes:
        nodes.stop(3)
        nodes.start(3)
        nodes.until_ready()
        for node in 1, 2, 3:
            nodes.run("put", "cart", "tea", "--level", "all", node=node)
        nodes.stop(1)


def test_dropped_lines_are_counted_and_reported_when_a_reader_is_back(tmp_path):
    os.mkfifo(tmp_path / "n1.log")
    with reader_of(tmp_path / "n1.log") as first, Nodes(tmp_path, tls=False) as nodes:
        first.close()
        nodes.kill(3)
        eventually(lambda: nodes.metric("quorate_log_lines_dropped_total"))
        with reader_of(tmp_path / "n1.log") as second:
            nodes.start(3)
            eventually(lambda: b"log lines were dropped" in (second.readall() or b""))


def test_a_node_that_cannot_start_ends_although_nobody_reads_its_log(tmp_path):
    with full_pipe(tmp_path / "n1.log"), Nodes(tmp_path, tls=False, started=False) as nodes:
        # The data directory is empty, and there is no --init.
        nodes.start(1)
        assert nodes.ended(1) != 0


def test_an_audit_file_that_hangs_holds_up_no_request_and_no_change(tmp_path):
    with Nodes(tmp_path, tls=False) as nodes:
        for node in 1, 2, 3:
            # Opening a pipe without a reader blocks.
            os.mkfifo(tmp_path / f"n{node}/audit.jsonl")
        nodes.run("bucket", "create", "carts")
        nodes.run("put", "cart", "tea", "--level", "all")
        assert sum(nodes.metric("quorate_audit_lines_dropped_total", node) for node in (1, 2, 3)) >= 2
