"""Pruning and restoring check first what stays."""

import shutil

import pytest

from advice import Shop
from conftest import eventually


def numbers(shop, line):
    return [it["number"] for it in shop.json("backup", *line.split())["backups"]]


@pytest.fixture
def shop(tmp_path):
    with Shop(tmp_path, size=1) as shop:
        yield shop


@pytest.mark.parametrize("name", ["staging", "shop"])
def test_no_cluster_displaces_the_backups_of_another(shop, name):
    shop.do("backup create backups")
    with Shop(shop.home / "other", size=1, name=name) as other:
        for _ in range(3):
            other.do("backup create ../backups --full")
            other.restart(1)
            other.until_ready()
    assert numbers(shop, "prune backups --keep-last 1") == [2, 3]
    assert "--retire 1" in shop.do("backup prune backups --keep-within 0s")
    shop.do("backup verify backups --backup 1")
    shop.refuses("backup prune backups --retire 4", "so it is not retired")
    shop.refuses("backup prune backups --retire 2", "no such backup")
    assert numbers(shop, "prune backups --retire 1 --dry-run") == numbers(shop, "prune backups --retire 1") == [1]
    assert numbers(shop, "list backups") == [4]


def test_damaged_and_empty_backups_do_not_displace_the_last_one_that_restores(shop):
    for _ in range(3):
        shop.do("backup create backups --full")
    page = next(file for file in (shop.home / "backups/000003").iterdir() if not file.suffix)
    page.write_bytes(page.read_bytes()[::-1])
    assert "backup 3 cannot be restored" in shop.do("backup list backups")
    assert numbers(shop, "prune backups --keep-last 1") == [1]
    shop.do("bucket clear default --yes")
    assert "backup 2 stays" in shop.do("backup create backups --full --keep-last 1")
    assert numbers(shop, "list backups") == [2, 4]
    shop.do("backup restore backups --backup 2 --bucket default")


def test_a_chain_whose_first_backup_has_expired_is_marked_and_a_new_one_begins(shop):
    for _ in range(3):
        shop.do("backup create backups")
    shutil.rmtree(shop.home / "backups/000001")
    (shop.home / "backups/000001.json").unlink()
    assert "making a full backup instead" in shop.do("backup create backups")
    assert [bool(it["damage"]) for it in shop.json("backup", "list", "backups")["backups"]] == [True, True, False]
    (shop.home / "backups/000002.json").write_text("damaged")
    assert "(damaged)" in shop.do("backup list backups", code=9)
    assert numbers(shop, "prune backups --keep-last 1") == [3]
    shop.do("backup verify backups")


def test_a_restore_overwrites_only_when_told_to(shop):
    restore = "backup restore backups --bucket default --prefix key:1"
    shop.do("backup create backups")
    shop.do("put key:10 newer")
    shop.do("del key:1")
    before = shop.keys()
    shop.refuses(f"{restore} --again", "key:10")
    assert "deletes 10 keys" in shop.do(f"{restore} --replace --dry-run")
    shop.do(f"{restore} --into beside --dry-run")
    assert shop.keys() == before and "beside" not in shop.do("bucket list")
    shop.do(f"{restore} --again --overwrite")
    with Shop(shop.home / "other", size=1, name="blog") as other:
        other.do("backup create ../backups")
    shop.refuses(f"{restore} --replace", "which one is to replace the data")
    shop.do(f"{restore} --replace --backup 1")


def test_expired_keys_replace_nothing(shop):
    shop.do("put session old --ttl 3s")
    shop.do("backup create backups")
    eventually(lambda: "old" not in shop.do("get session", code=None))
    shop.do("put session live")
    shop.refuses("backup restore backups --bucket default --prefix session --replace", "only expired ones")
    assert shop.do("get session") == "live"
