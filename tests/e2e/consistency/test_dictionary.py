"""Without concurrency, `quorum` is a map: random operations through all doors and nodes answer as a dictionary does.

Each user is a thread with keys of its own, and runs one operation at a time. A key is retired when one of its writes is
not acknowledged. OPERATIONS says how many all users run together. SEED chooses them, but does not repeat the timing.
"""

import contextlib
import itertools
import os
import threading
import time
from collections import Counter, defaultdict, deque
from concurrent.futures import ThreadPoolExecutor
from random import Random

import pytest

from conftest import demo, eventually
from every_door import CommandLine, Http, Library, Python, Redis, Unacknowledged, listed
from test_scenarios import CLIENTS, driver

OPERATIONS = int(os.environ.get("OPERATIONS", 4_000))
SEED = int(os.environ.get("SEED", Random().randrange(10**9)))
USERS, KEYS_PER_USER = 8, 3
LEVELS = ["quorum"] * 5 + ["all", "each_quorum", "linearizable"]
SHARES = {"rust": 30, "python": 30, "typescript": 20, "http": 10, "redis": 10, "command-line": 2}
FIELDS = "a", "b", "c"
SKEW_SECONDS, SHORT_TTL_MS, LONG_TTL_MS = 2, 200, 86_400_000
# After this time a short value has expired by every clock.
REST_SECONDS = 2 * SKEW_SECONDS + 1


class Scores(dict):
    """A sorted set."""


class User:
    """Each step asks a door about `key`, and perhaps `other`, and does the same to `model`."""

    def __init__(self, name, doors, random):
        self.doors, self.random = doors, random
        self.fresh_keys = (f"{name}:{number}" for number in itertools.count())
        self.fresh_values = map(str, itertools.count(1_000, 1_000))
        # A text, a collection, or None for each key that is not retired.
        self.model = {}
        # The keys in use, and those that wait for their expiry.
        self.active, self.resting = [], deque()
        self.histories, self.wrong = defaultdict(lambda: deque(maxlen=8)), []
        self.sent, self.acknowledged = Counter(), Counter()

    def ask(self, method, *arguments):
        doors = [door for door in self.doors if hasattr(door, method)]
        [door] = self.random.choices(doors, [SHARES[kind_of(door)] for door in doors])
        self.sent[kind_of(door)] += 1
        began, answer = time.monotonic(), "failed"
        try:
            answer = getattr(door, method)(*arguments)
        finally:
            line = f"{began:.3f} to {time.monotonic():.3f} {door.name}: {method}{arguments} -> {answer}"
            for key in self.touched:
                self.histories[key].append(line)
        self.acknowledged[kind_of(door)] += 1
        return answer

    def level(self):
        return self.random.choice(LEVELS)

    def command(self, *words):
        return self.ask("command", self.level(), *words)

    def read(self, key, level=None):
        held, level = self.model[key], level or self.level()
        if is_plain(held):
            assert self.ask("get", level, key) == listed(held)
        elif isinstance(held, Scores):
            assert self.ask("command", level, "ZRANGE", key, 0, -1) == sorted(held, key=held.get)
        elif isinstance(held, dict):
            assert self.ask("command", level, "HMGET", key, *FIELDS) == list(map(held.get, FIELDS))
        elif isinstance(held, set):
            assert sorted(self.ask("command", level, "SMEMBERS", key)) == sorted(held)
        else:
            assert self.ask("command", level, "LRANGE", key, 0, -1) == held

    def read_both(self, key, other):
        assert self.ask("get_many", self.level(), [key, other]) == [listed(self.model[it]) for it in (key, other)]

    def put(self, key):
        self.model[key] = next(self.fresh_values)
        self.ask("put", self.level(), key, self.model[key], self.random.choice([None, None, None, LONG_TTL_MS]))

    def put_both(self, *keys, method="put_many"):
        pairs = {key: next(self.fresh_values) for key in keys}
        self.ask(method, self.level(), pairs)
        self.model |= pairs

    def load(self, *keys):
        self.put_both(*keys, method="load")

    def delete(self, key):
        self.ask("delete", self.level(), key)
        self.model[key] = None

    def remove(self, key):
        assert self.command("DEL", key) == (self.model[key] is not None)
        self.model[key] = None

    def create(self, key):
        value = next(self.fresh_values)
        assert self.ask("create", key, value) == (self.model[key] is None)
        self.model[key] = self.model[key] or value

    def swap(self, key):
        self.model[key] = next(self.fresh_values)
        assert self.ask("swap", key, self.model[key])

    def add(self, key, by):
        self.model[key] = str(int(self.model[key] or 0) + by)
        return int(self.model[key])

    def incr(self, key):
        assert self.ask("incr", key, 7) == self.add(key, 7)

    def commit(self, key, other):
        self.model |= {key: next(self.fresh_values), other: None}
        self.ask("commit", key, self.model[key], other)

    def transfer(self, key, other):
        is_enough = int(self.model[key] or 0) >= 5
        assert self.ask("transfer", key, other, 5) == is_enough
        if is_enough:
            self.add(key, -5)
            self.add(other, 5)

    def renew(self, key):
        assert self.command("PEXPIRE", key, LONG_TTL_MS) == (self.model[key] is not None)

    def expire(self, key):
        if self.random.random() < 0.7:
            self.ask("put", self.level(), key, next(self.fresh_values), SHORT_TTL_MS)
        else:
            assert self.command("PEXPIRE", key, SHORT_TTL_MS) == (self.model[key] is not None)
        self.model[key] = None
        self.active.remove(key)
        self.resting.append((time.monotonic() + REST_SECONDS, key))

    def add_entry(self, key):
        held = self.model[key] = self.model[key] or self.random.choice([dict, set, list, Scores])()
        field, value = self.random.choice(FIELDS), next(self.fresh_values)
        if isinstance(held, Scores):
            assert self.command("ZADD", key, value, field) == (field not in held)
            held[field] = int(value)
        elif isinstance(held, dict):
            assert self.command("HSET", key, field, value) == (field not in held)
            held[field] = value
        elif isinstance(held, set):
            assert self.command("SADD", key, field) == (field not in held)
            held.add(field)
        else:
            held.append(value)
            assert self.command("RPUSH", key, value) == len(held)

    def remove_entry(self, key):
        held, field = self.model[key], self.random.choice(FIELDS)
        if isinstance(held, dict):
            assert self.command("ZREM" if isinstance(held, Scores) else "HDEL", key, field) == (field in held)
            held.pop(field, None)
        elif isinstance(held, set):
            assert self.command("SREM", key, field) == (field in held)
            held.discard(field)
        else:
            assert self.command("LPOP", key) == held.pop(0)
        self.model[key] = held or None

    def leave(self, key):
        """Keeps the key as it is until the end, so that a write which arrives late shows."""
        self.active.remove(key)

    def choose(self, key, other):
        """A step that fits what the keys hold, and its keys."""
        held = self.model[key]
        of_one = {self.read: 35, self.put: 20, self.delete: 10, self.remove: 2, self.renew: 2, self.expire: 2}
        of_one[self.leave] = 4
        of_two = {self.put_both: 3, self.load: 0.4, self.commit: 2}
        if is_plain(held):
            of_one |= {self.create: 6, self.incr: 5, self.swap if held else self.add_entry: 8}
        else:
            of_one |= {self.read: 80, self.add_entry: 80, self.remove_entry: 40}
        if is_plain(held) and is_plain(self.model[other]):
            of_two |= {self.read_both: 3, self.transfer: 2}
        weights = of_one | of_two
        [step] = self.random.choices(list(weights), weights.values())
        return step, (key,) if step in of_one else (key, other)

    def take(self, step, keys, **options):
        """Returns whether the step was answered."""
        self.touched = keys
        try:
            step(*keys, **options)
        except Unacknowledged:
            if step not in (self.read, self.read_both):
                self.retire(keys)
            return False
        except AssertionError as error:
            lines = sorted({line for key in keys for line in self.histories[key]})
            self.wrong.append("\n    ".join([f"{' and '.join(keys)}: {str(error).splitlines()[0]}", *lines]))
            self.retire(keys)
        return True

    def retire(self, keys):
        self.active = [key for key in self.active if key not in keys]
        for key in keys:
            del self.model[key]

    def work(self):
        while self.sent.total() < OPERATIONS / USERS:
            while len(self.active) < KEYS_PER_USER:
                has_rested = self.resting and self.resting[0][0] < time.monotonic()
                self.active.append(self.resting.popleft()[1] if has_rested else next(self.fresh_keys))
                self.model[self.active[-1]] = None
            self.take(*self.choose(*self.random.sample(self.active, 2)))

    def read_everything(self):
        # Redis would show only one of several siblings.
        self.doors = [door for door in self.doors if isinstance(door, Http)]
        eventually(lambda: not self.resting or self.resting[-1][0] < time.monotonic())
        for key in list(self.model):
            eventually(lambda key=key: self.take(self.read, [key], level="all"))


def is_plain(held):
    return held is None or isinstance(held, str)


def kind_of(door):
    return door.name.split()[0]


def new_user(number, cluster, stack):
    random = Random(f"{SEED}.{number}")
    doors = [stack.enter_context(contextlib.closing(it(cluster, node))) for it in (Http, Redis) for node in (1, 2, 3)]
    for client in CLIENTS:
        library = Python if client == "python" else Library
        doors.append(library(client, stack.enter_context(driver(client)), cluster, random))
    return User(f"user{number}", [*doors, CommandLine(cluster)], random)


def disturb(cluster, stop):
    """One fault after the other. Half of the time, the clock of one node is wrong as well."""
    random = Random(SEED)
    while not stop.is_set():
        one, two, three = random.sample(["n1", "n2", "n3"], 3)
        faults = [
            (f"slow {one} {random.randint(5, 60)}ms", "heal", 1.5),
            (f"latency {two}-{three} {random.randint(10, 80)}ms", "heal", 1.5),
            (f"partition {three}|{one},{two}", "heal", 1.5),
            (f"partition {one}>{two}", "heal", 0.8),
            *((f"pause {node}", f"resume {node}", 0.5) for node in (one, two, three)),
        ]
        for fault, undo, seconds in random.sample(faults, len(faults)):
            skew = f"skew n{random.randint(1, 3)} {random.choice('+-')}{SKEW_SECONDS}s"
            for line in [skew, fault][random.randrange(2) :]:
                assert cluster.prompt(line)["succeeded"], line
            stop.wait(random.uniform(0.05, seconds))
            for line in dict.fromkeys([undo, "heal"]):
                assert cluster.prompt(line)["succeeded"], line
            if stop.wait(random.uniform(0.1, 0.6)):
                break


@pytest.mark.timeout(300 + OPERATIONS // 20)
@pytest.mark.parametrize("condition", ["healthy", "faults"])
def test_every_answer_is_that_of_a_dictionary(condition):
    with demo() as cluster, ThreadPoolExecutor(USERS + 1) as pool, contextlib.ExitStack() as stack:
        users, stop = [new_user(number, cluster, stack) for number in range(USERS)], threading.Event()
        disturbed = condition == "faults" and pool.submit(disturb, cluster, stop)
        try:
            list(pool.map(User.work, users))
        finally:
            stop.set()
        if disturbed:
            disturbed.result()
        sent = sum((user.sent for user in users), Counter())
        acknowledged = sum((user.acknowledged for user in users), Counter())
        eventually(lambda: all(cluster.is_ready("all", node) for node in (1, 2, 3)))
        list(pool.map(User.read_everything, users))
    wrong, keys = [it for user in users for it in user.wrong], sum(len(user.histories) for user in users)
    summary = f"SEED={SEED}: {len(wrong)} of {keys} keys wrong; {acknowledged.total()} of {sent.total()} acknowledged"
    print(summary, *wrong[:20], sep="\n")
    assert len(wrong) == 0, summary
    assert all(acknowledged[door] > 0.7 * sent[door] for door in SHARES), (acknowledged, sent)
