"""The Redis port becomes linearizable when the upgrade is finalised."""

import shutil

from conftest import eventually, own_network
from nodes import Nodes
from pages import ROOT
from resp import Connection
from test_backup_instant import claim_fixture


def test_an_open_connection_is_linearizable_once_the_cluster_is_finalised(tmp_path):
    shutil.unpack_archive(ROOT / "tests/releases/81f9de0/cluster.tar.gz", tmp_path / "old")
    old, network = Nodes(tmp_path, tls=False, started=False), own_network()
    old.home /= "old"

    def run(*words, **options):
        return old.run(*words, login={"CLUSTER": "127.81.12.1:24600"}, **options)

    def level():
        return redis("QUORATE", "EXPLAIN", "a")["level"]

    with eventually(claim_fixture), old:
        for node in 1, 2, 3:
            old.start(node, f"--set=redis.address={network}{node}:6379")
        eventually(lambda: "error" not in run("count", "--level", "all", code=None))
        redis = Connection((f"{network}1", 6379)).resp3()
        assert level() == "quorum"
        run("upgrade", "finalize", "--config", "n1.toml")
        eventually(lambda: level() == "linearizable")
