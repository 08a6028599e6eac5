"""The cures of `docs/reference/errors.md` for refused requests and logins work."""

import contextlib
import os
import shutil
import time
import uuid

import pytest

import wire
from advice import Shop
from conftest import eventually
from resp import Connection

MEMBERS = " ".join(map(str, range(1000)))
# What the error says, and commands. The one after `!` is refused with it; all others must succeed.
REQUESTS = {
    "the key is empty": "!put '' v; put k v",
    "the .. has .. bytes; at most": f"!put {'k' * 1025} v; put {'k' * 1024} v",
    "a value lives for 1 ms to": "!put k v --ttl 9999years; put k v",
    "is not a level": "!get key:1 --level quorom; get key:1 --level quorum",
    "level any is for writes only": "!get key:1 --level any; get key:1 --level one",
    "is impossible: each of its counts": "!get key:1 --level r4w1; bucket list; get key:1 --level r3w1",
    "no bucket is called": "!put k v --bucket new; bucket create new; put k v --bucket new",
    "takes linearizable writes only": "!put k v --bucket lin --level one; put k v --bucket lin --level linearizable",
    "the value is not a number that fits": "put n one; !incr n; put n 1; incr n",
    "a later holder of the lock has changed the key": (
        "put g v --fence 1.5.1.1.1; !put g v --fence 1.4.1.1.1; put g v --fence 1.6.1.1.1"
    ),
    "is no lock: its value does not expire": "!lock key:1 -- true; lock job -- true",
    "is not as the transaction expects it": "!txn 'check key:1 absent' 'del key:1'; get key:1",
    "a transaction has 1 to": "!txn " + " ".join(f"'del key:{it}'" for it in range(1_025)) + "; txn 'del t'",
    "the name of a log has at most": f"!log push {'l' * 1024} a; log push log a",
    "the key holds no log": "!log push key:1 a; log push log a",
    "is no address; write host:port": "!get key:1 --cluster 127.0.0.1:port; get key:1",
    ".. is no member": "!node remove n9 --yes; node list",
    "no change of members is under way": "!node abort --yes",
    "already, with other properties": "!bucket create default --level all; bucket set default --level all",
    "writes at its level .. would be refused": (
        "!bucket create locks --write-mode lin_only --level one; bucket create locks --write-mode lin_only"
    ),
    "siblings_max cannot be": "!bucket set default --siblings-max 129; bucket set default --siblings-max 128",
    "has no change feed": "!feed --bucket lin --once; bucket set lin --feed 24h; feed --bucket lin --once",
    "a change feed keeps its entries for": "!bucket set default --feed 400days; bucket set default --feed 366days",
    "the cursor belongs to": (
        "bucket set default --feed 1h; feed --once --cursor c; !feed --once --cursor c --prefix k; feed --once"
    ),
    "no user is called": "!user set ann --allow read:lin; user add ann; user set ann --allow read:lin",
    "there is a user .. already": "user add bob; !user add bob --allow read:lin; user set bob --allow read:lin",
    "a user's name has 1 to 64": "!user add Eve; user add eve",
    "write read:BUCKET, write:BUCKET": "!user add joe --allow cart; user add joe --allow write:default/cart:",
    "was not given the right": "user add al --allow read:*; !user set al --disallow read:lin; user list",
    "the user admin cannot be removed": "!user remove admin; user list",
    "a limit of 0 asks for nothing": "!keys --limit 0; keys --limit 1; keys",
    "the cluster has no such node": "!status --node n9; node list; status --node n1",
    "a transaction checks a key once": "!txn 'check t absent' 'check t value:1'; txn 'check t absent'",
    "one operation has at most": f"!call SADD many {MEMBERS} more; call SADD many {MEMBERS}; call SADD many more",
    "would have the same number as bucket": "bucket create b10743; !bucket create b65394; bucket create b65395",
    "tokens at most": "user add tom; " + "user token tom; " * 8 + "!user token tom; user revoke tom; user token tom",
    "the score would not be a number": "call ZADD z inf a; !call -- ZINCRBY z -inf a; call -- ZADD z -inf a",
    "the sum would be out of range": (
        f"call HSET h n {2**63 - 1}; !call HINCRBY h n 1; call HSET h n 0; call HINCRBY h n 1"
    ),
    "there is no such list": "!call LSET l 0 a; call RPUSH l a; call LSET l 0 b",
    "the list has no such index": "call RPUSH m a; !call LSET m 1 b; call RPUSH m b; call LSET m 1 c",
}
# `call` says these in the words of Redis.
AS_REDIS = {
    "the score would not be a number": "resulting score is not a number",
    "the sum would be out of range": "would overflow",
    "there is no such list": "no such key",
    "the list has no such index": "index out of range",
}


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    with Shop(tmp_path_factory.mktemp("advice"), tls=True) as running:
        running.do("bucket create lin --write-mode lin_only")
        yield running


@pytest.mark.parametrize("words", REQUESTS)
def test_a_refused_command_succeeds_after_its_cure(shop, words):
    for line in REQUESTS[words].split("; "):
        shop.refuses(line[1:], AS_REDIS.get(words, words)) if line.startswith("!") else shop.do(line)
    shop.has_all_keys()


def test_siblings_are_merged_with_the_context_or_token_of_a_read(shop):
    shop.do("bucket create carts --siblings-max 2 --level all")
    for key in "cart", "sum":
        for value in 1, 2:
            shop.do(f"put {key} {value} --bucket carts --concurrent")
    shop.refuses("incr sum --bucket carts", "the key has siblings; read it")
    token = shop.json("get", "sum", "--bucket", "carts", "--level", "linearizable")["token"]
    shop.do(f"cas sum --bucket carts --expect token:{token} --set 3")
    assert shop.do("incr sum --bucket carts").split()[0] == "4"

    put, context = "put cart 1,2,3 --bucket carts", shop.json("get", "cart", "--bucket", "carts")["context"]
    shop.refuses(f"{put} --concurrent", "siblings already, the limit of its bucket")
    shop.refuses(f"{put} --context {context} --level linearizable", "a linearizable write takes no context")
    shop.refuses(f"put key:1 v --context {context}", "the context is not one that this cluster gave out")
    shop.do("bucket set carts --blind-writes false")
    shop.refuses(put, "refuses blind writes")
    shop.do(f"{put} --context {context}")
    assert shop.do("get cart --bucket carts") == "1,2,3"


def test_siblings_that_are_too_large_together_are_read_before_they_are_replaced(tmp_path):
    with Shop(tmp_path, size=1) as shop:
        shop.do("bucket set default --siblings-max 128")
        values = []
        while "error" not in shop.do("put big - --concurrent", stdin=f"{len(values):<{2**20}}", code=None):
            values.append(len(values))
        shop.refuses("put big - --concurrent", "the key with all its siblings comes to", stdin="x" * 2**20)
        found = shop.json("get", "big")
        assert sorted(int(it["value"]) for it in found["siblings"]) == values
        shop.do(f"put big merged --context {found['context']}")
        assert shop.do("get big") == "merged"
        shop.do("put big sibling --concurrent")
        shop.do("put big alone")
        assert shop.do("get big") == "alone"


def test_a_key_of_another_type_is_left_alone_or_deleted(shop):
    redis = shop.redis(certificate="tls/admin.pem")
    assert redis("SADD", "key:1", "a").startswith("-WRONGTYPE") and redis("SADD", "set", "a") == 1
    shop.refuses("incr set", "the key holds another type of value")
    shop.do("del set")
    shop.do("incr set")


def test_a_caller_gets_in_step_by_step(shop):
    login = shop.user("kim")
    shop.refuses("get key:1", "this node speaks TLS only", login={})
    shop.refuses("get key:1", "this cluster has users", login={"AUTHORITY": shop.authority})
    shop.refuses("get key:1", "wrong user name, password or token", login={**login, "PASSWORD": "misspelt"})
    shop.refuses("get key:1", "lacks the right", login=login)
    shop.do("user set kim --allow read:default")
    assert shop.do("get key:1", login=login) == "value 1"
    shop.refuses("backup create backups", "backups need the right", login=login)
    shop.do("backup create backups")
    shop.refuses("user set kim --password", "a password has .. to .. bytes", stdin="x")
    shop.do("user set kim --password", stdin="a longer password")
    shop.do("cert lee")
    shop.refuses("get key:1", "the certificate is revoked", login={"CERTIFICATE": "tls/lee.pem"})
    shop.do("user add lee --allow read:default")
    shop.do("cert lee")
    shop.do("get key:1", login={"CERTIFICATE": "tls/lee.pem"})


def test_a_wrong_address_or_authority_is_corrected(shop):
    with Shop(shop.home / "plain", size=1) as plain:
        plain.refuses(f"get key:1 --cluster {plain.host()}:7401", "cannot connect: ..")
        plain.refuses(f"get key:1 --cluster {plain.host()}:8400", "no node could be reached; ..")
        plain.do("cert kim")
        plain.refuses("get key:1 --certificate tls/admin.pem", "the TLS handshake failed")
        plain.logs(1, "the other side speaks TLS")
    shop.refuses("get key:1 --certificate plain/tls/admin.pem", "its certificate is of another authority")
    shop.do("get key:1 --certificate tls/admin.pem")


def test_a_lock_is_waited_for_and_a_long_value_is_split(shop):
    second = f"{os.environ['QUORATE']} --timeout 20s lock held --wait 0s -- true"
    shop.refuses(f"lock held --ttl 1m -- {second}", "is held by")
    shop.do("lock held -- true")
    shop.do("put long -", stdin="x" * 2**20)
    shop.refuses("txn 'append long x'", "the result would be longer than")
    shop.do("txn 'append long:2 x'")


def test_a_quota_is_raised(shop):
    shop.fill("small")
    shop.do("quota set small --keys 1")
    # The nodes count keys now and then, so the first new ones may still get in.
    eventually(lambda: "has reached its quota of" in shop.do(f"put {uuid.uuid4()} v --bucket small", code=None))
    shop.do("quota set small --keys 1000")
    shop.comes_to_say("put more v --bucket small", "stored")


def test_a_node_gets_its_own_certificate(shop):
    shop.kill(3)
    shop.move("tls/n3.pem", "own.pem")
    shop.does_not_start(3, "cannot use ..: ..")
    (shop.home / "tls/n3.pem").write_bytes((shop.home / "tls/n2.pem").read_bytes())
    shop.does_not_start(3, "it is not the certificate of")
    shop.move("own.pem", "tls/n3.pem")
    shop.start(3)
    shop.has_all_keys()


def test_a_node_gets_a_new_certificate(shop):
    make = f"cert n3={shop.host(3)}"
    shop.do(f"{make} --days 0")
    shop.kill(3)
    has_expired(shop, "old")
    shop.does_not_start(3, "it has expired, or is not valid yet;")
    shop.do(f"{make} --directory foreign")
    shutil.copy(shop.home / "foreign/n3.pem", shop.home / "tls")
    shop.does_not_start(3, "has not issued it")
    shop.do(make)
    shop.start(3, "--set", f"node.listen={shop.address(8)}")
    shop.comes_to_say("get key:1", "its certificate is not made for this host", node=8)
    shop.do(f"{make},{shop.host(8)}")
    shop.comes_to_say("get key:1", "value 1", node=8)
    shop.restart(3)
    shop.has_all_keys()


def has_expired(shop, user):
    """Makes a user with a certificate of no days, and waits until that has expired. Returns its login."""
    shop.do(f"user add {user} --allow read:default")
    shop.do(f"cert {user} --days 0")
    login = {"CERTIFICATE": f"tls/{user}.pem"}
    shop.comes_to_say("get key:1", "certificate, which has expired", login=login, node=1)
    return login


def test_a_user_gets_a_new_certificate(shop):
    login = has_expired(shop, "late")
    shop.do("cert late")
    assert shop.do("get key:1", login=login) == "value 1"


def test_an_operation_is_repeated_by_its_own_user(shop):
    login = shop.user("own", "write:default")
    other = shop.user("other", "write:default")
    repeat = f"incr once --op-id {shop.json('incr', 'once', login=login)['operation_id']}"
    shop.refuses(repeat, "the operation id belongs to another user", login=other)
    shop.do(repeat, login=login)
    assert shop.do("get once") == "1"


def test_a_login_that_has_ended_is_made_again(shop):
    shop.user("max", "read:default")
    with shop.http("GET", "/v1/watch?prefix=key:", "max", stream=True, timeout=60) as watch:
        shop.do("user set max --password", stdin="the new password")
        assert "the caller is not logged in" in watch.text
    assert shop.http("GET", "/v1/kv/default/key:1", auth=("max", "the new password")).text == "value 1"


def test_a_user_waits_after_wrong_passwords(shop):
    def mistype():
        answer = shop.http("GET", "/v1/kv/default/key:1", auth=("sam", str(uuid.uuid4())))
        return "too many failed logins" in answer.text and answer.headers["Retry-After"]

    shop.user("sam", "read:default")
    time.sleep(int(eventually(mistype)))  # the cure
    assert shop.http("GET", "/v1/kv/default/key:1", "sam").text == "value 1"


def test_a_hello_gets_the_certificate_and_the_option_that_it_needs(shop):
    def answer(certificate, hello):
        with contextlib.closing(Connection((shop.host(), 7400), shop.context(f"tls/{certificate}.pem"))) as connection:
            connection.send(hello)
            return wire.read_hello(connection.input)[8]

    shop.do("user add tester")
    shop.do("cert tester")
    for certificate, hello, words in (
        ("n2", wire.N3_ASKS_N1, "of the node that it claims to be"),
        ("tester", wire.FOR_FAULTS, "making faults needs the right"),
        ("admin", wire.FOR_FAULTS, "it serves no fault injection"),
    ):
        # A node logs only some of its refusals.
        eventually(lambda sent=(certificate, hello), it=words: answer(*sent) == wire.REFUSED and it in shop.log())
    assert answer("n3", wire.N3_ASKS_N1) == wire.PRESENCE
    shop.restart(1, "--enable-faults")
    shop.has_all_keys()
    assert answer("admin", wire.FOR_FAULTS) == wire.WELCOME


def test_the_log_says_why_a_node_cannot_read(shop):
    shop.do("user add audited")
    (audit := shop.home / "n1/audit.jsonl").touch()
    shop.move("n1/audit.jsonl", "audit")
    audit.mkdir()
    shop.comes_to_say("audit", "could not read or write its store")
    shop.logs(1, "the audit log cannot be read")
    audit.rmdir()
    shop.move("audit", "n1/audit.jsonl")
    assert "audited" in shop.do("audit")
