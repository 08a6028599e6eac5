"""What the Redis door does that a Redis server does not: levels, siblings, buckets, failures and limits."""

import contextlib
import itertools
from concurrent.futures import ThreadPoolExecutor

import pytest

from conftest import demo, eventually
from resp import encode

MIB = 1 << 20


@pytest.fixture(scope="module")
def cluster():
    with demo("--set", 'redis.buckets=["default", "careful"]', "--set", "node.request_memory=256 MiB") as running:
        running.create_bucket("careful", "--show-newest", "false")
        yield running


@pytest.fixture
def redis(cluster):
    return cluster.connect(level="quorum").resp3()


def make_siblings(redis, key):
    context = redis("QUORATE", "PUT", key, "milk")
    for value in "eggs", "jam":
        redis("QUORATE", "PUT", key, value, "CONTEXT", context, "LEVEL", "all")


@pytest.mark.parametrize("level", ["quorum", "linearizable"])
def test_a_connection_reads_its_own_writes(cluster, level):
    """INCR and DEL are linearizable. A plain read at `quorum` can overtake the news that they were chosen."""
    redis = cluster.connect(level=level)
    for number in range(500):
        key = f"own{number % 50}"
        assert [redis(command, key) for command in ["INCR", "GET", "DEL", "GET"]] == [1, "1", 1, None]


@pytest.mark.parametrize("level", ["quorum", "linearizable"])
def test_a_connection_lists_its_own_writes(cluster, level):
    redis, key = cluster.connect(level=level), "{own}" + level
    for _ in range(300):
        assert [redis(command, key) for command in ["INCR", "KEYS", "DEL", "KEYS"]] == [1, [key], 1, []]


def test_the_level_comes_from_the_command_the_connection_or_the_listener(cluster):
    for door, level in ("redis", "linearizable"), ("redis_one", "one"), ("redis_linearizable", "linearizable"):
        redis = cluster.connect(door).resp3()
        assert redis("QUORATE", "LEVEL") == redis("QUORATE", "EXPLAIN", "a")["level"] == level
        for back in ["QUORATE", "LEVEL", "DEFAULT"], ["RESET"]:
            assert redis("QUORATE", "LEVEL", "ALL") == "OK"
            assert redis("QUORATE", "EXPLAIN", "a")["needed"] == 3
            assert redis("QUORATE", "EXPLAIN", "a", "LEVEL", "r2w1")["needed"] == 2
            redis(*back)
            assert redis("QUORATE", "LEVEL") == level


def test_with_no_level_named_only_a_bucket_below_quorum_is_not_linearizable():
    """One connection stays open, and follows the level of its bucket."""
    with demo("--nodes", "1") as cluster:
        redis = cluster.connect().resp3()
        weaker = ["one", "r1w1", "within:3s"]
        for of_bucket in weaker[0], "all", weaker[1], "quorum", weaker[2]:
            level = of_bucket if of_bucket in weaker else "linearizable"
            cluster.cli("bucket", "set", "default", "--level", of_bucket, "--feed", "1h")
            eventually(lambda level=level: redis("QUORATE", "LEVEL") == level)
            assert (redis("QUORATE", "SIBLINGS", "a")["token"] is None) == (of_bucket in weaker)


def test_a_write_with_a_context_needs_no_level(cluster):
    redis = cluster.connect().resp3()
    make_siblings(redis, "merged")
    found = redis("QUORATE", "SIBLINGS", "merged")
    assert sorted(found["values"]) == ["eggs", "jam"]
    assert redis("QUORATE", "PUT", "merged", "eggs,jam", "CONTEXT", found["context"]).startswith("c1.")
    assert redis("QUORATE", "SIBLINGS", "merged")["values"] == ["eggs,jam"]


def test_wrong_subcommands_are_refused(redis):
    for words in ["", "WHAT", "LEVEL most", "GET a LEVEL", "GET a LEVEL any", "PUT a 1 CONTEXT x", "CAS a x 1"]:
        assert redis("QUORATE", *words.split()).startswith("-ERR "), words


def test_select_chooses_a_bucket(cluster, redis):
    assert [redis("SELECT", 1), redis("SET", "selected", "yes")] == ["OK", "OK"]
    assert cluster.cli("get", "selected", "--bucket", "careful") == "yes"
    assert [redis("SELECT", 0), redis("GET", "selected")] == ["OK", None]
    assert redis("SELECT", 2) == "-ERR DB index is out of range"
    assert redis("EVAL", "redis.call('select', 1) return redis.call('get', 'selected')", 0) == "yes"
    for line in "MULTI", "GET selected", "SELECT 1", "GET selected":
        redis(*line.split())
    assert [redis("EXEC"), redis("GET", "selected")] == [[None, "OK", "yes"], "yes"]


def test_cas_needs_the_current_token(redis):
    first = redis("QUORATE", "CAS", "cas", "ABSENT", 1)
    second = redis("QUORATE", "CAS", "cas", first, 2)
    for old in "ABSENT", first:
        assert redis("QUORATE", "CAS", "cas", old, 3).startswith(f"-CONFLICT {second} ")
    found = redis("QUORATE", "SIBLINGS", "cas", "LEVEL", "linearizable")
    assert (found["values"], found["token"]) == (["2"], second)


def test_a_watched_key_that_expires_ends_the_transaction(cluster, redis):
    other = cluster.connect("redis_linearizable")

    def is_watched_in_time():
        commands = [["UNWATCH"], ["SET", "brief", 1, "PX", 500], ["WATCH", "brief"], ["GET", "brief"]]
        return [redis(*words) for words in commands][-1]

    eventually(is_watched_in_time)
    eventually(lambda: other("EXISTS", "brief") == 0)
    assert [redis("MULTI"), redis("INCR", "brief"), redis("EXEC")] == ["OK", "QUEUED", None]


def at_once(cluster, commands):
    """Sends each command on a connection of its own, before any answer is read."""
    connections = [cluster.connect() for _ in commands]
    for connection, command in zip(connections, commands):
        connection.send(encode(*command))
    return [connection.read()[1] for connection in connections]


def test_additions_that_share_a_request_get_their_own_sums(cluster, redis):
    def add(amount):
        connection = cluster.connect()
        return [(connection("INCRBY", "busy", amount), amount) for _ in range(50)]

    def requests():
        return sum(cluster.metric("quorate_lin_rounds_count", node) for node in (1, 2, 3))

    before = requests()
    with ThreadPoolExecutor(32) as pool:
        sums = sorted(itertools.chain(*pool.map(add, range(1, 33))))
    assert [total - amount for total, amount in sums] == [0] + [total for total, _ in sums[:-1]]
    assert int(redis("GET", "busy")) == 50 * sum(range(1, 33))
    assert 0 < requests() - before < len(sums)


def test_of_additions_near_the_limit_those_succeed_that_fit(cluster, redis):
    most = 2**63 - 1
    assert redis("SET", "nearly", most - 5) == "OK"
    answers = at_once(cluster, [("INCR", "nearly")] * 30 + [("INCRBY", "nearly", most)] * 3)
    assert sorted(answer for answer in answers if isinstance(answer, int)) == list(range(most - 4, most + 1))
    assert answers.count("-ERR increment or decrement would overflow") == 28


def test_writes_that_share_a_request_are_answered_when_one_of_them_is_written(cluster, redis):
    for turn in range(20):
        assert set(at_once(cluster, [("SET", "wanted", f"{turn}.{it}") for it in range(20)])) == {"OK"}
        assert redis("GET", "wanted").startswith(f"{turn}.")
    with cluster.fault("partition n1|n2,n3"):
        answers = at_once(cluster, [("SET", "wanted", it) for it in range(20)])
        assert all(answer.startswith(("-UNAVAILABLE", "-UNKNOWN")) for answer in answers), answers


def test_the_newest_sibling_is_shown_and_changed(redis):
    make_siblings(redis, "cart")
    assert redis("QUORATE", "SIBLINGS", "cart")["values"] == ["eggs", "jam"]
    assert [redis("GET", "cart"), redis("APPEND", "cart", "!")] == ["jam", 4]
    assert redis("QUORATE", "SIBLINGS", "cart", "LEVEL", "linearizable")["values"] == ["jam!"]


def test_a_bucket_can_refuse_to_hide_siblings(redis):
    redis("SELECT", 1)
    make_siblings(redis, "cart")
    assert redis("GET", "cart").startswith("-CONFLICT ") and redis("APPEND", "cart", "!").startswith("-CONFLICT ")
    context = redis("QUORATE", "PUT", "cart", "both", "CONTEXT", redis("QUORATE", "SIBLINGS", "cart")["context"])
    assert redis("GET", "cart") == "both"
    redis("QUORATE", "DEL", "cart", "CONTEXT", context)
    assert redis("GET", "cart") is None


@pytest.mark.parametrize("prefix", ["spread:", "{together}"])
def test_a_scan_goes_on_at_another_node(cluster, redis, prefix):
    keys = {f"{prefix}{number}" for number in range(600)}
    assert redis("MSET", *(word for key in keys for word in (key, 1))) == "OK"
    nodes = [cluster.connect(node=node) for node in (1, 1, 2, 3)]
    found, cursor = set(), 0
    for node in itertools.islice(itertools.cycle(nodes), len(keys)):
        cursor, page = node("SCAN", cursor, "MATCH", f"{prefix}*", "COUNT", 3)
        found.update(page)
        if cursor == "0":
            break
    assert (cursor, found) == ("0", keys)
    assert all(set(node("KEYS", f"{prefix}*")) == keys and node("DBSIZE") >= len(keys) for node in nodes)


def test_a_scan_of_a_large_partition_ends_although_each_call_goes_to_another_node():
    """Each node began the partition again, and stopped after the same 16,384 keys."""
    keys, found, cursor = {f"{{large}}{number}" for number in range(17_000)}, set(), 0
    with demo() as cluster:
        cluster.cli("load", "-", input="".join(f"{key}\t1\n" for key in keys))
        for node in 1, 2, 3:
            cursor, page = cluster.connect(node=node)("SCAN", cursor, "MATCH", "{large}*")
            found.update(page)
    assert (cursor, found) == ("0", keys)


def test_what_is_too_large_is_refused_and_the_connection_goes_on(redis):
    key, value = "k" * 1024, "v" * MIB
    assert redis("SET", key, value) == "OK"
    for words in ["SET", key + "k", 1], ["SET", key, value + "v"], ["MSET", *["a", value] * 17], ["MGET", *[key] * 33]:
        assert redis(*words).startswith("-ERR ")
    assert redis("STRLEN", key) == MIB
    redis("MULTI")
    assert [redis("PING")[:4] for _ in range(10_001)] == ["QUEU"] * 10_000 + ["-ERR"]
    assert redis("EXEC").startswith("-EXECABORT ")


def test_a_web_page_cannot_send_commands(cluster, redis):
    browser = cluster.connect()
    browser.send(b"POST / HTTP/1.1\r\nHost: localhost\r\n\r\nSET posted 1\r\n")
    assert b"not HTTP" in browser.input.read()
    assert redis("GET", "posted") is None


def test_a_huge_pipeline_may_be_written_before_anything_is_read(redis):
    """Both directions carry 20 MB, which is more than the sockets hold."""
    values = [f"{number:01000}" for number in range(20_000)]
    for start in range(0, len(values), 100):
        redis.send(b"".join(encode("SET", f"piped{key}", values[start + key]) for key in range(100)))
        redis.send(b"".join(encode("GET", f"piped{key}") for key in range(100)))
    for start in range(0, len(values), 100):
        assert [redis.read()[1] for _ in range(200)] == ["OK"] * 100 + values[start:start + 100]


def test_a_slow_reader_costs_a_bounded_amount_and_loses_nothing(cluster, redis):
    assert redis("SET", "large", "v" * MIB) == "OK"
    with contextlib.closing(cluster.connect()) as slow:
        slow.send(encode("GET", "large") * 1000)
        eventually(lambda: cluster.metric("quorate_connection_bytes") > 4 * MIB)
        for _ in range(150):
            assert cluster.metric("quorate_connection_bytes") <= 32 * MIB
            assert len(slow.read()[1]) == MIB
    eventually(lambda: cluster.metric("quorate_connection_bytes") < 4 * MIB)


def test_slow_readers_are_closed_when_memory_gets_scarce(cluster, redis):
    def is_closed(reader):
        try:
            reader.send(b"\n")
        except ConnectionError:
            return True

    assert redis("SET", "large", "v" * MIB) == "OK"
    with contextlib.ExitStack() as stack:
        readers = [stack.enter_context(contextlib.closing(cluster.connect())) for _ in range(48)]
        for reader in readers:
            reader.send(encode("GET", "large") * 1000)
        eventually(lambda: any(map(is_closed, readers)))
        eventually(lambda: cluster.metric("quorate_connection_bytes") <= 128 * MIB)
        assert redis("PING") == "PONG"


def test_listeners_differ_under_a_partition(cluster, redis):
    one, linearizable = cluster.connect("redis_one"), cluster.connect("redis_linearizable")
    redis("QUORATE", "PUT", "stock", 5, "LEVEL", "all")
    with cluster.fault("partition n1|n2,n3"):
        eventually(lambda: not cluster.is_ready("quorum"))
        assert cluster.connect("redis_linearizable", node=2)("DECR", "stock") == 4
        assert one("GET", "stock") == redis("QUORATE", "GET", "stock", "LEVEL", "one") == "5"
        assert one("SET", "alone", 1) == "OK"
        refused = [redis("SET", "stock", 9), linearizable("GET", "stock"), one("INCR", "stock"), one("DEL", "stock")]
        assert [answer.split()[0] for answer in refused] == ["-UNAVAILABLE"] * 4
    assert linearizable("GET", "stock") == "4"
