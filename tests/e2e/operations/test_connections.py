"""A node keeps as many connections as Redis does, and says when it has reached its limit."""

import contextlib
import resource

import pytest

from conftest import eventually
from nodes import Nodes

WORKERS = 3000


@contextlib.contextmanager
def single(home, *options):
    with Nodes(home, tls=False, started=False) as nodes:
        nodes.configure(1, [1])
        nodes.start(1, "--init", *options)
        nodes.until_ready()
        yield nodes


def test_thousands_of_workers_keep_their_connections_by_default(tmp_path):
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if hard < 2 * WORKERS:
        pytest.skip("ulimit -Hn is too low")
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, 2 * WORKERS), hard))
    with single(tmp_path) as nodes, contextlib.ExitStack() as stack:
        workers = []
        for _ in range(WORKERS):
            workers.append(stack.enter_context(contextlib.closing(nodes.redis())))
            assert workers[-1]("PING") == "PONG"
        assert all(it("GET", "cart") is None for it in workers)
        assert "connections_max" not in nodes.log()


def test_the_log_names_the_limit_that_closes_connections(tmp_path):
    with single(tmp_path, "--set", "node.connections_max=4") as nodes:
        idle = [nodes.redis() for _ in range(40)]
        assert idle[-1]("PING") == "PONG"
        assert eventually(lambda: nodes.log().count("node.connections_max is reached")) < 10
