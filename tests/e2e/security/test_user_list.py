"""A change that takes a right waits for every member, and a node that is cut off stops trusting its list of users."""

import json
import os
import re
import signal
import subprocess
import time
from datetime import datetime

import pytest
import requests

from conftest import eventually
from nodes import Nodes

EXPIRED = "list of users has expired"
SALARY = "/v1/kv/default/salary?level=one"


class Office(Nodes):
    """Three nodes that hold a salary, which kim may read."""

    def __init__(self, home):
        super().__init__(home)
        self.admin = {"cert": str(home / "tls/admin.pem")}

    def start(self, node, *options, binary=None):
        super().start(node, "--enable-faults", *options, binary=binary)

    def trust_for(self, node, period):
        """Changes the setting in the node's file, and reloads it if the node runs."""
        file, reloads = self.home / f"n{node}.toml", self.log(node).count("configuration reloaded")
        file.write_text(file.read_text().split("trust_users_for")[0] + f'trust_users_for = "{period}"\n')
        if node in self.processes:
            self.processes[node].send_signal(signal.SIGHUP)
            eventually(lambda: self.log(node).count("configuration reloaded") > reloads)

    def cut_off_n1(self, cut=True):
        pairs = [pair for other in ("n2", "n3") for pair in (("n1", other), (other, "n1"))]
        links = [{"from": one, "to": other, "cut": cut} for one, other in pairs]
        assert self.http("PUT", "/v1/faults", json=links, **self.admin).json()["silent"] == []
        eventually(lambda: self.metric("quorate_peer_up") == (0 if cut else 2))

    def read(self, user="kim", node=1):
        return self.http("GET", SALARY, user, node)

    def until_admin_reads(self):
        def reads():
            try:
                return self.http("GET", SALARY, **self.admin).ok
            except requests.ConnectionError:
                return False

        eventually(reads)

    def refuses(self, user="kim"):
        answer = self.read(user)
        return answer.status_code == 503 and EXPIRED in answer.text and "tls.trust_users_for" in answer.text


@pytest.fixture
def office(tmp_path):
    with Office(tmp_path) as nodes:
        nodes.kim = nodes.user("kim", "write:default")
        nodes.run("put", "salary", "private", "--level", "all")
        yield nodes


def test_a_withdrawal_fails_while_a_member_has_not_confirmed_it(office):
    """`user remove` once ended with 0, while the user went on reading at a node that was cut off."""
    office.run("user", "token", "kim")
    office.trust_for(1, "3h")
    office.cut_off_n1()
    office.run("user", "set", "kim", "--allow", "read:*")
    for words in "set kim --disallow read:*", "set kim --no-password", "revoke kim --only oldest", "revoke kim":
        assert "is not confirmed by n1," in office.run("user", *words.split(), code=6)
    began = time.time()
    said = office.run("user", "remove", "kim", code=6)
    until = datetime.fromisoformat(re.search(r"by n1, which may admit kim as before until (\S+),", said)[1])
    assert began - 1 <= until.timestamp() - 3 * 3600 <= time.time() + 2
    assert [office.read(node=node).status_code for node in (1, 2, 3)] == [200, 401, 401]
    assert "is not confirmed by n1," in office.run("user", "remove", "kim", code=6)
    office.cut_off_n1(False)
    eventually(lambda: office.read().status_code == 401)
    office.run("user", "remove", "kim")
    assert "kim is removed already" in office.run("user", "remove", "kim", "--dry-run")
    assert "no user is called kym" in office.run("user", "remove", "kym", code=2)


def test_an_administrator_can_end_its_own_login(office):
    login = office.user("ops", "admin:*")
    office.run("user", "remove", "ops", login=login)
    assert [office.read("ops", node).status_code for node in (1, 2, 3)] == [401] * 3


def test_a_node_that_is_cut_off_refuses_users_until_the_setting_is_raised_or_it_is_back(office):
    ops, redis = office.user("ops", "admin:*"), office.redis("kim").at("one")
    office.cut_off_n1()
    assert office.read().text == redis("GET", "salary") == "private"

    office.trust_for(1, "5s")
    eventually(office.refuses)
    for command in ("GET", "salary"), ("SET", "salary", "0"), ("SUBSCRIBE", "news"), ("EVAL", "return 1", 0):
        assert re.match(f"-UNAVAILABLE .*{EXPIRED}", redis(*command))
    assert not office.is_ready(1) and EXPIRED in requests.get(f"http://{office.host()}:9400/readyz?level=one").text
    assert office.http("GET", "/metrics", "kim").ok and office.http("GET", SALARY, **office.admin).text == "private"
    assert office.run("get", "salary", "--level", "one", login=office.kim, node=1) == "private", "at another node"
    office.run("user", "add", "lee", login=ops)

    office.trust_for(1, "1h")
    assert office.read().text == redis("GET", "salary") == "private"
    office.trust_for(1, "5s")
    assert office.refuses()
    office.cut_off_n1(False)
    eventually(lambda: redis("GET", "salary") == "private" and office.is_ready(1))


def test_an_open_watch_shows_nothing_after_the_list_has_expired(office):
    command = [os.environ["QUORATE"], "watch", "salary", "--level", "one", "--output", "json"]
    options = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
    office.kill(2), office.kill(3)
    with subprocess.Popen(command, env=office.environment(office.kim, 1), **options) as watch:
        try:
            assert json.loads(watch.stdout.readline())["key"] == "salary"
            office.trust_for(1, "5s")
            eventually(office.refuses)
            office.run("put", "salary", "raised", "--level", "one")
            while EXPIRED not in (line := watch.stdout.readline()):
                assert line and "raised" not in line
        finally:
            watch.kill()


def test_a_restart_does_not_renew_the_list_and_a_majority_does(office):
    office.user("ops", "admin:*")
    office.run("bucket", "set", "default", "--feed", "1h")
    office.kill(2), office.kill(3)
    office.kill(1), office.start(1)
    office.until_admin_reads()
    assert office.read().text == "private", "the hour is not over"

    office.trust_for(1, "15s")
    eventually(office.refuses)
    office.kill(1), office.start(1)
    office.until_admin_reads()
    assert office.refuses() and office.refuses("ops")
    for words in "get salary --level one", "scan --level one", "feed --once":
        assert EXPIRED in office.run(*words.split(), "--timeout", "2s", code=6, login=office.kim)

    for node in 2, 3:
        office.trust_for(node, "15s")
        office.start(node)
    office.until_ready()
    eventually(lambda: all(office.read(node=node).text == "private" for node in (1, 2, 3)))


def test_the_certificate_of_admin_recovers_a_node_whose_list_has_expired(office):
    office.kill(2), office.kill(3)
    office.trust_for(1, "5s")
    eventually(office.refuses)
    office.run("node", "recover", "--accept-data-loss", "--confirm", "shop")
    eventually(lambda: office.read().text == "private")


def test_a_step_of_the_clock_ends_the_lease_only_of_a_node_that_is_cut_off(office):
    def start_n1_with(skew_ms):
        office.kill(1), office.start(1, "--initial-faults", json.dumps({"links": {}, "skew_ms": skew_ms}))
        office.until_admin_reads()

    day_ms = 86_400_000
    start_n1_with(day_ms)
    eventually(lambda: office.read().text == "private")
    office.kill(2), office.kill(3)
    start_n1_with(day_ms // 2)
    assert office.refuses()
