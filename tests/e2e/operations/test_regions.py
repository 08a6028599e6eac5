"""Real nodes in three regions: local requests go on while another region comes, stalls, or is lost."""

import contextlib
import itertools
import json
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from nodes import Nodes, operation

MEMBERS, US = range(1, 7), (4, 5)


@contextlib.contextmanager
def working(shop, history, node, level):
    """Meanwhile a Redis client writes and reads. No command may fail."""
    stop, redis = threading.Event(), shop.redis(node=node)
    assert redis("QUORATE", "LEVEL", level.partition("@")[0]) == "OK"

    def work():
        for number in itertools.count():
            key, call = f"{level}:{number}", time.monotonic_ns()
            assert redis("SET", key, number) == "OK"
            history.append(operation(node, "write", key, str(number), level, call))
            key, call = f"{level}:{number // 2}", time.monotonic_ns()
            assert redis("GET", key) == str(number // 2)
            history.append(operation(node, "read", key, str(number // 2), level, call))
            if stop.wait(0.01):
                return

    with contextlib.closing(redis), ThreadPoolExecutor() as pool:
        worked = pool.submit(work)
        try:
            yield
        finally:
            stop.set()
        worked.result()


def test_a_region_serves_its_clients_whatever_happens_to_the_others(tmp_path):
    with Nodes(tmp_path, tls=False, started=False) as shop:
        for node in MEMBERS:
            shop.configure(node, MEMBERS)
            shop.start(node, "--init", "--set=cluster.partitions=32")
        shop.until_ready()
        shop.run(*"region add eu n1 n2 n3 --yes".split())
        history = []
        with working(shop, history, 1, "local_quorum@eu"):
            with working(shop, history, 2, "each_quorum"), working(shop, history, 3, "linearizable"):
                shop.run(*"bucket set default --replicas eu=3".split())
                shop.run(*"region add us n4 n5 --copies 2 --yes".split())
                with working(shop, history, 4, "local_quorum@us"):
                    shop.run(*"region add ap n6 --copies 1 --yes".split())

            for node in *US, 6:
                shop.processes[node].send_signal(signal.SIGSTOP)
            put = shop.http("PUT", "/v1/kv/default/cart?level=local_quorum", data="milk")
            assert put.headers["Quorate-Level"] == "local_quorum@eu"
            for level, is_served in ("local_quorum", True), ("quorum", False), ("each_quorum", False):
                assert shop.http("GET", f"/v1/kv/default/cart?level={level}").ok == is_served
            assert "cart" in shop.run(*"keys --level local_quorum --region eu".split())

            shop.processes[6].send_signal(signal.SIGCONT)
            for node in US:
                shop.lose(node)
            shop.until_ready()
            regions = shop.json(*"region remove us --lost --yes".split())["regions"]
        assert {it["name"]: it["copies"]["default"] for it in regions} == {"eu": 3, "ap": 1}
        assert shop.run("get", "cart", "--level=each_quorum") == "milk"
        assert shop.metric('quorate_requests_total{op="put",level="local_quorum"') > 0
        (tmp_path / "history.jsonl").write_text("".join(f"{json.dumps(it)}\n" for it in history))
        assert "regions" in shop.run("check", "history.jsonl")
