"""Commands that delete or give up data say what would be lost, and refuse to lose more."""

from advice import Shop
from regional import regional


def test_a_dry_run_names_the_loss_and_changes_nothing(tmp_path):
    with Shop(tmp_path, tls=True) as shop:
        shop.fill("carts")
        shop.user("kim", "read:default")
        shop.do("log push orders", stdin="a\nb\nc\n")
        shop.do("put orders/consumer/billing 1")
        before = [shop.json(what, "list") for what in ("node", "bucket", "user")]
        shop.kill(3)
        for line, loss in [
            ("bucket clear carts --yes", "deletes 60 keys"),
            ("bucket remove carts", "n3 does not answer"),
            ("bucket set carts --replicas 1", "from 3 of each key to 1"),
            ("node set n2 --weight 50 --yes", "move"),
            ("region add eu n1 --yes", "move"),
            ("user remove kim", "kim"),
            ("user revoke kim", "tokens"),
            ("log trim orders --before 2 --force", "positions 0 to 1"),
            ("log trim orders --before 9 --force", "all entries"),
        ]:
            assert loss in shop.json(*line.split(), "--dry-run")["plan"], line
        assert [shop.json(what, "list") for what in ("node", "bucket", "user")] == before
        assert "orders/consumer/billing" in shop.run("log", "trim", "orders", "--before", "2", code=2)
        assert shop.do("log read orders --output raw") == "a\nb\nc\n"
        shop.start(3)
        assert "drops copies" in shop.do("bucket set carts --replicas 2")
        shop.kill(2), shop.kill(3)
        assert "n2" in shop.json("node", "recover", "--dry-run")["plan"]
        shop.start(2), shop.start(3)


def test_no_bucket_is_cleared_while_one_of_its_regions_can_go_on_alone(tmp_path):
    with regional(tmp_path) as nodes:
        nodes.run("put", "cart", "milk", "--level", "all")
        assert "drops copies of bucket default" in nodes.run("region", "remove", "us", "--dry-run")
        nodes.kill(3)
        assert "no key was deleted" in nodes.run("bucket", "clear", "default", "--yes", code=6)
        assert nodes.run("get", "cart", "--level", "quorum") == "milk"
