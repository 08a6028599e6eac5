"""A Redis client that hides nothing: it returns the bytes of each answer."""

import socket

# Seconds that a test waits for anything.
PATIENCE = 60


def encode(*words):
    words = [word if isinstance(word, bytes) else str(word).encode() for word in words]
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)


class Connection:
    """To a port on loopback, to a host and a port, or to the path of a socket. `tls` is an SSLContext."""

    def __init__(self, address, tls=None, source=None):
        address = ("127.0.0.1", address) if isinstance(address, int) else address
        self.socket = socket.socket(socket.AF_INET if isinstance(address, tuple) else socket.AF_UNIX)
        self.socket.settimeout(PATIENCE)
        if source:
            self.socket.bind((source, 0))
        self.socket.connect(address if isinstance(address, tuple) else str(address))
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_hostname=address[0])
        self.input, self.send = self.socket.makefile("rb"), self.socket.sendall

    def __call__(self, *words):
        """Runs a command, and returns the value of its answer. An error is a text that begins with a minus."""
        self.send(encode(*words))
        return self.read()[1]

    def read(self):
        """The next answer: its bytes, and its value. Each character of a text stands for one byte."""
        line = self.input.readline()
        assert line.endswith(b"\r\n"), "the server has closed the connection"
        mark, text = chr(line[0]), line[1:-2].decode("latin-1")
        if mark == "_" or (mark in "$*" and text == "-1"):
            return line, None
        if mark in "$=":
            content = self.input.read(int(text) + 2)
            return line + content, content[:-2].decode("latin-1")
        if mark in "*~%":
            items = [self.read() for _ in range(int(text) * (2 if mark == "%" else 1))]
            raw, values = line + b"".join(raw for raw, _ in items), [value for _, value in items]
            return raw, dict(zip(values[::2], values[1::2])) if mark == "%" else values
        return line, int(text) if mark == ":" else {"+": "", ",": "", "(": "", "#": "", "-": "-"}[mark] + text

    def at(self, level):
        """Names the level of the connection, unless that is None."""
        assert level is None or self("QUORATE", "LEVEL", level) == "OK"
        return self

    def resp3(self):
        assert self("HELLO", 3)["proto"] == 3
        return self

    def close(self):
        self.input.close()
        self.socket.close()
