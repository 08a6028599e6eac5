"""What people give to `quorate backup` gets a plain answer: times, keys, settings, and files of others."""

import os
import time

import pytest

import s3
import test_backup_guards
from advice import Shop

numbers = test_backup_guards.numbers
POST_QUANTUM = "AGE-SECRET-KEY-PQ-1" + "Q" * 58


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    with Shop(tmp_path_factory.mktemp("shop"), size=1) as shop:
        shop.do("backup keygen backup.key")
        shop.do("backup create sealed --identity backup.key")
        yield shop


@pytest.fixture
def key(shop):
    return (shop.home / "backup.key").read_text().splitlines()[0]


@pytest.fixture
def store(monkeypatch):
    """An S3 store in memory. It answers the first writes of manifests with the refusals in the list that is yielded."""
    files, refusals = {}, []

    def answer(request):
        if "list-type" in request.path:
            return 200, [], b"<ListBucketResult></ListBucketResult>"
        if request.command == "PUT" and request.path.endswith(".json") and refusals:
            return refusals.pop()
        if request.command == "PUT":
            files[request.path] = request.body
        if request.path not in files:
            return s3.refusal(404, "NoSuchKey")
        return 200, [("ETag", '"1"')], files[request.path] if request.command == "GET" else b""

    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    with s3.proxy(None, answer) as endpoint:
        login = {"ACCESS_KEY_ID": s3.KEY, "SECRET_ACCESS_KEY": s3.SECRET, "SESSION_TOKEN": "token"}
        for name, value in {"ENDPOINT": endpoint, "REGION": s3.REGION, **login}.items():
            monkeypatch.setenv(f"AWS_{name}", value)
        yield refusals


def test_a_bare_m_keeps_months_and_says_which_words_to_use(shop, tmp_path):
    """`0.015625m` is less than a second as minutes, and eleven hours as months."""
    for _ in range(2):
        shop.do(f"backup create {tmp_path} --full")
        time.sleep(1)
    assert "Write min or months" in shop.do(f"backup create {tmp_path} --full --keep-within 0.015625m")
    assert "Write min or months" in shop.do(f"backup prune {tmp_path} --keep-within 0.015625m")
    assert "min or months" not in shop.do(f"backup prune {tmp_path} --keep-within 6months")
    assert numbers(shop, f"prune {tmp_path} --keep-within 900ms") == [1, 2]


def test_the_time_that_list_shows_names_that_backup(shop, tmp_path):
    for _ in range(2):
        time.sleep(1)
        shop.do(f"backup create {tmp_path}")
    for backup in shop.json("backup", "list", tmp_path)["backups"]:
        assert numbers(shop, f"verify {tmp_path} --at {backup['begun']}") == [backup["number"]]


def test_a_key_in_place_of_its_file_is_never_printed(shop, key):
    for line, login in [
        ("backup list sealed", {"BACKUP_IDENTITY": key}),
        ("backup list sealed", {"BACKUP_IDENTITY": f"# created today\n{key}"}),
        (f"backup list sealed --identity {key}", {}),
        (f"backup create {key}", {}),
        (f"backup keygen {key}", {}),
    ]:
        said = shop.do(line, login=login, code=2)
        assert "a secret key stands where" in said and key[20:40] not in said
    pem = f"-----BEGIN PRIVATE KEY-----\n{key}\n-----END PRIVATE KEY-----"
    assert key not in shop.do("backup create other", login={"CERTIFICATE": pem}, code=2)
    assert key not in shop.do("backup list --help", login={"BACKUP_IDENTITY": key, "CERTIFICATE": pem})
    shop.do("backup verify sealed", login={"BACKUP_IDENTITY": "backup.key"})


@pytest.mark.parametrize(
    ("text", "encoding"),
    [("{}\r\n", "utf-16"), ("{}", "utf-8-sig"), ("# Köln\n{}\n", "latin-1"), ("# new\r{}\r", "ascii")],
)
def test_a_key_file_is_read_like_any_text(shop, key, tmp_path, text, encoding):
    (tmp_path / "key").write_bytes(text.format(key).encode(encoding))
    shop.do(f"backup verify sealed --identity {tmp_path}/key")


def test_a_line_that_is_no_usable_key_is_named(shop, key, tmp_path):
    line = f"backup verify sealed --identity {tmp_path}/key"
    for text, words in [(key[:-5], "cut short or mistyped"), ("age1abc", "public key"), (POST_QUANTUM, "post-quantum")]:
        (tmp_path / "key").write_text(f"# created today\n{text}\n")
        said = shop.do(line, code=2)
        assert "line 2 " in said and words in said and "a key is a line that begins with" in said and text not in said
    (tmp_path / "key").write_text(f"{POST_QUANTUM}\n{key}\n")
    assert "warning: line 1 " in shop.do(line)
    shop.refuses("backup list sealed --identity /dev/zero", "than the limit of")


@pytest.mark.parametrize(
    ("name", "value"),
    [
        *(("ENDPOINT", it) for it in ("", "127.0.0.1:1", '"http://127.0.0.1:1"', "http:///", "http://127.0.0.1:99999")),
        *(("ENDPOINT", it) for it in ("http://127.0.0.1:1/a b", "http://kim:hidden@127.0.0.1:1")),
        ("REGION", '"eu"'),
        *((it, "hidden\nline") for it in ("ACCESS_KEY_ID", "SESSION_TOKEN")),
    ],
)
def test_a_mistyped_s3_setting_is_named_and_not_shown(shop, store, monkeypatch, name, value):
    with monkeypatch.context() as mistyped:
        mistyped.setenv(f"AWS_{name}", value)
        said = shop.do("backup list s3://backups/shop", code=2)
    assert f"AWS_{name}" in said and "the variable" in said and "hidden" not in said
    shop.do("backup list s3://backups/shop")


def test_a_line_break_behind_an_s3_setting_is_dropped(shop, store, monkeypatch):
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.setenv(name, os.environ[name] + "\n")
    shop.do("backup create s3://backups/shop")


def test_a_mistyped_bucket_is_refused(shop, store):
    for place in "s3://my backups/shop", "s3://kim:hidden@backups", "s3://kim:hidden/too@backups":
        said = shop.run("backup", "list", place, code=2)
        assert "the name of an S3 bucket" in said and "hidden" not in said
    shop.do("backup list s3://my-backups/shop")


def test_a_conflict_that_asks_for_a_retry_is_retried(shop, store):
    store.append(s3.refusal(409, "ConditionalRequestConflict"))
    assert "backup 1 is made" in shop.do("backup create s3://backups/shop") and not store


def test_files_of_others_stop_nothing_and_stay(shop, tmp_path):
    names = b"2026.json", b"+1.json", b"K\xf6ln", b"a\nb", b"reading-1.txt"
    others = [tmp_path / os.fsdecode(name) for name in names]
    for file in others:
        file.write_text("{}")
    (tmp_path / "loop").symlink_to("loop")
    shop.do(f"backup create {tmp_path}")
    assert "backup 1 is deleted" in shop.do(f"backup create {tmp_path} --full --keep-last 1")
    assert numbers(shop, f"verify {tmp_path}") == [2] and all(file.exists() for file in others)


@pytest.mark.parametrize(
    ("pattern", "words"), [("*/" + "?" * 64, "is damaged"), ("*/*.index", "is damaged"), ("*.json", "256 MiB")]
)
def test_a_file_that_has_grown_is_refused_unread(shop, tmp_path, pattern, words):
    """No machine has the memory for this sparse file."""
    shop.do(f"backup create {tmp_path}")
    os.truncate(file := next(tmp_path.glob(pattern)), 1 << 40)
    try:
        assert words in shop.do(f"backup verify {tmp_path}", code=9)
    finally:
        file.unlink()
