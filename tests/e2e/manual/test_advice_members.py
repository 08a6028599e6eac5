"""The advice about members, buckets and backups works, and loses no key."""


from advice import KEYS, RECOVER, Shop, says
from conftest import eventually

# With its BLAKE3 hash.
LATER_MANIFEST = '{"format":999}\n"77a1129a32706c57b964a08f8ccf52dede32c22c0a51daebdb36d6befd1635b4"\n'


def notices(shop, node, peers):
    eventually(lambda: shop.metric("quorate_peer_up", node) == peers)


def kill(shop, *nodes):
    """Waits until the others miss them."""
    for node in nodes:
        shop.kill(node)
    for node in shop.processes:
        notices(shop, node, len(shop.processes) - 1)


def test_one_message_leads_to_the_next_until_a_lost_node_is_replaced(tmp_path):
    with Shop(tmp_path) as shop:
        kill(shop, 3)
        shop.refuses("get key:1 --level all", "needed replicas are reachable")
        assert shop.keys(level="quorum") == KEYS
        shop.refuses(RECOVER, "most copies of all keys are left")
        shop.refuses("node remove n3 --lost --yes", "nodes would stay, and a bucket keeps")
        shop.join(4)
        shop.do("node remove n3 --lost --yes")
        shop.has_all_keys()
        shop.start(3, "--auto")
        shop.logs(3, "is no member any more")
        shop.move_away(3)
        shop.does_not_start(3, "it can return only with --auto", "--init", "--join", shop.address(1))
        assert says(shop.log(3), "was a member before") or says(shop.log(3), "was given up as lost: ..")
        assert says(shop.log(3), "the cluster does not let this node in")
        shop.join(3)
        kill(shop, 2)
        shop.do("node replace n2 --with n3 --yes")


def test_a_node_with_the_only_copy_is_neither_rebuilt_nor_given_up(tmp_path):
    with Shop(tmp_path, size=4) as shop:
        shop.fill("single", "--replicas 1")
        kill(shop, 3)
        disk = shop.move_away(3)
        shop.start(3, "--auto")
        shop.logs(3, "had the only copy of some keys")
        for line in "node remove n3 --lost --yes", "node replace n3 --with n4 --yes":
            shop.refuses(line, "most copies of some keys would be lost")
        shop.refuses("node recover --accept-data-loss", "bucket single: .. no copy is left")
        shop.bring_back(3, disk)


def test_a_node_that_answers_leaves_with_its_keys_handed_over(tmp_path):
    with Shop(tmp_path, size=4) as shop:
        shop.refuses("node remove n4 --lost --yes", "it is not lost, and can leave")
        shop.fill("single", "--replicas 1")
        shop.do("node remove n4 --yes")
        shop.lose(4)


def test_recover_keeps_what_the_last_copy_has(tmp_path):
    with Shop(tmp_path) as shop:
        shop.fill("pairs", "--replicas 2")
        kill(shop, 3)
        shop.join(4)
        shop.refuses("node remove n3 --lost --yes", "most copies of some keys would be lost")
        shop.do(f"{RECOVER} --lost n3")


def test_recover_goes_on_from_one_disk_of_three(tmp_path):
    with Shop(tmp_path) as shop:
        kill(shop, 2, 3)
        shop.rebuild(3)
        shop.logs(3, "quorate node recover")
        shop.do(f"{RECOVER} --lost n2 --lost n3")
        shop.until_ready()
        shop.join(4)


def test_a_node_alone_gets_company_before_it_leaves(tmp_path):
    with Shop(tmp_path, size=1) as shop:
        shop.refuses("node remove n1 --yes", "nodes would stay, and a bucket keeps")
        shop.refuses("bucket set default --replicas 2", "copies of each key on different nodes")
        shop.configure(2, [2])
        shop.edit(2, "replicas = 1", "")
        shop.start(2, "--auto")
        shop.logs(2, "no node of the configuration has data")
        shop.kill(2)
        shop.does_not_start(2, "no member answers at", "--init", "--join", shop.address(9))
        assert "during the hello" not in shop.log(2)
        shop.start(2, "--auto", "--join", shop.address(1))
        shop.until_ready()
        shop.do("node remove n1 --yes")
        shop.lose(1)
        shop.join(3, member=2)
        shop.do("bucket set default --replicas 2")


def test_a_node_at_another_address_keeps_its_id_and_its_only_copies(tmp_path):
    with Shop(tmp_path) as shop:
        shop.fill("single", "--replicas 1")
        kill(shop, 3)
        shop.refuses(moved := f"node set n3 --address {shop.host(3)}:7401 --yes", "start it there first")
        shop.edit(3, shop.address(3), f"{shop.host(3)}:7401")
        for words, mode in ("not at this node's address", "--auto"), ("is a member already", "--init"):
            shop.does_not_start(3, words, mode, "--join", shop.address(1), "--set", "node.data_dir=empty")
        shop.start(3, "--auto")
        shop.logs(3, "node is listening")
        eventually(lambda: "error" not in shop.do(moved, code=None))
        shop.has_all_keys()
        shop.join(4)


def test_two_nodes_that_have_swapped_addresses_get_their_own(tmp_path):
    with Shop(tmp_path) as shop:
        shop.fill("single", "--replicas 1")
        kill(shop, 2, 3)
        for node, other in (2, 3), (3, 2):
            shop.start(node, "--auto", "--set", f"node.listen={shop.address(other)}")
        shop.logs(1, "answers at this address")
        kill(shop, 2, 3)
        for node in 2, 3:
            shop.start(node, "--auto")


def test_a_node_that_has_missed_a_join_learns_of_it(tmp_path):
    with Shop(tmp_path) as shop:
        kill(shop, 3)
        shop.join(4)
        kill(shop, 1, 2)
        shop.start(3, "--auto")
        shop.logs(4, "it does not know node")
        shop.kill(3)
        shop.start(3, "--auto", "--join", shop.address(4))
        notices(shop, 4, 1)
        shop.start(1, "--auto")
        shop.start(2, "--auto")


def test_a_wrong_secret_or_cluster_is_corrected(tmp_path):
    with Shop(tmp_path, settings='secret = "what all nodes of the shop know"') as shop:
        shop.kill(3)
        shop.start(3, "--auto", "--set", "cluster.secret=what only this one node knows")
        shop.comes_to_say("status", "do not know the same cluster.secret", node=1)
        shop.kill(3)
        shop.start(3, "--auto")
        shop.configure(4, [1, 2, 4])
        shop.does_not_start(4, "it belongs to cluster ..", "--auto", "--join", shop.address(1), "--set", "cluster.id=x")
        shop.join(4)


def test_keys_are_copied_to_a_bucket_with_the_other_write_mode(tmp_path):
    with Shop(tmp_path, size=1) as shop:
        shop.do("put session x --ttl 1h")
        shop.do("call SADD set member")
        shop.do("put key:1 sibling --concurrent")
        shop.refuses("bucket set default --write-mode lin_only", "write_mode of bucket .. is fixed")
        shop.do("bucket create strict --write-mode lin_only")
        shop.run("put", "key:1", KEYS["key:1"], "--context", shop.json("get", "key:1")["context"])
        shop.do("load - --bucket strict", stdin=shop.do("dump --bucket default --format jsonl"))
        shop.buckets.append("strict")
        assert "expires" in shop.do("ttl session --bucket strict")
        assert "member" in shop.do("call --bucket strict SMEMBERS set")


def test_a_backup_is_restored_after_each_refusal(tmp_path):
    def new(name):
        return Shop(tmp_path / name, size=1, name=name, filled=False)

    with new("old") as old, new("used") as used, new("second") as second, new("third") as third:
        old.fill("default")
        old.refuses("backup create n1.toml/backups", "is no directory and no s3://")
        old.do("backup create ../backups")
        old.fill("later")
        old.do("backup create ../backups")
        old.refuses("backup restore ../backups --backup 7", "there is no such backup")
        old.refuses("backup restore ../backups", "of a cluster with this very name")
        used.fill("own")
        used.do("put mine x")
        used.refuses("backup restore ../backups", "restore into an empty cluster")
        used.refuses("backup restore ../backups --again", "that no restore of this backup has written")
        used.refuses("backup restore ../backups --again --overwrite", "holds other values than the backup")
        assert used.do("get mine") == "x"

        old.move("../backups/000002.json", "manifest")
        (tmp_path / "backups/000002.json").write_text(LATER_MANIFEST)
        second.refuses("backup restore ../backups", "has backup format")
        old.move("manifest", "../backups/000002.json")
        second.do("backup verify ../backups")

        next(file for file in (tmp_path / "backups/000002").iterdir() if not file.suffix).unlink()
        second.refuses("backup restore ../backups", "this backup cannot be restored")
        second.do("backup restore ../backups --backup 1")
        second.do("del key:1")  # as if the restore had been interrupted
        second.do("backup restore ../backups --backup 1 --again")
        old.do("backup create ../backups --full")
        third.do("backup restore ../backups")
        second.buckets, third.buckets = ["default"], old.buckets
