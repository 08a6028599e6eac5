"""The Redis port becomes linearizable when the upgrade is finalised."""

import contextlib
import shutil
import socket

from conftest import eventually, own_network
from nodes import Nodes
from pages import ROOT
from resp import Connection


def claim_fixture():
    """The nodes have stored their addresses. `tests/processes/releases.rs` claims them in the same way."""
    with contextlib.suppress(OSError):
        return socket.create_server(("127.81.15.9", 24600))
    return None


def test_an_open_connection_is_linearizable_after_finalising(tmp_path):
    shutil.unpack_archive(ROOT / "tests/releases/b200b1e/cluster.tar.gz", tmp_path / "old")
    old, network = Nodes(tmp_path, tls=False, started=False), own_network()
    old.home /= "old"

    def run(*words, **options):
        return old.run(*words, login={"CLUSTER": "127.81.15.1:24600"}, **options)

    def level():
        return redis("QUORATE", "EXPLAIN", "a")["level"]

    with eventually(claim_fixture), old:
        for node in 1, 2, 3:
            old.start(node, f"--set=redis.address={network}{node}:6379")
        eventually(lambda: "error" not in run("count", "--level", "all", code=None))
        redis = Connection((f"{network}1", 6379)).resp3()
        assert level() == "quorum"
        old.kill(3)
        eventually(lambda: "does not answer: start it, or give it up" in run("upgrade", "status"))
        old.start(3)
        eventually(lambda: "next: `quorate upgrade finalize`" in run("upgrade", "status"))
        (old.home / "n2/identity.new").mkdir()
        finalize = "upgrade", "finalize", "--config", "n1.toml"
        eventually(lambda: "could not mark its data directory" in " ".join(run(*finalize, code=None).split()))
        (old.home / "n2/identity.new").rmdir()
        run(*finalize)
        eventually(lambda: level() == "linearizable")
