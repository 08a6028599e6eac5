"""The same operations through each client and gateway. A class has the methods that its door offers.

    get(level, key)                  all values
    get_many(level, keys)            those of each key
    put(level, key, value, ttl_ms)   without a context, like `delete(level, key)`
    put_many(level, pairs)           a batch; `load` takes the same
    create(key, value)               whether the key was absent, and so has got the value
    swap(key, value)                 whether a compare-and-set held, with a token that was read just before
    incr(key, by)                    the sum
    commit(key, value, other)        a transaction that puts `key` and deletes `other`
    transfer(key, other, by)         whether a transaction found `by` in `key`, and so has moved it
    command(level, *words)           the answer to a Redis command
"""

import http.client
import json
import os
import re
import subprocess

from resp import PATIENCE
from test_scenarios import NotApplied, OutcomeUnknown, addresses

TIMEOUT_MS = 10_000


class Unacknowledged(Exception):
    """The cluster could not serve the operation. Any other failure is an AssertionError."""


class Library:
    """Rust or TypeScript, through its driver."""

    def __init__(self, name, call, cluster, random):
        self.name, self.call, self.random = name, call, random
        call("connect", **addresses(cluster, random.sample((1, 2, 3), 3)))

    def ask(self, *arguments, **fields):
        try:
            return self.call(*arguments, timeout_ms=TIMEOUT_MS, **fields)
        except (NotApplied, OutcomeUnknown) as error:
            assert isinstance(error, OutcomeUnknown) or not re.search("sibling|values|number|type", str(error)), error
            raise Unacknowledged(error) from None

    def get(self, level, key):
        return self.ask("get", key, level=level)["values"]

    def put(self, level, key, value, ttl_ms):
        self.ask("put", key, value, level=level, ttl_ms=ttl_ms)

    def delete(self, level, key):
        self.ask("delete", key, level=level)

    def create(self, key, value):
        return self.ask("cas", key, value)["applied"]

    def swap(self, key, value):
        return self.ask("cas", key, value, token=self.ask("get", key, level="linearizable")["token"])["applied"]

    def incr(self, key, by):
        return self.ask("incr", key, by=by)

    def transfer(self, key, other, by):
        return self.ask("transfer", key, to=other, by=by, tasks=1)[0]


class Python(Library):
    def ask(self, *arguments, **fields):
        return super().ask(*arguments, via=self.random.choice([None, None, None, "n1", "n2", "n3"]), **fields)

    def get_many(self, level, keys):
        return self.ask("get_many", keys=keys, level=level)

    def put_many(self, level, pairs):
        self.ask("put_many", pairs=pairs, level=level)


class Http:
    def __init__(self, cluster, node):
        self.name = f"http n{node}"
        self.connection = http.client.HTTPConnection("127.0.0.1", cluster.port("http", node), timeout=PATIENCE)
        self.close = self.connection.close

    def ask(self, method, path, body=None, headers=None):
        """The response and its body."""
        try:
            self.connection.request(method, f"/v1/{path}", body and body.encode(), headers or {})
            response = self.connection.getresponse()
            text = response.read().decode()
        except ConnectionError as error:
            # A node closes idle connections.
            self.close()
            raise Unacknowledged(error) from None
        self.check(response.status, text)
        return response, text

    @staticmethod
    def check(status, detail):
        if status in (503, 504):
            raise Unacknowledged(detail)
        assert status in (200, 204, 300, 404, 412), detail

    def post(self, path, body):
        response, text = self.ask("POST", path, json.dumps(body))
        assert response.status == 200, text
        return json.loads(text)

    def batch(self, level, operations):
        results = self.post(f"batch?level={level}", {"operations": operations})["results"]
        for result in results:
            self.check(result["status"], result)
        return results

    def get(self, level, key):
        response, text = self.ask("GET", f"kv/default/{key}?level={level}&siblings=true")
        return values_of(json.loads(text)) if response.status == 300 else [text] * (response.status == 200)

    def get_many(self, level, keys):
        return list(map(values_of, self.batch(level, [{"op": "get", "key": key} for key in keys])))

    def put(self, level, key, value, ttl_ms=None):
        self.ask("PUT", f"kv/default/{key}?level={level}" + (f"&ttl={ttl_ms}ms" if ttl_ms else ""), value)

    def put_many(self, level, pairs):
        self.batch(level, [{"op": "put", "key": key, "value": value} for key, value in pairs.items()])

    def delete(self, level, key):
        self.ask("DELETE", f"kv/default/{key}?level={level}")

    def create(self, key, value):
        return self.ask("PUT", f"kv/default/{key}", value, {"If-None-Match": "*"})[0].status == 204

    def swap(self, key, value):
        token = self.ask("GET", f"kv/default/{key}?level=linearizable")[0].headers["ETag"]
        return self.ask("PUT", f"kv/default/{key}", value, {"If-Match": token})[0].status == 204

    def incr(self, key, by):
        return self.command("quorum", "INCRBY", key, by)

    def commit(self, key, value, other):
        steps = [{"op": "put", "key": key, "value": value}, {"op": "delete", "key": other}]
        self.post("transaction", {"operations": steps})

    def command(self, level, *words):
        return self.post(f"command?level={level}", words)["result"]


class Redis:
    def __init__(self, cluster, node):
        self.name, self.connection, self.level = f"redis n{node}", cluster.connect(node=node), None
        self.close = self.connection.close

    def ask(self, *words):
        answer = self.connection(*words)
        if isinstance(answer, str) and answer.startswith("-"):
            assert answer.split()[0] in ("-UNKNOWN", "-UNAVAILABLE", "-OVERLOADED"), answer
            raise Unacknowledged(answer)
        return answer

    def command(self, level, *words):
        if level != self.level:
            self.ask("QUORATE", "LEVEL", level)
            self.level = level
        return self.ask(*words)

    def get(self, level, key):
        return listed(self.command(level, "GET", key))

    def get_many(self, level, keys):
        return list(map(listed, self.command(level, "MGET", *keys)))

    def put(self, level, key, value, ttl_ms):
        self.command(level, "SET", key, value, *(("PX", ttl_ms) if ttl_ms else ()))

    def put_many(self, level, pairs):
        self.command(level, "MSET", *sum(pairs.items(), ()))

    def delete(self, level, key):
        self.command(level, "QUORATE", "DEL", key)

    def create(self, key, value):
        return self.ask("SET", key, value, "NX") == "OK"

    def incr(self, key, by):
        return self.ask("INCRBY", key, by)

    def commit(self, key, value, other):
        answers = [self.ask(*words) for words in (["MULTI"], ["SET", key, value], ["DEL", other], ["EXEC"])]
        assert answers[-1] and answers[-1][0] == "OK", answers


class CommandLine:
    name = "command-line"

    def __init__(self, cluster):
        self.options = ["--cluster", cluster.seeds, "--timeout", f"{TIMEOUT_MS}ms", "--output", "json"]

    def ask(self, *words, stdin="", codes=(0,)):
        command = [os.environ["QUORATE"], *self.options, *map(str, words)]
        ran = subprocess.run(command, input=stdin, capture_output=True, text=True)
        if ran.returncode in (6, 7):
            raise Unacknowledged(ran.stdout + ran.stderr)
        assert ran.returncode in codes, ran
        return ran

    def get(self, level, key):
        return values_of(json.loads(self.ask("get", key, "--level", level, codes=(0, 3)).stdout))

    def put(self, level, key, value, ttl_ms):
        self.ask("put", key, value, "--level", level, *(("--ttl", f"{ttl_ms}ms") if ttl_ms else ()))

    def put_many(self, level, pairs):
        self.ask("mput", *sum(pairs.items(), ()), "--level", level)

    def load(self, level, pairs):
        rows = "".join(f"{key}\t{value}\n" for key, value in pairs.items())
        self.ask("load", "-", "--format", "tsv", "--level", level, stdin=rows)

    def delete(self, level, key):
        self.ask("del", key, "--level", level)

    def create(self, key, value):
        return self.ask("cas", key, "--expect", "absent", "--set", value, codes=(0, 4)).returncode == 0

    def commit(self, key, value, other):
        self.ask("txn", f"put {key} {value}", f"del {other}")

    def command(self, level, *words):
        return json.loads(self.ask("call", *words, "--level", level, codes=(0, 3)).stdout)["result"]


def values_of(item):
    return [sibling["value"] for sibling in item.get("siblings") or []]


def listed(value):
    return [] if value is None else [value]
