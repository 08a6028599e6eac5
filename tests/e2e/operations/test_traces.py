"""Traces, as the OTLP receiver of the OpenTelemetry Collector gets them. The program otel-tui has that receiver."""

import contextlib
import json
import os
import pty
import socket
import subprocess
import termios
import threading
import types
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
import requests

from conftest import eventually, own_network
from nodes import Nodes
from pages import ROOT
from test_scenarios import CLIENTS, driver

PARENT = "00f067aa0ba902b7"


@pytest.fixture(scope="module")
def receiver():
    """Its URL, and all that it has drawn on its terminal."""
    done = subprocess.run([ROOT / "scripts/prepare-conda", "otel-tui", "0.7.1"], stdout=subprocess.PIPE, text=True)
    if done.returncode == 3 and os.environ.get("CI") != "true":
        pytest.skip("without micromamba there is no OTLP receiver")
    done.check_returncode()
    host, (screen, terminal), drawn = f"{own_network()}1", pty.openpty(), bytearray()
    termios.tcsetwinsize(terminal, (60, 240))
    command = ["setsid", "--ctty", f"{done.stdout.strip()}/otel-tui", "--host", host, "--disable-internal-metrics"]

    def read():
        with contextlib.suppress(OSError):
            while chunk := os.read(screen, 65536):
                drawn.extend(chunk)

    def listens():
        with socket.socket() as probe:
            return probe.connect_ex((host, 4318)) == 0

    with subprocess.Popen(command, stdin=terminal, stdout=terminal, env=os.environ | {"TERM": "xterm"}) as process:
        try:
            os.close(terminal)
            threading.Thread(target=read, daemon=True).start()
            eventually(listens)
            yield f"http://{host}:4318", drawn
        finally:
            process.kill()


@pytest.fixture(scope="module")
def collector(receiver):
    """A proxy that keeps the spans which the receiver has accepted. It stalls while `flowing` is not set."""
    seen = types.SimpleNamespace(spans=[], flowing=threading.Event(), stalled=threading.Event())
    seen.flowing.set()

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            body = self.rfile.read(int(self.headers["Content-Length"]))
            if not seen.flowing.is_set():
                seen.stalled.set()
                seen.flowing.wait()
            answer = requests.post(receiver[0] + self.path, body, headers=dict(self.headers))
            if answer.ok and not answer.json().get("partialSuccess"):
                for part in json.loads(body)["resourceSpans"]:
                    named = {it["key"]: it["value"]["stringValue"] for it in part["resource"]["attributes"]}
                    seen.spans += [it | {"node": named["service.instance.id"]} for it in part["scopeSpans"][0]["spans"]]
            self.send_response_only(answer.status_code)
            self.end_headers()

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        seen.url = f"http://127.0.0.1:{server.server_port}"
        yield seen
        server.shutdown()


@contextlib.contextmanager
def tracing(home, endpoint, sample):
    with Nodes(home, tls=False, started=False) as nodes:
        for node in 1, 2, 3:
            nodes.start(node, "--init", "--set", f"trace.endpoint={endpoint}", "--set", f"trace.sample={sample}")
        nodes.until_ready()
        yield nodes


@pytest.fixture(scope="module")
def nodes(tmp_path_factory, collector):
    with tracing(tmp_path_factory.mktemp("traces"), collector.url, 0) as nodes:
        yield nodes


@pytest.mark.parametrize("client", CLIENTS)
def test_the_trace_of_a_caller_goes_on_across_three_nodes(nodes, collector, receiver, client):
    trace, unsampled = os.urandom(16).hex(), os.urandom(16).hex()

    def whole():
        spans = [it for it in collector.spans if it["traceId"] == trace]
        has_orphans = {it["parentSpanId"] for it in spans} - {it["spanId"] for it in spans} != {PARENT}
        synced = {it["node"] for it in spans if it["name"] == "disk sync"}
        return not has_orphans and len(synced) == 3 and "Paxos round" in {it["name"] for it in spans} and spans

    with driver(client) as kv:
        kv("connect", seeds=f"{nodes.host()}:7400", urls=f"http://{nodes.host()}:8400")
        kv("put", "private", "secret", traceparent=f"00-{unsampled}-{PARENT}-00")
        kv("incr", f"private {client}", by=1, traceparent=f"00-{trace}-{PARENT}-01")
        kv("put", "private", "secret", level="all", traceparent=f"00-{trace}-{PARENT}-01")
    spans = eventually(whole)
    assert all(int(it["startTimeUnixNano"]) <= int(it["endTimeUnixNano"]) for it in spans)
    assert not any(word in json.dumps(collector.spans) for word in ("private", "secret", unsampled))
    eventually(lambda: b"quorate" in receiver[1])


def test_a_malformed_traceparent_is_ignored(nodes):
    assert nodes.http("PUT", "/v1/kv/default/a", data="1", headers={"traceparent": "nonsense"}).ok


def test_requests_go_on_while_the_collector_stalls(tmp_path, collector):
    with tracing(tmp_path, collector.url, 1) as nodes:
        redis = nodes.redis()
        collector.flowing.clear()
        try:
            eventually(lambda: redis("SET", "a", 1) and collector.stalled.is_set())
            assert [redis("INCR", "count") for _ in range(200)] == list(range(1, 201))
        finally:
            collector.flowing.set()
        eventually(lambda: redis("SET", "a", 1) and nodes.metric("quorate_spans_sent_total") > 0)


def test_spans_for_a_collector_that_is_down_are_dropped_and_counted(tmp_path):
    with tracing(tmp_path, f"http://{own_network()}1:4318", 1) as nodes:
        assert nodes.redis()("SET", "a", 1) == "OK"
        eventually(lambda: nodes.metric("quorate_spans_dropped_total") > 0)
