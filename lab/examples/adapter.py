"""An adapter for `quorate compare`, to the store in toy_store.py. docs/lab/adapters.md describes the protocol."""

import json
import socket
import sys
import threading
from pathlib import Path
from typing import Any

Message = dict[str, Any]
STORE = str(Path(__file__).with_name("toy_store.py"))
PRINTING = threading.Lock()


def command(node: Message, nodes: list[Message]) -> list[str]:
    """A node listens on its own port, and reaches the others through their proxies."""
    peers = [str(other["proxies"][0]) for other in nodes if other != node]
    return [sys.executable, STORE, str(node["ports"][0]), *peers]


def call(request: Message) -> Message:
    """Reads or writes at one node. It never retries: a write must not be applied twice."""
    host, port = request["address"].rsplit(":", 1)
    try:
        connection = socket.create_connection((host, int(port)), request["timeout_ms"] / 1000)
    except OSError as error:
        return {"outcome": "unreachable", "error": str(error)}
    try:
        with connection, connection.makefile("rw") as stream:
            print(json.dumps([request["op"], request["key"], request.get("value")]), file=stream, flush=True)
            return {"outcome": "ok", "value": json.loads(stream.readline())}
    except (OSError, ValueError) as error:
        return {"outcome": "unknown", "error": str(error)}


def answer(request: Message) -> None:
    """Prints the reply to one request."""
    reply: Message
    if request["op"] == "describe":
        reply = {"name": "toy", "modes": [{"name": "gossip", "promise": "written-values"}]}
    elif request["op"] == "launch":
        reply = {"commands": [command(node, request["nodes"]) for node in request["nodes"]]}
    else:
        reply = call(request)
    with PRINTING:
        print(json.dumps({"id": request["id"], **reply}), flush=True)


for line in sys.stdin:
    threading.Thread(target=answer, args=[json.loads(line)]).start()
