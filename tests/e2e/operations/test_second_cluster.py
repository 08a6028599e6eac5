"""A cluster has grown from one node, whose configuration still lists only itself."""

import pytest

from advice import Shop
from conftest import eventually


@pytest.fixture
def grown(tmp_path):
    with Shop(tmp_path, size=1) as shop:
        assert shop.json("status")["warnings"] == []
        shop.join(2), shop.join(3)
        shop.do("bucket set default --replicas 3")
        eventually(lambda: shop.json("status")["partitions_moving"] == 0)
        shop.lose(1)
        yield shop
        shop.move_away(1) if (shop.home / "n1").exists() else shop.kill(1)
        shop.start(1, "--auto", "--join", shop.address(2))
        shop.until_ready()
        eventually(lambda: shop.json("status")["warnings"] == [])


def test_it_founds_nothing_while_members_call_it(grown):
    grown.start(1, "--auto", "--set=peer.reconnect_max=5s")
    grown.logs(1, "calls this node as a member of its cluster")
    grown.refuses("init", "there is a cluster already", node=1)
    assert not grown.is_ready(1)


def test_both_clusters_raise_an_alert_if_no_member_could_call(grown):
    grown.kill(2), grown.kill(3)
    grown.start(1, "--auto")
    grown.found()
    for node in 2, 3:
        grown.start(node)
    for node in 1, 2:
        grown.comes_to_say("status", f"n{node} meets a second cluster", node=node)
        assert grown.metric("quorate_second_cluster_met", node) == 1
