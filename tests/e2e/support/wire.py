"""The native protocol, as far as a test needs it to send a hello, or to lose and forge answers.

The numbers are those of variants on the wire. No release changes them.
"""

import contextlib
import io
import socket
import socketserver
import struct
import threading

VERSION = 21
# Methods of `KeyValue`.
WRITE, CHANGE, CHANGE_LAYOUT, COMMAND = 1, 2, 12, 42
# Answers to a hello.
WELCOME, REFUSED, PRESENCE = 0, 1, 3


def hello(*payload, version=VERSION):
    return b"QRTE" + struct.pack(">HH", version, len(payload)) + bytes(payload)


# Hellos of the classes `Admin` and `Discovery`.
FOR_FAULTS, N3_ASKS_N1 = hello(0, 3, 0, 0, 0), hello(0, 5, 1, 3, 1, 0, 0, 0)


def read_hello(stream):
    head = stream.read(8)
    return head + stream.read(int.from_bytes(head[6:]))


def frames(stream):
    while length := stream.read(4):
        yield stream.read(int.from_bytes(length))


def varint(stream):
    """Its bytes."""
    byte = stream.read(1)
    return byte + varint(stream) if byte[0] & 0x80 else byte


def id_and_method(request):
    stream = io.BytesIO(request)
    if stream.read(1) != b"\0":  # a cancellation
        return None, None
    _deadline, _trace = (varint(stream), varint(stream)), (stream.read(16), varint(stream), varint(stream))
    return varint(stream), stream.read(1)[0]


@contextlib.contextmanager
def listening(address, serve):
    """Meanwhile `serve` gets each connection, in a thread of its own."""

    class Server(socketserver.ThreadingTCPServer):
        allow_reuse_address = daemon_threads = True

        def finish_request(self, connection, _):
            with contextlib.suppress(OSError):
                serve(connection)

    with Server(address, None) as server:
        threading.Thread(target=server.serve_forever, args=[0.02]).start()
        try:
            yield
        finally:
            server.shutdown()


class Proxy:
    """Serves clients for `listening`, and passes their calls on to the node at `behind`."""

    def __init__(self, behind):
        self.behind, self.method, self.error, self.answer = behind, None, None, None

    @contextlib.contextmanager
    def fault(self, method, error=None, answer=None):
        """With `error`, answers the calls of a method with those bytes, and the node does not see them.

        Otherwise `answer` gets each answer of the node. It returns another, b"" to drop it, or None to hang up.
        """
        self.error, self.answer, self.method = error, answer, method
        try:
            yield
        finally:
            self.method = None

    def __call__(self, client):
        lock, faults = threading.Lock(), {}

        def send(to, frame):
            with lock:
                to.sendall(len(frame).to_bytes(4) + frame)

        def pass_answers():
            with contextlib.suppress(OSError):
                for frame in frames(answers):
                    if (frame := faults.pop(varint(io.BytesIO(frame)), bytes)(frame)) is None:
                        break
                    if frame:
                        send(client, frame)
                client.shutdown(socket.SHUT_RDWR)

        with socket.create_connection(self.behind) as node:
            requests, answers = client.makefile("rb"), node.makefile("rb")
            node.sendall(read_hello(requests))
            client.sendall(read_hello(answers))
            threading.Thread(target=pass_answers, daemon=True).start()
            for frame in frames(requests):
                number, method = id_and_method(frame)
                if number and method == self.method:
                    if self.error:
                        send(client, number + bytes([0, method, 1, *self.error]))
                        continue
                    faults[number] = self.answer
                send(node, frame)
            node.shutdown(socket.SHUT_RDWR)
