"""Nodes that found a cluster with regions: n1 and n2 in eu, n3 in us, n4 in ap."""

import contextlib
import json

from nodes import Nodes

REGIONS = {1: "eu", 2: "eu", 3: "us", 4: "ap"}
DISTANCE_MICROS = 20_000


def settings(nodes, regions=REGIONS):
    members = (f'{{id="n{it}", address="{nodes.host(it)}:7400", region="{name}"}}' for it, name in regions.items())
    return [
        f"--set=cluster.node=[{','.join(members)}]",
        "--set=cluster.partitions=16",
        "--set=cluster.replicas={eu=2, us=1}",
        '--set=bucket=[{name="default", level="local_quorum"}]',
    ]


@contextlib.contextmanager
def regional(home):
    """Redis clients get the level of the bucket on port 6379, `quorum` on 6380, and `each_quorum` on 6381."""
    with Nodes(home, tls=False, started=False) as nodes:
        for node, own in REGIONS.items():
            links = {it: {"cut": False, "delay_micros": DISTANCE_MICROS} for it in REGIONS if REGIONS[it] != own}
            faults = "--enable-faults", "--initial-faults", json.dumps({"links": links, "skew_ms": 0})
            listeners = f"--set=redis.listeners=quorum={nodes.host(node)}:6380,each_quorum={nodes.host(node)}:6381"
            nodes.configure(node, REGIONS)
            nodes.start(node, "--auto", listeners, *faults, *settings(nodes))
        nodes.found()
        yield nodes


def cut_off(nodes, node):
    pairs = [pair for it in REGIONS if it != node for pair in ((it, node), (node, it))]
    links = [{"from": f"n{one}", "to": f"n{other}", "cut": True} for one, other in pairs]
    assert nodes.http("PUT", "/v1/faults", json=links).json()["silent"] == []
