"""The Python client among greenlets, signal handlers, and the numbers of other languages."""

import os
import subprocess
import sys

import pytest

from resp import PATIENCE
from test_python import PATIENT, program, quorate
from wheel import site_packages

GREENLETS = f"""
from gevent import monkey; monkey.patch_all()
import time, gevent, quorate
kv = quorate.Client(**{PATIENT})
def work():
    with kv.lock("turns", ttl=600):
        time.sleep(0.1)
        kv.incr("turns taken")
gevent.joinall([gevent.spawn(work) for _ in range(3)], raise_error=True)
assert kv.get("turns taken") == b"3"
"""


def test_a_greenlet_that_waits_for_a_lock_lets_its_holder_run(cluster):
    environment = os.environ | {"QUORATE_CLUSTER": cluster.seeds, "PYTHONPATH": str(site_packages())}
    subprocess.check_call([sys.executable, "-c", GREENLETS], env=environment, timeout=PATIENCE)


@pytest.mark.parametrize(
    "wait",
    ["list(kv.watch('k'))", "list(kv.bucket('fed').feed())", "list(kv.log('log').follow())", "take_lock()"],
)
def test_a_signal_handler_that_closes_the_client_ends_a_wait(cluster, wait):
    if "fed" in wait:
        cluster.create_bucket("fed", "--feed", "1h")
    text = f"""
        import contextlib, signal
        def take_lock():
            with quorate.Client().lock("held"), contextlib.suppress(quorate.NotApplied), kv.lock("held"):
                raise AssertionError("two holders")
        signal.signal(signal.SIGALRM, lambda *_: kv.close())
        signal.setitimer(signal.ITIMER_REAL, 2, 2)
        {wait}
        signal.setitimer(signal.ITIMER_REAL, 0)
    """
    with program(cluster, text) as process:
        try:
            assert process.wait(PATIENCE) == 0
        finally:
            process.kill()


def test_an_update_keeps_the_digits_of_the_numbers_that_it_does_not_change(cluster):
    stored = '{{"amounts":[1.000000000000000001,98765432109876.543,1e400,9007199254740993,0.5],"visits":{}}}'.format
    with quorate.Client(cluster.seeds, **PATIENT) as kv:
        kv.put("account", stored(1))
        updated = kv.json().update("account", lambda old: old | {"visits": old["visits"] + 1})
        assert updated["amounts"][0] == 1 and kv.get("account") == stored(2).encode()


def test_only_a_forced_trim_passes_a_consumer(cluster):
    with quorate.Client(cluster.seeds, **PATIENT) as kv:
        log = kv.log("orders")
        log.push("a", "b", "c")
        kv.put_many({"orders/consumer/billing": 1, "orders/consumer/mail": 3})
        log.trim(1)
        with pytest.raises(quorate.NotApplied, match=r"billing.* from position 1 on"):
            log.trim(2)
        assert log.read(1) == [(1, b"b"), (2, b"c")]
        log.trim(2, force=True)
        log.trim(2)
        kv.delete("orders/consumer/billing")
        log.trim(1_000)
        assert log.push("d") == 3 and log.read(3) == [(3, b"d")]
