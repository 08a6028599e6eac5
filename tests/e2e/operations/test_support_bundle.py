"""The support bundle has what a bug report needs, and no secret, key or value."""

import contextlib
import json
import tarfile

from nodes import Nodes

OPTIONS = (
    "--set=monitor.slow_after=1ms",
    "--set=log.filter=debug",
    "--set=trace.endpoint=http://kim:private-login@127.0.0.1:9/v1/traces?key=private-query",
    "--set=trace.headers=x-api-key=private-header",
)


def unpacked(path):
    with tarfile.open(path) as archive:
        return {it.name.partition("/")[2]: archive.extractfile(it).read().decode() for it in archive}


def test_the_bundle_has_all_nodes_that_answer_and_nothing_private(tmp_path):
    with Nodes(tmp_path, started=False) as nodes:
        for node in 1, 2, 3:
            nodes.start(node, "--init", *OPTIONS)
        nodes.until_ready()
        login, token = nodes.user("kim", "write:default"), nodes.json("user", "token", "kim")["token"]
        with contextlib.closing(nodes.redis("kim")) as redis:
            for _ in range(20):
                assert redis("SET", "private-key", "private-value") == "OK"
                redis("EVAL", "redis.log(redis.LOG_WARNING, ARGV[1]) return 1", 1, "private-key", "private-value")
        nodes.run("put", "private-key", "private-value", login=nodes.user("bo", "read:default"), node=1, code=10)
        assert not nodes.http("PUT", "/v1/kv/default/private-key", user="bo", data="private-value").ok
        nodes.kill(3)
        assert "admin:*" in nodes.run("support-bundle", "denied.tar.gz", login=login, code=10)
        assert "lacks n3" in nodes.run("support-bundle")
        assert "exists already" in nodes.run("support-bundle", code=2)
        nodes.run("support-bundle", "no/such/directory.tar.gz", code=2)

    files = unpacked(tmp_path / "quorate-support.tar.gz")
    of_nodes = {f"n{node}/{it}" for node in (1, 2) for it in ("metrics.txt", "slow.json", "settings.toml", "log.txt")}
    assert set(files) == {"status.json", "cluster.json", "missing.txt"} | of_nodes
    assert json.loads(files["status.json"])["safety"]["health"] == "degraded"
    assert any(it["request"] == "SET" for it in json.loads(files["n1/slow.json"]))
    assert "peer=n3" in files["n1/log.txt"] and 'slow_after = "1ms"' in files["n1/settings.toml"]
    assert any("request denied" in text for text in files.values())
    (cluster_secret,) = (it.read_text().strip() for it in tmp_path.glob("tls/*secret*"))
    secrets = ["private-", "kim-password", "argon2", token, cluster_secret]
    assert [(name, it) for name, text in files.items() for it in secrets if it in text] == []
