"""No option is dropped in silence: every operation applies or refuses every option, in each client and over HTTP.

Each pair of TABLE is tried on a key of its own, with the option on the bucket's handle and with the option on the call.

    yes      one of these places applies the option, which a test below proves by its effect. The other may refuse it
    no       both places refuse the option by its name, and nothing changes. In Rust there may be no such method
    default  the call refuses the option. A handle has it as a default, which this operation does not use: an `incr` is
             linearizable at every level, and the feed always reads at `quorum`
    other    either place may take the option for another purpose: the level of a log is for reading its end, and the
             deadline of a watch or a feed is for each of its requests, while the stream itself waits for ever

The drivers of test_scenarios.py run the request `attempts`. Its attempts run side by side. Each has `operation`,
`bucket`, `key`, the options in `handle` and in `call`, `wait_ms`, and perhaps `via`, the only node to ask, and the
`token` for a cas. The answer is `{"ok": RESULT}`, or `{"error": KIND, "message": ..}` with one of these kinds:
`refused`, `fenced`, `unavailable` if another try may succeed, and `silent` after `wait_ms`.
"""

import contextlib
import itertools
import os
import re
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import pytest

from conftest import Cluster, eventually
from plain_http import MISSING, Json, PlainHttp
from resp import PATIENCE
from test_scenarios import all_paused, connected

TABLE = """
                level    session  fence    ttl_ms  context  timeout_ms  op_id  idempotency_key
get             yes      yes      yes      no      no       yes         no     no
put             yes      yes      yes      yes     yes      yes         yes    yes
delete          yes      yes      yes      no      yes      yes         yes    yes
cas             default  yes      yes      yes     no       yes         yes    yes
incr            default  yes      yes      yes     no       yes         yes    yes
append          default  yes      yes      yes     no       yes         yes    yes
set_if_greater  default  yes      yes      no      no       yes         yes    yes
expire          default  yes      yes      yes     no       yes         yes    yes
persist         default  yes      yes      no      no       yes         yes    yes
update          yes      yes      yes      yes     no       yes         no     no
read_many       yes      yes      yes      no      no       yes         no     no
put_many        yes      yes      yes      yes     no       yes         no     no
scan            yes      yes      yes      no      no       yes         no     no
count           yes      yes      yes      no      no       yes         no     no
watch           yes      yes      yes      no      no       other       no     no
feed            default  yes      default  no      no       other       no     no
list.range      yes      yes      yes      no      no       yes         no     no
list.push       yes      yes      yes      no      no       yes         no     yes
log.push        other    yes      yes      no      no       yes         no     yes
lock            default  yes      yes      yes     no       yes         no     no
commit          default  yes      yes      yes     no       yes         yes    yes
transaction     default  yes      yes      yes     no       yes         no     yes
"""
# Where a client differs from the table: its name, the option, the operations, and what they do.
EXCEPTIONS = [
    ("typescript", "session", "watch feed", "no"),
    # A session token holds few keys, so only requests about one key take it.
    ("http", "session", "read_many put_many scan count watch feed commit", "no"),
    # Without handles, a read has no reason to come with a fence. A batch takes none either.
    ("http", "fence", "get read_many put_many scan count watch feed", "no"),
    # Each step of a batch has its own context, and each request its own operation id.
    ("http", "context", "put_many", "yes"),
    ("http", "op_id", "put_many list.push log.push", "yes"),
    # A read is safe to repeat, so it keeps the promise of the header `Idempotency-Key` without doing anything.
    ("http", "op_id", "get scan count watch feed list.range", "other"),
    ("http", "idempotency_key", "get scan count watch feed list.range", "other"),
    # A page of the feed is one request, which has a deadline and no level. A watch is a request without an end.
    ("http", "level", "feed", "no"),
    ("http", "timeout_ms", "feed", "yes"),
    ("http", "timeout_ms", "watch", "no"),
]

# A refusal has one of these words.
NAMES = {
    "level": "level",
    "session": "session",
    "fence": "fenc",
    "ttl_ms": "ttl|expir",
    "context": "context",
    "timeout_ms": "timeout|deadline",
    "op_id": "op_id|operation|idempotency",
    "idempotency_key": "idempotency",
}
HOUR_MS, TTL_MS = 3_600_000, 600_000
# For an attempt that is meant to fail. On a busy machine it may fail for lack of time, and then proves less.
SHORT_MS = 1_500


class State(NamedTuple):
    """What a key holds. `ttl_ms` is rounded to the times that these tests use."""

    values: str
    ttl_ms: int | None = None


# A key begins with the value 5, or with a list or log of that one entry. Each write changes it as follows.
WRITES = {
    **dict.fromkeys("put cas incr set_if_greater update put_many commit transaction".split(), State("6")),
    "delete": State(""),
    "append": State("56"),
    "expire": State("5", HOUR_MS),
    "persist": State("5"),
    "list.push": State("5 6"),
    "log.push": State("5 6"),
    "lock": State(""),
}
BEGINNINGS = {"persist": State("5", HOUR_MS), "lock": State("")}


def expected(client: str, option: str, operation: str) -> str:
    options, *rows = map(str.split, TABLE.strip().splitlines())
    usual = next(row[1 + options.index(option)] for row in rows if row[0] == operation)
    own = (it for *whose, operations, it in EXCEPTIONS if whose == [client, option] and operation in operations.split())
    return next(own, usual)


@dataclass
class Case:
    """One operation of one client, with one option in one place."""

    client: str
    operation: str
    option: str
    place: str
    bucket: str
    key: str = field(default_factory=lambda: os.urandom(8).hex())
    token: str = ""
    before: State = State("")
    answer: Json = field(default_factory=dict)
    # `applied`, `refused` or `ignored`; any other text says what is wrong.
    verdict: str = ""

    @property
    def is_write(self) -> bool:
        return self.operation in WRITES

    @property
    def sides(self) -> tuple[str, str]:
        """The node that gets a write while n3 is cut off, and the one that misses it. The feed needs a majority."""
        return ("n3", "n1") if self.operation == "feed" else ("n1", "n3")

    @property
    def should_apply(self) -> bool:
        return expected(self.client, self.option, self.operation) == "yes"

    def attempt(self, value: object = None, may_fail: bool = False, **fields: Any) -> Json:
        """The operation with this value of the option, or without the option."""
        timeout_ms = SHORT_MS if may_fail else 1000 * PATIENCE
        attempt = {"operation": self.operation, "bucket": self.bucket, "key": self.key, "token": self.token}
        attempt |= {"wait_ms": 2 * timeout_ms, "call": {}, **fields}
        attempt["handle"] = {"timeout_ms": timeout_ms, **fields.get("handle", {})}
        if value is not None:
            attempt[self.place][self.option] = value
        return attempt

    def judge(self, is_applied: bool, is_ignored: bool, seen: object = "") -> None:
        self.verdict = "applied" if is_applied else "ignored" if is_ignored else f"{self.answer} {seen}"

    def has_failed(self) -> bool:
        return self.answer.get("error") in ("unavailable", "silent")


class Bench:
    """The drivers, and plain HTTP to prepare and inspect keys."""

    def __init__(self, cluster: Cluster, drivers: dict[str, Callable[..., Any]], pool: ThreadPoolExecutor) -> None:
        self.cluster, self.drivers, self.pool, self.http = cluster, drivers, pool, PlainHttp(cluster)

    def each(self, work: Callable[[Case], Any], cases: Iterable[Case]) -> list[Any]:
        return list(self.pool.map(work, cases))

    def cases(self, option: str, bucket: str = "eventual", **query: str) -> list[Case]:
        """All cases of an option, each with its key. `query` is for the first write of a key that the case changes."""
        operations = [line.split()[0] for line in TABLE.strip().splitlines()[1:]]
        # HTTP has no handles. Its level is a default too, as that of its listener is.
        over_http = "handle" if option == "level" else "call"
        places = [*itertools.product(self.drivers, ["handle", "call"]), ("http", over_http)]
        pairs = itertools.product(operations, places)
        cases = [Case(client, it, option, place, bucket) for it, (client, place) in pairs]
        cases = [it for it in cases if it.client != "http" or it.operation not in MISSING]
        self.each(lambda case: self.begin(case, **(query if case.is_write else {})), cases)
        return cases

    def begin(self, case: Case, **query: str) -> None:
        case.before = BEGINNINGS.get(case.operation, State("5"))
        assert (written := self.write(case, case.before, **query)).ok, written.text
        if case.operation == "cas":
            case.token = self.read(case).headers["ETag"].strip('"')

    def write(self, case: Case, state: State, **query: str) -> Any:
        """Writes to every replica, unless `query` has a fence or a level."""
        query = query or {"level": "all"}
        if "." in case.operation:
            route, name = ("command", "RPUSH") if case.operation.startswith("list") else ("change", "push")
            words = [name, case.key, state.values]
            return self.http.send("POST", route, params={"bucket": case.bucket, **query}, json=words)
        query |= {"ttl": f"{state.ttl_ms}ms"} if state.ttl_ms else {}
        method = "PUT" if state.values else "DELETE"
        return self.http.send(method, f"kv/{case.bucket}/{case.key}", params=query, data=state.values)

    def read(self, case: Case, level: str = "linearizable") -> Any:
        return self.http.send("GET", f"kv/{case.bucket}/{case.key}?level={level}&siblings=true")

    def state(self, case: Case) -> State:
        read = self.read(case)
        assert read.status_code in (200, 300, 404), read.text
        if "." in case.operation:
            route = "entries" if case.operation.startswith("list") else "log"
            items = self.http.send("GET", f"{route}/{case.bucket}/{case.key}?level=linearizable").json()["entries"]
            values = [it["value"] for it in items]
        elif read.status_code == 300:
            # On a busy machine a client retries, and an eventual write may then be there twice.
            values = sorted({it["value"] for it in read.json()["siblings"]})
        else:
            values = [read.text] * read.ok
        expires_ms = read.status_code == 300 and read.json()["siblings"][0].get("expires_ms")
        ttl_ms = expires_ms - 1000 * time.time() if expires_ms else read.headers.get("Quorate-Ttl-Ms")
        return State(" ".join(values), ttl_ms and rounded(int(ttl_ms)))

    def run(self, cases: list[Case], attempt: Callable[[Case], Json]) -> list[Case]:
        """Gives each case its answer, and judges the refusals. Returns the other cases."""

        def run_client(client: str) -> None:
            own = [it for it in cases if it.client == client]
            if client == "http":
                answers = self.each(lambda it: self.http.attempt(attempt(it)), own)
            else:
                answers = self.drivers[client]("attempts", attempts=list(map(attempt, own)))
            for case, answer in zip(own, answers, strict=True):
                case.answer = answer

        with ThreadPoolExecutor() as clients:
            list(clients.map(run_client, {it.client for it in cases}))
        for case in cases:
            if case.answer.get("error") == "refused":
                is_named = re.search(NAMES[case.option], case.answer["message"], re.I)
                case.verdict = "refused" if is_named else f"{case.answer} does not name the option"
        return [it for it in cases if not it.verdict]

    def read_stale(self, reads: list[Case], value: Callable[[Case], str]) -> None:
        """Judges an option that must keep a read at `one` from showing what its side of a partition holds."""

        def attempt(case: Case, value: str | None, may_fail: bool) -> Json:
            weak = {} if case.operation == "feed" else {"level": "one"}
            return case.attempt(value, may_fail, via=case.sides[1], handle=weak)

        def is_stale(case: Case) -> bool:
            return case.answer.get("ok") in (["5"], 1)

        taken = self.run(reads, lambda it: attempt(it, value(it), may_fail=it.should_apply))
        for case in taken:
            case.judge(case.has_failed() or "ok" in case.answer and not is_stale(case), is_stale(case))
        # Without the option, the same read is stale.
        proven = [it for it in taken if it.verdict == "applied"]
        self.run(proven, lambda it: attempt(it, None, may_fail=False))
        for case in proven:
            case.judge(is_stale(case), False, "without the option")

    @contextlib.contextmanager
    def without_n3(self) -> Iterator[None]:
        with self.cluster.fault("partition n1,n2|n3"):
            eventually(lambda: not any(self.cluster.is_ready("all", node) for node in (1, 2, 3)))
            eventually(lambda: not self.cluster.is_ready("quorum", 3))
            yield

    def compare(self, cases: list[Case]) -> None:
        """Checks that the refusals have changed nothing, and that the verdicts are those of the table."""
        refused = [it for it in cases if it.verdict == "refused" and it.is_write]
        for case, state in zip(refused, self.each(self.state, refused), strict=True):
            case.verdict = "refused" if state == case.before else f"refused, but the key holds {state}"
        wrong = []
        for (operation, client), group in itertools.groupby(cases, lambda it: (it.operation, it.client)):
            verdicts, wanted = {it.place: it.verdict for it in group}, expected(client, cases[0].option, operation)
            if not agrees(verdicts, wanted):
                wrong.append(f"{operation} in {client}: the table says {wanted}, but {verdicts}")
        assert not wrong, "\n".join(["", *wrong])


def agrees(verdicts: dict[str, str], wanted: str) -> bool:
    """Whether the verdicts of the places are what a cell of the table says."""
    taken = {place: it for place, it in verdicts.items() if it != "refused"}
    if wanted == "default":
        return taken == {"handle": "ignored"}
    return set(taken.values()) == {"yes": {"applied"}, "other": {"ignored"}, "no": set()}[wanted]


def rounded(ttl_ms: int) -> int:
    return next((it for it in (TTL_MS, HOUR_MS) if it / 2 < ttl_ms < it + 2_000), ttl_ms)


@pytest.fixture(scope="module")
def bench(cluster: Cluster) -> Iterator[Bench]:
    cluster.create_bucket("eventual", "--feed", "1h")
    cluster.create_bucket("strict", "--feed", "1h", "--level", "linearizable")
    with connected(cluster) as drivers, ThreadPoolExecutor(16) as pool:
        for kv in drivers.values():
            # Some clients connect, and get their id, at their first write.
            kv("attempts", attempts=[Case("", "put", "", "", "strict").attempt()])
        yield Bench(cluster, drivers, pool)


def test_an_expiry_is_on_the_key_afterwards(bench: Bench):
    def judge(case: Case) -> None:
        # A lock tells the expiry that its key had while it was held.
        is_held = case.operation == "lock" and "ok" in case.answer
        state = State("", rounded(case.answer["ok"])) if is_held else bench.state(case)
        usual = WRITES.get(case.operation, case.before)
        case.judge(state == State(usual.values, TTL_MS), "ok" in case.answer and state == usual, state)

    cases = bench.cases("ttl_ms")
    bench.each(judge, bench.run(cases, lambda it: it.attempt(TTL_MS)))
    bench.compare(cases)


def test_a_context_leaves_the_value_that_it_has_not_seen(bench: Bench):
    def overtake(case: Case) -> str:
        context = bench.read(case, "all").headers["Quorate-Context"]
        if case.operation in ("put", "put_many", "delete"):
            assert bench.write(case, State("7")).ok
            case.before = State("7")
        return context

    def judge(case: Case) -> None:
        state, usual = bench.state(case), WRITES.get(case.operation, case.before)
        case.judge(state.values.split() == [*usual.values.split(), "7"], "ok" in case.answer and state == usual, state)

    cases = bench.cases("context")
    contexts = dict(zip((it.key for it in cases), bench.each(overtake, cases), strict=True))
    bench.each(judge, bench.run(cases, lambda it: it.attempt(contexts[it.key])))
    bench.compare(cases)


@pytest.mark.parametrize("option", ["op_id", "idempotency_key"])
def test_a_repeat_changes_nothing_and_gets_the_first_answer(bench: Bench, option: str):
    def name(case: Case) -> str:
        if option == "idempotency_key":
            return f"order {case.key}"
        op_id = f"{os.urandom(16).hex()}.0.1.{time.time_ns() // 10**6}"
        if case.operation != "commit":
            return op_id
        # The id of a transaction ends with a digest of its keys.
        steps = [{"op": "incr", "by": 0, "bucket": case.bucket, "key": case.key}]
        other = bench.http.send("POST", "transaction", json={"operations": steps}).json()["transaction"]
        return f"{op_id}.{other.rpartition('.')[2]}"

    def undo(case: Case) -> tuple[Json, State]:
        """Lets a second application show, also that of a put."""
        if (state := bench.state(case)) != WRITES.get(case.operation, case.before):
            case.verdict = f"{case.answer} has left {state}"
        if case.is_write and "." not in case.operation:
            assert bench.write(case, state := case.before, level="linearizable").ok
        return case.answer, state

    def judge(case: Case) -> None:
        is_repeat = (case.answer, bench.state(case)) == firsts[case.key]
        case.judge(is_repeat and case.is_write and case.operation != "lock", "ok" in case.answer)

    # An operation id is made for a level, so its bucket has that level.
    cases = bench.cases(option, "strict" if option == "op_id" else "eventual")
    names = dict(zip((it.key for it in cases), bench.each(name, cases), strict=True))
    taken = bench.run(cases, lambda it: it.attempt(names[it.key]))
    firsts = dict(zip((it.key for it in taken), bench.each(undo, taken), strict=True))
    bench.each(judge, bench.run(taken, lambda it: it.attempt(names[it.key])))
    bench.compare(cases)


def test_the_level_all_fails_without_one_node(bench: Bench):
    cases = bench.cases("level")
    with bench.without_n3():
        taken = bench.run(cases, lambda it: it.attempt("all", may_fail=it.should_apply, via="n1"))
        for case in taken:
            case.judge(case.has_failed(), "ok" in case.answer)
        # What ignores the level is linearizable, so even at `one` it fails at the node that is cut off.
        stronger = [it for it in taken if it.verdict == "ignored" and it.is_write]
        bench.run(stronger, lambda it: it.attempt("one", may_fail=True, via="n3"))
        for case in stronger:
            case.judge(False, case.has_failed(), "at the level one")
    bench.compare(cases)


def test_a_stale_node_does_not_show_a_session_the_past(bench: Bench):
    def write_before(case: Case) -> Json:
        write = {"list.range": "list.push", "count": "delete"}.get(case.operation, "put")
        return case.attempt(operation=write, via=case.sides[0], handle={"session": case.key, "level": "one"})

    def read_back(case: Case) -> Json:
        read = "list.range" if case.operation == "list.push" else "get"
        return case.attempt(None, True, operation=read, via="n3", handle={"session": case.key, "level": "one"})

    cases = bench.cases("session")
    reads, writes = [it for it in cases if not it.is_write], [it for it in cases if it.is_write]
    with bench.without_n3():
        # A read must not miss an earlier write of the session.
        bench.run(reads, write_before)
        assert [it for it in reads if "ok" not in it.answer] == []
        bench.read_stale(reads, lambda it: it.key)
        # A later read must not miss the write.
        taken = bench.run(writes, lambda it: it.attempt(it.key, via="n1"))
        for case in taken:
            case.verdict = "" if "ok" in case.answer else str(case.answer)
        for case in bench.run([it for it in taken if not it.verdict], read_back):
            case.judge(case.has_failed(), "ok" in case.answer)
    bench.compare(cases)


def test_a_stale_fence_changes_nothing_and_a_fenced_read_is_linearizable(bench: Bench):
    def judge_stale(case: Case) -> None:
        if case.answer.get("error") != "fenced" or bench.state(case) != case.before:
            case.judge(False, "ok" in case.answer, bench.state(case))

    def judge_newest(case: Case) -> None:
        state, late = bench.state(case), bench.write(case, State("8"), fence=present)
        case.judge(state == WRITES[case.operation] and late.status_code == 409, False, f"{state}, then {late}")

    versions = (bench.http.send("PUT", "kv/strict/tokens", data="") for _ in range(3))
    stale, present, newest = (it.headers["ETag"].strip('"') for it in versions)
    cases = bench.cases("fence", fence=present)
    reads, writes = [it for it in cases if not it.is_write], [it for it in cases if it.is_write]
    bench.each(judge_stale, bench.run(writes, lambda it: it.attempt(stale)))
    # A later holder writes, and from then on the key refuses the present one.
    bench.each(judge_newest, bench.run([it for it in writes if not it.verdict], lambda it: it.attempt(newest)))
    with bench.without_n3():
        bench.read_stale(reads, lambda _: present)
    bench.compare(cases)


def test_a_deadline_ends_the_wait_for_nodes_that_do_not_answer(bench: Bench):
    def attempt(case: Case) -> Json:
        wait_ms = 1000 * PATIENCE // 2 if case.should_apply else SHORT_MS
        return case.attempt(200, wait_ms=wait_ms, handle={"timeout_ms": HOUR_MS})

    cases = bench.cases("timeout_ms")
    # Over HTTP the deadline is a time of day, and this one has passed.
    for case in bench.run([it for it in cases if it.client == "http"], lambda it: it.attempt(-60_000)):
        case.judge(case.has_failed() and bench.state(case) == case.before, "ok" in case.answer)
    with all_paused(bench.cluster):
        for case in bench.run([it for it in cases if it.client != "http"], attempt):
            case.judge(case.answer.get("error") == "unavailable", case.answer.get("error") == "silent")
    bench.compare(cases)


@pytest.mark.parametrize(("option", "value"), [("fence", "0.0.0.0.1"), ("idempotency_key", "order 1")])
def test_an_option_that_needs_consensus_does_not_lower_the_level_all(bench: Bench, option: str, value: str):
    def writes() -> list[Case]:
        return [it for it in bench.cases(option) if it.operation in ("put", "delete", "list.push")]

    def run(cases: list[Case], may_fail: bool) -> list[Case]:
        taken = bench.run(cases, lambda it: it.attempt(value, may_fail, handle={"level": "all"}))
        assert {(it.client, it.operation) for it in taken} == {(it.client, it.operation) for it in cases}
        return taken

    for case in run(writes(), may_fail=False):
        assert "ok" in case.answer and bench.state(case) == WRITES[case.operation], case
    cases = writes()
    with bench.without_n3():
        assert not [it for it in run(cases, may_fail=True) if "ok" in it.answer]
