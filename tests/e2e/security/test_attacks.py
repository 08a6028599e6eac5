"""What attacks on real nodes once did."""

import contextlib
import json
import re
import select
import socket
from pathlib import Path

import pytest
from requests import delete, get, post, put

from conftest import PATIENCE, demo, eventually
from resp import encode

MIB = 1 << 20


@contextlib.contextmanager
def unread(cluster, request, count):
    """Sends a request on many connections at once, and waits until each is answered or closed."""
    with contextlib.ExitStack() as stack:
        address = ("127.0.0.1", cluster.port("http"))
        sockets = [stack.enter_context(socket.create_connection(address, 3 * PATIENCE)) for _ in range(count)]
        for step in (lambda each: each.sendall(request.encode()), lambda each: each.recv(1)):
            for each in sockets:
                with contextlib.suppress(ConnectionError):
                    step(each)
        yield


def peak_mib(cluster):
    states = (Path(f"/proc/{node['process']}/status").read_text() for node in cluster.nodes)
    return max(int(re.search(r"VmHWM:\s*(\d+)", state)[1]) for state in states) >> 10


def test_large_batches_that_nobody_reads_do_not_fill_the_memory():
    with demo("--nodes", "1", "--set", "node.request_memory=128 MiB") as cluster:
        for key in range(32):
            eventually(lambda: put(f"{cluster.url()}/v1/kv/default/{key}", bytes(MIB)).ok)
        body = json.dumps({"operations": [{"op": "get", "key": str(key)} for key in range(32)]})
        with unread(cluster, f"POST /v1/batch HTTP/1.1\r\nContent-Length: {len(body)}\r\n\r\n{body}", 60):
            assert peak_mib(cluster) < 1000


def test_a_batch_leaves_out_values_once_its_answer_is_full():
    with demo("--nodes", "1") as cluster:
        for key in range(12):
            eventually(lambda: put(f"{cluster.url()}/v1/kv/default/{key}", b"v" * MIB).ok)
        batch = {"operations": [{"op": "get", "key": str(key)} for key in range(13)]}
        results = post(f"{cluster.url()}/v1/batch", json=batch).json()["results"]
        assert sorted(result["status"] for result in results) == [200] * 8 + [404] + [413] * 4
        assert [result["key"] for result in results] == list(map(str, range(13)))


@pytest.mark.parametrize("before, after", [(b"", b""), (encode("MULTI"), encode("EXEC"))], ids=["pipeline", "multi"])
def test_small_commands_that_make_large_values_do_not_fill_the_memory(before, after):
    with demo("--nodes", "1", "--set", "node.request_memory=128 MiB") as cluster, contextlib.ExitStack() as stack:
        address = ("127.0.0.1", cluster.port())
        sockets = [stack.enter_context(socket.create_connection(address, 3 * PATIENCE)) for _ in range(40)]
        for number, each in enumerate(sockets):
            commands = b"".join(encode("SETRANGE", f"{number}.{key}", MIB - 1, "x") for key in range(64))
            each.sendall(before + commands + after + encode("QUIT"))
        for each in sockets:
            while each.recv(MIB):
                pass
        assert peak_mib(cluster) < 1000
        eventually(lambda: cluster.connect()("SETRANGE", "later", MIB - 1, "x") == MIB)


def test_what_a_watch_has_read_ahead_counts_while_nobody_reads_it():
    with demo("--nodes", "1") as cluster:
        for key in range(32):
            eventually(lambda: put(f"{cluster.url()}/v1/kv/default/k{key}", b"v" * MIB).ok)
        with unread(cluster, "GET /v1/watch?prefix=k HTTP/1.1\r\n\r\n", 8):
            eventually(lambda: cluster.metric("quorate_connection_bytes") > 8 * 2 * MIB)
            # A list reads no key ahead: an honest reader must not be closed for that.
            assert cluster.metric("quorate_connection_bytes") < 8 * 2.5 * MIB
        eventually(lambda: cluster.metric("quorate_connection_bytes") < MIB)


def test_a_watch_counts_large_values_that_follow_small_ones():
    def read_until(text, seen=b""):
        while text not in seen:
            seen = seen[-len(text):] + (reader.recv(4096) or pytest.fail("the connection was closed"))

    with demo() as cluster, socket.socket() as reader:
        url = f"{cluster.url()}/v1/kv/default"
        # With such small buffers one value stalls the watch. Then it hears of all later keys at once.
        reader.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        reader.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1000)
        reader.settimeout(PATIENCE)
        reader.connect(("127.0.0.1", cluster.port("http")))
        reader.sendall(b"GET /v1/watch?prefix=k HTTP/1.1\r\n\r\n")
        read_until(b"up-to-date")
        eventually(lambda: put(f"{url}/k-first?level=all", b"v" * (MIB // 2)).ok)
        read_until(b"k-first")
        for key in range(32):
            eventually(lambda: put(f"{url}/k-later{key}?level=all", b"v" * MIB).ok)
        # The first news may name one key only.
        for _ in range(3):
            read_until(b"k-later")
        eventually(lambda: cluster.metric("quorate_connection_bytes") > 12 * MIB)


def test_watches_that_nobody_reads_leave_the_memory_for_requests_to_others():
    with demo() as cluster:
        batch = {"operations": [{"op": "put", "key": f"k{key}", "value": "v" * (MIB // 5)} for key in range(32)]}
        with unread(cluster, "GET /v1/watch?prefix=k&level=all HTTP/1.1\r\n\r\n", 16):
            for _ in range(4):
                eventually(lambda: post(f"{cluster.url(2)}/v1/batch", json=batch).ok)
            eventually(lambda: cluster.metric("quorate_request_bytes") == 0)


def test_a_scan_that_waits_for_a_replica_counts_the_large_keys_of_the_others():
    def is_counted():
        address = ("127.0.0.1", cluster.port("http"))
        with cluster.fault("pause n3", "resume n3"), socket.create_connection(address, PATIENCE) as asker:
            asker.sendall(b"GET /v1/kv/default?level=all HTTP/1.1\r\n\r\n")
            while not select.select([asker], [], [], 0.02)[0]:
                if cluster.metric("quorate_request_bytes") > 12 * MIB:
                    return True

    with demo() as cluster:
        url = f"{cluster.url()}/v1/kv/default/k?level=all"
        unseen = {"Quorate-Context": eventually(lambda: get(url).headers.get("Quorate-Context"))}
        for _ in range(8):
            eventually(lambda: put(url, bytes(MIB), headers=unseen).ok)
        eventually(is_counted)


def test_a_scan_does_not_unpack_a_large_record_for_each_partition():
    with demo("--nodes", "1") as cluster:
        # This key is in one of the last partitions.
        url = f"{cluster.url()}/v1/kv/default/x"
        seen = {"Quorate-Context": get(url).headers["Quorate-Context"]}
        for _ in range(4):
            eventually(lambda: put(url, bytes(MIB), headers=seen).ok)
        # A start writes table files.
        assert cluster.prompt("restart n1")["succeeded"]
        redis = cluster.connect()
        cluster.nodes[0]["process"] = int(re.search(r"process_id:(\d+)", str(redis("INFO")))[1])
        assert eventually(lambda: get(f"{cluster.url()}/v1/kv/default?values=false")).json()["items"] == [{"key": "x"}]
        assert peak_mib(cluster) < 400


def test_a_scan_does_not_hold_a_large_record_of_each_partition():
    with demo("--nodes", "1", "--set", "store.block_cache=16 MiB", "--set", "store.write_buffer=8 MiB") as cluster:
        url, keys = f"{cluster.url()}/v1/kv/default", [f"{number:03}" for number in range(400)]
        for key in keys:
            eventually(lambda: put(f"{url}/{key}", bytes(1 if key.endswith("0") else MIB)).ok)
        before = peak_mib(cluster)
        page = eventually(lambda: get(f"{url}?values=false&limit=100")).json()
        assert [item["key"] for item in page["items"]] == keys[:100]
        assert peak_mib(cluster) - before < 80


def test_streams_do_not_lock_others_out():
    def served(path):
        with contextlib.suppress(OSError):
            return get(f"{cluster.url()}/{path}", stream=True)

    with demo("--nodes", "1", "--set", "node.connections_max=16") as cluster:
        _streams = [eventually(lambda: served("v1/cluster/events")) for _ in range(16)]
        eventually(lambda: served("healthz"))


def test_an_idempotency_key_that_is_used_again_drops_no_other_write(cluster):
    url, headers = f"{cluster.url()}/v1/kv/default/again?level=linearizable", {"Idempotency-Key": "again"}
    assert put(url, "1", headers=headers).ok
    assert put(url, "2", headers=headers).status_code == delete(url, headers=headers).status_code == 422
    assert get(url).text == "1"


def test_a_time_to_live_that_overflows_is_refused(cluster):
    assert put(f"{cluster.url()}/v1/kv/default/a?ttl=18446744073709551615s1000000000ns", "1").status_code == 400


@pytest.mark.parametrize("path", ["v1/kv/default/absent", "v1/cluster", "nowhere"])
def test_another_site_cannot_tell_answers_apart(cluster, path):
    assert get(f"{cluster.url()}/{path}").headers["Cross-Origin-Resource-Policy"] == "same-origin"


def test_a_request_behind_an_answer_that_nobody_reads_holds_no_lock():
    with demo() as cluster, socket.socket() as stuck:
        eventually(lambda: put(f"{cluster.url()}/v1/kv/default/big?level=all", bytes(MIB)).ok)
        stuck.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 2048)
        stuck.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 500)
        stuck.connect(("127.0.0.1", cluster.port("http")))
        large = b"GET /v1/kv/default/big?level=all HTTP/1.1\r\nExpect: 100-continue\r\nContent-Length: 1\r\n\r\nx"
        stuck.sendall(large + b"GET /v1/cluster HTTP/1.1\r\n\r\n")
        assert stuck.recv(1)
        assert get(f"{cluster.url()}/v1/cluster", timeout=PATIENCE).ok
