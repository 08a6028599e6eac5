"""`quorate bucket clear` and `bucket remove`, with nodes that are down and clients that keep running."""

import contextlib
import json
import os
import select
import subprocess

from advice import KEYS, Shop
from conftest import eventually


def test_no_value_returns_from_a_node_that_was_down_or_from_hints(tmp_path):
    with Shop(tmp_path) as shop:
        for bucket in "cleared", "removed":
            shop.fill(bucket)
        shop.buckets = ["default"]
        shop.kill(3)
        for bucket in "cleared", "removed":
            shop.do(f"put key:99 hinted --bucket {bucket}")
        assert "give --yes" in shop.do("bucket clear cleared", code=2)
        assert len(shop.keys("cleared", "quorum")) == len(KEYS) + 1
        shop.do("bucket clear cleared --yes")
        assert shop.json("bucket", "remove", "removed", "--yes")["removed"]
        shop.refuses("bucket remove removed --yes", "no bucket is called")
        assert shop.http("GET", "/v1/kv/removed/key:1").status_code == 404
        shop.do("bucket create removed")
        shop.start(3)
        shop.logs(3, "node is listening")
        for bucket in "cleared", "removed":
            shop.do(f"get key:1 --bucket {bucket} --level one", node=3, code=3)
        shop.until_ready()
        shop.do("sync")
        for bucket in "cleared", "removed":
            shop.do(f"put key:0 new --bucket {bucket}")
            assert shop.keys(bucket) == {"key:0": "new"}
        eventually(lambda: not any(shop.metric("quorate_hints_pending", node) for node in (1, 2)))


def test_clients_sessions_and_watches_go_on_after_a_clear(tmp_path):
    with Shop(tmp_path, filled=False) as shop, contextlib.closing(shop.redis()) as redis:
        shop.do("put k old --session session")
        context = shop.json("get", "k")["context"]
        command = [os.environ["QUORATE"], "watch", "k", "--output", "json"]
        with subprocess.Popen(command, env=shop.environment(), stdout=subprocess.PIPE, bufsize=0) as watch:

            def update():
                while select.select([watch.stdout], [], [], 20)[0]:
                    if "key" in json.loads(line := watch.stdout.readline()):
                        return line
                raise AssertionError("the watch says nothing")

            try:
                assert b'"old"' in update()
                shop.refuses("bucket remove default --yes", "the bucket default cannot be removed")
                for _ in range(3):
                    assert redis("INCR", "n") == 1
                    assert [redis(*it.split()) for it in ("MULTI", "INCR a", "INCR b", "EXEC")][-1] == [1, 1]
                    shop.do("bucket clear default --yes")
                assert b'"old"' not in update()
                shop.do("get k --session session", code=3)
                shop.do(f"put k new --context {context} --session session")
                assert b'"new"' in update()
            finally:
                watch.kill()
        assert shop.http("GET", "/v1/kv/default/k").text == "new"
        shop.do("quota set default --keys 1")
        eventually(lambda: "has reached its quota of" in shop.do(f"put {os.urandom(4).hex()} v", code=None))


def test_a_clear_without_enough_replicas_deletes_nothing(tmp_path):
    with Shop(tmp_path) as shop:
        shop.fill("single", "--replicas 1")
        shop.kill(3)
        shop.refuses("bucket clear single --yes", "no key was deleted")
        shop.start(3)
        shop.has_all_keys()
        shop.do(f"bucket clear {shop.buckets.pop()} --yes")
        assert not shop.keys("single")
