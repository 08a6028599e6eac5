"""The cures of `docs/errors.md` for refused requests work, and each cure that can lose data is followed by a test."""

import ast
import os
import re
import uuid

import pytest

from advice import Shop
from conftest import eventually
from pages import ROOT, read

# A cure with one of these words can lose data.
DANGEROUS = re.compile(
    r"\breplace(?! it\]\(security|-cert)|rebuil|recover|restore|--(lost|init|auto|join|again|full|replicas)|\bmove\b"
    r"|data_dir|cluster\.(id|replicas)|(new|another) (id|cluster|bucket)|(new|add a|add) node|`replicas`|backup"
    r"|node (remove|set|abort)|give it up|delete|old cluster|convert| director"
)
# Rows that another test provokes and cures.
ELSEWHERE = {
    "has no disk space left": "tests/doors/test_disk.py::test_every_kind_of_delete_works_and_half_of_them_make_room",
    "has no room for a converted copy": (
        "server/src/store/format1/tests.rs::a_full_disk_leaves_format_1_and_gives_the_room_back"
    ),
}
# Rows that are not provoked here: why not, and the test that takes the steps of their cure.
REBUILT = "tests/doors/test_advice_directories.py::test_a_damaged_directory_is_replaced"
NEW_ID = "tests/doors/test_advice_members.py::test_one_message_leads_to_the_next_until_a_lost_node_is_replaced"
CURE_ONLY = {
    "in the database of .. cannot be read": ("needs a program that writes into RocksDB", REBUILT),
    "is not of format 1": ("needs a program that writes into RocksDB", NEW_ID),
    "has format 1 and has never served": ("needs the binary of format 1", NEW_ID),
    "times, which is the limit": ("needs a thousand rebuilds", NEW_ID),
    "has more siblings of this key than one message can carry": (
        "needs 40 MiB in one key, from three sides of a partition",
        "tests/doors/test_advice.py::test_siblings_that_are_too_large_together_are_read_before_they_are_replaced",
    ),
    "keys cannot be placed": (
        "the check of the configuration refuses first",
        "tests/doors/test_advice_members.py::test_a_node_alone_gets_company_before_it_leaves",
    ),
}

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
    "a transaction has 1 to": "!txn " + " ".join(f"'del key:{it}'" for it in range(999)) + "; txn 'del t'",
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
    "no user is called": "!user set ann --allow read:lin; user add ann; user set ann --allow read:lin",
    "there is a user .. already": "user add bob; !user add bob --allow read:lin; user set bob --allow read:lin",
    "a user's name has 1 to 64": "!user add Eve; user add eve",
    "write read:BUCKET, write:BUCKET": "!user add joe --allow cart; user add joe --allow write:default/cart:",
    "was not given the right": "user add al --allow read:*; !user set al --disallow read:lin; user list",
    "the user admin cannot be removed": "!user remove admin; user list",
}


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    with Shop(tmp_path_factory.mktemp("advice"), tls=True) as running:
        running.do("bucket create lin --write-mode lin_only")
        yield running


@pytest.mark.parametrize("words", REQUESTS)
def test_a_refused_command_succeeds_after_its_cure(shop, words):
    for line in REQUESTS[words].split("; "):
        shop.refuses(line[1:], words) if line.startswith("!") else shop.do(line)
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


def rows():
    """The quotations and the cure of each row."""
    for table in re.findall(r"^\| the error says \|.*\n.*\n((?:\|.*\n)+)", read("errors.md"), re.M):
        for row in table.splitlines():
            _, quoted, *_, cure, _ = row.split("|")
            yield set(re.findall(r"`(.*?)`", quoted)), cure


def quoted_by_tests():
    """A test follows a row if it has one of the row's quotations as a string, letter for letter."""
    trees = (ast.parse(file.read_text()) for file in (ROOT / "tests/doors").glob("test_advice*.py"))
    return {node.value for tree in trees for node in ast.walk(tree) if isinstance(node, ast.Constant)}


def test_each_cure_that_can_lose_data_is_followed():
    dangerous, followed = [quoted for quoted, cure in rows() if DANGEROUS.search(cure)], quoted_by_tests()
    assert len(dangerous) > 30
    missing = [quoted for quoted in dangerous if not quoted & followed]
    assert not missing, f"follow these rows in tests/doors/test_advice*.py, or name their test in ELSEWHERE: {missing}"


def test_the_rows_and_tests_that_are_named_exist():
    assert {*ELSEWHERE, *CURE_ONLY, *REQUESTS} <= {words for quoted, _ in rows() for words in quoted}
    for test in *ELSEWHERE.values(), *(test for _, test in CURE_ONLY.values()):
        file, name = test.split("::")
        assert f" {name}(" in (ROOT / file).read_text(), test
