"""Backups of real nodes: under load, and damaged."""

import json
import shutil
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from conftest import demo, eventually
from nodes import Nodes, operation


def dump(nodes):
    records = map(json.loads, nodes.run("dump", "--format", "jsonl").splitlines())
    return {(it["bucket"], it.get("key") or it["key_base64"]): sorted(map(str, it["siblings"])) for it in records}


def work(nodes, process, level, stop, history):
    """Writes new keys one after the other, and reads each back."""
    redis = nodes.redis("app", node=1 + process % 2)
    for number in range(sys.maxsize):
        if stop.is_set():
            return
        key, call = f"{level}:{process}:{number}", time.monotonic_ns()
        if not redis("QUORATE", "PUT", key, key, "LEVEL", level).startswith("-"):
            history.append(operation(process, "write", key, key, level, call))
            call, found = time.monotonic_ns(), redis("QUORATE", "GET", key, "LEVEL", level)
            if not (found or "").startswith("-"):
                history.append(operation(process, "read", key, found, level, call))


def test_a_backup_under_load_brings_back_every_write_that_was_acknowledged_before(tmp_path):
    history, stop = [], threading.Event()
    (new := tmp_path / "new").mkdir()
    with Nodes(tmp_path) as old, ThreadPoolExecutor() as pool:
        old.user("app", "write:default")
        workers = [pool.submit(work, old, *it, stop, history) for it in enumerate(["quorum", "linearizable"] * 2)]
        try:
            eventually(lambda: len(history) > 500)
            old.run("backup", "create", "backups")
            old.kill(3)
            eventually(lambda begun=len(history): len(history) > begun + 100)
            begun = time.monotonic_ns()
            assert old.json("backup", "create", "backups")["backups"][0]["needs"] == [1]
        finally:
            stop.set()
        [worker.result() for worker in workers]
        old.lose(1), old.lose(2)
    before = [it for it in history if it["return"] < begun]
    # What was acknowledged after the backup began may be in it or not.
    after = [it for it in history if it["return"] >= begun and it["op"] == "write"]
    after = [{**it, "return": None, "outcome": "unknown"} for it in after]
    with Nodes(new, name="shop-2") as restored:
        restored.run("backup", "restore", "../backups")
        redis, reads = restored.redis("app"), []
        for it in [it for it in before if it["op"] == "write"] + after:
            call, found = time.monotonic_ns(), redis("QUORATE", "GET", it["key"], "LEVEL", it["level"])
            assert found == it["value"] or (found is None and it["outcome"] == "unknown")
            reads.append(operation(9, "read", it["key"], found, it["level"], call))
        after = [{**it, "process": 10 + number} for number, it in enumerate(after)]
        for lost, code in ([], 0), ([{**reads[0], "value": None}], 9):
            lines = before + after + lost + reads[len(lost) :]
            (new / "history.jsonl").write_text("".join(json.dumps(it) + "\n" for it in lines))
            restored.run("check", "history.jsonl", code=code)


def quotas(nodes):
    """Without the bytes in use: a put that was sent twice shows as one value, but may be stored as two."""
    return [{**bucket, "bytes": None} for bucket in nodes.json("quota", "list")["buckets"]]


def test_a_restore_keeps_all_that_a_cluster_has(tmp_path):
    (new := tmp_path / "new").mkdir()
    with Nodes(tmp_path) as old:
        old.run("bucket", "create", "locks", "--write-mode", "lin_only")
        old.run("bucket", "create", "strict")
        old.run("load", "-", stdin="".join(f"key:{key}\t{key:0100}\n" for key in range(3000)))
        for value in "milk", "bread":
            old.run("put", "cart", value, "--bucket", "strict", "--concurrent", "--level", "all")
        old.run("bucket", "set", "strict", "--blind-writes", "false", "--replicas", "2")
        old.run("put", "session", "x", "--ttl", "1h")
        token = old.json("cas", "job", "--expect", "absent", "--set", "mine", "--bucket", "locks")["token"]
        assert old.http("PUT", "/v1/kv/default/%ff", data=b"\0\xff", cert=str(tmp_path / "tls/admin.pem")).ok
        login = old.user("kim", "read:default", options=["--operations-per-second", "99"])
        old.run("quota", "set", "default", "--keys", "10000")
        full = old.json("backup", "create", "backups")["backups"][0]
        old.run("del", "key:1")
        old.run("put", "key:2", "changed")
        changes = old.json("backup", "create", "backups")["backups"][0]
        assert changes["keys"] == full["keys"] - 1 and changes["stored_bytes"] < full["stored_bytes"] / 100
        assert "this very name" in old.run("backup", "restore", "backups", code=2)
        context = old.json("get", "key:2")["context"]
        with Nodes(new, name="shop-2") as restored:
            restored.run("backup", "restore", "../backups")
            assert dump(restored) == dump(old)
            for what, field in ("bucket", "buckets"), ("user", "users"):
                assert restored.json(what, "list")[field] == old.json(what, "list")[field]
            eventually(lambda: quotas(restored) == quotas(old))
            assert restored.run("get", "key:2", login={**login, "AUTHORITY": restored.authority}) == "changed"
            assert "context is not one" in restored.run("put", "key:2", "x", "--context", context, code=2)
            later = restored.json("put", "job", "yours", "--bucket", "locks")["token"]
            assert int(later.split(".")[0]) > int(token.split(".")[0]) + 999_999
            assert "has keys" in restored.run("backup", "restore", "../backups", code=2)
            restored.run("put", "key:3", "beside", "--concurrent")
            whole = restored.json("get", "key:4")["context"]
            assert "key:3" in restored.run("backup", "restore", "../backups", "--again", code=2)
            restored.run("backup", "restore", "../backups", "--again", "--overwrite")
            assert restored.json("get", "key:4")["context"] == whole, "a retried put would have left two values"
            assert dump(restored) == dump(old)
            restored.run("backup", "restore", "../backups", "--again")
            restored.run("user", "remove", "kim")
            assert "user kim" in restored.run("backup", "restore", "../backups", "--again", code=2)


def test_a_restore_brings_back_no_revoked_certificate_and_no_fencing_token(tmp_path):
    def epoch(nodes):
        return int(nodes.json("put", "job", "mine", "--level", "linearizable")["token"].split(".")[0])

    with Nodes(tmp_path) as nodes:
        shutil.copy(tmp_path / "tls/admin.pem", tmp_path / "tls/stolen.pem")
        nodes.run("user", "revoke", "admin")
        nodes.run("cert", "admin")
        nodes.run("backup", "create", "backups")
        earlier = epoch(nodes) + 2**32  # as after a recovery
        for nodes.name in "shop-2", "shop-3":
            for node in 1, 2, 3:
                nodes.lose(node)
            for node in 1, 2, 3:
                nodes.configure(node, (1, 2, 3))
                nodes.start(node, "--init")
            nodes.until_ready()
            nodes.run("backup", "restore", "backups")
            restored = time.time()
            assert "revoked" in nodes.run("user", "list", login={"CERTIFICATE": "tls/stolen.pem"}, code=10)
            assert epoch(nodes) > earlier
            earlier = epoch(nodes) + 1000
            eventually(lambda: time.time() > restored + 1)


def test_damage_is_found_and_nothing_is_built_on_it(tmp_path):
    with Nodes(tmp_path, tls=False) as nodes:
        for value in "12":
            nodes.run("mput", "same", "x" * 999, "other", value)
            nodes.run("backup", "create", "backups")
        for file in [*(tmp_path / "backups").glob("*/*"), tmp_path / "backups/000002.json"]:
            flipped = bytearray(whole := file.read_bytes())
            flipped[len(whole) // 2] ^= 1
            for damaged in whole[:-5], flipped:
                file.write_bytes(damaged)
                for command, code in ("verify", 9), ("create", 0):
                    assert f"{file.name} is damaged" in nodes.run("backup", command, "backups", code=code)
                assert nodes.json("backup", "verify", "backups")["backups"][0]["needs"] == []
                (tmp_path / "backups/000003.json").unlink()
            file.write_bytes(whole)
        next((tmp_path / "backups/000001").iterdir()).unlink()
        assert "is missing" in nodes.run("backup", "verify", "backups", code=9)
        assert nodes.json("backup", "create", "backups", "--full")["backups"][0]["number"] == 3
        nodes.run("backup", "verify", "backups")
        assert "no such backup" in nodes.run("backup", "verify", "backups", "--backup", "4", code=2)


def test_a_collection_that_both_sides_of_a_partition_have_filled_is_restored(tmp_path):
    with demo() as old:
        with old.fault("partition n1|n2,n3"):
            for node in 1, 2:
                redis = old.connect(node=node)
                assert (redis("QUORATE", "LEVEL", "one"), redis("HSET", "both", node, "x" * 600_000)) == ("OK", 1)
        eventually(lambda: redis("HLEN", "both") == 2)
        old.cli("call", "SADD", "small", "a")
        old.cli("backup", "create", tmp_path / "backups")
    with Nodes(tmp_path) as restored:
        restored.run("backup", "restore", "backups")
        assert (restored.run("call", "SCARD", "small"), restored.run("call", "HLEN", "both")) == ("1\n", "2\n")
