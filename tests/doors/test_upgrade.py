"""A cluster goes from the binary in QUORATE_PREVIOUS to this one and back, node by node. See `make upgrade`."""

import os
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor

from conftest import eventually
from nodes import Nodes


def work(nodes, binary, login, stop):
    """Runs one short load after the other. Returns their histories."""
    histories = []
    while not stop.is_set():
        histories.append(nodes.home / f"history-{len(histories)}.jsonl")
        options = "--level linearizable --mix 40r40w20c --rate 100 --keys 20 --seconds 3 --timeout 20s --history"
        command = [binary, "bench", *options.split(), histories[-1]]
        subprocess.run(command, cwd=nodes.home, env=nodes.environment(login), stdout=subprocess.DEVNULL, check=True)
    return histories


def test_nodes_are_upgraded_one_after_the_other_while_clients_work(tmp_path):
    new = os.environ["QUORATE"]
    old = os.environ.get("QUORATE_PREVIOUS") or new
    with Nodes(tmp_path, binary=old) as nodes, ThreadPoolExecutor() as pool:
        login, stop = nodes.user("app", "write:default"), threading.Event()
        nodes.run("put", "old", "value", "--level", "all")
        working = pool.submit(work, nodes, old, login, stop)
        try:
            for release, binary in enumerate([new, old]):
                for node in 1, 2, 3:
                    nodes.stop(node)
                    nodes.run("put", f"missed:{release}:{node}", "value", login=login)
                    nodes.start(node, binary=binary)
                    nodes.until_ready()
                    nodes.run("sync")
                    # The users are agreed on by nodes of both releases.
                    nodes.run("user", "set", "app", "--allow", f"read:default/{release}:{node}")
                    eventually(lambda: nodes.metric("quorate_requests_total", node) > 20)
                    copies = nodes.http("GET", f"/v1/replicas/default/missed:{release}:{node}", "app")
                    assert copies.text.count('"value":"value"') == 3
                assert nodes.run("get", "old", "--level", "all", login=login) == "value"
        finally:
            stop.set()
        for history in working.result():
            assert history.read_text().count('"outcome":"ok"') > 50 and '"outcome":"unknown"' not in history.read_text()
            nodes.run("check", history)
