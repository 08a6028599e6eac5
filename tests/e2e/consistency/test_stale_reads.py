"""How often a running cluster says that its reads are stale, beside how often they are."""

import json
import time

import pytest
import requests

from conftest import demo, eventually

SAMPLE_ALL = "--set=coordination.background_repair_chance=1.0"
FAR = [f"--latency={pair}=400ms" for pair in ("n1-n2", "n1-n3", "n2-n3")]


def counted(cluster, reads):
    """The row of `quorate top`, once it has all reads."""

    def row():
        rows = json.loads(cluster.cli("top", "--output=json"))["stale"]
        return next((it for it in rows if it["fresh"] + it["stale"] + it["unverified"] == reads), None)

    return eventually(row)


@pytest.mark.alone
@pytest.mark.parametrize("writes_every", [10, 50])
def test_the_reported_share_is_within_a_tenth_of_the_true_one(writes_every):
    """Writes reach n3 after 200 ms. At the faster pace, most of them are replaced before a comparison sees them."""
    with demo(SAMPLE_ALL, *FAR) as cluster:
        writer, reader = cluster.connect("redis_one", 1), cluster.connect("redis_one", 3)
        stale, value = 0, None
        for step in range(400):
            if step % writes_every == 0:
                value = str(step)
                writer("SET", "price", value)
            time.sleep(0.01)
            stale += reader("GET", "price") != value
        row = counted(cluster, 400)
        assert 40 < stale < 400 + (writes_every == 10) and abs(row["stale"] - stale) <= stale / 10, (stale, row)
        assert (row["bucket"], row["level"]) == ("default", "one") and 30_000 < row["behind_micros"] < 600_000


def test_a_node_that_is_cut_off_says_that_it_cannot_check():
    with demo(SAMPLE_ALL) as cluster, cluster.fault("partition n1,n2|n3"):
        requests.put(f"{cluster.url(1)}/v1/kv/default/seat", "sold", timeout=30).raise_for_status()
        for _ in range(5):
            assert requests.get(f"{cluster.url(3)}/v1/kv/default/seat?level=one", timeout=30).status_code == 404
        assert counted(cluster, 5)["unverified"] == 5
        assert "100.0%" in cluster.cli("top").splitlines()[-1]


def test_the_probe_finds_a_lag_that_is_longer_than_its_operations(tmp_path):
    with demo(*FAR) as cluster:
        options = "--duration=12s", "--rate=15", "--levels=one", "--output=json"
        probe = cluster.cli("check", "--live", *options, cwd=tmp_path)
        assert json.loads(probe)["levels"][0]["t_max_ns"] >= 50e6
