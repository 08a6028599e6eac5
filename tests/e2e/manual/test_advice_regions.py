"""The cures of `docs/reference/errors.md` for regions work."""

import itertools
import os
import subprocess

from conftest import eventually
from nodes import Nodes


def test_refusals_about_regions_name_their_cure(tmp_path):
    with Nodes(tmp_path, tls=False) as shop:

        def run(line, code=0):
            return shop.run(*line.split(), code=code)

        assert "no region is called" in run("region remove eu --yes", 2)
        assert "(none)" in run("region list")
        assert "has too few nodes for bucket" in run("bucket create near --replicas eu=1", 2)
        run("region add eu n1 --yes")
        run("bucket create near --replicas eu=1")

        assert "level local_quorum needs a region" in run("put k v --bucket near --level local_quorum", 2)
        assert "at local_quorum@eu on n1" in run("put k v --bucket near --level local_quorum --region eu")
        assert "no node is in region ue" in run("get k --bucket near --level local_quorum --region ue")

        assert "name all copies of bucket" in run("region add us n2 n3 --copies 2 --yes", 2)
        run("bucket set default --replicas eu=1")
        run("region add us n2 n3 --copies 2 --yes --no-wait")

        assert "copies over all regions" in run("region remove eu --yes", 2)
        run("bucket set near --replicas us=1")
        run("region remove eu --yes")
        assert shop.run("get", "k", "--bucket=near", "--level=local_quorum@us", node=2) == "v"


def test_a_recovery_names_the_buckets_that_have_lost_a_region(tmp_path):
    with Nodes(tmp_path, tls=False) as shop:
        for line in "region add eu n1 n2 --yes", "region add us n3 --yes", "bucket create far --replicas eu=2,us=1":
            shop.run(*line.split())
        for key in range(8):
            receipt = shop.json("put", key, "v", "--bucket=far", "--level=local_quorum@us")["receipt"]
            assert (receipt["level"], receipt["coordinator"]) == ("local_quorum@us", "n3")
        shop.lose(1)
        shop.lose(2)
        advice = "too few nodes are left for the copies eu=2,us=1 of bucket far"
        assert advice in shop.run("node", "recover", "--accept-data-loss", "--confirm=shop")
        assert advice in shop.run("ring", "--bucket=far", code=1)
        assert advice not in shop.run("bucket", "set", "far", "--replicas=us=1")
        assert shop.run("get", 7, "--bucket=far") == "v"


def test_a_restore_applies_regions_or_says_why_not(tmp_path):
    def buckets(nodes):
        return {it["name"]: (it.get("regions"), it["level"]) for it in nodes.json("bucket", "list")["buckets"]}

    for name in "old", "new":
        (tmp_path / name).mkdir()
    with Nodes(tmp_path / "old") as old:
        for line in (
            "region add eu n1 n2 --yes",
            "region add us n3 --yes",
            "bucket create near --replicas eu=2 --level local_quorum",
            "bucket create far --replicas eu=1,us=1 --level each_quorum",
            "put k near --bucket near",
            "put k far --bucket far",
            "backup create ../place",
            "backup restore ../place --bucket far --into twin",
        ):
            old.run(*line.split())
        assert buckets(old)["twin"] == ("eu=1,us=1", "each_quorum")
    with Nodes(tmp_path / "new", name="new") as new:
        new.run(*"region add eu n1 n2 n3 --yes".split())
        assert "this cluster has too few nodes there" in new.run("backup", "restore", "../place", code=2)
        assert list(buckets(new)) == ["default"]
        new.run(*"bucket create far --replicas eu=3".split())
        assert "bucket far keeps the replicas that it has here" in new.run("backup", "restore", "../place")
        for name, settings in ("near", ("eu=2", "local_quorum")), ("far", ("eu=3", "each_quorum")):
            assert (buckets(new)[name], new.run("get", "k", "--bucket", name, "--region=eu")) == (settings, name)


def test_commands_say_what_a_region_risks(tmp_path):
    with Nodes(tmp_path, tls=False, started=False) as shop:

        def run(line, code=0):
            return shop.run(*line.split(), code=code)

        for node in range(1, 6):
            shop.configure(node, range(1, 6))
            shop.start(node, "--init", "--enable-faults", "--set=cluster.partitions=8")
        shop.until_ready()
        run("region add eu n1 n2 n3 --yes")
        run("bucket set default --replicas eu=3")
        assert "`local_quorum` in us, fail if one node dies" in run("region add us n4 --copies 1 --yes")
        run("region add ap n5 --copies 1 --yes")
        assert "`local_quorum` in ap, fail without n5" in run("node ok-to-stop n5")
        assert "no node is in region ue" in run("bucket set default --level local_quorum@ue")
        check = "config check --config n1.toml"
        assert "no node is in region ue" in run(f"{check} --set redis.level=local_quorum@ue")

        shop.stop(3)
        assert "n3 does not answer" in run("node ok-to-stop n2", 6)
        shop.start(3)
        shop.until_ready()

        shop.http("PUT", "/v1/faults", json=[{"from": "n5", "to": f"n{it}", "cut": True} for it in range(1, 5)])
        eventually(lambda: "n5 runs, but is cut off from n1, n2, n3, n4" in run("status"))
        command = [os.environ["QUORATE"], "sync"]
        with subprocess.Popen(command, env=shop.environment(), stderr=subprocess.PIPE, text=True) as sync:
            says_why = any("n1 waits for n5" in line for line in itertools.islice(sync.stderr, 20))
            sync.kill()
        assert says_why
        shop.lose(5)
        assert "writes at `local_quorum` that had not left ap" in run("region remove ap --lost --yes")
