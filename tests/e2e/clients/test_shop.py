"""The example shop, from the installed packages. ORDERS says how many orders each customer places."""

import contextlib
import itertools
import os
import subprocess
import time

from test_scenarios import addresses, program

ORDERS = int(os.environ.get("ORDERS", 40))
CUSTOMERS = {"kim": "python", "lee": "python", "max": "typescript", "noa": "typescript"}


def test_the_shop_stays_exact_while_nodes_are_paused_and_killed(cluster):
    env = os.environ | {"QUORATE_CLUSTER": cluster.seeds, "QUORATE_HTTP": addresses(cluster)["urls"]}
    commands = [[*program(client, "shop"), name] for name, client in CUSTOMERS.items()]
    faults = zip(itertools.cycle([("pause", "resume"), ("kill", "restart")]), itertools.cycle([1, 2, 3]))
    with contextlib.ExitStack() as stack:
        shops = [stack.enter_context(subprocess.Popen([*it, str(ORDERS)], env=env)) for it in commands]
        stack.callback(lambda: [it.kill() for it in shops])
        while any(it.poll() is None for it in shops):
            (fault, undo), node = next(faults)
            time.sleep(0.7)
            with cluster.fault(f"{fault} n{node}", undo=f"{undo} n{node}"):
                time.sleep(1.5)
    assert [it.returncode for it in shops] == [0] * len(shops)
    redis, orders = cluster.connect(), ORDERS * len(CUSTOMERS)
    assert [redis("INCRBY", key, 0) for key in ("orders", "sold:cap", "sold:poster")] == [orders, orders, 2 * orders]
    for name, command in zip(CUSTOMERS, commands, strict=True):
        assert redis("HINCRBY", f"account:{name}", "balance", 0) == 100_000 - 22 * ORDERS
        newest = subprocess.check_output([*command, "0"], env=env, text=True).splitlines()
        assert [it.split()[0] for it in newest] == [f"order:{orders - back:08}" for back in range(10)]
