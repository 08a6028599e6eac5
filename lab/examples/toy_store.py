"""A node of a toy store, for adapter.py: in memory, last write wins, replicated by gossip.

Usage: toy_store.py PORT PEER_PORT..
"""

import contextlib
import json
import socket
import sys
import threading
import time

GOSSIP_EVERY_S = 0.05
ABSENT = (0, None)
LOCK = threading.Lock()
# The stamp and value of each key.
data: dict[str, tuple[int, str | None]] = {}


def serve(connection: socket.socket) -> None:
    """Answers a client, or merges what a peer sends."""
    with contextlib.suppress(OSError, ValueError), connection, connection.makefile() as lines:
        for op, key, value in map(json.loads, lines):
            with LOCK:
                if op == "merge":
                    data.update({name: max(tuple(theirs), data.get(name, ABSENT)) for name, theirs in value.items()})
                    continue
                if op == "write":
                    data[key] = (time.time_ns(), value)
                connection.sendall(json.dumps(data.get(key, ABSENT)[1]).encode() + b"\n")


def gossip(port: int) -> None:
    """Sends all data to one peer, again and again."""
    while True:
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port)) as connection:
            while True:
                connection.sendall(json.dumps(["merge", None, data.copy()]).encode() + b"\n")
                time.sleep(GOSSIP_EVERY_S)
        time.sleep(GOSSIP_EVERY_S)


listener = socket.create_server(("127.0.0.1", int(sys.argv[1])))
for peer in sys.argv[2:]:
    threading.Thread(target=gossip, args=[int(peer)]).start()
while True:
    threading.Thread(target=serve, args=[listener.accept()[0]]).start()
