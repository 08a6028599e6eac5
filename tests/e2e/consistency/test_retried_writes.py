"""No retry at `quorum` returns after a delete, whichever step of its first attempt a fault has met."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import requests

from conftest import demo, eventually
from resp import PATIENCE

KEYS, APART_SECONDS = 30, 0.02


def put(cluster, key, headers, after):
    """Puts through n1, and retries through n2 as the manual says. Returns whether it has retried."""
    time.sleep(after)
    answer = first = requests.put(f"{cluster.url(1)}/v1/kv/default/{key}", "private", headers=headers)
    end = time.monotonic() + PATIENCE
    while not answer.ok:
        assert answer.status_code in (503, 504) and time.monotonic() < end, answer.text
        if answer.status_code == 504:
            headers = {"Idempotency-Key": answer.json()["operation"]} | headers
        time.sleep(0.1)
        answer = requests.put(f"{cluster.url(2)}/v1/kv/default/{key}", "private", headers=headers)
    return answer is not first


@pytest.mark.parametrize("has_context", [True, False], ids=["with a context", "blind"])
def test_a_put_that_a_cut_has_met_stays_deleted(has_context):
    keys = [f"profile:{number}" for number in range(KEYS)]
    with demo() as cluster, ThreadPoolExecutor(KEYS) as pool:

        def url(key, level="quorum"):
            return f"{cluster.url(2)}/v1/kv/default/{key}?level={level}"

        seen = [eventually(lambda key=key: requests.put(url(key, "all"), "old")).headers for key in keys]
        headers = [{"Quorate-Context": it["Quorate-Context"]} if has_context else {} for it in seen]
        assert cluster.prompt("slow n1 50ms")["succeeded"]
        puts = [pool.submit(put, cluster, key, headers[at], at * APART_SECONDS) for at, key in enumerate(keys)]
        time.sleep(KEYS * APART_SECONDS / 2)
        with cluster.fault("partition n1|n2,n3"):
            puts.append(pool.submit(put, cluster, "begun behind the cut", {}, 0))
            assert sum(it.result() for it in puts) > 0
            for key in keys:
                eventually(lambda key=key: requests.delete(url(key)))
        cluster.cli("sync")
        assert [requests.get(url(key, "all")).status_code for key in keys] == [404] * KEYS
