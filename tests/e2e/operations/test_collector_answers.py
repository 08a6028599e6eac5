"""The counters and the log say what has become of spans, for each answer of a collector."""

import base64
import contextlib
import email.utils
import json
import signal
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from conftest import eventually
from nodes import Nodes


class Handler(BaseHTTPRequestHandler):
    """Gives each batch the next of the server's `answers`, and takes the batch if there is none."""

    def do_POST(self):
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.server.requests.append((time.time(), self.headers))
        status, headers, answer = self.server.answers.pop(0) if self.server.answers else (200, {}, None)
        time.sleep(self.server.delay)  # waits for: nothing, this collector is slow
        if answer is None:
            self.server.spans += body["resourceSpans"][0]["scopeSpans"][0]["spans"]
        if status:
            self.send_response_only(status)
            for name, value in headers.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(json.dumps(answer or {}).encode())


@pytest.fixture
def collector():
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.answers, server.requests, server.spans, server.delay = [], [], [], 0
        server.address = f"127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        yield server
        server.shutdown()


@contextlib.contextmanager
def tracing(home, endpoint, more=""):
    """One node that traces each request."""
    with Nodes(home, tls=False, started=False) as nodes:
        nodes.configure(1, [1])
        with open(home / "n1.toml", "a") as file:
            file.write(f'[trace]\nendpoint = "{endpoint}"\nsample = 1\n{more}\n')
        nodes.start(1, "--init")
        nodes.until_ready()
        yield nodes


def read(nodes):
    assert nodes.redis()("GET", "a") is None


def counts(nodes):
    return [nodes.metric(f"quorate_spans_{it}_total") for it in ("sent", "dropped")]


@pytest.mark.parametrize(
    ("answer", "logged"),
    [
        ((308, {"Location": "https://127.0.0.1:1/moved"}, {}), "redirects to https://127.0.0.1:1/moved"),
        ((401, {}, {"message": "no such key"}), "401 Unauthorized no such key"),
        ((500, {}, {}), "500"),
        ((200, {"Content-Type": "text/html"}, {}), "not that of an OTLP receiver"),
        ((200, {}, {"partialSuccess": {"rejectedSpans": "999", "errorMessage": "over the quota"}}), "over the quota"),
        ((200, {}, {"partial_success": {"rejected_spans": 999}}), "rejected 999 spans"),
    ],
)
def test_spans_that_are_refused_for_good_count_as_dropped(tmp_path, collector, answer, logged):
    collector.answers += [answer] * 100
    with tracing(tmp_path, f"http://{collector.address}") as nodes:
        read(nodes)
        eventually(lambda: counts(nodes)[1] > 0)
        assert counts(nodes)[0] == 0 and logged in nodes.log()
        collector.answers.clear()
        read(nodes)
        eventually(lambda: counts(nodes)[0] == len(collector.spans) > 0)
        assert "takes spans again" in nodes.log()


@pytest.mark.parametrize("status", [429, 502, 503, 504, pytest.param(None, id="hangs up")])
def test_a_batch_is_sent_again_after_a_passing_trouble(tmp_path, collector, status):
    collector.answers.append((status, {}, {}))
    with tracing(tmp_path, f"http://{collector.address}") as nodes:
        read(nodes)
        eventually(lambda: counts(nodes)[0] == len(collector.spans) > 0)
        assert counts(nodes)[1] == 0


@pytest.mark.parametrize("is_date", [False, True])
def test_a_retry_waits_as_long_as_the_collector_asks(tmp_path, collector, is_date):
    with tracing(tmp_path, f"http://{collector.address}") as nodes:
        earliest = int(time.time()) + 3
        after = email.utils.formatdate(earliest, usegmt=True) if is_date else 3
        collector.answers.append((429, {"Retry-After": after}, {}))
        read(nodes)
        eventually(lambda: collector.spans)
        # The exporter counts the time until a date in whole seconds.
        assert collector.requests[1][0] >= earliest - is_date


@pytest.mark.parametrize(("setting", "is_sent"), [("", True), ('timeout = "1s"', False)])
def test_a_slow_collector_gets_each_span_once(tmp_path, collector, setting, is_sent):
    collector.delay = 6
    with tracing(tmp_path, f"http://{collector.address}", setting) as nodes:
        read(nodes)
        eventually(lambda: collector.spans and sum(counts(nodes)) == len(collector.spans))
        assert len({it["spanId"] for it in collector.spans}) == len(collector.spans)
        assert counts(nodes)[is_sent] == 0


def test_a_node_that_stops_sends_its_last_spans(tmp_path, collector):
    collector.answers.append((503, {}, {}))
    with tracing(tmp_path, f"http://{collector.address}") as nodes:
        for _ in range(20):
            read(nodes)
        nodes.stop(1)
        assert sum(not it["parentSpanId"] for it in collector.spans) == 20


def test_a_node_stops_although_its_collector_takes_nothing(tmp_path, collector):
    collector.answers += [(429, {"Retry-After": 8}, {})] * 100
    with tracing(tmp_path, f"http://{collector.address}") as nodes:
        read(nodes)
        nodes.stop(1)
        assert "the last spans are lost" in nodes.log()


@pytest.mark.parametrize(
    ("login", "setting", "variable", "expected"),
    [
        ("", 'headers = "x-team=shop, authorization=Bearer%20hush=="', "authorization=other", "Bearer hush=="),
        ("", "", "authorization=Bearer%20hush", "Bearer hush"),
        ("kim:hush@", "", "not a header", "Basic " + base64.b64encode(b"kim:hush").decode()),
    ],
)
def test_a_collector_gets_its_key_and_nothing_shows_it(
    tmp_path, collector, monkeypatch, login, setting, variable, expected
):
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_HEADERS", variable)
    collector.answers.append((401, {}, {}))
    with tracing(tmp_path, f"http://{login}{collector.address}", setting) as nodes:
        read(nodes)
        eventually(lambda: "401" in nodes.log() and collector.requests)
        assert collector.requests[0][1].get_all("authorization") == [expected]
        assert "hush" not in nodes.log() + nodes.run("config", "show", "--config", "n1.toml")


def test_a_reload_changes_the_key(tmp_path, collector):
    with tracing(tmp_path, f"http://{collector.address}", 'headers = "key=old"') as nodes:
        (tmp_path / "n1.toml").write_text((tmp_path / "n1.toml").read_text().replace("key=old", "key=new"))
        nodes.processes[1].send_signal(signal.SIGHUP)
        eventually(lambda: "changed=trace.headers" in nodes.log())
        read(nodes)
        eventually(lambda: collector.requests and collector.requests[-1][1]["key"] == "new")


@pytest.mark.parametrize(
    "wrong",
    [
        'headers = "hush"',
        'headers = "key=hush%0A"',
        'headers = [\n"key=hush"]',
        'header = "key=hush"',
        '[trace.headers]\nkey = "hush"',
        'endpoint = "kim://kim:hush@127.0.0.1"',
        'endpoint = "http://kim:1/hush@127.0.0.1"',
        'endpoint = "http://kim:hush@127.0.0.1"\nsample = 2',
    ],
)
def test_an_error_in_the_configuration_shows_no_key(tmp_path, wrong):
    with Nodes(tmp_path, tls=False, started=False) as nodes:
        with open(tmp_path / "n1.toml", "a") as file:
            file.write(f"[trace]\n{wrong}\n")
        said = nodes.run("config", "check", "--config", "n1.toml", code=2)
        assert "trace." in said and "hush" not in said
