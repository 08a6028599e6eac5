"""Collections in a cluster of release 0.1.0: they stay inline and limited until the upgrade is finalised."""

import shutil

from advice import Shop
from conftest import eventually
from nodes import Nodes
from pages import ROOT
from test_backup_instant import claim_fixture


def test_collections_grow_and_are_restored_once_the_cluster_is_finalised(tmp_path):
    with Shop(tmp_path / "other", size=1, filled=False) as other:
        assert [other.redis()("RPUSH", "long", "x" * 600_000) for _ in range(2)] == [1, 2]
        other.run("backup", "create", tmp_path / "backups")
    shutil.unpack_archive(ROOT / "tests/releases/81f9de0/cluster.tar.gz", tmp_path / "old")
    old = Nodes(tmp_path, tls=False, started=False)
    old.home /= "old"

    def run(*words, **options):
        return old.run(*words, login={"CLUSTER": "127.81.12.1:24600"}, **options)

    def start():
        for node in 1, 2, 3:
            old.start(node)
        eventually(lambda: "error" not in run("count", "--level", "all", code=None))

    def has_pages():
        return "quorate_pages_written_total 0\n" not in run("status", "--metrics", "--node", "n1")

    restore = "backup restore ../backups --bucket default --into-prefix restored: --again".split()
    push = ["call", "RPUSH", "inline", "--level", "all", *(f"{it:01000}" for it in range(600))]
    with eventually(claim_fixture), old:
        start()
        assert run(*push) == "600\n"
        assert "1 MiB" in run(*push, code=None)
        assert "all is restored but these collections" in run(*restore, code=9)
        assert not has_pages()
        for node in 1, 2, 3:
            old.kill(node)
        start()
        run("upgrade", "finalize", "--config", "n1.toml")
        assert run(*push) == "1200\n" and has_pages()
        assert run("call", "LRANGE", "inline", 599, 600).split() == [f"{599:01000}", f"{0:01000}"]
        run(*restore)
        assert run("call", "LLEN", "restored:long") == "2\n"
