"""A proxy on loopback that sends each request twice. The first part of a request's path says how:

    same      twice to one node, one copy after the other. The client gets the second answer
    together  twice to one node, at once
    other     to the first node, and then to each node in turn
    spread    each copy to the next node, as a balancer would
    hashed    greetings to the first node, all else twice to the second, as a balancer that hashes the path might
    broken    once. The first time that a write comes, the proxy breaks the connection in place of an answer
    late      once. `POST /replay` sends each such request again, to every node
    released  as `same`, but the client gets no ticket, so that it sends what the clients of earlier releases send
"""

import contextlib
import http.client
import itertools
import json
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import NamedTuple

from resp import PATIENCE

OF_CONNECTION = {"connection", "content-length", "date", "keep-alive", "transfer-encoding"}


class Request(NamedTuple):
    method: str
    path: str
    headers: dict[str, str]
    body: bytes


class Answer(NamedTuple):
    status: int
    headers: list[tuple[str, str]]
    body: bytes


def send(port: int, request: Request) -> Answer:
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE)) as connection:
        connection.request(request.method, request.path, request.body, request.headers)
        response = connection.getresponse()
        return Answer(response.status, response.getheaders(), response.read())


class Proxy(ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self, ports: list[int]) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.ports, self.turns = ports, itertools.cycle(ports)
        self.broken: set[tuple[str, str, bytes]] = set()
        self.late: list[Request] = []

    def answer(self, mode: str, request: Request) -> Answer | None:
        first, is_greeting = self.ports[0], request.path == "/v1/clients"
        if mode == "replay":
            for port, earlier in itertools.product(self.ports, self.late):
                send(port, earlier)
            return Answer(200, [], b"")
        if mode == "late":
            self.late.append(request)
            return send(first, request)
        if mode == "broken":
            answer, name = send(first, request), (request.method, request.path, request.body)
            is_new = "quorate-delivery" in request.headers and name not in self.broken
            self.broken.add(name)
            return None if is_new else answer
        if mode == "together":
            with ThreadPoolExecutor() as pool:
                return list(pool.map(send, [first] * 2, [request] * 2))[1]
        ports = [first] * 2
        if mode == "spread" or (mode == "other" and not is_greeting):
            ports = [next(self.turns) if mode == "spread" else first, next(self.turns)]
        elif mode == "hashed" and not is_greeting:
            ports = [self.ports[1]] * 2
        _, answer = (send(port, request) for port in ports)
        if mode == "released" and is_greeting:
            greeting = {name: it for name, it in json.loads(answer.body).items() if name != "ticket"}
            return answer._replace(body=json.dumps(greeting).encode())
        return answer


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Proxy

    def forward(self) -> None:
        mode, _, path = self.path[1:].partition("/")
        headers = {name.lower(): it for name, it in self.headers.items() if name.lower() not in OF_CONNECTION}
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        answer = self.server.answer(mode, Request(self.command, f"/{path}", headers, body))
        if answer is None:
            self.close_connection = True
            return
        self.send_response_only(answer.status)
        for name, value in answer.headers:
            if name.lower() not in OF_CONNECTION:
                self.send_header(name, value)
        self.send_header("Content-Length", str(len(answer.body)))
        self.end_headers()
        self.wfile.write(answer.body)

    do_GET = do_PUT = do_POST = do_DELETE = forward


@contextlib.contextmanager
def doubling_proxy(ports: list[int]) -> Iterator[str]:
    """The URL of a proxy before the nodes with these HTTP ports."""
    with Proxy(ports) as proxy:
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{proxy.server_port}"
        finally:
            proxy.shutdown()
