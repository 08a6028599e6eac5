"""The attempts of test_options.py as plain HTTP requests, the way a user of curl would send them."""

import json
import threading
import time
from typing import Any

import requests

from conftest import Cluster

Json = dict[str, Any]
# These operations are made of several requests, so only the clients have them.
MISSING = {"update", "lock", "transaction"}
HEADERS = {
    "level": "Quorate-Level",
    "context": "Quorate-Context",
    "op_id": "Idempotency-Key",
    "idempotency_key": "Idempotency-Key",
}


class PlainHttp:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.threads = cluster, threading.local()
        self.sessions: dict[str, str] = {}

    def send(self, method: str, path: str, node: int = 1, **options: Any) -> requests.Response:
        if not hasattr(self.threads, "connections"):
            self.threads.connections = requests.Session()
            self.threads.connections.trust_env = False
        return self.threads.connections.request(method, f"{self.cluster.url(node)}/v1/{path}", **options)

    def attempt(self, attempt: Json) -> Json:
        """Answers as a driver does."""
        options = attempt["handle"] | attempt["call"]
        method, path, query, content = request_of(attempt, options)
        headers = {name: options[it] for it, name in HEADERS.items() if it in options} | content.pop("headers", {})
        if "session" in options:
            headers["Quorate-Session"] = self.sessions.get(options["session"], "new")
        if "timeout_ms" in attempt["call"]:
            headers["Quorate-Deadline"] = str(int(1000 * time.time()) + options["timeout_ms"])
        if "fence" in options:
            query["fence"] = options["fence"]
        if "ttl_ms" in options:
            query["ttl"] = f"{options['ttl_ms']}ms"
        request = {"params": query, "headers": headers, "stream": True, **content}
        with self.send(method, path, int(attempt.get("via", "n1")[1:]), **request) as response:
            if "Quorate-Session" in response.headers:
                self.sessions[options["session"]] = response.headers["Quorate-Session"]
            return answer_of(attempt["operation"], response)


def request_of(attempt: Json, options: Json) -> tuple[str, str, Json, Json]:
    """The method, path, query and content. Takes those options out of `options` that go into the content."""
    bucket, key = attempt["bucket"], attempt["key"]
    path, step = f"kv/{bucket}/{key}", {"bucket": bucket, "key": key}

    def words(route: str, name: str, *arguments: object) -> tuple[str, str, Json, Json]:
        return "POST", route, {"bucket": bucket}, {"json": [name, key, *arguments]}

    def steps(route: str, **fields: object) -> tuple[str, str, Json, Json]:
        if "ttl_ms" in options:
            fields["ttl"] = f"{options.pop('ttl_ms')}ms"
        if "context" in options:
            fields["context"] = options.pop("context")
        return "POST", route, {}, {"json": {"operations": [step | fields]}}

    return {
        "get": lambda: ("GET", path, {}, {}),
        "put": lambda: ("PUT", path, {}, {"data": "6"}),
        "delete": lambda: ("DELETE", path, {}, {}),
        "cas": lambda: ("PUT", path, {}, {"data": "6", "headers": {"If-Match": attempt["token"]}}),
        "incr": lambda: words("command", "INCRBY", 1),
        "append": lambda: words("change", "append", "6"),
        "set_if_greater": lambda: words("change", "set_if_greater", 6),
        "expire": lambda: words("change", "expire", f"{options.pop('ttl_ms', 3_600_000)}ms"),
        "persist": lambda: words("change", "persist"),
        "read_many": lambda: steps("batch", op="get"),
        "put_many": lambda: steps("batch", op="put", value="6"),
        "scan": lambda: ("GET", f"kv/{bucket}", {"prefix": key}, {}),
        "count": lambda: ("GET", f"kv/{bucket}", {"prefix": key, "values": "false"}, {}),
        "watch": lambda: ("GET", "watch", {"bucket": bucket, "key": key}, {}),
        "feed": lambda: ("GET", "feed", {"bucket": bucket, "prefix": key}, {}),
        "list.range": lambda: words("command", "LRANGE", 0, -1),
        "list.push": lambda: words("command", "RPUSH", "6"),
        "log.push": lambda: words("change", "push", "6"),
        "commit": lambda: steps("transaction", op="incr"),
    }[attempt["operation"]]()


def answer_of(operation: str, response: requests.Response) -> Json:
    if operation == "cas" and response.status_code in (204, 412):
        return {"ok": response.ok}
    if operation == "get" and response.status_code in (200, 404):
        return {"ok": [response.text] * response.ok}
    if not response.ok:
        return failure(response.json())
    if operation == "watch":
        event, data = (line.split(b": ", 1)[1] for _, line in zip(range(2), response.iter_lines(1), strict=False))
        if event == b"problem":
            return failure(json.loads(data))
        return {"ok": values([json.loads(data)]) if event == b"key" else []}
    body = response.json() if response.content else {}
    if problem := next((it["problem"] for it in body.get("results", []) if "problem" in it), None):
        return failure(problem)
    match operation:
        case "read_many" | "scan" | "feed":
            return {"ok": values(body.get("results") or body.get("items") or body.get("events", []))}
        case "count":
            return {"ok": len(body["items"])}
    return {"ok": body.get("result")}


def values(items: list[Json]) -> list[str]:
    return [sibling["value"] for item in items for sibling in item.get("siblings", [])]


def failure(problem: Json) -> Json:
    kinds = {400: "refused", 408: "unavailable", 503: "unavailable", 504: "unavailable"}
    kind = "fenced" if problem.get("fenced") else kinds.get(problem["status"], "wrong")
    return {"error": kind, "message": problem["detail"]}
