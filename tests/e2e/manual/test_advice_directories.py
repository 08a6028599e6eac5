"""The advice about data directories and starts works, and loses no key."""

import json
import shutil
import socket

import pytest

import wal
from advice import FORMAT_1, KEYS, Shop
from conftest import eventually


def overwrite(file, at=0):
    with open(file, "r+b") as opened:
        opened.seek(at)
        opened.write(b"damage")


def take_another_database(directory):
    with Shop(directory.parent / "other", size=1) as other:
        shutil.rmtree(directory / "db")
    (other.home / "n1/db").rename(directory / "db")


def interrupt_the_first_start(directory):
    shutil.rmtree(directory)
    (directory / "db.new").mkdir(parents=True)


DAMAGES = {
    "the identity file in": lambda it: overwrite(it / "identity"),
    "but no identity file": lambda it: (it / "identity").unlink(),
    "its database is gone": lambda it: shutil.rmtree(it / "db"),
    "the database of another data directory": take_another_database,
    "the database in .. is damaged": lambda it: overwrite(it / "db/CURRENT"),
    "is damaged at byte": lambda it: overwrite(max(it.glob("db/*.log"), key=lambda log: log.stat().st_size), 20),
    "in the database of .. cannot be read": wal.damage_node_record,
    "holds no data of a node": lambda it: (shutil.rmtree(it), it.mkdir()),
    "was not completely initialised": interrupt_the_first_start,
}
# What a start says with these options. The cure is to start without them.
MISTAKES = {
    "holds no data of a node": "--set node.data_dir=unmounted",
    "already holds the data of": "--init",
    "and no data of a node": "--auto --set node.data_dir=.",
    "check that it exists and that this user may write": "--auto --set node.data_dir=n1.toml/data",
    "belongs to cluster .. and this node to": "--auto --set cluster.id=other",
}


def test_a_damaged_directory_is_replaced(tmp_path):
    """The nodes take turns, so the last ones are rebuilt from nodes that were rebuilt."""
    with Shop(tmp_path) as shop:
        shop.fill("pairs", "--replicas 2")
        for turn, (words, damage) in enumerate(DAMAGES.items()):
            shop.kill(node := turn % 3 + 1)
            damage(tmp_path / f"n{node}")
            shop.does_not_start(node, words)
            if any((tmp_path / f"n{node}" / file).exists() for file in ("db", "identity")):
                shop.move_away(node)
            shop.start(node, "--auto")
            shop.has_all_keys()
        shop.move_away(1)
        shop.does_not_start(1, "is a member and was rebuilt before", "--init", "--join", shop.address(2))
        shop.start(1, "--auto")


@pytest.mark.parametrize("size", [1, 3])
def test_the_only_copy_outlives_every_start_that_can_be_corrected(tmp_path, size):
    with Shop(tmp_path, size) as shop:
        shop.fill("single", "--replicas 1")
        shop.configure(9, [9])
        shop.does_not_start(9, "is in use by", "--set", "node.data_dir=n1", "--set", "cluster.replicas=1")
        shop.kill(1)
        shop.does_not_start(9, "and this node is", "--set", "node.data_dir=n1", "--set", "cluster.replicas=1")
        for words, options in MISTAKES.items():
            shop.does_not_start(1, words, *options.split())
        with socket.create_server((shop.host(1), 7400)):
            shop.does_not_start(1, "is another process using it", "--auto")
        shop.move("n1/db", "db")
        shop.does_not_start(1, "its database is gone", "--auto")
        shop.move("db", "n1/db")
        shop.move("n1/identity", "identity")
        shop.does_not_start(1, "but no identity file", "--auto")
        for words, text in ("the identity file in", "damage"), ("was written in format", '{"format": 999}'):
            (tmp_path / "n1/identity").write_text(text)
            shop.does_not_start(1, words, "--auto")
        shop.move("identity", "n1/identity")
        shop.start(1, "--auto")


def test_a_node_alone_that_was_started_without_its_disk_gets_it_back(tmp_path):
    with Shop(tmp_path, size=1) as shop:
        disk = shop.move_away(1)
        shop.does_not_start(1, "holds no data of a node")
        shop.start(1, "--auto")
        shop.logs(1, "mount the disks")
        shop.bring_back(1, disk)


@pytest.mark.parametrize("size", [1, 3])
def test_the_only_copy_is_damaged_and_comes_from_a_backup(tmp_path, size):
    with Shop(tmp_path, size) as shop:
        shop.fill("single", "--replicas 1")
        shop.do("backup create backups")
    overwrite(tmp_path / "n1/db/CURRENT")
    shop.does_not_start(1, "the database in .. is damaged", "--auto")
    with Shop(tmp_path / "new", size, "shop-2", filled=False) as new:
        new.do("backup restore ../backups")
        new.buckets = shop.buckets


def test_a_quarantined_node_gets_its_own_directory_or_is_rebuilt(tmp_path):
    with Shop(tmp_path) as shop:
        own = shop.move_away(3)
        shutil.copytree(tmp_path / own, tmp_path / "snapshot")
        shop.start(3, "--init")
        shop.comes_to_say("status", "is quarantined")
        shop.bring_back(3, own)
        shop.has_all_keys()
        shop.fill("later")
        shop.bring_back(3, "snapshot")
        shop.logs(3, "came back without data that it had")
        shop.rebuild(3)


def test_a_node_that_was_founded_otherwise_begins_again(tmp_path):
    with Shop(tmp_path) as shop:
        shop.move_away(3)
        shop.start(3, "--init", "--set", "cluster.partitions=16")
        shop.logs(3, "it was founded with other members")
        shop.rebuild(3)


def test_a_rebuild_waits_for_the_node_that_has_the_last_copy(tmp_path):
    with Shop(tmp_path, filled=False) as shop:
        shop.kill(1)
        shop.fill("default", level="quorum")
        shop.kill(2)
        shop.rebuild(3)
        shop.start(1, "--auto")
        shop.logs(3, "the nodes that keep the layout did not agree")
        shop.start(2, "--auto")
        eventually(lambda: shop.is_ready(1) and shop.is_ready(3))
        shop.kill(2)
        assert shop.keys(level="quorum") == KEYS
        shop.start(2, "--auto")


def test_format_1_is_converted_after_its_refusals(tmp_path):
    with Shop(tmp_path, size=0, filled=False) as shop:
        shop.unpack_format_1()
        shop.does_not_start(1, "has format 1 and was written with", "--set", "cluster.partitions=64")
        shop.start(1)
        shop.logs(1, "node is listening")
        shop.stop(1)
        shop.move("n1/identity.1", "n1/identity")
        shop.does_not_start(1, "holds the db.1 of an earlier conversion")
        shop.move("n1/db", "converted")
        shop.move("n1/db.1", "n1/db")
        for node in 1, 2, 3:
            shop.start(node)
        shop.until_ready()

        shop.refuses("bucket create spare", "this cluster has a secret, and the caller")
        shop.do("bucket create spare --config n1.toml")
        shop.do("bucket remove spare --yes --config n1.toml")
        has_the_keys_of_format_1(shop)


def has_the_keys_of_format_1(shop):
    expected = json.loads((FORMAT_1 / "expected.jsonl").read_text().splitlines()[0])
    eventually(lambda: set(expected["lines"]) <= set(shop.run(*expected["run"], code=None).splitlines()))


def test_a_new_node_takes_the_place_of_one_that_cannot_be_converted(tmp_path):
    with Shop(tmp_path, size=0, filled=False) as shop:
        shop.unpack_format_1()
        for node in 1, 2, 3:
            shop.edit(node, '[[bucket]]\nname = "single"\nreplicas = 1', "")
        # The field `vouched` follows the format, a nonce and five more numbers.
        wal.substitute(tmp_path / "n3", rb"(\x04node.\x03(?:[\x80-\xff]*[\x00-\x7f]){6})\x01", b"\\1\x00")
        shop.does_not_start(3, "has format 1 and has never served")
        wal.damage_node_record(tmp_path / "n3")
        shop.does_not_start(3, "is not of format 1")
        for node in 1, 2:
            shop.start(node)
        shop.until_ready()
        shutil.copy(tmp_path / "n3.toml", tmp_path / "n4.toml")
        shop.edit(4, "n3", "n4")
        shop.edit(4, shop.host(3), shop.host(4))
        shop.start(4, "--auto", "--join", shop.address(1))
        shop.until_ready()
        shop.do("node replace n3 --with n4 --yes --config n1.toml")
        has_the_keys_of_format_1(shop)
