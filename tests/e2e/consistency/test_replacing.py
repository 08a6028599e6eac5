"""A put replaces, and a delete deletes: cases in which release 0.1.1 kept or showed an older value."""

import contextlib
import importlib
import itertools
import random
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import requests

from conftest import demo, eventually
from every_door import Http, Redis, Unacknowledged
from resp import PATIENCE, encode
from wheel import site_packages

sys.path.append(site_packages())
quorate = importlib.import_module("quorate")


@pytest.fixture
def kv(cluster):
    with quorate.Client(cluster.seeds, timeout=PATIENCE, connect_timeout=PATIENCE) as client:
        yield client


@pytest.fixture
def keys(request):
    return [f"{request.node.name}:{number}" for number in range(20)]


def side_by_side(work, items):
    with ThreadPoolExecutor(len(items)) as pool:
        return list(pool.map(work, items))


def acknowledged(work, keys):
    """Works on all keys side by side, and returns those that were served."""

    def is_served(key):
        with contextlib.suppress(Unacknowledged):
            work(key)
            return True

    served = list(itertools.compress(keys, side_by_side(is_served, keys)))
    assert served
    return served


@contextlib.contextmanager
def stalled(cluster, node, seconds):
    assert cluster.prompt(f"pause {node}")["succeeded"]
    resume = threading.Timer(seconds, cluster.prompt, [f"resume {node}"])
    resume.start()
    try:
        yield
    finally:
        resume.join()
        eventually(lambda: all(cluster.is_ready("all", it + 1) for it in range(len(cluster.nodes))))


@pytest.mark.parametrize("first", ["cas", "transaction", "incr"])
def test_a_blind_write_replaces_the_linearizable_one_before_it(kv, keys, first):
    near = kv.using(via="n1")
    write = {
        "cas": lambda key: near.cas(key, "old", expect=None),
        "transaction": lambda key: near.commit().put(key, 1).put(f"{key}:index", 1).send(),
        "incr": near.incr,
    }[first]
    for key, far in zip(keys, itertools.cycle([kv, kv.using(via="n2")])):
        write(key)
        far.delete(key)
        assert kv.read(key, level="all").values == []
        write(key)
        far.put(key, "new")
        assert kv.read(key, level="all").values == [b"new"]


def test_a_delete_over_http_removes_what_another_node_has_created(cluster, keys):
    one, two, three = (Http(cluster, node) for node in (1, 2, 3))
    for key in keys:
        assert one.create(key, "old")
        two.delete("quorum", key)
        assert three.get("all", key) == []


def test_the_later_set_wins_through_a_node_with_slow_links(cluster, kv, keys):
    near, far = Redis(cluster, 1), Redis(cluster, 3)
    with cluster.fault("latency n1-n3 60ms"), cluster.fault("latency n2-n3 60ms"):
        for key in keys:
            for words in ("SET", key), ("HSET", f"{key}:hash", "field"):
                near.ask(*words, "old")
                far.ask(*words, "new")
    for key in keys:
        assert kv.read(key, level="all").values == [b"new"]
        assert near.command("linearizable", "HGET", f"{key}:hash", "field") == "new"


@pytest.mark.parametrize("node", ["n1", "n2", "n3"])
def test_a_lone_writer_gets_no_siblings_beside_a_stalled_node(cluster, kv, keys, node):
    def replace(key):
        kv.put(key, "new")
        values = kv.read(key).values
        kv.delete(key)
        return values

    for key in keys * 3:
        kv.put(key, "old", level="all")
    with stalled(cluster, node, 0.8):
        assert side_by_side(replace, keys) == [[b"new"]] * len(keys)
    assert [read.values for read in kv.read_many(keys, level="all")] == [[]] * len(keys)


def test_a_put_that_a_gateway_retries_replaces_the_old_value():
    """Of five nodes, n1 is no replica of some keys, and forwards their writes."""
    keys = [f"session:{number}" for number in range(64)]
    with demo("--nodes", "5") as cluster:
        keys = acknowledged(lambda key: Http(cluster, 1).put("all", key, "old"), keys)
        # A replica vouches only for writes that began more than a second after its start.
        time.sleep(2)
        with stalled(cluster, "n5", 0.8):
            keys = acknowledged(lambda key: Http(cluster, 1).put("quorum", key, "new"), keys)
        assert Http(cluster, 1).get_many("all", keys) == [["new"]] * len(keys)


@pytest.mark.parametrize("command", ["EXPIRE", "GETEX", "EVAL"])
def test_a_renewed_expiry_does_not_undo_a_concurrent_set(cluster, command):
    script = "if redis.call('get', KEYS[1]) == 'old' then redis.call('expire', KEYS[1], 900) end"
    writer, renewer, reader = (cluster.connect(node=node) for node in (1, 2, 3))
    for key in (f"renewed:{command}:{number}" for number in range(100)):
        renew = command, *{"EXPIRE": (key, 900), "GETEX": (key, "EX", 900), "EVAL": (script, 1, key)}[command]
        assert reader("SET", key, "old") == "OK"
        renewer(*renew)
        for connection, words in random.sample([(renewer, renew), (writer, ("SET", key, "new"))], 2):
            connection.send(encode(*words))
            time.sleep(random.random() ** 3 * 0.004)
        renewer.read()
        assert (writer.read()[1], reader("GET", key)) == ("OK", "new")


def test_the_loser_of_two_racing_sets_does_not_return_when_the_winner_expires(cluster):
    (one, two, reader), shown = (cluster.connect(node=node) for node in (1, 2, 3)), []
    for key in (f"raced:{number}" for number in range(100)):
        one.send(encode("SET", key, "overwritten"))
        two.send(encode("SET", key, "shown", "PX", 1500))
        if (one.read()[1], two.read()[1], reader("GET", key)) == ("OK", "OK", "shown"):
            shown.append(key)
    assert shown
    eventually(lambda: "shown" not in reader("MGET", *shown))
    assert reader("MGET", *shown) == [None] * len(shown)


@pytest.mark.parametrize("nodes", [3, 5])
def test_redis_at_quorum_never_shows_a_hidden_value_again(cluster, keys, nodes):
    with demo("--nodes", "5") if nodes == 5 else contextlib.nullcontext(cluster) as running:
        redis, http = Redis(running, 1), Http(running, 2)
        for key in keys:
            context = redis.ask("QUORATE", "PUT", key, 1, "LEVEL", "all")
            for value in [41], [99, "PX", 700]:
                redis.ask("QUORATE", "PUT", key, *value, "CONTEXT", context, "LEVEL", "all")
            assert redis.command("quorum", "GET", key) in ("99", None)
        eventually(lambda: "99" not in redis.ask("MGET", *keys))
        # Other clients are shown every concurrent write.
        eventually(lambda: [set(values) for values in http.get_many("all", keys)] == [{"41"}] * len(keys))
        assert [(redis.ask("GET", key), redis.ask("EXISTS", key)) for key in keys] == [(None, 0)] * len(keys)
        assert (redis.ask("MGET", *keys), redis.ask("EXISTS", *keys)) == ([None] * len(keys), 0)
        cursor = None
        while cursor != "0":
            cursor, found = redis.ask("SCAN", cursor or 0, "COUNT", 1000)
            assert not set(found) & set(keys)
        assert {redis.ask("INCR", key) for key in keys[::2]} == {1}
        assert {redis.ask("SET", key, 1, "NX") for key in keys[1::2]} == {"OK"}
        assert redis.ask("MGET", *keys) == ["1"] * len(keys)


@pytest.mark.parametrize(
    "commands",
    [["DEL h"], ["DEL h other"], ["MULTI", "UNLINK h", "EXEC"], ["FLUSHDB"], ["MULTI", "FLUSHALL", "EXEC"]],
    ids=" ".join,
)
def test_a_delete_over_redis_removes_hidden_values_for_all_clients(commands):
    with demo() as running:
        redis, http = Redis(running, 1), Http(running, 2)
        context = redis.ask("QUORATE", "PUT", "h", 1, "LEVEL", "all")
        for value in [41], [99, "PX", 200]:
            redis.ask("QUORATE", "PUT", "h", *value, "CONTEXT", context, "LEVEL", "all")
        eventually(lambda: redis.command("quorum", "GET", "h") is None and set(http.get("all", "h")) == {"41"})
        answers = [redis.ask(*command.split()) for command in commands]
        assert answers[-1] in (0, [0], "OK", ["OK"])
        assert http.get("all", "h") == []


def test_64_blind_writers_of_one_key_are_never_refused_for_siblings(cluster):
    def write(writer):
        redis = Redis(cluster, writer % 3 + 1)
        for number in range(40):
            redis.ask("SET", "hot", f"{writer}.{number}")

    if len(acknowledged(write, range(64))) == 64:
        Redis(cluster, 1).ask("SET", "hot", "last")
        assert Http(cluster, 2).get("all", "hot") == ["last"]


@pytest.mark.parametrize("seen_by", ["PUT", "GET"])
def test_a_blind_write_at_one_replaces_what_its_session_has_seen(cluster, seen_by):
    one, three = (f"{cluster.url(node)}/v1/kv/default/session:{seen_by}?level=one" for node in (1, 3))
    with cluster.fault("partition n1,n2|n3"):
        seen = requests.put(one, "old", headers={"Quorate-Session": "new"})
        if seen_by == "GET":
            seen = eventually(lambda: requests.get(one, headers={"Quorate-Session": "new"}))
            assert seen.text == "old"
        written = requests.put(three, "new", headers={"Quorate-Session": seen.headers["Quorate-Session"]})
        assert written.status_code == 204, written.text
    assert Http(cluster, 2).get("all", f"session:{seen_by}") == ["new"]


def test_threads_that_share_a_client_settle_every_unknown_outcome(cluster, kv):
    """They settle only at the end, after many later writes to the key."""
    unknown, sums, stop = [], [], threading.Event()

    def count():
        while not stop.is_set():
            try:
                sums.append(kv.using(timeout=0.5).incr("sold"))
            except quorate.OutcomeUnknown as error:
                unknown.append(error.op_id)
            except quorate.NotApplied:
                stop.wait(0.01)

    def count_on():
        before = len(sums)
        eventually(lambda: len(sums) > before + 50)

    with ThreadPoolExecutor(8) as pool:
        counting = [pool.submit(count) for _ in range(8)]
        try:
            count_on()
            while len(unknown) < 12:
                for node in "n1", "n2", "n3":
                    cluster.prompt(f"pause {node}")
                time.sleep(0.8)
                for node in "n1", "n2", "n3":
                    cluster.prompt(f"resume {node}")
                count_on()
        finally:
            stop.set()
    for thread in counting:
        thread.result()
    applied = sum(kv.settle("sold", operation) for operation in unknown)
    assert kv.incr("sold", 0) == len(set(sums)) + applied
