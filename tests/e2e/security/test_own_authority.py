"""Certificates as other authorities issue them, and their renewal."""

import shutil
import subprocess
import time

import pytest

from conftest import eventually
from nodes import Nodes
from test_python import PATIENT, quorate

SETTINGS = """[ca]
default_ca = own
[own]
database = index
new_certs_dir = .
rand_serial = yes
default_md = sha256
unique_subject = no
policy = names
[names]
commonName = supplied
[authority]
basicConstraints = critical,CA:true
[holder]
extendedKeyUsage = serverAuth,clientAuth
subjectAltName = IP:{host}
"""


def issue(nodes, name, by="root", kind="holder", life=86_400, backdated=0):
    """Returns a new key with its certificate. Times are in seconds."""
    start, end = (time.strftime("%y%m%d%H%M%SZ", time.gmtime(time.time() + it)) for it in (-backdated, life))
    signer = "-selfsign" if by == name else f"-cert {by}.crt"
    script = f"""
        openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout {name}.key -subj /CN={name} -out csr
        openssl ca -batch -notext -config settings -extensions {kind} -in csr {signer} -keyfile {by}.key \\
            -startdate {start} -enddate {end} -out {name}.crt"""
    subprocess.run(["sh", "-ec", script], cwd=nodes.home, check=True, capture_output=True)
    return "".join((nodes.home / f"{name}.{it}").read_text() for it in ("key", "crt"))


def install(nodes, name, text):
    (nodes.home / "new").write_text(text)
    (nodes.home / "new").replace(nodes.home / f"tls/{name}.pem")


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    """The cluster also trusts the authority `root`."""
    with Nodes(tmp_path_factory.mktemp("own"), started=False) as nodes:
        (nodes.home / "settings").write_text(SETTINGS.format(host=nodes.host(1)))
        (nodes.home / "index").touch()
        issue(nodes, "root", kind="authority", life=10**7)
        install(nodes, "authority", "".join((nodes.home / it).read_text() for it in ("root.crt", "tls/authority.pem")))
        for node in 1, 2, 3:
            nodes.start(node, "--init")
        nodes.until_ready()
        yield nodes


@pytest.mark.parametrize("backdated", [0, 30, 3600])
def test_a_revocation_spares_no_certificate(nodes, backdated):
    user, login = f"user{backdated}", {"CERTIFICATE": "tls/kim.pem"}
    nodes.user(user, "read:default")
    install(nodes, "kim", issue(nodes, f"user:{user}", backdated=backdated))
    nodes.run("count", login=login)
    nodes.run("user", "revoke", user)
    assert "start date" in nodes.run("count", login=login, code=10)
    install(nodes, "kim", issue(nodes, f"user:{user}"))
    nodes.run("count", login=login)


def test_the_metric_knows_every_authority_above_a_certificate(nodes):
    for life, expected in (5_000, 5_000), (10**8, 10**7):
        issue(nodes, "middle", kind="authority", life=life)
        install(nodes, "n1", issue(nodes, "node:n1", by="middle", life=10**8) + (nodes.home / "middle.crt").read_text())
        eventually(lambda it=expected: it - 3_600 < nodes.metric("quorate_certificate_valid_seconds") <= it)


def test_a_program_that_has_renewed_its_certificate_outlives_the_old_one(nodes):
    nodes.user("app", "write:default")
    install(nodes, "app", issue(nodes, "user:app", life=20))
    expiry = time.time() + 20
    with quorate.Client(f"{nodes.host(1)}:7400", certificate=nodes.home / "tls/app.pem", **PATIENT) as kv:
        kv.put("k", "v")
        install(nodes, "app", issue(nodes, "user:app"))
        while time.time() < expiry + 4:
            kv.put("k", "v")
            time.sleep(0.05)  # waits for: the expiry


def test_cert_signs_with_the_authority_whose_key_it_has(nodes):
    nodes.user("lee", "read:default")
    nodes.run("cert", "lee")
    nodes.run("count", login={"CERTIFICATE": "tls/lee.pem"})
    other = nodes.home / "other"
    nodes.run("cert", "--directory", other, "lee")
    before = (other / "lee.pem").read_text()
    shutil.copy(nodes.authority, other)
    assert "the key of no authority" in nodes.run("cert", "--directory", other, "lee", code=2)
    assert (other / "lee.pem").read_text() == before
