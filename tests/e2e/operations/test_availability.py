"""What can be served is served: by a node alone, in a region that is cut off, and beside a bucket that is lost."""

from concurrent.futures import ThreadPoolExecutor

import requests

from advice import KEYS, RECOVER, Shop
from conftest import eventually
from regional import cut_off, regional


def test_a_node_that_restarts_alone_serves_the_weak_levels(tmp_path):
    with Shop(tmp_path) as shop:
        shop.kill(2), shop.kill(3)
        for value in "milk", "tea":
            shop.restart(1)
            eventually(lambda: shop.metric("quorate_provisional"))
            shop.do(f"put cart {value} --level one")
            shop.do(f"call SADD seen {value} --level any")
        assert shop.keys(level="one") == KEYS and "weak levels only" in shop.do("status", code=6)
        for line in "get cart", "put cart beer", "incr count", "count":
            shop.refuses(line, "waits for its peers to accept its data directory")
        for port in 8400, 9400:
            ready = [requests.get(f"http://{shop.host()}:{port}/readyz{it}") for it in ("", "?level=one", "?level=all")]
            assert [answer.status_code for answer in ready] == [503, 200, 503]
        shop.restart(1, "--set=node.serve_alone=false")
        shop.logs(1, "waiting for peers")
        shop.refuses("get cart --level one", "waits for its peers")
        shop.start(2), shop.start(3)
        shop.until_ready()
        assert shop.do("get cart --level all") == "tea" and shop.do("call SCARD seen --level all").strip() == "2"


def test_a_directory_that_was_refused_does_not_serve_alone(tmp_path):
    with Shop(tmp_path) as shop:
        old = shop.move_away(3)
        shop.start(3, "--auto")
        shop.until_ready()
        new = shop.move_away(3)
        shop.move(old, "n3")
        shop.start(3)
        shop.logs(3, "quarantined")
        shop.kill(1), shop.kill(2), shop.stop(3)
        shop.start(3)
        shop.logs(3, "waiting for peers")
        shop.refuses("get key:1 --level one", "waits for its peers")
        assert not shop.metric("quorate_provisional", 3)
        shop.start(1), shop.start(2), shop.bring_back(3, new)


def test_sessions_go_on_in_a_region_that_is_cut_off(tmp_path, monkeypatch):
    monkeypatch.setenv("QUORATE__REDIS__EVENTUAL_DELETES", "true")
    with regional(tmp_path) as nodes:
        eu, us = nodes.redis(node=1), nodes.redis(node=3)
        nodes.run("put", "shared", "old", "--level", "all")
        cut_off(nodes, 3)
        assert eu("SET", "shared", "new") == "OK" and us("EXPIRE", "shared", 600) == 1
        for line, answer in [
            ("SET text 7", "OK"), ("EXPIREAT text 9000000000", 1), ("EXPIRE text 60 GT", 0), ("GET text", "7"),
            ("EXPIRETIME text", 9000000000), ("PERSIST text", 1), ("TTL text", -1), ("DEL text absent", 1),
            ("EXPIRE text 60", 0), ("HSET hash old 1", 1), ("PEXPIRE hash 300", 1),
        ]:
            assert us(*line.split()) == answer, line
        eventually(lambda: us("EXISTS", "hash") == 0)
        with ThreadPoolExecutor(8) as pool:
            assert sum(pool.map(lambda field: nodes.redis(node=3)("HSET", "hash", field, 1), range(8))) == 8
        links = [{"from": f"n{one}", "to": f"n{other}"} for it in (1, 2, 4) for one, other in ((it, 3), (3, it))]
        nodes.http("PUT", "/v1/faults", json=links)
        eventually(lambda: (eu("HLEN", "hash"), eu("TTL", "hash"), us("GET", "shared")) == (8, -1, "new"))


def test_a_lost_copy_concerns_only_its_bucket(tmp_path):
    with Shop(tmp_path) as shop:
        shop.fill("scratch", "--replicas 1"), shop.fill("cache")
        shop.buckets = ["default"]
        shop.do("backup create backups")
        shop.lose(3)
        shop.do("bucket clear cache --yes")
        assert "backup 2 has no keys of: scratch" in shop.do("backup create backups --full", code=6)
        shop.do("backup prune backups --keep-last 1")
        listed = shop.json("backup", "list", "backups")["backups"]
        assert [(it["keys"], it["missing_buckets"]) for it in listed] == [(180, []), (60, ["scratch"])]
        for options in "", "--bucket scratch --replace":
            shop.refuses(f"backup restore backups {options}", "It has all other buckets")
        for option in "--dry-run", "--yes":
            shop.refuses(f"bucket clear scratch {option}", "no key was deleted")
        shop.do("bucket remove scratch --yes")
        shop.refuses("bucket create scratch", "may still serve the removed bucket")
        shop.start(3, "--auto")
        shop.until_ready()
        shop.do("backup restore backups --backup 1 --bucket scratch")
        shop.buckets.append("scratch")


def test_a_node_is_rebuilt_once_its_only_copies_are_given_up(tmp_path):
    with Shop(tmp_path) as shop:
        shop.fill("scratch", "--replicas 1")
        shop.buckets.remove("scratch")
        shop.rebuild(3)
        shop.logs(3, "had the only copy of some keys in: scratch")
        shop.do(f"{RECOVER} --lost n3")
        shop.until_ready()
        assert set() < shop.keys("scratch").items() < KEYS.items()


def test_with_tls_a_removed_id_returns_once_it_is_readmitted(tmp_path):
    with Shop(tmp_path, tls=True) as shop:
        shop.do(f"cert n4={shop.host(4)}")
        shop.join(4)
        shop.do("node remove n4 --yes")
        old = shop.move_away(4)
        shop.start(4, "--auto")
        shop.logs(4, "quorate node readmit")
        shop.lose(4), shop.kill(3)
        shop.refuses("node readmit n9", "n9 is no member")
        shop.do("node readmit n4"), shop.do("node readmit n4")
        shop.move(old, "n4")
        shop.start(4, "--auto", "--join", shop.address(1))
        shop.logs(4, "quarantined")
        assert "n4" not in shop.do("node list")
        shop.rebuild(4)
        eventually(lambda: shop.is_ready(4))
        # n3 still takes n4 for a former member.
        shop.start(3)
        shop.until_ready()
        assert "quarantined" not in shop.log(4)
