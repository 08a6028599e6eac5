"""The advice about the machine of a node, its limits and its joins works, and loses no key."""

import contextlib
import socket
import subprocess

import pytest

import wire
from advice import Shop
from conftest import eventually

# What a start says after this line of the shell, and the line that follows the advice.
ENVIRONMENTS = {
    "the process may have .. open files": ("ulimit -n 40", "ulimit -n 1024"),
    "cannot start the threads": ("ulimit -n 4", "ulimit -n 1024"),
    "is not a log filter": ("export RUST_LOG=quorate=lowd", "export RUST_LOG=info"),
}
# What a proxy forges, as the bytes of `NotChanged`.
FORGED = {"have changed meanwhile": [2], "times, which is the limit": [0, 4, 3, 3]}


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    with Shop(tmp_path_factory.mktemp("starts"), size=1) as shop:
        yield shop


@pytest.fixture
def shop(running):
    """Its node is stopped."""
    running.kill(1)
    yield running
    running.restart(1) if running.processes else running.start(1)
    running.has_all_keys()


@pytest.mark.parametrize("words", ENVIRONMENTS)
def test_a_node_starts_in_a_better_environment(shop, words):
    wrong, right = (f'{line}; exec "$@"' for line in ENVIRONMENTS[words])
    shop.does_not_start(1, words, shell=wrong)
    shop.start(1, shell=right)
    shop.has_all_keys()


def test_a_node_listens_beyond_loopback_with_tls_or_insecure(shop):
    """It has a network of its own, so no other program can reach it."""
    if subprocess.run(["unshare", "-n", "true"], check=False).returncode:
        pytest.skip("a network namespace needs root")
    apart = """PATH=$PATH:/usr/sbin exec unshare -n sh -c 'ip link set lo up && exec "$@"' - "$@" """
    everywhere = "--set", "node.listen=0.0.0.0:7400"
    shop.does_not_start(1, "without TLS and users", *everywhere, shell=apart)
    shop.do(f"cert n1={shop.host()}")
    for cure in "--insecure", "--set=tls.directory=tls":
        shop.start(1, *everywhere, cure, shell=apart)
        shop.logs(1, "node is listening")
        shop.stop(1)


def test_the_log_names_the_sender_of_a_bad_hello(shop):
    shop.start(1)
    shop.until_ready()
    with socket.create_connection((shop.host(), 7400)) as program:
        program.sendall(wire.hello(255))
        shop.logs(1, "the hello is damaged")
        assert "caller={}:{}".format(*program.getsockname()) in shop.log()


def test_a_node_gets_more_connections(shop):
    for most, words in (2, "has reached its connection limit"), (16, "value 1"):
        shop.start(1, "--set", f"node.connections_max={most}")
        shop.until_ready()
        with contextlib.ExitStack() as watches:
            for _ in range(2):
                assert watches.enter_context(shop.http("GET", "/v1/watch?prefix=key:", stream=True)).ok
            shop.comes_to_say("get key:1 --timeout 1s", words)
        shop.kill(1)


def test_a_full_disk_gets_space(tmp_path):
    (disk := tmp_path / "n3").mkdir()
    if subprocess.run(["mount", "-t", "tmpfs", "-o", "size=40m", "tmpfs", disk], check=False).returncode:
        pytest.skip("mounting needs root")

    def fill():
        with contextlib.suppress(OSError), open(disk / "other", "ab", buffering=0) as other:
            while other.write(bytes(1 << 20)):
                pass

    with contextlib.ExitStack() as stack:
        stack.callback(subprocess.run, ["umount", "-l", disk], check=True)
        shop = stack.enter_context(Shop(tmp_path))
        eventually(lambda: fill() or shop.metric("quorate_disk_full", 3))
        shop.comes_to_say("put k v --level all --timeout 1s", ".. of .. needed replicas answered")
        shop.kill(3)
        (disk / "db.reserve").unlink(missing_ok=True)
        fill()
        shop.does_not_start(3, "is full; free some space")
        (disk / "other").unlink()
        shop.start(3)
        shop.comes_to_say("put k v --level all", "stored")


def test_a_prefix_stands_in_for_one_bucket_too_many(tmp_path):
    with Shop(tmp_path, size=0, filled=False) as shop:
        shop.configure(1, [1])
        shop.edit(1, "replicas = 0", "replicas = 1")
        shop.edit(1, "[node]", "".join(f'[[bucket]]\nname = "b{it}"\n' for it in range(255)) + "[node]")
        shop.start(1, "--auto")
        shop.found()
        shop.refuses("bucket create key", "buckets already, and no more")
        shop.fill("default")


@pytest.mark.parametrize("size", [3, 4])
def test_a_wrong_name_of_a_peer_is_corrected(tmp_path, size):
    """Its first part is too long for DNS, so the resolver asks no name server. Four nodes serve all the same."""
    wrong, nodes = f"{'n' * 64}.invalid:7400", range(1, size + 1)
    with Shop(tmp_path, size=0, filled=False) as shop:
        for node in nodes:
            shop.configure(node, nodes)
            shop.edit(node, "replicas = 0", "replicas = 3")
            shop.edit(node, shop.address(3), wrong)
            shop.start(node, "--init", "--set", f"node.listen={shop.address(node)}")
        shop.comes_to_say("status --timeout 2s", "its host name cannot be resolved", node=1)
        if size == 4:
            eventually(lambda: all(map(shop.is_ready, (1, 2, 4))))
            shop.fill("default", level="quorum")
            shop.do(f"node set n3 --address {shop.address(3)} --yes")
            return
        for node in nodes:
            shop.move_away(node)
            shop.edit(node, wrong, shop.address(3))
        for node in nodes:
            shop.start(node, "--auto")
        shop.found()
        shop.fill("default")


def test_a_join_is_repeated_and_replaces_a_node_that_was_rebuilt_too_often(tmp_path):
    changed, too_often = FORGED
    with Shop(tmp_path) as shop, wire.listening((shop.host(9), 7400), proxy := wire.Proxy((shop.host(), 7400))):
        join = "--join", shop.address(9)
        shop.move_away(3)
        for node in 3, 4:
            shop.configure(node, [node])
            shop.edit(node, "\nreplicas", "\n#replicas")
        with proxy.fault(wire.CHANGE_LAYOUT, error=FORGED[too_often]):
            shop.does_not_start(3, too_often, "--auto", *join)
        with proxy.fault(wire.CHANGE_LAYOUT, error=FORGED[changed]):
            shop.does_not_start(4, changed, "--init", *join)
        with proxy.fault(wire.CHANGE_LAYOUT, answer=lambda _: None):
            shop.does_not_start(4, "whether this node was let in is not known", "--init", *join)
        shop.start(4, "--init", *join)
        eventually(lambda: shop.is_ready(4))
        shop.do("node replace n3 --with n4 --yes")
