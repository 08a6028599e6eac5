"""Pruning and restoring check first what stays."""

import base64
import contextlib
import os
import shutil
import signal
import subprocess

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


@contextlib.contextmanager
def restore_that_replaces(shop):
    """Yields a restore of backup 2, which needs backup 1. It is held when it is about to delete the bucket's keys."""
    shop.do("backup create backups")
    shop.do("del key:0")
    shop.do("put key:0 'value 0'")
    shop.do("backup create backups")
    shop.do("put key:1 mistake --level linearizable")
    words = "backup restore backups --backup 2 --bucket default --replace --timeout 60s".split()
    # The command blocks at its first message, since this pipe is full.
    heard, said = os.pipe()
    os.set_blocking(said, False)
    with contextlib.suppress(BlockingIOError):
        while True:
            os.write(said, b"." * 4096)
    os.set_blocking(said, True)
    options = {"cwd": shop.home, "env": shop.environment(), "stderr": said}
    with open(heard) as messages, subprocess.Popen([os.environ["QUORATE"], *words], **options) as restore:
        os.close(said)
        try:
            eventually(lambda: "restore backup 2" in shop.do("audit"))
            yield restore
        finally:
            print(messages.read().lstrip("."))


def test_a_backup_is_not_pruned_during_its_restore(shop):
    with restore_that_replaces(shop) as restore:
        assert "backup 2 stays: it is being read" in shop.do("backup create backups --full --keep-last 1")
        assert numbers(shop, "list backups") == [1, 2, 3]
    assert restore.returncode == 0
    shop.do("backup verify backups --backup 2")
    assert numbers(shop, "prune backups --keep-last 1") == [1, 2]


def test_an_interrupted_restore_keeps_its_backup_for_a_day(shop):
    with restore_that_replaces(shop) as restore:
        restore.send_signal(signal.SIGKILL)
    shop.do("backup create backups --full --keep-last 1")
    shop.do("backup restore backups --backup 2 --bucket default --again --overwrite")
    (pin,) = (shop.home / "backups").glob("reading-*")
    os.utime(pin, (0, pin.stat().st_mtime - 25 * 3600))
    assert numbers(shop, "prune backups --keep-last 1") == [1, 2] and not pin.exists()


def test_a_restore_holds_the_keys_before_it_deletes_any(shop):
    """As if a lifecycle rule, or an earlier release, deleted the backup. A large collection has files of its own."""
    fields = {f"field {number}": "v" * 100_000 for number in range(12)}
    for field, value in fields.items():
        shop.redis()("HSET", "large", field, value)
    with restore_that_replaces(shop) as restore:
        shutil.rmtree(shop.home / "backups")
    assert restore.returncode == 0 and shop.redis()("HLEN", "large") == len(fields)


def test_a_restore_that_cannot_hold_the_keys_deletes_none(shop, monkeypatch):
    redis, value = shop.redis(), base64.b64encode(os.urandom(750_000)).decode()
    assert all(redis("SET", f"large:{number}", value) == "OK" for number in range(70))
    shop.do("backup create backups")
    restore = "backup restore backups --prefix large: --replace"
    monkeypatch.setenv("TMPDIR", str(shop.home / "room"))
    shop.refuses(restore, "set TMPDIR to a directory with room")
    assert redis("DBSIZE") == 130
    shop.do("backup restore backups --key large:1 --replace")
    (shop.home / "room").mkdir()
    shop.do(restore)


@pytest.mark.parametrize(("name", "keys"), [("shop-2", 0), ("shop-2", 1), ("shop", 1)])
def test_the_backup_of_a_new_cluster_is_not_taken_for_that_of_the_lost_one(shop, name, keys):
    shop.do("backup create backups")
    with Shop(shop.home / "new", size=1, name=name, filled=False) as new:
        for key in range(keys):
            new.do(f"put {key} early")
        new.do("backup create ../backups")
    with Shop(shop.home / "third", size=1, name="shop-3", filled=False) as third:
        for choice in "", "--at '0s ago'":
            third.refuses(f"backup restore ../backups {choice}", "which one to restore")
        third.do("backup restore ../backups --backup 1")
        assert third.keys() == shop.keys()


def test_a_backup_made_after_an_interrupted_restore_is_not_taken_to_finish_it(shop):
    with restore_that_replaces(shop) as restore:
        restore.send_signal(signal.SIGKILL)
    shop.do("del key:2")
    shop.do("backup create backups --full")
    for how in "--again", "--replace", "--only-missing":
        shop.refuses(f"backup restore backups --bucket default {how}", "so backup 3 may lack keys")
    shop.do("backup restore backups --backup 2 --bucket default --replace")
    assert shop.do("get key:2").strip() == "value 2"


def test_a_delete_is_not_undone_from_the_backup_of_another_cluster(shop):
    shop.do("backup create backups")
    with Shop(shop.home / "other", size=1, name="staging") as other:
        other.do("backup create ../backups")
    shop.do("del key:2")
    shop.refuses("backup restore backups --bucket default --only-missing", "and backup 1 of this cluster")
    shop.do("backup restore backups --backup 1 --bucket default --only-missing")
    assert shop.do("get key:2").strip() == "value 2"


@pytest.mark.parametrize("quota", ["--keys 50", "--bytes 500"])
@pytest.mark.parametrize("part", ["--bucket default", "--prefix key:1"])
def test_a_restore_deletes_nothing_that_a_quota_would_keep_out(shop, quota, part):
    shop.do("backup create backups")
    before, restore = shop.keys(), f"backup restore backups {part} --replace"
    shop.do(f"quota set default {quota}")
    for how in "--dry-run", "":
        shop.refuses(f"{restore} {how}", "the restore would exceed a quota")
    assert shop.keys() == before
    shop.do("quota set default --keys 1000 --bytes 100000")
    shop.do(restore)
    assert shop.keys() == before


@pytest.mark.parametrize("place", ["s3:/bucket/shop", "s3:bucket", "S3:/bucket", "s3//bucket", "host:/backups"])
def test_a_mistyped_url_does_not_become_a_local_directory(shop, place):
    shop.refuses(f"backup create {place}", "is no directory and no s3://")
    assert not (shop.home / place).exists()
