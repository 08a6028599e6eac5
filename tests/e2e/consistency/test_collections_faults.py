"""Large collections while nodes are killed, replaced and cut off. `PLAYERS=1000000` gives the full size."""

import collections
import contextlib
import itertools
import os
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from conftest import demo, eventually
from nodes import Nodes
from regional import cut_off, regional
from resp import PATIENCE

PLAYERS = int(os.environ.get("PLAYERS", 50_000))
UNKNOWN = object()


class Caller:
    """Repeats a command that was not applied, at any node that runs."""

    def __init__(self, nodes, level):
        self.nodes, self.level, self.redis = nodes, level, None

    def __call__(self, *words):
        end, answer = time.monotonic() + 3 * PATIENCE, None
        while time.monotonic() < end:
            is_sent = False
            try:
                if not self.redis:
                    self.redis = self.nodes.redis(node=random.choice(list(self.nodes.processes)))
                    assert self.redis("QUORATE", "LEVEL", self.level) == "OK"
                is_sent = True
                answer = self.redis(*words)
            except (OSError, AssertionError):
                answer = "-UNKNOWN" if is_sent else "-CLOSED"
            if not (isinstance(answer, str) and answer.startswith("-")):
                return answer
            self.redis = None
            if answer.startswith("-UNKNOWN"):
                return UNKNOWN
            time.sleep(0.05)
        raise AssertionError(f"{words[:2]}: {answer}")

    def surely(self, *words):
        """For commands that may be applied twice."""
        return next(answer for answer in (self(*words) for _ in range(20)) if answer is not UNKNOWN)


class Game:
    """Two scorers, a producer and eight consumers."""

    def __init__(self, nodes):
        self.nodes, self.is_over, self.steps = nodes, threading.Event(), collections.Counter()
        # The scores that each player may have.
        self.scores = [{player} for player in range(PLAYERS)]
        self.pushed, self.maybe_pushed, self.popped = set(), set(), []
        call = Caller(nodes, "quorum")
        for start in range(0, PLAYERS, 1_000):
            call.surely("ZADD", "board", *(it for n in range(start, start + 1_000) for it in (n, f"p{n}")))
        self.jobs, self.pauses = itertools.count(), collections.Counter()
        for _ in range(PLAYERS // 10_000):
            self.produce(call, 1_000)

    def repeat(self, step, level):
        call = Caller(self.nodes, level)
        while not self.is_over.is_set():
            step(call)
            self.steps[step.__name__] += 1

    def add(self, call):
        player = random.randrange(0, PLAYERS, 2)
        answer, sums = call("ZINCRBY", "board", 7, f"p{player}"), {it + 7 for it in self.scores[player]}
        assert answer is UNKNOWN or int(answer) in sums
        self.scores[player] = sums | self.scores[player] if answer is UNKNOWN else sums

    def put(self, call):
        player, score = random.randrange(1, PLAYERS, 2), random.randrange(PLAYERS)
        if len(self.scores[player]) == 1:
            is_unknown = call("ZADD", "board", score, f"p{player}") is UNKNOWN
            self.scores[player] = {score} | (self.scores[player] if is_unknown else set())

    def produce(self, call, count=10):
        jobs = [f"job{next(self.jobs)}" for _ in range(count)]
        (self.maybe_pushed if call("RPUSH", "queue", *jobs) is UNKNOWN else self.pushed).update(jobs)

    def consume(self, call):
        self.popped.append(call("LPOP", "queue"))

    def ping(self, _):
        """Notes how long a node has kept a client waiting that needs no key."""
        with contextlib.suppress(OSError, AssertionError):
            node = random.choice(list(self.nodes.processes))
            with contextlib.closing(self.nodes.redis(node=node)) as redis:
                redis("PING")  # The node may still be starting.
                for _ in range(5):
                    self.is_over.wait(0.01)
                    began, _ = time.monotonic(), redis("PING")
                    self.pauses[node] = max(self.pauses[node], round(time.monotonic() - began, 2))

    def goes_on(self):
        before = self.steps.copy()
        eventually(lambda: all(self.steps[it] > before[it] + 30 for it in ("add", "put", "produce", "consume")))


def test_a_leaderboard_and_a_queue_stay_right_while_nodes_are_killed_and_one_is_replaced(tmp_path):
    with Nodes(tmp_path, tls=False) as nodes, ThreadPoolExecutor(12) as pool:
        game = Game(nodes)
        steps = [game.ping, game.add, game.put, game.produce, *[game.consume] * 8]
        running = [pool.submit(game.repeat, step, "quorum") for step in steps]
        try:
            for node in 1, 2:
                game.goes_on()
                nodes.kill(node)
                game.goes_on()
                nodes.start(node)
                nodes.until_ready()
            nodes.lose(3)
            game.goes_on()
            nodes.configure(4, [4])
            nodes.start(4, "--init", "--join", f"{nodes.host(1)}:7400", "--yes")
            eventually(lambda: nodes.is_ready(4))
            nodes.run("node", "replace", "n3", "--with", "n4", "--yes")
            nodes.kill(1)
            game.goes_on()
        finally:
            game.is_over.set()
        for it in running:
            it.result()

        call = Caller(nodes, "linearizable")
        board = call.surely("ZRANGE", "board", 0, -1, "WITHSCORES")
        ranked = [(int(score), name) for name, score in zip(board[::2], board[1::2], strict=True)]
        assert len({name for _, name in ranked}) == len(ranked) == PLAYERS and ranked == sorted(ranked)
        assert not [(name, score) for score, name in ranked if score not in game.scores[int(name[1:])]]
        jobs = [it for it in game.popped if isinstance(it, str)] + call.surely("LRANGE", "queue", 0, -1)
        assert len(jobs) == len(set(jobs)) and set(jobs) <= game.pushed | game.maybe_pushed
        lost, unknown = len(game.pushed - set(jobs)), game.popped.count(UNKNOWN)
        assert lost <= unknown
        print(f"{dict(game.steps)}; {unknown} pops were unknown, and took {lost} jobs")
        print(f"longest PING of each node in seconds: {dict(game.pauses)}")


def test_both_sides_of_a_partition_are_kept_and_a_delete_spares_what_it_has_not_seen():
    def members(numbers):
        return [f"member:{n:06}" for n in numbers]

    with demo() as cluster:
        sides = [cluster.connect(node=node) for node in (1, 2, 3)]
        for key, start in itertools.product(("merged", "deleted"), range(0, 20_000, 1_000)):
            assert sides[0]("SADD", key, *members(range(start, start + 1_000))) == 1_000
        for redis in sides:
            assert redis("QUORATE", "LEVEL", "one") == "OK"
        eventually(lambda: all(redis("SCARD", key) == 20_000 for redis in sides for key in ("merged", "deleted")))
        with cluster.fault("partition n1|n2,n3"):
            assert sides[0]("SREM", "merged", *members(range(0, 20_000, 20))) == 1_000
            assert sides[1]("SADD", "merged", *members([0, 20_000])) == 1
            assert (sides[0]("DEL", "deleted"), sides[1]("SADD", "deleted", "late")) == (1, 1)
        expected = members(n for n in range(20_001) if n % 20 or n in (0, 20_000))
        eventually(lambda: all(redis("SMEMBERS", "deleted") == ["late"] for redis in sides))
        eventually(lambda: all(redis("SMEMBERS", "merged") == expected for redis in sides))


def test_regions_write_a_large_collection_while_they_are_cut_off_from_each_other(tmp_path):
    def add(redis, numbers):
        eventually(lambda: isinstance(redis("SADD", "set", *(f"{n:0200}" for n in numbers)), int))

    def everywhere(count):
        eventually(lambda: all(redis("SCARD", "set") == count for redis in (eu, us, without_copy)))

    with regional(tmp_path) as nodes:
        eu, us, without_copy = (nodes.redis(node=node) for node in (1, 3, 4))
        assert without_copy("QUORATE", "LEVEL", "linearizable") == "OK"
        for start in range(0, 10_000, 1_000):
            add(eu, range(start, start + 1_000))
        everywhere(10_000)
        cut_off(nodes, 3)
        add(eu, range(10_000, 11_000))
        add(us, range(11_000, 12_000))
        add(without_copy, [12_000])
        assert us("SREM", "set", "0" * 200) == 1 and us("SCARD", "set") == 10_999
        assert nodes.http("DELETE", "/v1/faults").ok
        everywhere(12_000)
        assert all(list(map(int, it("SMEMBERS", "set"))) == list(range(1, 12_001)) for it in (eu, us, without_copy))
