"""The right `backup:*`, and the lines of backups and restores in the audit log."""

from advice import Shop


def acts(shop, start):
    return [(it["who"], it["outcome"], it["what"]) for it in shop.json("audit")["acts"] if it["what"].startswith(start)]


def test_the_right_for_backups_allows_nothing_else_and_is_restored(tmp_path):
    with Shop(tmp_path, size=1, tls=True) as shop:
        login = shop.user("keeper", "backup:*")
        assert shop.json("backup", "create", "backups", login=login)["backups"][0]["keys"] == 60
        for line in "get key:1", "put key:1 x", "user list", "audit", "bucket create other", "node pause", "scrub":
            shop.do(line, login=login, code=10)
        restore = "backup restore backups --key key:1 --replace"
        shop.refuses(restore, "a restore needs the right", login=login)
        shop.do(restore)
        shop.refuses("user set keeper --allow backup:default", "or backup:*")
        assert acts(shop, "take a snapshot") == [("user keeper", "done", "take a snapshot for a backup")]
        what = "restore backup 1 of shop: 1 key of default/ into default/ --replace"
        assert acts(shop, "restore") == [("user admin", "begun", what), ("user admin", "done", what)]
    # Earlier releases refuse a manifest with a right that they do not know.
    assert "backup:*" not in (tmp_path / "backups/000001.json").read_text()
    with Shop(tmp_path / "new", size=1, name="shop-2", tls=True, filled=False) as new:
        new.do("backup restore ../backups --dry-run")
        assert acts(new, "restore") == []
        new.do("backup restore ../backups")
        assert [outcome for _, outcome, _ in acts(new, "restore backup 1 of shop: everything")] == ["begun", "done"]
        new.do("backup create backups", login=login | {"AUTHORITY": new.authority})
