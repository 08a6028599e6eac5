"""`quorate import` copies a real Redis server. A proxy adds what that cannot do, and changes it at chosen moments."""

import contextlib
import os
import shutil
import socketserver
import subprocess
import threading

import pytest

import pages
from conftest import eventually
from nodes import Nodes
from resp import Connection, encode

MIB = 1 << 20


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    with Nodes(tmp_path_factory.mktemp("import"), tls=False, started=False) as nodes:
        for node in 1, 2, 3:
            nodes.start(node, "--init", "--set", "cluster.partitions=16")
        nodes.until_ready()
        yield nodes


@contextlib.contextmanager
def server(host, folder, options):
    """A connection to an empty Redis, with its `host` and `url`."""
    log = folder / f"{host}.log"
    command = f"redis-server --bind {host} --protected-mode no --dir {folder} --logfile {log} {options}"
    with subprocess.Popen(command.split(), executable=shutil.which("redis-check-rdb")) as process:
        try:
            eventually(lambda: log.exists() and "ready to accept" in log.read_text().lower())
            redis = Connection((host, 6379))
            redis.host, redis.url = host, f"redis://{host}"
            yield redis
        finally:
            process.kill()


@pytest.fixture
def source(shop, tmp_path):
    """An empty Redis. The bucket is empty too."""
    if not (pem := shop.home / "tls/n9.pem").exists():
        shop.run("cert", f"n9={shop.host(9)}")
    assert shop.redis()("FLUSHDB") == "OK"
    options = f"--tls-port 6380 --tls-cert-file {pem} --tls-key-file {pem} --tls-auth-clients no"
    with server(shop.host(9), tmp_path, options) as redis:
        yield redis


@contextlib.contextmanager
def proxy(source, answer):
    """Yields its URL. `answer` gets each command as a line: None passes it on, and no bytes end the connection."""

    class Handler(socketserver.StreamRequestHandler):
        def handle(self):
            with contextlib.closing(Connection((source.host, 6379))) as redis, contextlib.suppress(ConnectionError):
                while head := self.rfile.readline():
                    words = [self.rfile.read(int(self.rfile.readline()[1:]) + 2)[:-2] for _ in range(int(head[1:]))]
                    reply = answer(b" ".join(words).decode())
                    if reply == b"":
                        return
                    if reply is None:
                        redis.send(encode(*words))
                    self.wfile.write(reply or redis.read()[0])

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        try:
            yield f"redis://127.0.0.1:{server.server_address[1]}"
        finally:
            server.shutdown()


def bulk(text):
    return encode(text).removeprefix(b"*1\r\n")


def run(redis, script):
    lines = script.split(";")
    redis.send(b"".join(encode(*line.split()) for line in lines))
    for line in lines:
        assert not redis.read()[0].startswith(b"-"), line


def contents(redis):
    def pairs(words):
        return zip(words[::2], words[1::2], strict=True)

    read = {
        "string": lambda key: redis("GET", key),
        "hash": lambda key: dict(pairs(redis("HGETALL", key))),
        "set": lambda key: set(redis("SMEMBERS", key)),
        "zset": lambda key: [(it, float(score)) for it, score in pairs(redis("ZRANGE", key, 0, -1, "WITHSCORES"))],
        "list": lambda key: redis("LRANGE", key, 0, -1),
        "stream": lambda key: redis("XRANGE", key, "-", "+"),
    }
    keys = [key.encode("latin-1") for key in redis("KEYS", "*")]
    return {key: (read[redis("TYPE", key)](key), redis("PEXPIRETIME", key)) for key in keys}


def findings(report):
    return {(it["reason"], it.get("key", "")[:10]) for it in report["findings"]}


def test_all_types_arrive_with_their_expiry_from_a_user_who_can_only_read(shop, source):
    run(source, "SELECT 2; SET text v EX 9000; SET far v PXAT 99999999999999; ZADD scores 0.1 a -inf b 1e300 c -0 d")
    run(source, "XADD emptied 7-7 f v; XDEL emptied 7-7; SADD numbers 3 1 2; RPUSH twice a a")
    source("MSET", b"\xff\x00\r\n", b"\xfe\r\n", "empty", "", "longest", "x" * MIB)
    source("HSET", "wide", "field", "x" * MIB)
    for number in range(1, 1501):
        run(source, f"HSET hash f{number} {number:0800}; RPUSH list {number % 7:0800}; SADD set m{number}")
        run(source, f"ZADD zset {number / 7} m{number}; XADD stream {number // 3}-{number} f {number} f again")
    run(source, "EXPIRE hash 9000; EXPIRE list 9000; EXPIRE stream 9000; EXPIRE wide 9000")
    run(source, "ACL SETUSER kim on >p@ss/word ~* +@read +@connection +info")
    expected = contents(source)

    report = shop.json("import", f"redis://kim:p%40ss%2Fword@{source.host}/2")
    assert (report["created"], report["verified"], report["findings"]) == (len(expected), len(expected), [])
    assert contents(shop.redis()) == expected
    assert shop.redis()("XADD", "emptied", "7-*", "f", "v") == "7-8"

    run(source, "LSET list 1400 other; HDEL hash f700; ZINCRBY zset 1 m9; PERSIST text; XSETID emptied 7-8")
    again = "import", f"rediss://kim@{source.host}:6380/2", "--source-authority", shop.authority, "--existing=replace"
    assert shop.json(*again, login={"SOURCE_PASSWORD": "p@ss/word"})["replaced"] == 5
    assert contents(shop.redis()) == contents(source)


def test_the_keys_of_the_bucket_change_only_as_the_user_says(shop, source):
    ours = shop.redis()
    run(ours, "SADD both ours; SET own 1")
    assert "would delete all keys" in shop.run("import", source.url, "--existing=mirror", code=2)
    run(source, "SADD both theirs; SET new 1")
    assert "is not empty" in shop.run("import", source.url, code=2) and ours("DBSIZE") == 2
    assert findings(shop.json("import", source.url, "--existing=keep", code=9)) == {("differs", "both")}
    assert (ours("SMEMBERS", "both"), ours("GET", "new")) == (["ours"], "1")
    assert "1 replaced, 0 deleted; 2 verified, 1 only in" in shop.run("import", source.url, "--existing=replace")
    assert (ours("SMEMBERS", "both"), ours("GET", "own")) == (["theirs"], "1")
    assert shop.json("import", source.url, "--existing=mirror")["deleted"] == 1
    assert contents(ours) == contents(source)


def test_what_cannot_be_taken_is_named_and_the_rest_arrives(shop, source):
    source("MSET", "", 1, "k" * 1025, 1, "long", "x" * (MIB + 1), "json", 1)
    source("RPUSH", "list", *range(300), "x" * 2 * MIB)
    source("FUNCTION", "LOAD", "#!lua name=lib\nredis.register_function('f', function() end)")
    run(source, "XGROUP CREATE jobs workers $ MKSTREAM; PFADD seen a; HSET fields f v; SELECT 3; SET other 1")
    added = {
        "TYPE json": b"+ReJSON-RL\r\n",
        "INFO": bulk(source("INFO").replace("cluster_enabled:0", "cluster_enabled:1")),
        "CLUSTER NODES": bulk("a1 one:1@2 myself,master - 0 0 1 connected 0\nb2 two:1@2 master - 0 0 2 connected 1\n"),
    }
    with proxy(source, lambda line: b"*1\r\n:5000\r\n" if line.startswith("HPTTL") else added.get(line)) as url:
        report = shop.json("import", url, code=1)
    left_out = {("key", ""), ("key", "k" * 10), ("value", "long"), ("value", "list"), ("module", "json")}
    in_part = {("consumer_groups", "jobs"), ("hyperloglog", "seen"), ("field_expiry", "fields")}
    assert findings(report) == left_out | in_part | {("database", ""), ("functions", ""), ("shard", "")}
    assert report["not_taken"] == 11 and sorted(shop.redis()("KEYS", "*")) == ["fields", "jobs", "seen"]


def test_a_key_that_has_outgrown_the_limit_does_not_keep_its_old_value(shop, source):
    run(source, "SET text old; HSET hash f old; SET same 1")
    shop.run("import", source.url)
    source("SET", "text", "x" * 2 * MIB), source("HSET", "hash", "g", "x" * 2 * MIB)
    for options, left in (["--existing=keep"], 3), (["--existing=mirror", "--dry-run"], 3), (["--existing=mirror"], 1):
        assert findings(shop.json("import", source.url, *options, code=1)) == {("value", "text"), ("value", "hash")}
        assert shop.redis()("DBSIZE") == left


def test_a_cluster_is_mirrored_whole_or_shard_by_shard(shop, source, tmp_path):
    def shard(host):
        options = f"--cluster-enabled yes --cluster-config-file {host}.conf --cluster-announce-ip {host}"
        return server(host, tmp_path, options)

    with shard(shop.host(7)) as one, shard(shop.host(8)) as two:
        run(one, f"CLUSTER ADDSLOTSRANGE 0 8191; CLUSTER MEET {two.host} 6379")
        run(two, "CLUSTER ADDSLOTSRANGE 8192 16383")
        eventually(lambda: all("cluster_state:ok" in it("CLUSTER", "INFO") for it in (one, two)))
        run(one, "MSET {b}1 v {b}2 v"), run(two, "MSET {a}1 v {a}2 v")
        assert shop.json("import", one.url, "--shards=all")["verified"] == 4
        run(one, "DEL {b}2"), run(two, "DEL {a}2; SET {a}3 v")
        mirror = "import", one.url, "--existing=mirror"
        assert "1 key created, 0 replaced, 2 deleted" in shop.run(*mirror, "--shards=all", "--dry-run")
        for shards, keys in ("this", ["{a}1", "{a}2", "{b}1"]), ("all", ["{a}1", "{a}3", "{b}1"]):
            shop.run(*mirror, "--shards", shards)
            assert sorted(shop.redis()("KEYS", "*")) == keys


def test_a_cluster_that_moves_slots_is_not_taken_for_copied(shop, source, tmp_path):
    def shard(host):
        options = f"--cluster-enabled yes --cluster-config-file {host}.conf --cluster-announce-ip {host}"
        return server(host, tmp_path, options)

    with shard(shop.host(7)) as one, shard(shop.host(8)) as two:
        run(one, f"CLUSTER ADDSLOTSRANGE 0 16383; CLUSTER MEET {two.host} 6379")
        eventually(lambda: all("cluster_state:ok" in it("CLUSTER", "INFO") for it in (one, two)))
        eventually(lambda: "handshake" not in one("CLUSTER", "NODES") + two("CLUSTER", "NODES"))
        old, new = one("CLUSTER", "MYID"), two("CLUSTER", "MYID")
        run(one, "MSET {b}1 v {b}2 v"), run(two, f"CLUSTER SETSLOT 3300 IMPORTING {old}")
        assert "is moving a slot" in shop.run("import", one.url, "--shards=all", code=2)
        run(two, "CLUSTER SETSLOT 3300 STABLE")

        def move(line):
            if line.startswith("SCAN") and one("DBSIZE"):
                run(two, f"CLUSTER SETSLOT 3300 IMPORTING {old}"), run(one, f"CLUSTER SETSLOT 3300 MIGRATING {new}")
                one("MIGRATE", two.host, 6379, "", 0, 60_000, "KEYS", "{b}1", "{b}2")
                run(two, f"CLUSTER SETSLOT 3300 NODE {new}"), run(one, f"CLUSTER SETSLOT 3300 NODE {new}")

        with proxy(one, move) as url:
            assert "has moved slots" in shop.run("import", url, "--shards=this", code=1)


def test_the_other_shards_are_reached_by_their_host_names_and_asked_for_their_databases(shop, source, tmp_path):
    def bulk(text):
        return f"${len(text)}\r\n{text}\r\n".encode()

    with server(shop.host(8), tmp_path, "") as other:
        other("SELECT", 3), other("SET", "queue", 1)
        nodes = f"a x:1@2 myself,master - 0 0 1 connected 0\nb :6379@2,{other.host} master - 0 0 2 connected 1\n"
        with proxy(source, {"INFO": bulk("cluster_enabled:1"), "CLUSTER NODES": bulk(nodes)}.get) as url:
            assert "database 3 with 1 key" in shop.run("import", url, "--shards=all", code=1)


@pytest.mark.parametrize(("own", "version"), [("ca", "1.3"), ("old", "1.3"), ("old", "1.2")])
def test_certificates_that_only_openssl_accepts_can_be_pinned(shop, source, tmp_path, monkeypatch, own, version):
    script = """
        openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=ca -keyout ca.key -out ca.pem
        openssl req -newkey rsa:2048 -nodes -subj /CN=old -keyout old.key |
            openssl x509 -req -CA ca.pem -CAkey ca.key -CAcreateserial -out old.pem"""
    subprocess.run(["sh", "-ec", script], cwd=tmp_path, check=True)
    files = f"tls-cert-file {own}.pem tls-key-file {own}.key tls-ca-cert-file ca.pem"
    run(source, f"CONFIG SET {files} tls-auth-clients yes tls-protocols TLSv{version}; SET key v")
    command, pinned = ("import", f"rediss://{source.host}:6380", "--existing=keep"), tmp_path / f"{own}.pem"
    client = f"--source-certificate={tmp_path}/old.pem", f"--source-key={tmp_path}/old.key"
    assert "the server's own" in shop.run(*command, *client, "--source-authority", shop.authority, code=6)
    assert "--source-certificate" in shop.run(*command, "--source-authority", pinned, code=6)
    assert "not verified" in shop.run(*command, *client, "--source-insecure")
    monkeypatch.setenv("SSL_CERT_FILE", str(pinned))
    assert shop.json(*command, *client)["verified"] == 1


def test_changes_between_copy_and_verification_are_named(shop, source):
    run(source, "MSET same 1 changed 1 gone 1 expiring 1")
    before_scans = iter(["PING", "MSET changed 2 new 1; DEL gone; EXPIRE expiring 9000"])
    with proxy(source, lambda line: run(source, next(before_scans)) if line.startswith("SCAN 0") else None) as url:
        report = shop.json("import", url, code=9)
    assert findings(report) == {("differs", key) for key in ("changed", "new", "gone", "expiring")}


@pytest.mark.parametrize(("info", "error"), [(b"", "source is lost"), (bulk("run_id:new"), "source has restarted")])
def test_an_import_whose_source_died_within_a_list_can_go_on(shop, source, info, error):
    source("RPUSH", "list", *range(500))
    died = threading.Event()

    def answer(line):
        if line.startswith("LRANGE list 128"):
            died.set()
            return b""
        return info if died.is_set() else None

    with proxy(source, answer) as url:
        assert error in shop.run("import", url, code=1)
    assert shop.redis()("LLEN", "list") == 128
    shop.run("import", source.url, "--existing=replace")
    assert contents(shop.redis()) == contents(source)


def test_a_wrong_source_gets_a_clear_error_without_its_password(shop, source):
    run(source, "SET key 1; CONFIG SET requirepass secret")
    for url, code, error in [
        ("dump.rdb", 2, "is no Redis URL"),
        ("redis://:secret@", 2, "names no host"),
        (f"redis://:secret@{source.host}:66379", 2, "port"),
        (f"redis://:secret@{source.host}/one", 2, "database"),
        (f"redis://:secret@{source.host}/99", 2, "DB index is out of range"),
        (f"redis://:secret@{source.host}:6380", 6, "rediss:// for TLS"),
        (f"rediss://:secret@{source.host}:6380", 6, "--source-authority"),
        (f"redis://{shop.host()}:8400", 6, "no Redis server answers"),
        (f"redis://{shop.host()}", 2, "is a Quorate node"),
        (f"redis://:secrets@{source.host}", 10, "WRONGPASS"),
        (source.url, 10, "QUORATE_SOURCE_PASSWORD"),
    ]:
        said = shop.run("import", url, code=code)
        assert error in said and "secret" not in said, said
    assert shop.redis()("DBSIZE") == 0


def test_the_commands_of_the_page_copy_two_databases(shop, source):
    shop.run("bucket", "create", "carts")
    run(source, "SET a 1; SELECT 2; SET b 2")
    for user in "default", "kim":
        assert source("ACL", "SETUSER", user, "on", ">that of Redis", "~*", "+@all") == "OK"
    [text] = (text for _, kind, text in pages.blocks(pages.read("redis-import.md")) if kind == "sh")
    text = text.replace("example/2", "example:6380/2 --source-authority tls/authority.pem")
    text = text.replace("cache.example", source.host).replace("quorate ", f"{os.environ['QUORATE']} --timeout 20s ")
    subprocess.run(["sh", "-ec", text], cwd=shop.home, env=shop.environment(), check=True)
    assert (shop.redis()("GET", "a"), shop.http("GET", "/v1/kv/carts/b").text) == ("1", "2")
