"""Backups in a real S3 server, and in places that fail or lack something."""

import base64
import contextlib
import itertools
import os
import ssl
import subprocess
import uuid

import pytest

import s3
from nodes import Nodes


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with s3.server(tmp_path_factory.mktemp("s3")) as address:
        yield address


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    with Nodes(tmp_path_factory.mktemp("nodes"), tls=False) as nodes:
        nodes.run("put", "cart", "milk")
        yield nodes


@pytest.fixture
def place(server, monkeypatch):
    """An empty place. Only the four variables of the manual are set."""
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    access = {"ACCESS_KEY_ID": s3.KEY, "SECRET_ACCESS_KEY": s3.SECRET, "REGION": s3.REGION}
    for name, value in {"ENDPOINT": f"http://{server[0]}:{server[1]}", **access}.items():
        monkeypatch.setenv(f"AWS_{name}", value)
    return f"s3://backups/of/{uuid.uuid4()}"


@pytest.fixture
def store_answers(server, place, monkeypatch):
    """Puts a function between the command line and the server."""
    with contextlib.ExitStack() as stack:
        yield lambda answer: monkeypatch.setenv("AWS_ENDPOINT", stack.enter_context(s3.proxy(server, answer)))


def test_an_s3_store_serves_like_a_directory(tmp_path, place):
    (new := tmp_path / "new").mkdir()
    large = [base64.b64encode(os.urandom(600_000)).decode() for _ in range(8)]
    with Nodes(tmp_path, tls=False) as old, Nodes(new, name="shop-2", tls=False) as restored:
        assert all(old.redis()("SET", key, value) == "OK" for key, value in enumerate(large))
        for value in "12":
            old.run("put", "other", value, "--level", "all")
            old.run("backup", "create", place)
        assert [backup["needs"] for backup in old.json("backup", "list", place)["backups"]] == [[], [1]]
        restored.run("backup", "restore", place, "--backup", "1")
        assert restored.redis()("MGET", "other", *range(8)) == ["1", *large]
        old.run("backup", "create", place, "--full")
        old.run("backup", "prune", place, "--keep-last", "1")
        assert [backup["number"] for backup in old.json("backup", "list", place)["backups"]] == [3]


@pytest.mark.parametrize(("method", "failure"), [("PUT", s3.refusal(503, "SlowDown")), ("GET", None)])
def test_a_backup_outlasts_an_outage(nodes, place, store_answers, method, failure):
    """It ended after ten retries."""
    tries = itertools.count()

    def answer(request):
        fails = request.command == method and "?" not in request.path and next(tries) < 12
        return failure if fails else request.forward()

    store_answers(answer)
    assert "trying again for up to 10m" in nodes.run("backup", "create", place)


def test_a_refusal_is_not_waited_out(nodes, place, store_answers):
    assert "cannot be used" in nodes.run("backup", "list", "s3://no-such-bucket", code=1)
    store_answers(lambda it: s3.refusal(403, "AccessDenied") if it.command == "PUT" else it.forward())
    said = nodes.run("backup", "create", place, code=1)
    assert "AccessDenied" in said and "trying again" not in said
    assert "the place of the backups cannot be used" in said
    store_answers(s3.Request.forward)
    nodes.run("backup", "create", place)
    nodes.run("backup", "verify", place)


@pytest.mark.parametrize("failure", [s3.refusal(500, "InternalError"), None])
def test_a_manifest_whose_answer_was_lost_is_not_taken_for_another_one(nodes, place, store_answers, failure):
    statuses = []

    def answer(request):
        answer = request.forward()
        if "If-None-Match" not in request.headers:
            return answer
        statuses.append(answer[0])
        return failure if len(statuses) == 1 else answer

    store_answers(answer)
    assert "backup 1 is made" in nodes.run("backup", "create", place)
    assert statuses == [200, 412]


@pytest.mark.parametrize("lack", [None, s3.refusal(501, "NotImplemented"), s3.refusal(400, "InvalidArgument")])
def test_the_first_of_two_backups_stays_with_or_without_conditional_writes(nodes, place, store_answers, lack):
    puts, first = itertools.count(), []

    def answer(request):
        if request.command == "PUT" and next(puts) == 0:
            nodes.run("put", place, "newer")
            first.extend(nodes.json("backup", "create", place)["backups"])
        return lack if lack and "If-None-Match" in request.headers else request.forward()

    store_answers(answer)
    assert "somebody else has made backup 1" in nodes.run("backup", "create", place, code=1)
    assert nodes.json("backup", "verify", place)["backups"] == first


def test_a_store_with_object_lock_gets_checksums(nodes, place, store_answers):
    demand = s3.refusal(400, "InvalidRequest", "Object Lock needs Content-MD5 or an x-amz-checksum- header")
    store_answers(lambda it: it.forward() if it.command == "GET" or "x-amz-checksum-sha256" in it.headers else demand)
    nodes.run("backup", "create", place)


def test_pruning_needs_no_bulk_delete(nodes, place, store_answers):
    store_answers(lambda it: s3.refusal(501, "NotImplemented") if it.command == "POST" else it.forward())
    nodes.run("backup", "create", place)
    assert "backup 1 is deleted" in nodes.run("backup", "create", place, "--full", "--keep-last", 1)


def test_a_prefix_is_used_as_written_unless_an_earlier_release_has_encoded_it(nodes, place, store_answers):
    paths = []
    store_answers(lambda it: paths.append(it.path) or it.forward())
    nodes.run("backup", "create", f"{place}/büro")
    nodes.run("backup", "create", f"{place}/k%C3%B6ln")
    nodes.run("backup", "create", f"{place}/köln")
    for file in "b%C3%BCro/000001.json", "k%25C3%25B6ln/000002.json":
        assert any(path.endswith(file) for path in paths), paths


def test_only_tls_needs_root_certificates(server, nodes, place, tmp_path, monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", os.devnull)
    monkeypatch.setenv("SSL_CERT_DIR", str(tmp_path))
    nodes.run("backup", "create", place)
    nodes.run("cert", "n1=127.0.0.1")
    (tls := ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)).load_cert_chain(nodes.home / "tls/n1.pem")
    with s3.proxy(server, s3.Request.forward, tls) as endpoint:
        monkeypatch.setenv("AWS_ENDPOINT", endpoint)
        assert "has no root certificates: install ca-certificates" in nodes.run("backup", "list", place, code=1)
        monkeypatch.setenv("SSL_CERT_FILE", nodes.authority)
        nodes.run("backup", "verify", place)


def test_a_directory_needs_no_hard_links(nodes, tmp_path, monkeypatch):
    """As on exFAT, and on many network shares."""
    source = '#include <errno.h>\n#include <stdio.h>\nint linkat() { puts("no link"); errno = EPERM; return -1; }'
    subprocess.run(["cc", "-shared", "-fPIC", "-xc", "-", "-o", tmp_path / "fs.so"], input=source.encode(), check=True)
    monkeypatch.setenv("LD_PRELOAD", str(tmp_path / "fs.so"))
    said = nodes.run("backup", "create", tmp_path / "backups")
    assert "no link" in said and "backup 1 is made" in said
