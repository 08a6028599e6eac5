"""A write whose outcome is unknown, through both doors."""

import pytest
import requests

from conftest import demo, eventually


@pytest.fixture(scope="module")
def cluster():
    """Its nodes do not notice a partition, so they begin writes that they cannot finish."""
    with demo("--set", "peer.heartbeat_timeout=60s", "--set", 'redis.buckets=["strict"]') as running:
        running.create_bucket("strict", "--write-mode", "lin_only", "--level", "linearizable")
        yield running


def test_settle_says_what_became_of_an_unknown_write(cluster):
    redis = cluster.connect()

    def unknown():
        # After this write the node has a prepared ballot, and proposes the next one at once.
        assert redis("SET", "n", 1) == "OK"
        with cluster.fault("partition n1|n2,n3"):
            word, operation, *_ = redis("INCR", "n").split()
        return word == "-UNKNOWN" and operation

    operation = eventually(unknown)
    fate = cluster.connect(node=2)("QUORATE", "SETTLE", "n", operation)
    assert (fate, redis("GET", "n")) in [("applied", "2"), ("not_applied", "1")]
    assert redis("QUORATE", "SETTLE", "n", operation) == fate


@pytest.mark.parametrize("bucket", ["default", "strict"])
def test_a_write_is_sent_again_after_504_and_applied_once(cluster, bucket):
    first, second = (f"{cluster.url(node)}/v1/kv/{bucket}/again" for node in (1, 2))
    # A node that is cut off stores no write at `quorum`, and knows that.
    headers, level = {}, {"level": "r2w2"} if bucket == "default" else {}

    def unknown():
        context = requests.put(first, "old").headers["Quorate-Context"]
        headers["Quorate-Context"] = context if bucket == "default" else None
        with cluster.fault("partition n1|n2,n3"):
            answer = requests.put(first, "new", params=level, headers=headers)
        return answer.status_code == 504 and answer.json()

    problem = eventually(unknown)
    assert problem["outcome"] == "unknown"
    headers["Idempotency-Key"] = problem["operation"]
    assert requests.put(second, "new", params=level, headers=headers).status_code == 204
    assert requests.get(first).text == "new"
