"""Each line of `docs/reference/threat-model.md`, on real nodes with TLS."""

import base64
import contextlib
import json
import os
import re
import shutil
import socket
import ssl
import subprocess
import threading
import time

import pytest
import requests

from conftest import eventually
from nodes import Nodes
from pages import read
from resp import PATIENCE, Connection, encode


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    with Nodes(tmp_path_factory.mktemp("shop")) as nodes:
        nodes.run("cert", "--directory", "foreign", *(f"n{node}={nodes.host(node)}" for node in (1, 2, 3)))
        yield nodes


@pytest.fixture
def own(tmp_path):
    """For a test that changes nodes or quotas."""
    with Nodes(tmp_path) as nodes:
        yield nodes


@contextlib.contextmanager
def counted(nodes, metric):
    before = nodes.metric(metric)
    yield
    eventually(lambda: nodes.metric(metric) > before)


def test_the_threat_model_names_the_tests_that_there_are():
    assert set(re.findall(r"`(test_\w+)`", read("threat-model.md"))) <= set(globals())


@pytest.mark.alone
@pytest.mark.parametrize("tls", [True, False])
def test_a_packet_capture_shows_no_plain_text(tmp_path, tls):
    """Without TLS the same capture shows all of it."""
    try:
        tap = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3))
    except PermissionError:
        pytest.skip("only root may capture packets")
    tap.bind(("lo", 0))
    packets = []

    def capture():
        while b"the end of the capture" not in (packet := tap.recv(1 << 17)):
            packets.append(packet)

    with tap, Nodes(tmp_path, tls=tls) as nodes:
        (capturing := threading.Thread(target=capture, daemon=True)).start()
        login = nodes.user("kim", "write:default") if tls else None
        nodes.run("put", "native-key", "native-value", "--level", "all", login=login)
        assert nodes.redis("kim" * tls)("SET", "redis-key", "redis-value") == "OK"
        assert nodes.http("PUT", "/v1/kv/default/http-key?level=all", "kim", data="http-value").ok
        with socket.socket(type=socket.SOCK_DGRAM) as last:
            eventually(lambda: last.sendto(b"the end of the capture", ("127.0.0.1", 9)) and not capturing.is_alive())
    network = socket.inet_aton(nodes.host())[:3]
    ours = b"".join(packet for packet in packets if network in (packet[26:29], packet[30:33]))
    secrets = [f"{door}-{what}".encode() for door in ("native", "redis", "http") for what in ("key", "value")]
    assert len(ours) > 1000 and [secret in ours for secret in secrets] == [not tls] * 6
    assert b"kim-password" not in ours


def test_every_port_speaks_tls_13_only(shop):
    old = shop.context()
    old.maximum_version = ssl.TLSVersion.TLSv1_2
    for port in 7400, 6379, 8400:
        assert Connection((shop.host(), port), shop.context()).socket.version() == "TLSv1.3"
        with counted(shop, 'quorate_logins_refused_total{reason="handshake"}'), pytest.raises(ssl.SSLError):
            Connection((shop.host(), port), old)
    with counted(shop, 'quorate_logins_refused_total{reason="no_tls"}'):
        assert "this node speaks TLS only" in shop.run("get", "a", login={}, node=1, code=10)
    assert Connection((shop.host(), 6379))("GET", "a") == "-ERR this node speaks TLS only"
    assert requests.get(f"http://{shop.host()}:8400/v1/kv/default/a").text == "this node speaks TLS only: use https\n"


def test_a_handshake_that_is_cut_off_is_told_from_a_node_without_tls(shop, tmp_path):
    def hang_up():
        with contextlib.suppress(OSError):
            while True:
                dying.accept()[0].close()

    with socket.create_server((shop.host(9), 7400)) as dying:
        threading.Thread(target=hang_up, daemon=True).start()
        assert "TLS" not in shop.run("get", "a", node=9, code=6)
        dying.shutdown(socket.SHUT_RDWR)
    with Nodes(tmp_path, tls=False) as plain:
        assert "must speak TLS" in plain.run("get", "a", login={"AUTHORITY": shop.authority}, node=1, code=10)
        eventually(lambda: "the other side speaks TLS" in plain.log())


def test_who_is_not_let_in_is_told_why_and_counted(shop):
    login, trusting = shop.user("late", "read:*"), {"AUTHORITY": shop.authority}
    shop.run("cert", "late", "--days", "0")
    shop.run("cert", "nobody")
    made = time.time()
    eventually(lambda: time.time() > made + 2)
    for reason, login, said in [
        ("no_login", trusting, "log in with a certificate, a password or a token"),
        ("foreign_certificate", {**trusting, "CERTIFICATE": "foreign/admin.pem"}, "which is of another authority"),
        ("expired_certificate", {"CERTIFICATE": "tls/late.pem"}, "which has expired"),
        ("revoked", {"CERTIFICATE": "tls/nobody.pem"}, "its user or node is not there"),
        ("wrong_secret", {**login, "PASSWORD": "another"}, "wrong user name, password or token"),
        ("wrong_secret", {**trusting, "TOKEN": "late." + "0" * 64}, "wrong user name, password or token"),
    ]:
        with counted(shop, f'quorate_logins_refused_total{{reason="{reason}"}}'):
            assert said in shop.run("put", "a", "1", login=login, node=1, code=10)
    assert "login refused" in shop.log()
    for certificate in "foreign/admin.pem", "tls/late.pem":
        with pytest.raises(OSError):
            shop.redis(certificate=certificate)("GET", "a")
    for command in "GET a", "PING", "HELLO 3", "INFO", "CLUSTER SLOTS", "MULTI", "KEYS *":
        assert shop.redis()(*command.split()) == "-NOAUTH Authentication required."
    assert shop.redis()("AUTH", "late", "another").startswith("-WRONGPASS")
    for path in "/", "/metrics", "/v1/cluster", "/v1/kv/default/a", "/openapi.json", "/healthz/../v1/cluster":
        refused = shop.http("GET", path)
        assert refused.status_code == 401 and "Basic" in refused.headers["WWW-Authenticate"], path
    assert shop.http("GET", "/healthz").ok and shop.http("GET", "/readyz").ok


def test_only_its_own_certificate_makes_a_node(own):
    own.run("cert", "--directory", "foreign", f"n3={own.host(3)}")
    trusting = {"AUTHORITY": "foreign/authority.pem"}
    assert "its certificate is of another authority" in own.run("status", login=trusting, code=10)
    # The hello of a node: no cluster, the class Peer, from n2 to n1, nothing remembered, no topology, no login.
    hello = b"QRTE\x00\x15\x00\x08" + bytes([0, 1, 1, 2, 1, 0, 0, 0])
    for certificate in None, "tls/admin.pem", "tls/n3.pem":
        with counted(own, 'quorate_logins_refused_total{reason="no_right"}'):
            (stranger := Connection((own.host(), 7400), own.context(certificate))).send(hello)
            stranger.input.read(8)
    own.kill(3)
    for other, said in ("tls/n2.pem", "not the certificate of n3"), ("foreign/n3.pem", "has not issued it"):
        shutil.copy(own.home / other, own.home / "tls/n3.pem")
        assert said in own.run("server", "--config", "n3.toml", code=1)
    # With an authority of its own it starts, and nobody talks to it.
    shutil.copy(own.home / "tls/secret", own.home / "foreign")
    own.start(3, "--set", "tls.directory=foreign")
    eventually(lambda: "its certificate is of another authority" in own.log(1))
    assert own.metric("quorate_peer_up", 1) == 1


def test_certificates_and_the_authority_are_replaced_while_nodes_run(own):
    assert (kept := own.redis(certificate="tls/admin.pem"))("SET", "a", "1") == "OK"
    (own.home / "tls/n1.pem").write_text("half a file")
    eventually(lambda: own.redis(certificate="tls/admin.pem")("PING") and "the earlier certificates stay" in own.log())
    own.run("cert", "--directory", "new", "--days", "10", *(f"n{node}={own.host(node)}" for node in (1, 2, 3)))
    new = (own.home / "new/authority.pem").read_text()
    (own.home / "tls/authority.pem").write_text((own.home / "tls/authority.pem").read_text() + new)
    for name in "n1", "n2", "n3", "admin":
        shutil.copy(own.home / f"new/{name}.pem", own.home / "tls")
    (own.home / "tls/authority.pem").write_text(new)
    eventually(lambda: all(own.metric("quorate_certificate_valid_seconds", node) <= 864_000 for node in (1, 2, 3)))
    own.stop(2)
    own.start(2)
    own.until_ready()
    own.run("put", "b", "2", "--level", "all")
    assert kept("GET", "b") == "2"


def test_a_node_joins_and_leaves_by_its_certificate(own):
    login = own.user("kim", "write:default")
    own.run("cert", f"n4={own.host(4)}")
    own.configure(4, [4])
    assert "n4" in own.run("server", "--config", "n4.toml", "--init", "--join", f"{own.host()}:7400", "--plan")
    own.start(4, "--init", "--join", f"{own.host()}:7400")
    own.until_ready()
    own.run("put", "a", "1", login=login, node=4)
    own.run("user", "list", login={"CERTIFICATE": "tls/n4.pem"})
    # The hello of a client that asks in the name of anybody, as only a node may.
    kept = Connection((own.host(), 7400), own.context("tls/n4.pem"))
    kept.send(b"QRTE\x00\x15\x00\x07" + bytes([0, 0, 0, 0, 1, 1, 0]))
    assert b"shop" in kept.input.read(int.from_bytes(kept.input.read(8)[6:], "big"))
    own.run("node", "remove", "n4", "--yes")
    assert "the certificate is revoked" in own.run("user", "list", login={"CERTIFICATE": "tls/n4.pem"}, node=1, code=10)
    assert kept.input.read(1) == b""


def test_a_node_is_not_open_by_mistake(tmp_path):
    with Nodes(tmp_path, tls=False) as nodes:
        assert "users need TLS" in nodes.run("user", "add", "kim", code=2)
        assert "over TLS only" in nodes.run("get", "a", login={"USER": "kim", "PASSWORD": "secret"}, code=2)
        nodes.kill(3)
        for key in "redis.address", "http.address", "node.metrics_address":
            said = nodes.run("server", "--config", "n3.toml", "--set", f"{key}=0.0.0.0:0", code=2)
            assert "0.0.0.0:0 without TLS" in said
        assert "without TLS" in nodes.run("server", "--config", "n3.toml", "--set", "node.listen=[::]:1", code=2)
        nodes.start(3, "--set", "redis.address=0.0.0.0:0", "--set", "log.filter=off", "--insecure")
        eventually(lambda: "warning: --insecure: 0.0.0.0:0 is open to anybody" in nodes.log(3))


def test_guessing_is_slowed_down(shop):
    shop.user("guessed", "read:*"), shop.user("neighbour", "read:*")
    guesser, begun = shop.redis(), time.monotonic()
    answers = [guesser("AUTH", "guessed", f"guess-{guess}") for guess in range(300)]
    looked_at = sum("invalid username-password" in answer for answer in answers)
    assert 3 <= looked_at <= 4 + time.monotonic() - begun and any("try again in" in answer for answer in answers)
    assert shop.redis("neighbour")("PING") == "PONG"
    assert guesser("AUTH", shop.run("user", "token", "guessed").strip()) == "OK"
    eventually(lambda: guesser("AUTH", "guessed", "guessed-password") == "OK")


def test_strangers_do_not_crowd_out_users(own):
    own.user("kim", "write:default")
    own.stop(1)
    own.start(1, "--set", "node.connections_max=8")
    own.until_ready()
    user, strangers = own.redis("kim"), []
    # This one has not logged in yet, and comes from another address than the strangers.
    slow = own.context().wrap_socket(socket.socket(), server_hostname=own.host())
    slow.bind((own.host(9), 0))
    slow.connect((own.host(), 6379))
    for _ in range(30):
        strangers.append(own.redis())
        assert strangers[-1]("PING").startswith("-NOAUTH")
    slow.sendall(encode("AUTH", "kim", "kim-password"))
    assert slow.recv(99) == b"+OK\r\n"
    assert user("SET", "a", "1") == "OK" and own.redis("kim")("GET", "a") == "1"


def test_rights_hold_through_every_door(shop):
    shop.run("bucket", "create", "hidden")
    login = shop.user("lee", "write:default/lee:", "read:default/all:")
    shop.run("mput", "all:1", "open", "kim:1", "private", "--level", "all")
    shop.run("put", "lee:1", "private", "--bucket", "hidden")
    shop.run("put", "lee:1", "1", login=login)
    assert "open" in shop.run("scan", "--prefix", "all:", login=login)
    for command in [
        *("get kim:1", "get lee:1 --bucket hidden", "ttl kim:1", "scan", "keys --prefix lee", "count", "dump"),
        *("watch kim:1 --once", "watch --prefix k --once", "put all:1 x", "del all:1", "incr all:1", "persist all:1"),
        *("expire all:1 1s", "cas all:2 --expect absent --set x", "lock all:2 -- true", "mget lee:1 kim:1"),
        *("snapshot lee:1 kim:1", "log push all:4 x", "log read kim:1", "log trim all:4 --before 1", "entries kim:1"),
    ]:
        with counted_anywhere(shop):
            said = shop.run(*command.split(), login=login, code=10)
        assert "user lee lacks the right" in said and "private" not in said, command
    assert "lacks the right write:default/all:3" in shop.run("mput", "lee:3", "x", "all:3", "x", login=login, code=10)
    for step in "put all:1 x", "get kim:1", "check kim:1 absent":
        assert "lacks the right" in shop.run("txn", "put lee:1 x", step, login=login, code=10), step
    redis = shop.redis("lee")
    assert redis("MGET", "lee:3", "all:3", "all:1") == ["x", None, "open"] and redis("GETSET", "lee:1", "2") == "1"
    for command in [
        *("GET kim:1", "MGET lee:1 kim:1", "EXISTS kim:1", "KEYS *", "SCAN 0", "DBSIZE", "WATCH kim:1"),
        *("SET all:1 x", "GETSET kim:1 x", "GETDEL all:1", "APPEND all:1 x", "DEL all:1", "QUORATE SIBLINGS kim:1"),
    ]:
        assert redis(*command.split()).startswith("-NOPERM"), command
    assert shop.http("PUT", "/v1/kv/default/lee:2", "lee", data="x", headers={"Idempotency-Key": "mine"}).ok
    assert shop.http("GET", "/v1/replicas/default/all:1", "lee").text.count("open") == 3
    for method, path in [
        *(("GET", "kv/default/kim:1"), ("GET", "kv/hidden/lee:1"), ("GET", "kv/default"), ("GET", "watch?prefix=k")),
        *(("GET", "replicas/default/kim:1"), ("PUT", "kv/default/all:1"), ("DELETE", "kv/default/all:1")),
        *(("GET", "faults"), ("GET", "entries/default/kim:1")),
    ]:
        refused = shop.http(method, f"/v1/{path}", "lee", timeout=PATIENCE)
        assert refused.status_code == 403 and "lacks the right" in refused.text, path
    assert shop.run("get", "all:1", "--level", "linearizable") == "open"


@contextlib.contextmanager
def counted_anywhere(nodes):
    def denied():
        return sum(nodes.metric("quorate_requests_denied_total", node) for node in (1, 2, 3))

    before = denied()
    yield
    assert denied() > before


def test_only_an_administrator_manages(shop):
    login = shop.user("owner", "write:*", "admin:own")
    shop.run("bucket", "create", "own", login=login)
    shop.run("bucket", "set", "own", "--level", "one", login=login)
    shop.run("status", login=login)
    for command in [
        *("user list", "user set owner --allow admin:*", "user token admin", "quota list", "quota set own --keys 1"),
        *("bucket create other", "bucket set default --level one", "node pause", "node set n1 --weight 1 --yes"),
        *("audit", "scrub", "sync", "backup create stolen"),
    ]:
        assert "argon2" not in shop.run(*command.split(), login=login, code=10)
    for command in "user remove admin", "user set admin --disallow admin:*":
        assert "cannot be removed" in shop.run(*command.split(), code=2)


def test_operations_belong_to_their_user(shop):
    first, second = shop.user("first", "write:default"), shop.user("second", "write:default")
    name = shop.json("incr", "shared", login=first)["operation_id"]
    for command in f"incr shared --op-id {name}", f"outcome {name} --key shared --settle":
        assert "belongs to another user" in shop.run(*command.split(), login=second, code=None)
    assert "another user" not in shop.run("outcome", name, "--key", "shared", login=first, code=None)
    for user in "first", "second", "first":
        assert shop.http("PUT", "/v1/kv/default/once", user, data="x", headers={"Idempotency-Key": "same"}).ok
    assert shop.run("get", "shared", "--level", "linearizable") == "1"


def test_a_login_that_ends_is_over_everywhere(shop):
    login = shop.user("ada", "write:default/ada")
    token = shop.run("user", "token", "ada").strip()
    shop.run("cert", "ada")
    by_password = [shop.redis("ada", node) for node in (1, 2, 3)]
    by_others = [shop.redis(node=2, certificate="tls/ada.pem"), shop.redis(node=3)]
    assert by_others[1]("AUTH", token) == "OK"
    assert shop.http("GET", "/metrics", headers={"Authorization": f"Bearer {token}"}).ok

    def answers():
        return [connection("SET", "ada", "1").split()[0] for connection in by_password + by_others]

    assert answers() == ["OK"] * 5
    shop.run("user", "set", "ada", "--disallow", "write:default/ada", "--allow", "read:default/ada")
    assert answers() == ["-NOPERM"] * 5
    command = [os.environ["QUORATE"], "watch", "ada", "--output", "json"]
    with subprocess.Popen(command, env=shop.environment(login), stdout=subprocess.PIPE, text=True) as watch:
        try:
            assert json.loads(watch.stdout.readline())["key"] == "ada"
            shop.run("user", "set", "ada", "--password", stdin="a new password")
            assert answers() == ["-NOAUTH"] * 3 + ["-NOPERM"] * 2
            shop.run("put", "ada", "news")
            assert "news" not in watch.communicate(timeout=PATIENCE)[0] and watch.returncode == 10
        finally:
            watch.kill()
    shop.run("user", "revoke", "ada")
    assert answers() == ["-NOAUTH"] * 5
    shop.run("cert", "ada")
    assert shop.redis(certificate="tls/ada.pem")("GET", "ada") == "news"
    shop.run("user", "remove", "ada")
    shop.run("user", "add", "ada", "--allow", "read:*")
    assert "revoked" in shop.redis(certificate="tls/ada.pem")("GET", "ada")


def test_rates_hold(shop):
    login = shop.user("noisy", "write:default", options=["--operations-per-second", "10"])
    redis, begun = shop.redis("noisy").at("quorum"), time.monotonic()
    redis.send(b"".join(encode("SET", f"noise:{key}", "x") for key in range(200)))
    answers = [redis.read()[1] for _ in range(200)]
    assert 10 <= answers.count("OK") <= 12 + 10 * (time.monotonic() - begun)
    refusals = [answer for answer in answers if answer != "OK"]
    assert all(re.match(r"-OVERLOADED .*user noisy .* 10 operations a second; try again in \d", it) for it in refusals)
    assert refusals and int(shop.run("count", "--prefix", "noise:").split()[0]) == answers.count("OK")
    shop.run("user", "set", "noisy", "--operations-per-second", "0", "--bytes-per-second", "1000")
    assert shop.http("PUT", "/v1/kv/default/large", "noisy", data="x" * 200_000).ok
    refused = shop.http("GET", "/v1/kv/default/large", "noisy")
    assert refused.status_code == 429 and 100 < int(refused.headers["Retry-After"]) <= 200
    assert shop.metric('quorate_over_quota_total{limit="bytes_per_second"}') >= 1
    # Each node counts by itself, so it takes some reads until the one that is asked has had enough.
    eventually(lambda: "try again in" in shop.run("get", "large", login=login, code=None))


@pytest.mark.parametrize("level", ["all", "linearizable"])
def test_a_full_bucket_takes_nothing_more(tmp_path, level):
    with Nodes(tmp_path, tls=False) as nodes:

        def put(key, value, node=1):
            return nodes.http("PUT", f"/v1/kv/default/{key}?level={level}", node=node, data=value).status_code

        def held():
            bucket = nodes.json("quota", "list")["buckets"][0]
            return bucket["keys"], bucket["bytes"]

        assert [put(key, "x" * 99) for key in "abc"] == [204] * 3
        eventually(lambda: held() == (3, 300))
        nodes.run("quota", "set", "default", "--keys", "3")
        for node in 1, 2, 3:
            eventually(lambda: put(f"new-{time.time()}", "", node) == 429)
        eventually(lambda: put("a", "x" * 199) == 204)
        nodes.run("quota", "set", "default", "--keys", "0", "--bytes", "400")
        eventually(lambda: put("d", "x") == 429 or not nodes.run("del", "d", "--level", level))
        stale = {"Quorate-Context": nodes.http("GET", "/v1/kv/default/b").headers["Quorate-Context"]}
        assert put("b", "x" * 100) == 429 and eventually(lambda: put("b", "y" * 99) == 204)
        # It would replace nothing.
        eventually(lambda: nodes.http("GET", "/v1/kv/default/b?level=all").text == "y" * 99)
        assert nodes.http("PUT", "/v1/kv/default/b", data="z" * 99, headers=stale).status_code == 429
        nodes.run("del", "a", "--level", level)
        eventually(lambda: put("d", "x") == 204)
        nodes.stop(2)
        nodes.start(2)
        nodes.until_ready()
        assert nodes.json("quota", "list", node=2)["buckets"][0]["bytes_max"] == 400


def test_commands_on_one_key_do_not_get_around_a_rate(own):
    own.user("many", "write:default", options=["--operations-per-second", "2"])
    connections, begun = [own.redis("many") for _ in range(40)], time.monotonic()
    for connection in connections:
        connection.send(encode("INCR", "many"))
    counted = [answer for answer in (connection.read()[1] for connection in connections) if isinstance(answer, int)]
    assert 1 <= len(counted) <= 4 + 2 * (time.monotonic() - begun)


def test_a_user_holds_the_keys_that_it_may_write(own):
    def put(key, value="x", user="kim", node=1):
        return own.http("PUT", f"/v1/kv/{key}?level=quorum", user, node=node, data=value)

    def held():
        return [(user["name"], user["keys"], user["bytes"]) for user in own.json("quota", "list")["users"]]

    own.run("bucket", "create", "own")
    own.user("kim", "write:default/k:", "write:default/k:a", "write:own", "read:*")
    own.user("lee", "write:default")
    own.run("mput", *(word for key in range(600) for word in (f"k:{{a}}{key:03}", "x")))
    assert all(put(key, user="lee").ok for key in ("default/k", "default/k;", "default/k:a"))
    eventually(lambda: put("own/a").ok)
    own.run("user", "set", "kim", "--keys", "602")
    eventually(lambda: held() == [("kim", 602, 600 * 9 + 4 + 2)])
    for node in 1, 2, 3:
        eventually(lambda: put("own/b", node=node).status_code == 429 or not own.run("del", "b", "--bucket", "own"))
    assert "user kim has reached its quota of 602 keys" in put("default/k:b").text
    assert put("default/k:a", "longer").ok and put("default/l", user="lee").ok
    # What nobody can be asked for counts as it did before.
    own.run("bucket", "create", "single", "--replicas", "1")
    own.user("max", "write:single/m", options=["--keys", "60"])
    own.run("mput", "--bucket", "single", *(word for key in range(60) for word in (f"m{key}", "x")))
    eventually(lambda: put("single/m0", "x", "max").ok and ("max", 60) in [user[:2] for user in held()])
    eventually(lambda: put("single/m", user="max").status_code == 429 or not own.run("del", "m", "--bucket", "single"))
    own.kill(3)
    for key in range(30):
        assert put(f"single/more{key}", user="max").status_code == 429
    assert "not confirmed by n3" in own.run("user", "remove", "max", code=6)
    eventually(lambda: held() == [("kim", 602, 600 * 9 + 9 + 2)])
    assert own.http("DELETE", "/v1/kv/own/a", "kim").ok
    eventually(lambda: put("default/k:b").ok)


def test_a_user_does_not_hold_expired_keys_while_a_node_is_down(own):
    def held():
        return [(user["name"], user["keys"], user["bytes"]) for user in own.json("quota", "list")["users"]]

    own.user("kim", "write:default/k:", options=["--keys", "100"])
    own.user("lee", "write:default/l:")
    own.kill(3)
    for key in "k:a", "k:b", "l:a":
        own.run("put", key, "x", "--ttl", "1ms")
    own.run("mput", "k:lasting", "x", "l:lasting", "xx")
    eventually(lambda: held() == [("kim", 1, 10)])
    # This quota is set after the expiry.
    own.run("user", "set", "lee", "--keys", "100")
    eventually(lambda: held() == [("kim", 1, 10), ("lee", 1, 11)])


def test_a_full_user_does_not_hold_up_the_log_of_another(own):
    kim, lee = own.user("kim", "write:default", options=["--keys", "1"]), own.user("lee", "write:default/lee:")
    eventually(lambda: "quota" in own.run("put", f"k{time.time()}", "x", login=kim, node=1, code=None))
    time.sleep(1)
    own.run("log", "push", "lee:log", stdin="x\n" * 70, login=lee)
    eventually(lambda: "lee:log/" in own.run("keys"))


def test_logs_and_pops_do_not_get_around_a_quota(tmp_path):
    with Nodes(tmp_path, tls=False) as nodes:

        def step(op, value, node=1):
            steps = [{"op": op, "key": "log", "value_base64": base64.b64encode(value).decode()}]
            return nodes.http("POST", "/v1/transaction", node=node, json={"operations": steps}).status_code

        def held():
            return nodes.json("quota", "list")["buckets"][0]

        redis = nodes.redis()
        assert redis("RPUSH", "list", "x" * 100_000) == 1 and len(redis("LPOP", "list")) == 100_000
        assert redis("MSET", "a", "1", "b", "2") == "OK" and step("push", b"x") == 200
        eventually(lambda: (bucket := held())["keys"] == 3 and bucket["bytes"] > 100_000)
        nodes.run("quota", "set", "default", "--keys", "3")
        for node in 1, 2, 3:
            eventually(lambda: nodes.http("PUT", "/v1/kv/default/c", node=node, data="").status_code == 429
                       or not nodes.run("del", "c", "--level", "all"))
            assert step("push", b"x", node) == 429
        # A tail made by hand, with a full chunk. It is not copied until there is room.
        assert step("put", b"\0quorate-log\0" + bytes([1, 1, 1, 1, 1, 0, 0, 0, 64]) + b"\1x" * 64) == 200
        time.sleep(1)
        assert "log/" not in nodes.run("keys")
        nodes.run("quota", "set", "default", "--keys", "10")
        eventually(lambda: step("push", b"x") == 200 and "log/" in nodes.run("keys"))


def test_changes_are_audited(own):
    login = own.user("deputy", "admin:*")
    token = own.run("user", "token", "deputy").strip()
    own.run("bucket", "create", "orders", login=login)
    own.run("node", "pause", login=login)
    for node in 1, 2, 3:
        own.kill(node)
        own.start(node)
    own.until_ready()
    done = [act for act in own.json("audit")["acts"] if act["outcome"] == "done"]
    assert [(act["who"], act["what"].split(":")[0].split(" --")[0]) for act in done] == [
        *[("user admin", "set user deputy")] * 2,
        ("user deputy", "create bucket orders"),
        ("user deputy", "pause moves"),
    ]
    own.run("backup", "create", "backups", login=login)
    files = [own.home / folder / name for folder, _, names in os.walk(own.home) for name in names]
    written = b"".join(file.read_bytes() for file in files if file.is_file())
    assert b"deputy" in written and b"deputy-password" not in written and token[7:].encode() not in written


def test_large_answers_arrive_whole_at_a_slow_reader(shop):
    """TLS keeps back what the socket does not take."""
    redis, value = shop.redis(certificate="tls/admin.pem"), "v" * 1_000_000
    assert redis("SET", "big", value) == "OK"
    redis.send(encode("GET", "big") * 20)
    eventually(lambda: shop.metric("quorate_connection_bytes") > 1_000_000)
    assert all(redis.read()[1] == value for _ in range(20))
    assert shop.run("get", "big", "--level", "all") == value
