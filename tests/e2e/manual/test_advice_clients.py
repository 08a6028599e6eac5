"""The advice about retries, connections and the limits of a client works, and applies each write once.

One node runs behind a proxy, which loses and forges answers.
"""

import base64
import itertools
import re
import subprocess
import sys
import time
import uuid

import pytest

import wire
from advice import Shop, says
from conftest import eventually
from wheel import site_packages

# Refusals that a node gives only in a race, or to no command. The proxy gives them in its place.
# Each has the bytes of its `Reason`, and the options of the put that follows the advice.
FORGED = {
    "the node is shutting down": ([5], ""),
    "acts at ring epoch": ([6, 0, 1], ""),
    "is no home replica of the key": ([6, 1], ""),
    "is overloaded": ([6, 2], ""),
    "does not know this bucket yet": ([6, 13], ""),
    "keeps the key in a bucket of linearizable writes only": ([6, 10], "--bucket lin --level linearizable"),
    "a fencing token is checked by consensus": ([22], "--fence 1.1.1.1.1"),
}
# What another program at the address answers to a hello.
HELLOS = {
    "does not speak the quorate protocol": b"HTTP/1.1 400 Bad Request\r\n\r\n",
    "the other side speaks protocol version": wire.hello(wire.REFUSED, 0, 1, version=1),
    "identity check between the two nodes": wire.hello(wire.REFUSED, 10),
    "the connection broke during the hello": b"",
}


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    with Shop(tmp_path_factory.mktemp("clients"), size=1) as shop:
        shop.do("bucket create lin --write-mode lin_only")
        shop.restart(1, "--set", f"node.listen={shop.host()}:7401")
        shop.proxy = wire.Proxy((shop.host(), 7401))
        with wire.listening((shop.host(), 7400), shop.proxy):
            shop.has_all_keys()
            yield shop
            shop.has_all_keys()
        shop.restart(1)


def operation_id(client=None, lane=1, number=1, age_s=0):
    return f"{client or uuid.uuid4().hex}.{lane}.{number}.{int((time.time() - age_s) * 1000)}"


def hang_up_once():
    answers = itertools.count()
    return lambda frame: frame if next(answers) else None


@pytest.mark.parametrize("words", FORGED)
def test_a_refused_write_is_sent_again(shop, words):
    (reason, options), key = FORGED[words], uuid.uuid4()
    with shop.proxy.fault(wire.WRITE, error=[*reason, 0, 0]):
        shop.comes_to_say(f"put {key} v --timeout 500ms", f"{words}..not applied")
    shop.do(f"put {key} v {options}")
    assert shop.do(f"get {key} {options if '--bucket' in options else ''}") == "v"


@pytest.mark.parametrize("words", HELLOS)
def test_a_client_connects_once_a_current_node_has_the_address(shop, words):
    def answer(connection):
        wire.read_hello(connection.makefile("rb"))
        connection.sendall(HELLOS[words])

    with wire.listening((shop.host(9), 7400), answer):
        shop.comes_to_say("get key:1 --timeout 500ms", words, node=9)
    with wire.listening((shop.host(9), 7400), shop.proxy):
        assert shop.do("get key:1", node=9) == "value 1"


def test_a_write_without_an_answer_is_repeated_under_its_id(shop):
    def lose():
        said = shop.do(f"incr {(key := uuid.uuid4())} --timeout 1s", code=None)
        named = re.search(r"--op-id (\S+)", said)
        return says(said, "..: no answer within") and named and (key, named[1])

    with shop.proxy.fault(wire.CHANGE, answer=lambda _: b""):
        key, operation = eventually(lose)
    shop.do(f"incr {key} --op-id {operation}")
    assert shop.do(f"get {key}") == "1"


def test_the_key_is_read_after_an_impossible_answer(shop):
    with shop.proxy.fault(wire.CHANGE, answer=lambda frame: frame.replace(b"1234567", b"no sum!")):
        shop.refuses("incr odd 1234567", "an answer that does not fit the request")
    assert shop.do("get odd") == "1234567"


def python_fails(shop, statement, words):
    """Runs a statement on the Python client `kv`, at `quorum`. Unlike `call`, a client sends a command again."""
    program = f"import quorate\nkv = quorate.Client().using(level='quorum')\n{statement}"
    environment = shop.environment(None) | {"PYTHONPATH": site_packages()}
    ran = subprocess.run([sys.executable, "-c", program], env=environment, capture_output=True, text=True)
    assert ran.returncode and says(ran.stderr, words), ran.stderr


def test_a_command_on_an_expired_collection_is_sent_at_linearizable(shop):
    shop.do("call SADD brief old")
    shop.do("call PEXPIRE brief 1")
    shop.comes_to_say("call EXISTS brief", "0")
    with shop.proxy.fault(wire.WRITE, answer=hang_up_once()):
        python_fails(shop, "kv.set('brief').add('new')", "the key has expired, as far as this node knows")
    shop.do("call --level linearizable SADD brief new")
    assert shop.redis()("SMEMBERS", "brief") == ["new"]


def test_a_list_is_read_when_a_push_cannot_be_repeated(shop):
    with shop.proxy.fault(wire.WRITE, answer=hang_up_once()):
        python_fails(shop, "kv.list('list').push('a')", "the connection broke before the answer")
    with shop.proxy.fault(wire.WRITE, error=[35, 1, 0]):  # only a Rust program can send it again
        python_fails(shop, "kv.list('list').push('a')", "below linearizable this command cannot be run")
    assert shop.redis()("LRANGE", "list", 0, -1) == ["a"]


def test_call_does_not_send_a_change_again_after_its_answer_is_lost(shop):
    answers = itertools.count()
    # The first answer is to the request without words.
    with shop.proxy.fault(wire.COMMAND, answer=lambda frame: None if next(answers) == 1 else frame):
        shop.do("call INCR once", code=7)
    assert shop.do("get once") == "1"


def test_a_late_retry_is_sent_as_a_new_operation(shop):
    client = uuid.uuid4().hex
    shop.do(f"incr late --op-id {operation_id(client, number=2)}")
    shop.do(f"outcome {(settled := operation_id())} --key late --settle", code=None)
    retries = {
        "the client has confirmed this operation": operation_id(client),
        "older than what the key remembers": f"{client}.2.1.0",
        "was settled as never to be applied": settled,
        "ahead of this node's clock": operation_id(age_s=-3600),
    }
    for count, (words, operation) in enumerate(retries.items(), 1):
        shop.refuses(f"incr late --op-id {operation}", words)
        assert shop.do("get late") == str(count)
        shop.do("incr late")
    shop.refuses(f"del late --level one --op-id {operation_id(lane=65535)}", "this delete has left no trace")
    assert shop.do("get late") == "5"
    shop.do("del late")
    shop.do("get late", code=3)


def test_a_transaction_is_repeated_with_its_steps_or_begun_again(shop):
    steps = "txn 'incr a 1' 'incr b 1'"
    first = shop.json("txn", "incr a 1", "incr b 1")["transaction"]
    shop.refuses(f"txn 'incr a 1' 'incr c 1' --retry {first}", "a transaction of this name has other keys")
    shop.do(f"{steps} --retry {first}")
    assert shop.redis()("MGET", *"abc") == ["1", "1", None]
    slow = f"{operation_id()}.{first.split('.')[-1]}"
    shop.do(f"{steps} --outcome {slow}", code=None)
    shop.refuses(f"{steps} --retry {slow}", "aborted by others that wanted its keys")
    shop.do(steps)
    assert shop.redis()("MGET", *"ab") == ["2", "2"]


def test_a_counter_is_read_again_before_it_is_set(shop):
    def put():
        return f"put n 10 --bucket counts --context {shop.json('get', 'n', '--bucket', 'counts')['context']}"

    shop.do("bucket create counts --counts merge")
    shop.do("call --bucket counts --level quorum INCRBY n 1")
    stale = put()
    shop.do("call --bucket counts --level quorum INCRBY n 1")
    shop.refuses(stale, "the key was counted since this context was read")
    assert shop.do("get n --bucket counts") == "2"
    shop.do(put())
    assert shop.do("get n --bucket counts") == "10"


def test_the_bytes_of_a_collection_are_corrected(shop):
    def put(value):
        headers = {"Content-Type": "application/vnd.quorate.hash"}
        return shop.http("PUT", "/v1/kv/default/hash", data=value, headers=headers)

    assert "these are not the entries of such a collection" in put("milk=3").text
    assert put("4:milk,1:3,").ok and shop.redis()("HGET", "hash", "milk") == "3"


def test_a_full_session_is_followed_by_another(shop):
    shop.do("get key:1 --session full")
    lines = base64.urlsafe_b64decode((shop.home / "full").read_text().strip().removeprefix("s1.") + "==")
    keys = (base64.urlsafe_b64encode(b"%06d" % it) for it in range(65535))
    lines += b"".join(b"default %s %s\n" % (key, lines.split()[4]) for key in keys)
    (shop.home / "full").write_bytes(b"s1." + base64.urlsafe_b64encode(lines).rstrip(b"="))
    shop.refuses("put more v --session full", "keys, the most it may; begin another one")
    shop.do("get more", code=3)
    shop.do("put more v --session another")
    assert shop.do("get more --session another") == "v"
