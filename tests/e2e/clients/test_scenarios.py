"""One suite of scenarios for all clients. INCREMENTS says how far each of them counts under faults.

Each client has a driver: a program that reads one JSON request a line, and prints one answer a line. That is
`{"ok": RESULT}`, or `{"error": "NotApplied" or "OutcomeUnknown", "message": .., "operation": ID or null}`.

Every request has `op` and `timeout_ms`. It may have `bucket`, `level`, `traceparent`, `via`: the only node to ask,
`session`: true for the driver's one session, and `resolve`: `newest`, or `merge`, which joins the siblings, or with
`json` lists them. Fields in brackets may be absent.

    op        fields                                  result
    connect   seeds urls [authority user password]    null; the new client replaces the old one
    get       key                                     {values, context, token or null, ttl_ms or null}
    put       key value [context ttl_ms]              the context
    delete    key [context]                           the context
    merge     key                                     what it wrote: the siblings' items, unique, sorted, with commas
    cas       key value [token ttl_ms]                {applied, token}; without a token it expects no value
    incr      key by [operation fence]                the sum
    count     key tasks times                         all sums. Each task adds 1 so many times. After a retryable error
                                                      it tries again, under the same id if the outcome is unknown
    transfer  key to by tasks                         for each task whether its transaction found `by` in `key`, and
                                                      so has moved it
    watch     key                                     null; follows the keys with this prefix
    next                                              {key, values} of the watch's next key
    settle                                            whether the last request with an unknown outcome was applied
    call      calls                                   the result of its one call; test_methods.py has the methods
    transaction  calls                                the results of the calls, which run in one transaction
    reads     key [json]                              the key's one value, by the name of each kind of read
    json_writes  key value                            null; each KIND of write stores the JSON text at KEY + KIND + `.`
    create_bucket  key [level replicas feed_ms]       null; `key` is the name
    enable_feed  key feed_ms                          null
    attempts  attempts                                an answer for each; test_options.py describes them

Only Python has these:

    get_many  keys                                    the values of each
    put_many  pairs                                   the contexts
"""

import contextlib
import itertools
import json
import os
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.parse import quote

import pytest
import requests

from conftest import eventually
from nodes import Nodes
from pages import ROOT
from resp import PATIENCE
from tarball import installed_package, runtime
from wheel import installed_python

CLIENTS = ["rust", "python", "typescript"]
# The TypeScript client also runs the scenarios under these runtimes.
RUNTIMES = ["bun", "deno"]
INCREMENTS, TASKS = int(os.environ.get("INCREMENTS", 400)), 4


class NotApplied(Exception):
    pass


class OutcomeUnknown(Exception):
    """Its arguments are the message and the operation."""


def program(client, name):
    """The command that runs a client's `driver`, or an example."""
    if client == "rust":
        return [Path(os.environ["QUORATE"]).parents[1] / "debug/examples" / name]
    if client in ("typescript", *RUNTIMES):
        return [*runtime("node" if client == "typescript" else client), installed_package() / f"{name}.js"]
    folder = "tests/e2e/clients/drivers" if name == "driver" else "python/examples"
    return [installed_python(), ROOT / folder / f"{name}.py"]


@contextlib.contextmanager
def driver(client, **environment):
    """A function that sends one request to a new driver."""
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "encoding": "utf-8"}
    with subprocess.Popen(program(client, "driver"), env=os.environ | environment, **pipes) as process:

        def call(op, key=None, value=None, **fields):
            request = {"op": op, "key": key, "value": value, "timeout_ms": 1000 * PATIENCE, **fields}
            given = {name: it for name, it in request.items() if it is not None}
            print(json.dumps(given), file=process.stdin, flush=True)
            answer = json.loads(process.stdout.readline())
            if "ok" in answer:
                return answer["ok"]
            error = {"NotApplied": NotApplied, "OutcomeUnknown": OutcomeUnknown}[answer["error"]]
            raise error(answer["message"], answer["operation"])

        try:
            yield call
        finally:
            process.kill()


def addresses(cluster, order=(1, 2, 3)):
    seeds = ",".join(cluster.nodes[node - 1]["address"] for node in order)
    return {"seeds": seeds, "urls": ",".join(map(cluster.url, order))}


@contextlib.contextmanager
def all_paused(cluster):
    with cluster.fault("pause n1", undo="resume n1"), contextlib.ExitStack() as paused:
        for node in "n2", "n3":
            cluster.prompt(f"pause {node}")
            paused.callback(cluster.prompt, f"resume {node}")
        yield


def values(kv, key, **fields):
    """As a set: on a busy machine a client retries, and an eventual write may then be there twice."""
    return set(kv("get", key, **fields)["values"])


@pytest.fixture(params=CLIENTS + RUNTIMES)
def client(request):
    return request.param


@pytest.fixture
def kv(client, cluster):
    with driver(client) as call:
        call("connect", **addresses(cluster))
        yield call


@pytest.fixture
def key(request):
    """A key of this test alone, which a URL must escape."""
    return f"{request.node.name} /?#%+ü"


@contextlib.contextmanager
def connected(cluster, clients=CLIENTS):
    """A driver of each client, by its name. They share the faults, which take most of the time."""
    with contextlib.ExitStack() as stack:
        drivers = {client: stack.enter_context(driver(client)) for client in clients}
        for kv in drivers.values():
            kv("connect", **addresses(cluster))
        yield drivers


@pytest.fixture
def everybody(cluster):
    with connected(cluster, CLIENTS + RUNTIMES) as drivers:
        yield drivers


def test_the_cart_of_the_first_hour(client, cluster):
    environment = os.environ | {"QUORATE_CLUSTER": cluster.seeds, "QUORATE_HTTP": addresses(cluster)["urls"]}
    printed = subprocess.check_output(program(client, "cart"), env=environment, text=True)
    assert printed == "siblings: cap,poster | cap,shirt\nmerged: cap,poster,shirt\n"


def test_every_level_writes_reads_and_deletes(kv, key):
    pairs = [("all", "one"), ("one", "all")] + [(it, it) for it in ("quorum", "r2w2", "local_quorum", "each_quorum")]
    for write, read in pairs:
        assert values(kv, key + write, level=read) == set()
        kv("put", key + write, "süß", level=write)
        found = kv("get", key + write, level=read)
        assert (set(found["values"]), found["token"], found["ttl_ms"]) == ({"süß"}, None, None)
        kv("delete", key + write, level=write, context=found["context"])
        assert values(kv, key + write, level=read) == set()
    for value in "first", "":
        kv("put", key, value, level="linearizable")
        assert kv("get", key, level="linearizable")["values"] == [value]


def test_a_context_replaces_what_it_has_seen_and_siblings_merge(kv, key):
    kv("put", key, "a")
    context = kv("get", key, level="all")["context"]
    for value in "a,b", "a,c":
        kv("put", key, value, context=context)
    assert values(kv, key) == {"a,b", "a,c"}
    assert kv("merge", key) == "a,b,c"
    assert values(kv, key) == {"a,b,c"}


def test_cas_writes_only_what_it_expects(kv, key):
    first = kv("cas", key, "kim")
    assert first == {"applied": True, "token": kv("get", key, level="linearizable")["token"]}
    assert kv("cas", key, "lee") == {"applied": False, "token": first["token"]}
    assert [kv("cas", key, it, token=first["token"])["applied"] for it in ("sold", "lee")] == [True, False]
    assert values(kv, key, level="linearizable") == {"sold"}


def test_a_value_expires(kv, key):
    kv("cas", key, "long", ttl_ms=600_000)
    assert 300_000 < kv("get", key, level="linearizable")["ttl_ms"] < 602_000
    kv("put", f"{key}2", "short", ttl_ms=50)
    eventually(lambda: not values(kv, f"{key}2"))


def test_concurrent_transactions_move_no_more_than_there_is(kv, key):
    assert [kv("incr", key, by=by) for by in (40, -5)] == [40, 35]
    assert sorted(kv("transfer", key, to=f"{key}2", by=10, tasks=5)) == [False, False, True, True, True]
    assert [kv("incr", it, by=0) for it in (key, f"{key}2")] == [5, 30]


def test_a_wrong_request_is_not_applied(kv, key):
    foreign = kv("put", f"{key}2", "text", level="linearizable")
    for wrong in {"bucket": "nowhere"}, {"level": "r7w7"}, {"context": foreign}, {"key": ""}, {"key": "k" * 2000}:
        with pytest.raises(NotApplied):
            kv("put", **{"key": key, "value": "v", **wrong})
    with pytest.raises(NotApplied):
        kv("incr", f"{key}2", by=1)
    assert (values(kv, key), values(kv, f"{key}2")) == (set(), {"text"})


def test_a_session_reads_its_writes_also_beside_a_stale_replica(everybody, cluster, key):
    contexts = {client: kv("put", key + client, "old", level="all") for client, kv in everybody.items()}
    with cluster.fault("partition n1,n2|n3"):
        eventually(lambda: not cluster.is_ready("quorum", 3))
        for client, kv in everybody.items():
            kv("put", key + client, "new", context=contexts[client], session=True)
            kv("connect", **addresses(cluster, (3, 2, 1)))
            assert requests.get(f"{cluster.url(3)}/v1/kv/default/{quote(key + client)}?level=one").text == "old"
            for _ in range(10):
                assert "new" in values(kv, key + client, level="one", session=True), client


def test_watches_and_writes_go_on_without_their_node(everybody, cluster, key):
    def see(kv, state, wanted):
        while {name: it for name, it in state.items() if it} != wanted:
            update = kv("next")
            state[update["key"].removeprefix(key)] = update["values"]

    def is_refused(kv, name):
        """A client that has given up on a slow node cannot know that it refused too."""
        with pytest.raises((NotApplied, OutcomeUnknown)) as error:
            kv("put", name, "refused", level="all", timeout_ms=5_000)
        return error.type is NotApplied and not values(kv, name)

    writer, states = everybody["rust"], {client: {} for client in everybody}
    for name in "ab":
        writer("put", key + name, "1", level="linearizable")
    for client, kv in everybody.items():
        kv("watch", key)
        see(kv, states[client], {"a": ["1"], "b": ["1"]})
    with cluster.fault("kill n1", undo="restart n1"):
        writer("delete", f"{key}a", level="linearizable")
        writer("put", f"{key}c", "2", level="linearizable")
        eventually(lambda: not any(cluster.is_ready("all", node) for node in (2, 3)))
        for client, kv in everybody.items():
            see(kv, states[client], {"b": ["1"], "c": ["2"]})
            assert any(is_refused(kv, f"{client}{attempt}{key}") for attempt in range(10)), client
            kv("put", client + key, "taken")
            assert values(kv, client + key) == {"taken"}, client


@pytest.mark.timeout(300 + INCREMENTS // 10)
def test_increments_count_exactly_while_nodes_are_killed_and_paused(everybody, cluster):
    """In each round, a fault begins once the clients count, and ends when they are done."""

    def counted(client):
        answer = requests.get(f"{cluster.url()}/v1/kv/default/count:{client}?level=one")
        return int(answer.text) if answer.status_code == 200 else 0

    rounds, sums = max(2, INCREMENTS // 800), {client: [] for client in everybody}
    faults = zip(itertools.cycle([("pause", "resume"), ("kill", "restart")]), itertools.cycle([1, 2, 3]))
    assert INCREMENTS % TASKS == 0
    pool = ThreadPoolExecutor(len(everybody))
    for number, ((fault, undo), node) in enumerate(itertools.islice(faults, rounds)):
        load = {"tasks": TASKS, "times": (INCREMENTS // TASKS + number) // rounds}
        running = {client: pool.submit(kv, "count", f"count:{client}", **load) for client, kv in everybody.items()}
        while not any(it.done() or counted(client) > len(sums[client]) for client, it in running.items()):
            pass
        with cluster.fault(f"{fault} n{node}", undo=f"{undo} n{node}"):
            for client, it in running.items():
                sums[client] += it.result()
    for client, kv in everybody.items():
        assert sorted(sums[client]) == list(range(1, INCREMENTS + 1)), client
        assert kv("incr", f"count:{client}", by=0) == INCREMENTS, client


def test_an_unknown_increment_counts_once_if_retried_under_its_id_and_settles_itself(kv, cluster, key):
    def answered(op="incr", **fields):
        """After their pause, the nodes may take each other for dead for a moment."""
        with contextlib.suppress(NotApplied, OutcomeUnknown):
            return kv(op, key, **fields) or "no"

    def unknown():
        before = eventually(lambda: answered(by=1))
        with all_paused(cluster), pytest.raises((NotApplied, OutcomeUnknown)) as error:
            kv("incr", key, by=10, timeout_ms=300)
        return error.type is OutcomeUnknown and (before, error.value.args[1])

    before, operation = eventually(unknown)
    assert eventually(lambda: answered(by=10, operation=operation)) == before + 10
    assert eventually(lambda: answered(by=0)) == before + 10
    before, _ = eventually(unknown)
    is_applied = eventually(lambda: answered("settle")) != "no"
    assert eventually(lambda: answered(by=0)) == before + 10 * is_applied


@pytest.fixture(scope="module")
def secured(tmp_path_factory):
    with Nodes(tmp_path_factory.mktemp("secured")) as nodes:
        nodes.user("kim", "read:default/kim:", "write:default/kim:")
        yield nodes


def test_a_login_has_its_rights_and_no_more(client, secured):
    host = secured.host()
    login = {"seeds": f"{host}:7400", "urls": f"https://{host}:8400", "authority": secured.authority, "user": "kim"}
    with driver(client, NODE_EXTRA_CA_CERTS=secured.authority) as kv:
        kv("connect", **login, password="kim-password")
        assert kv("incr", f"kim:{client}", by=1) == 1
        for op in "put", "cas", "incr":
            with pytest.raises(NotApplied, match="kim"):
                kv(op, "lee:1", "v", by=1)
        with pytest.raises(NotApplied, match="kim"):
            kv("transfer", f"kim:{client}", to="lee:1", by=1, tasks=1)
        with pytest.raises(NotApplied):
            kv("connect", **login, password="wrong")
            kv("get", f"kim:{client}")
