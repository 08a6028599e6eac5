"""A machine that has only the public key makes backups, and cannot read them."""

import json
import subprocess

import pytest


def test_a_public_key_makes_backups_that_only_the_secret_key_reads(cluster, tmp_path):
    place, secret, public = tmp_path / "backups", tmp_path / "secret", tmp_path / "public"
    public.write_text(json.loads(cluster.cli("backup", "keygen", secret, "--output", "json"))["public_key"])
    for value in "first", "second":
        cluster.cli("put", "cart", value)
        cluster.cli("backup", "create", place, "--identity", public)
    for words in ["verify"], ["list"], ["restore"], ["create", "--keep-last", "1"]:
        with pytest.raises(subprocess.CalledProcessError) as refused:
            cluster.cli("backup", *words, place, "--identity", public, stderr=subprocess.STDOUT)
        assert "a public key only makes backups" in refused.value.output
    cluster.cli("backup", "keygen", other := tmp_path / "other")
    public.write_text(other.read_text().split()[-1])
    with pytest.raises(subprocess.CalledProcessError) as refused:
        cluster.cli("backup", "create", place, "--identity", public, stderr=subprocess.STDOUT)
    assert "give a new public key a new place" in refused.value.output
    cluster.cli("backup", "create", tmp_path / "new", "--identity", public)
    cluster.cli("backup", "prune", place, "--identity", secret, "--keep-last", "1")
    cluster.cli("del", "cart")
    cluster.cli("backup", "restore", place, "--identity", secret, "--bucket", "default", "--only-missing")
    assert cluster.cli("get", "cart").strip() == "second"
