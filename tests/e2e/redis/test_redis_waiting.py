"""Blocking commands, channels and CLIENT LIST. QUORATE_WAITING_CLIENTS sets the size of the crowds."""

import contextlib
import os
import resource
import signal
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from conftest import demo, eventually
from nodes import Nodes
from resp import PATIENCE, Connection, encode

# More than the keys that a node watches one by one.
CROWD = int(os.environ.get("QUORATE_WAITING_CLIENTS", "300"))

# Each step is a client and its command. `&` waits until the command blocks; a client alone reads one more reply.
SCENES = """
a BLPOP k l 0 & ; b BRPOP l 0 & ; c RPUSH l 1 2 3 ; a ; b ; c LRANGE l 0 -1 ; a BLPOP k l 0
a BLPOP k k 0 & ; c RPUSH k 1 2 ; a ; c LLEN k
a BLMOVE k l LEFT RIGHT 0 & ; b BRPOPLPUSH l m 0 & ; c RPUSH k 1 ; a ; b ; c EXISTS k l m
a BLMPOP 0 2 k l RIGHT COUNT 2 & ; c RPUSH m 1 2 3 ; c RENAME m l ; a
a BZPOPMIN k 0 & ; b BZMPOP 0 1 k MAX COUNT 5 & ; c ZADD k 1 x 2.5 y 3 z ; a ; b
a BLPOP k l 0 & ; b BZPOPMAX k 0 & ; c ZADD k 1 x 2 y ; b ; c RPUSH l 1 ; a
c SET l x ; a BRPOPLPUSH k l 0 & ; b BLPOP k 0 & ; c RPUSH k 1 ; a ; b ; a BLPOP k l 0
a BLPOP k 0 & ; c MULTI ; c RPUSH k 1 ; c DEL k ; c BLPOP k 0 ; c EXEC ; c RPUSH k 2 ; a
c XADD k 1 f v ; a XREAD BLOCK 0 STREAMS k 5 & ; b XREAD BLOCK 0 STREAMS l k $ $ & ; c XADD k 2 f v ; b ; \
c XADD k 6 f v ; a
a XREAD COUNT 1 BLOCK 0 STREAMS k l $ $ & ; c SET k x ; c XADD l 1 f v ; a
a BLPOP k 0.01 ; a BZPOPMIN k 0.002 ; a BLMOVE k l LEFT LEFT 0.01 ; a XREAD BLOCK 1 STREAMS k $
a BLPOP k -1 ; a BLPOP k x ; a BLMPOP 0 9 k LEFT ; a BLMPOP 0 0 k LEFT ; a XREAD BLOCK 0 STREAMS k x
a SUBSCRIBE k l k ; a ; a ; b PSUBSCRIBE [kx]* ; c PUBLISH k 1 ; a ; b ; c PUBLISH m 2 ; c PUBSUB NUMSUB k m ; \
a PSUBSCRIBE [kx]* ; c PUBSUB NUMPAT ; c PUBSUB CHANNELS l* ; c PUBLISH k 3 ; a ; a ; b ; a UNSUBSCRIBE k m ; a ; \
a UNSUBSCRIBE ; a UNSUBSCRIBE ; a PUNSUBSCRIBE ; a GET k ; c PUBLISH l 4
a SUBSCRIBE k ; a PING ; a PING x ; a PING x y ; a GET k ; a CLIENT GETNAME ; a GET ; a RESET ; c PUBLISH k 1 ; a PING
a SSUBSCRIBE k ; a SUBSCRIBE l ; b PSUBSCRIBE * ; c SPUBLISH k 1 ; a ; c SPUBLISH l 1 ; c PUBSUB SHARDCHANNELS ; \
c PUBSUB SHARDNUMSUB k l ; a SUNSUBSCRIBE ; a SUNSUBSCRIBE
a SUBSCRIBE k ; c MULTI ; c SET k 1 ; c PUBLISH k 1 ; c PUBLISH k 2 ; c EXEC ; c PUBLISH k 3 ; a ; a ; a
a SUBSCRIBE k ; c WATCH k ; b SET k 1 ; c MULTI ; c PUBLISH k 1 ; c EXEC ; c PUBLISH k 2 ; a
a SUBSCRIBE k ; c EVAL return(redis.call('PUBLISH','k',redis.call('INCR','l'))) 0 ; a
a BLPOP k 0 & ; c EVAL return(redis.call('RPUSH','k',1)) 0 ; a
a SUBSCRIBE ; a PUBLISH k ; a PUBSUB ; a PUBSUB NUMSUB ; a PUBSUB NUMPAT x ; a PUBSUB CHANNELS x y ; a PUNSUBSCRIBE
a CLIENT LIST x ; a CLIENT LIST TYPE x ; a CLIENT LIST TYPE master ; a CLIENT LIST ID ; a CLIENT LIST ID x
"""


class Client(Connection):
    """It also reads the pushes of RESP3."""

    def read(self):
        if not self.input.peek(1).startswith(b">"):
            return super().read()
        line = self.input.readline()
        items = [self.read() for _ in range(int(line[1:]))]
        return line + b"".join(raw for raw, _ in items), [value for _, value in items]


@pytest.fixture(scope="module")
def cluster():
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(limits[0], CROWD + 500), limits[1]))
    with demo("--set", f"node.connections_max={CROWD + 500}") as running:
        eventually(lambda: all(running.is_ready("all", node) for node in (1, 2, 3)))
        yield running


@pytest.fixture
def connect(cluster):
    with contextlib.ExitStack() as stack:
        yield lambda node=1: stack.enter_context(contextlib.closing(Client(cluster.port(node=node))))


def listed(asker, *options):
    lines = asker("CLIENT", "LIST", *options).removeprefix("txt:").splitlines()
    return [dict(field.split("=", 1) for field in line.split()) for line in lines]


def block(client, observer, *words):
    """Sends a command, and waits until it blocks."""
    number = client("CLIENT", "ID")
    client.send(encode(*words))
    eventually(lambda: any("b" in it["flags"] for it in listed(observer, "ID", number)))
    return number


def play(scene, clients, protocol):
    replies, observer = [], clients["c"]
    observer("DEL", "k", "l", "m")
    for client in clients.values():
        client("HELLO", protocol)
    for step in scene.split(" ; "):
        name, *words = step.split()
        if words[-1:] == ["&"]:
            block(clients[name], observer, *words[:-1])
            continue
        if words:
            clients[name].send(encode(*words))
        replies.append((step, clients[name].read()[0]))
    assert [client("RESET") for client in clients.values()] == ["RESET"] * 3
    return replies


@pytest.mark.parametrize("protocol", [2, 3])
def test_replies_are_those_of_redis(connect, real_redis, protocol):
    ours, theirs = {"a": connect(), "b": connect()}, {name: Client(real_redis) for name in "abc"}
    for scene in SCENES.strip().splitlines():
        # A count leaves out a node that is slow.
        ours["c"] = connect(1 if "PUBLISH" in scene else 2)
        assert play(scene, ours, protocol) == play(scene, theirs, protocol), scene


def test_waiters_are_served_in_their_order_and_one_that_has_left_takes_nothing(connect):
    waiters, pusher = [connect() for _ in range(9)], connect(2)
    numbers = [block(waiter, pusher, "BLPOP", "order", 0) for waiter in waiters]
    waiters[0].send(encode("LPOP", "order"))
    waiters.pop(0).close()
    eventually(lambda: not listed(connect(), "ID", numbers[0]))
    pusher("RPUSH", "order", *range(5))
    assert [waiter.read()[1][1] for waiter in waiters[:5]] == list("01234")
    pusher("RPUSH", "order", *range(5, 9))
    assert [waiter.read()[1][1] for waiter in waiters[5:]] == list("567")
    assert pusher("LPOP", "order", 9) == ["8"]


def test_a_pipeline_is_answered_up_to_the_command_that_waits(connect):
    client = connect()
    client.send(encode("ECHO", "before") + encode("BLPOP", "piped", 0) + encode("ECHO", "x" * 100_000))
    assert client.read()[1] == "before"
    connect(3)("RPUSH", "piped", 1)
    assert [client.read()[1], client.read()[1]] == [["piped", "1"], "x" * 100_000]


def test_time_outs_lose_no_entry_and_repeat_none(connect):
    def work(client):
        taken, deadline = [], time.monotonic() + 2 * PATIENCE
        while (popped := client("BRPOP", "urgent", "jobs", 0.003)) != ["jobs", "end"]:
            assert time.monotonic() < deadline
            assert not isinstance(popped, str) or "not applied" in popped
            taken += [int(popped[1])] if isinstance(popped, list) else []
        return taken

    with ThreadPoolExecutor(4) as pool:
        workers, pusher = pool.map(work, [connect(node) for node in (1, 1, 2, 3)]), connect(2)
        for job in [*range(60), *["end"] * 4]:
            eventually(lambda job=job: "not applied" not in str(pusher("LPUSH", "jobs", job)))
        assert sorted(job for taken in workers for job in taken) == list(range(60))


@pytest.mark.parametrize("keys", [1, CROWD])
def test_others_are_served_while_a_crowd_waits(connect, keys):
    other, pusher, crowd = connect(), connect(2), []
    for number in range(CROWD):
        crowd.append(connect())
        crowd[-1].send(encode("BLPOP", f"crowd:{number % keys}", 0))
        assert number % 50 or other("SET", "served", number) == "OK"
    eventually(lambda: other("CLIENT", "LIST").count("flags=b") == CROWD)
    for first in range(0, CROWD, 50):
        numbers = range(first, min(first + 50, CROWD))
        pushes = [("crowd:0", *numbers)] if keys == 1 else [(f"crowd:{number}", number) for number in numbers]
        pusher.send(b"".join(encode("RPUSH", *push) for push in pushes))
        assert all(pusher.read()[1] > 0 for _ in pushes)
        assert other("SET", "served", first) == "OK"
    assert sorted(int(client.read()[1][1]) for client in crowd) == list(range(CROWD))


def test_the_messages_of_each_publisher_arrive_in_their_order_at_every_node(connect):
    subscribers, publishers = [connect(node) for node in (1, 2, 3)], {node: connect(node) for node in (1, 2)}
    for subscriber in subscribers:
        subscriber("PSUBSCRIBE", "from:*")
    for node, publisher in publishers.items():
        publisher.send(b"".join(encode("PUBLISH", f"from:{node}", number) for number in range(500)))
    for subscriber in subscribers:
        heard = [subscriber.read()[1] for _ in range(1000)]
        for node in publishers:
            assert [int(text) for *_, channel, text in heard if channel == f"from:{node}"] == list(range(500))


def test_a_contended_transaction_publishes_once_and_after_its_commit(connect):
    subscriber, reader, writers = connect(3), connect(3), [connect(1), connect(2)]
    subscriber("SUBSCRIBE", "counted")
    commands = encode("MULTI") + encode("INCR", "counted") + encode("PUBLISH", "counted", "more") + encode("EXEC")
    for writer in writers:
        writer.send(commands * 10 + encode("PUBLISH", "counted", "end"))
    heard = []
    while heard.count("end") < 2:
        heard.append(subscriber.read()[1][2])
        assert int(reader("GET", "counted")) >= heard.count("more")
    assert int(reader("GET", "counted")) == heard.count("more") > 0


def test_a_subscriber_that_does_not_read_loses_its_connection(connect):
    slow, quick, publisher = connect(), connect(), connect()
    assert slow("SUBSCRIBE", "x" * 1025) == "-ERR a channel or pattern has at most 1024 bytes"
    patterns = [f"flood{'*' * stars}" for stars in range(64)]
    assert [slow("PSUBSCRIBE", pattern)[2] for pattern in patterns][-1] == 64
    quick("SUBSCRIBE", "flood")

    def flood():
        count = publisher("PUBLISH", "flood", "x" * 200_000)
        assert len(quick.read()[1][2]) == 200_000
        return count

    assert flood() == 65
    eventually(lambda: flood() == 1)


def test_the_list_has_the_clients_of_all_nodes(connect):
    worker, asker = connect(3), connect(1)
    assert worker("CLIENT", "SETNAME", "worker") == worker("CLIENT", "SETINFO", "LIB-NAME", "shop") == "OK"
    assert worker("CLIENT", "SETINFO", "lib-ver", "1 2").startswith("-ERR lib-ver cannot contain spaces")
    worker("SUBSCRIBE", "orders")
    (found,) = eventually(lambda: [it for it in listed(asker, "TYPE", "pubsub") if it["name"] == "worker"])
    expected = {"addr": "{}:{}".format(*worker.socket.getsockname()), "node": "n3", "db": "0", "lib-name": "shop"}
    assert found.items() >= (expected | {"sub": "1", "cmd": "subscribe"}).items()
    eventually(lambda: asker("PUBLISH", "orders", "x") == 1 and asker("PUBSUB", "NUMSUB", "orders") == ["orders", 1])
    worker.close()
    eventually(lambda: not listed(asker, "ID", found["id"]) and asker("PUBSUB", "NUMSUB", "orders") == ["orders", 0])


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    with Nodes(tmp_path_factory.mktemp("shop")) as nodes:
        yield nodes


def admin(nodes, node=1):
    return nodes.redis(node=node, certificate="tls/admin.pem")


def test_channels_and_connections_need_rights(shop):
    shop.user("kim", "read:default/news:")
    kim, root, listener = shop.redis(), admin(shop), admin(shop)
    eventually(lambda: kim("AUTH", "kim", "kim-password") == "OK")
    listener("SUBSCRIBE", "secret")
    for words in "SUBSCRIBE news:1 secret", "PSUBSCRIBE new*", "PUBLISH news:1 x", "BLPOP secret 0":
        assert kim(*words.split()).startswith("-NOPERM"), words
    assert [kim("MULTI"), kim("PUBLISH", "secret", 1)[:7], kim("EXEC")[:10]] == ["OK", "-NOPERM", "-EXECABORT"]
    assert (kim("PUBSUB", "CHANNELS"), kim("PUBSUB", "NUMSUB", "secret")) == ([], ["secret", 0])
    assert [it["user"] for it in listed(kim)] == ["kim"]
    assert {it["user"] for it in listed(root)} == {"kim", "admin"}
    kim("PSUBSCRIBE", "news:*")
    assert root("PUBLISH", "news:1", "x") == 1
    assert kim.read()[1] == ["pmessage", "news:*", "news:1", "x"]
    shop.run("user", "remove", "kim")
    eventually(lambda: root("PUBLISH", "news:1", "x") == 0)
    with contextlib.suppress(ConnectionError):
        kim.input.read()


def test_waiters_and_subscribers_outlive_other_nodes(shop):
    waiter, subscriber, sender = admin(shop), admin(shop), admin(shop, 2)
    subscriber("SUBSCRIBE", "news")
    block(waiter, sender, "BLPOP", "jobs", 0)
    shop.processes[3].send_signal(signal.SIGSTOP)
    for number in range(100):
        sender("PUBLISH", "news", number)
        assert subscriber.read()[1] == ["message", "news", str(number)]
    shop.kill(3)
    assert sender("RPUSH", "jobs", 1) == 1
    assert waiter.read()[1] == ["jobs", "1"]

    block(waiter, sender, "BLPOP", "jobs", 0)
    shop.start(3)
    shop.until_ready()
    assert sender("RPUSH", "jobs", 2) == 1
    shop.kill(2)
    assert waiter.read()[1] == ["jobs", "2"]

    block(waiter, admin(shop), "BLPOP", "jobs", 0)
    shop.stop(1)
