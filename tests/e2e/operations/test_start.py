"""`init` founds, `--auto` joins and rebuilds; `/readyz` and `node ok-to-stop` make restarts in turn safe."""

import contextlib
import os
import shutil
import socket
import subprocess
import tarfile

import requests

from conftest import eventually
from nodes import Nodes, counting
from resp import PATIENCE


def founded(nodes):
    for node in 1, 2, 3:
        nodes.start(node, "--auto")
    nodes.found()


def waits_because(nodes, node, why):
    def says():
        with contextlib.suppress(requests.ConnectionError):
            answer = requests.get(f"http://{nodes.host(node)}:9400/readyz")
            return answer.status_code == 503 and why in answer.text

    eventually(says)
    eventually(lambda: why in nodes.log(node))
    assert requests.get(f"http://{nodes.host(node)}:9400/healthz").ok
    assert not (nodes.home / f"n{node}/identity").exists()


def test_a_node_that_waits_leaves_no_client_hanging(tmp_path):
    with Nodes(tmp_path, tls=False, started=False) as nodes:
        nodes.start(1, "--auto")
        waits_because(nodes, 1, "n2 does not answer")
        for port in 6379, 8400:
            with socket.create_connection((nodes.host(1), port), PATIENCE) as client:
                assert client.recv(1) == b""
        command = [os.environ["QUORATE"], "status", "--cluster", f"{nodes.host(1)}:7400"]
        status = subprocess.run(command, capture_output=True, text=True, check=False)
        assert status.returncode != 0 and "waits to join, or for `quorate init`" in " ".join(status.stderr.split())


def test_a_cluster_is_founded_once_all_its_nodes_answer_and_others_join_it(tmp_path):
    with Nodes(tmp_path, started=False) as nodes:
        nodes.start(1, "--auto", "--set", "node.id=shop-1")
        nodes.start(2, "--auto")
        waits_because(nodes, 1, "n3 does not answer")
        assert "is no address" in nodes.run("init", "--cluster", nodes.host(1), code=2)
        assert "n3 does not answer" in nodes.run("init", node=1, timeout="1s", code=6)
        nodes.stop(2)
        nodes.start(2, "--auto")
        nodes.start(3, "--auto")
        nodes.run("init", node=1, login={"AUTHORITY": nodes.authority}, code=10)
        waits_because(nodes, 1, "run `quorate init`")
        assert nodes.json("init")["nodes"] == ["n1", "n2", "n3"]
        assert "there is a cluster already" in nodes.run("init", code=2)
        assert nodes.json("upgrade", "status")["finalized"]
        nodes.run("put", "key", "value", "--level", "all")

        nodes.run("cert", f"shop-4={nodes.host(4)}")
        nodes.configure(4, [4])
        nodes.start(4, "--auto")
        waits_because(nodes, 4, "give --join")
        nodes.stop(4)
        nodes.configure(4, [2, 4])
        nodes.start(4, "--auto")
        nodes.until_ready()
        assert nodes.run("get", "key", "--level", "all", node=4) == "value"
        assert [member["node"] for member in nodes.json("node", "list")["nodes"]] == ["n1", "n2", "n3", "n4"]


def test_nodes_that_start_without_their_volumes_wait_and_give_a_support_bundle(tmp_path):
    with Nodes(tmp_path, tls=False) as nodes:
        nodes.run("put", "key", "value", "--level", "all")
        for node in 1, 2, 3:
            nodes.stop(node)
            (tmp_path / f"n{node}").rename(tmp_path / f"volume{node}")
        for node in 1, 2, 3:
            nodes.start(node, "--auto", "--set=peer.reconnect_max=100ms", "--set=peer.connect_timeout=500ms")
        for node in 1, 2, 3:
            waits_because(nodes, node, "mount the disks")
        nodes.run("get", "key", timeout="3s", code=6)
        nodes.run("support-bundle", "bundle.tar.gz", timeout="3s")
        with tarfile.open(tmp_path / "bundle.tar.gz") as bundle:
            assert b"mount the disks" in bundle.extractfile("quorate-support/n2/log.txt").read()
        for node in 1, 2, 3:
            assert not (tmp_path / f"n{node}/identity").exists()
            nodes.stop(node)
        for node in 1, 2, 3:
            shutil.rmtree(tmp_path / f"n{node}", ignore_errors=True)
            (tmp_path / f"volume{node}").rename(tmp_path / f"n{node}")
            nodes.start(node, "--auto")
        nodes.until_ready()
        assert nodes.run("get", "key", "--level", "all") == "value"


def test_every_node_loses_its_disk_in_turn_and_nothing_is_lost(tmp_path):
    with Nodes(tmp_path, started=False, tls=False) as nodes:
        founded(nodes)
        for turn, node in enumerate([1, 2, 3, 1], 1):
            redis = nodes.redis(node=node)
            assert redis("SET", f"by:{turn}", turn) == "OK" and redis("INCR", "count") == turn
            redis.close()
            nodes.lose(node)
            nodes.start(node, "--auto")
            eventually(lambda node=node: nodes.is_ready(node))
            for earlier in range(1, turn + 1):
                copies = nodes.http("GET", f"/v1/replicas/default/by:{earlier}", node=node).json()["replicas"]
                own = next(copy for copy in copies if copy["node"] == f"n{node}")
                assert [sibling["value"] for sibling in own["siblings"]] == [str(earlier)]
        assert nodes.run("get", "count", "--level", "linearizable") == "4"


def test_an_empty_node_waits_for_a_majority_and_its_lost_directory_never_serves_again(tmp_path):
    with Nodes(tmp_path, started=False) as nodes:
        founded(nodes)
        nodes.run("put", "key", "value", "--level", "all")
        for node in 1, 2, 3:
            nodes.stop(node)
        (tmp_path / "n1").rename(tmp_path / "lost")
        nodes.start(1, "--auto")
        waits_because(nodes, 1, f"n3 does not answer at {nodes.host(3)}:7400")
        nodes.start(2, "--auto")
        waits_because(nodes, 1, "did not agree")
        nodes.start(3, "--auto")
        nodes.until_ready()
        assert nodes.run("get", "key", "--level", "all") == "value"

        nodes.lose(1)
        nodes.start(1, "--init", "--join", f"{nodes.host(2)}:7400")
        assert nodes.ended(1) != 0 and "was rebuilt before" in " ".join(nodes.log(1).split())
        shutil.move(tmp_path / "lost", tmp_path / "n1")
        nodes.start(1, "--auto")
        eventually(lambda: "quarantined" in nodes.log(1))
        assert not nodes.is_ready(1)


def test_nodes_restart_in_turn_as_soon_as_the_last_is_ready_and_no_request_fails(tmp_path):
    with Nodes(tmp_path, started=False, tls=False) as nodes:
        founded(nodes)
        with counting(nodes.redis(), "hits"):
            for node in [2, 3] * 3:
                nodes.stop(node)
                nodes.start(node, "--auto")
                eventually(lambda node=node: nodes.is_ready(node))
        assert "peer is stopping" in nodes.log(1)


def test_ok_to_stop_says_no_if_a_partition_would_lose_its_majority(tmp_path):
    with Nodes(tmp_path, tls=False) as nodes:
        assert nodes.run("node", "ok-to-stop", "n1").startswith("yes")
        assert "n9 is no member" in nodes.run("node", "ok-to-stop", "n9", code=2)
        nodes.run("bucket", "create", "pairs", "--replicas", "2")
        assert nodes.json("node", "ok-to-stop", "n1", code=6)["buckets"] == ["pairs"]
        nodes.stop(2)
        told = nodes.json("node", "ok-to-stop", "n1", code=6)
        assert not told["ok_to_stop"] and told["reasons"] == ["n2 does not answer"] and "default" in told["buckets"]
