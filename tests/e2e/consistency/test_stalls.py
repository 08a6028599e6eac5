"""A gateway goes on beside a paused node of which its failure detector knows nothing."""

import contextlib
import signal

from nodes import Nodes


def test_forwarded_writes_and_transactions_leave_a_paused_node(tmp_path):
    members = range(1, 6)
    with Nodes(tmp_path, tls=False, started=False) as shop:
        for node in members:
            shop.configure(node, members)
            shop.start(node, "--init", "--set=peer.heartbeat_timeout=5m")
        shop.until_ready()
        shop.processes[2].send_signal(signal.SIGSTOP)
        with contextlib.closing(shop.redis().at("quorum")) as redis:
            for number in range(100):
                assert redis("SET", f"k{number}", number) == "OK"
                assert redis("GET", f"k{number}") == str(number)
        with contextlib.closing(shop.redis(node=3)) as redis:
            for number in range(30):
                for command in ("MULTI",), ("INCR", f"a{number}"), ("INCR", f"b{number}"):
                    redis(*command)
                assert redis("EXEC") == [1, 1]
