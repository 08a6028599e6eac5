"""Collections that are too large for one value: in backups, in dumps, and in a damaged file."""

import json
import random

import pytest

from advice import Shop
from conftest import eventually

WORDS = [f"{it:04}{random.Random(it).randbytes(500).hex()}" for it in range(1_200)]
READS = ["HGETALL hash", "SMEMBERS set", "ZRANGE zset 0 -1 WITHSCORES", "LRANGE list 0 -1", "PEXPIRETIME list"]
READS += ["HGETALL wide", "LRANGE middle 0 -1", "GET plain"]


def redis_of(shop):
    redis = shop.redis()
    assert redis("QUORATE", "LEVEL", "linearizable") == "OK"
    return redis


def contents(shop):
    redis = redis_of(shop)
    answers = {read: str(redis(*read.split())) for read in READS}
    assert not [answer for answer in answers.values() if answer.startswith("-")]
    return {read: (len(answer), hash(answer)) for read, answer in answers.items()}


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    with Shop(tmp_path_factory.mktemp("old"), filled=False) as shop:
        redis = redis_of(shop)
        for start in range(0, len(WORDS), 300):
            words = WORDS[start : start + 300]
            pairs = [it for word in words for it in (int(word[4:8], 16) / 8, word)]
            assert redis("HSET", "hash", *(it for word in words for it in (word[:4], word))) == 300
            assert (redis("SADD", "set", *words), redis("ZADD", "zset", *pairs)) == (300, 300)
            assert redis("LPUSH", "list", *words) == start + 300
        assert (redis("EXPIRE", "list", 100_000), redis("HSET", "wide", "field", "x" * 2**20)) == (1, 1)
        assert (redis("RPUSH", "middle", *range(500)), redis("SET", "plain", "value")) == (500, "OK")
        yield shop


@pytest.fixture
def new(tmp_path):
    with Shop(tmp_path, size=1, name="new", filled=False) as shop:
        yield shop


def test_a_backup_stores_each_changed_collection_and_restores_it_once(old, new):
    place, before = new.home / "backups", contents(old)
    old.do("sync")
    full = old.json("backup", "create", place)["backups"][0]
    assert redis_of(old)("HSET", "hash", "one", "more") == 1
    changed = old.json("backup", "create", place)["backups"][0]
    assert (changed["keys"], changed["needs"]) == (7, [1]) and changed["stored_bytes"] < full["stored_bytes"]
    assert (place / "000002.json").read_text().startswith('{"format":3,')
    new.do("backup restore backups --backup 1")
    assert contents(new) == before
    assert redis_of(new)("LTRIM", "list", 0, 699) == "OK"  # as if the restore had been interrupted
    new.do("backup restore backups --backup 1 --again")
    assert contents(new) == before
    assert redis_of(new)("LSET", "list", 5, "newer") == "OK"
    assert "list" in new.do("backup restore backups --backup 1 --again", code=2)
    new.do("backup restore backups --again --overwrite")
    assert contents(new) == contents(old)

    new.do("bucket create careful --blind-writes false")
    new.do("backup restore backups --bucket default --prefix list --into careful")
    assert new.do("call LLEN list --bucket careful") == f"{len(WORDS)}\n"

    max((place / "000002").iterdir(), key=lambda file: file.stat().st_size).unlink()
    assert "is missing" in new.do("backup verify backups", code=9)
    assert "is missing" in new.do("backup restore backups --bucket default --replace", code=9)
    assert new.redis()("HLEN", "hash") == len(WORDS) + 1


def test_a_dump_is_loaded_and_resumed_without_doubling_a_list(old, new):
    text, redis = old.do("dump --format jsonl"), redis_of(new)
    assert "outline" not in text + old.do("dump", code=1)
    assert redis("RPUSH", "list", "replaced") == 1
    new.do("load - --level one", stdin=text)
    new.do("sync")
    assert contents(new) == contents(old)

    lines = [line for line in text.splitlines(keepends=True) if json.loads(line)["key"] == "list"]
    size = (new.home / "list.jsonl").write_text("".join(lines))

    def resume(kept, code):
        assert redis("LTRIM", "list", 0, kept - 1) == "OK"
        progress = {"lines": 1, "bytes": len(lines[0]), "file_bytes": size}
        (new.home / "list.jsonl.progress").write_text(json.dumps(progress))
        return new.do("load list.jsonl --resume", code=code)

    resume(700, 0)
    assert redis("LRANGE", "list", 0, -1) == WORDS[::-1]
    assert "the list does not end with the piece before" in resume(5, None)
    assert redis("LLEN", "list") == 5
    new.refuses("load -", "the piece before this one is missing", stdin=lines[0] + lines[2])
    new.refuses("load -", "a piece is a collection", stdin='{"key":"a","piece":{"offset":0,"total":1},"value":"1"}')
    new.refuses("load - --dry-run", "the rest of this collection is missing", stdin=lines[0])


def test_a_plain_sibling_stays_beside_a_large_collection(new):
    def line(offset, *older):
        piece = {"value": f"600000:{str(offset) * 600_000},", "content_type": "application/vnd.quorate.list"}
        where = {"offset": offset, "total": 2}
        return {"bucket": "default", "key": "both", "piece": where, "siblings": [*older, piece]}

    lines = [line(0, {"value": "older"}), line(1)]
    new.do("load -", stdin="\n".join(map(json.dumps, lines)))
    new.do("backup create backups")
    new.do("backup restore backups --bucket default --replace")
    assert list(map(json.loads, new.do("dump --format jsonl").splitlines())) == lines


def test_a_damaged_file_of_pages_is_replaced_from_the_other_replicas(old):
    old.do("sync")
    before = contents(old)
    old.stop(1)
    file = max((old.home / "n1/db").glob("*.sst"), key=lambda file: file.stat().st_size)
    with open(file, "r+b") as table:
        table.seek(file.stat().st_size // 2)
        table.write(b"damage")
    old.start(1)
    old.until_ready()
    old.do("scrub", code=None)
    old.logs(1, "a table file is damaged")
    eventually(lambda: not file.exists() and "error" not in old.do("sync", code=None))
    assert old.metric("quorate_partition_pulled_bytes") > 5_000
    assert contents(old) == before
