"""The Helm chart is installed by the commands of `docs/manual/kubernetes.md`, and its pods run as real processes.

The control plane is real (`control_plane.py`), and the kubelet is a stand-in (`kubelet.py`).
"""

import contextlib
import itertools
import json
import os
import random
import re
import signal
import socket
import ssl
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import requests
import yaml

from conftest import eventually
from control_plane import ControlPlane
from kubelet import MACHINE, Kubelet, endpoints, own_network
from pages import ROOT, read
from resp import PATIENCE, encode

CHART = ROOT / "packaging/helm/quorate"
SHOP = "/api/v1/namespaces/shop"
# What the test adds to the page's installation. The first two save time.
VALUES = "drainSeconds=2,config.cluster.partitions=16,spread.zones=required"
# `kubectl exec` needs a real kubelet. A command gives a connection half a second, which a busy machine can exceed.
EXEC = """
kubectl() {
    [[ $1 == exec ]] || { command kubectl "$@"; return; }
    until sh "$HOME/$2.exec" "${@:4}" --timeout 20s 2>"$HOME/said"; do
        grep -q 'no answer to the connection within' "$HOME/said" || { cat "$HOME/said" >&2; return 1; }
    done
}
"""
PEERS = [{"namespaceSelector": {"matchLabels": {"team": "shop"}}}]
VARIANTS = {
    "default": {},
    "smallest": {
        "nodes": 1,
        "tls": {"enabled": False},
        "networkPolicy": {"enabled": False},
        "spread": {"machines": "preferred"},
        "backup": {"enabled": True, "s3": "s3://backups", "full": True, "keepLast": 7},
        # The types that --set gives them.
        "config": {"cluster": {"id": 2024}, "coordination": {"background_repair_chance": "0.1"}},
    },
    "everything": {
        "imagePullSecrets": [{"name": "registry"}],
        "nodes": 64,
        "nodeIds": {"0": "n100"},
        "tls": {"secretName": "certificates"},
        "storage": {"size": "1Ti", "className": "fast"},
        "config": {
            "hints": {"per_peer_max": 5_000_000},
            "coordination": {"background_repair_chance": 0.5},
            "http": {"hosts": ["kv.example.org"]},
            "bucket": [{"name": "carts", "blind_writes": False}],
        },
        "spread": {"zones": "required"},
        "networkPolicy": {"clientsFrom": PEERS, "metricsFrom": PEERS},
        "backup": {"enabled": True, "claimName": "backups", "environmentSecretName": "aws", "every": "1min"},
        "env": [{"name": "RUST_LOG", "value": "debug"}],
        "podAnnotations": {"team": "shop"},
        "priorityClassName": "high",
        "nodeSelector": {"disk": "fast"},
        "tolerations": [{"key": "storage", "operator": "Exists"}],
    },
}


def blocks(heading):
    section = read("kubernetes.md").split(f"\n## {heading}\n")[1].split("\n## ")[0]
    return re.findall(r"```sh\n(.*?)```", section, re.S)


class Shell:
    """The shell of the page's reader: in the root of the repository, with the page's functions."""

    def __init__(self, programs, home):
        self.home = home
        (home / "bin").mkdir()
        (home / "bin/quorate").symlink_to(os.path.abspath(os.environ["QUORATE"]))
        path = f"{home}/bin:{programs}:{os.environ['PATH']}"
        self.environment = {"PATH": path, "HOME": str(home), "KUBECONFIG": str(home / "kubeconfig")}

    def run(self, script):
        command = ["bash", "-euo", "pipefail", "-c", EXEC + blocks("Install")[0] + script]
        pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
        with subprocess.Popen(command, cwd=ROOT, env=self.environment, start_new_session=True, **pipes) as bash:
            try:
                printed = bash.communicate(timeout=2 * PATIENCE)
            except subprocess.TimeoutExpired:
                os.killpg(bash.pid, signal.SIGKILL)
                printed = bash.communicate()
        return subprocess.CompletedProcess(script, bash.returncode, *printed)

    def __call__(self, script):
        """Types commands that must succeed, and returns what they print."""
        done = self.run(script)
        assert done.returncode == 0, script + done.stdout + done.stderr + self.logs()
        return done.stdout.strip()

    def logs(self):
        logs = "".join(f"\n== {log.name}\n{log.read_text()[-2000:]}" for log in sorted(self.home.glob("*.log")))
        return logs + self.run("kubectl get pods,pvc; kubectl events --types Warning").stdout


class Shop:
    """The cluster that the page installs."""

    def __init__(self, shell, plane, kubelet):
        self.shell, self.plane, self.kubelet, self.api = shell, plane, kubelet, plane.api()

    def pods(self):
        found = self.api(f"{SHOP}/pods?labelSelector=app.kubernetes.io/component=node")["items"]
        return {pod["metadata"]["name"]: pod for pod in found}

    def uids(self):
        return {name: pod["metadata"]["uid"] for name, pod in self.pods().items()}

    def until_replaced(self, name, uid):
        def is_ready():
            pod = self.pods().get(name)
            conditions = pod["status"].get("conditions", []) if pod and pod["metadata"]["uid"] != uid else []
            return any((it["type"], it["status"]) == ("Ready", "True") for it in conditions)

        eventually(is_ready)

    def volume(self, claim):
        return self.kubelet.volume(self.api(f"{SHOP}/persistentvolumeclaims/{claim}"))

    def members(self):
        return {node["node"]: node for node in json.loads(self.shell("q node list --output json"))["nodes"]}

    @contextlib.contextmanager
    def connect(self, address, port):
        """Connects to a pod as a client of the Service would, as `admin`."""
        context = ssl.create_default_context(cafile=self.shell.home / "shop/authority.pem")
        context.load_cert_chain(self.shell.home / "shop/admin.pem")
        plain = socket.create_connection((address, port), PATIENCE)
        with context.wrap_socket(plain, server_hostname="quorate.shop.svc") as tls, tls.makefile("rwb") as stream:
            yield stream

    @contextlib.contextmanager
    def load(self, prefix):
        """Writes new keys at `quorum` through the pods that the Service has. None may fail, and none is tried again."""
        stop = threading.Event()

        def write():
            api = self.plane.api()
            for number in itertools.count(1):
                _, _, address = random.choice([*endpoints(api, "?labelSelector=kubernetes.io/service-name=quorate")])
                with self.connect(address, 6379) as redis:
                    for part in range(5):
                        redis.write(encode("QUORATE", "PUT", f"{prefix}:{number}:{part}", "x", "LEVEL", "quorum"))
                        redis.flush()
                        answer = redis.readline()
                        assert answer[:1] not in (b"", b"-"), f"{address} answered {answer}{self.shell.logs()}"
                        if answer.startswith(b"$"):
                            redis.readline()
                if stop.wait(0.02):
                    return 5 * number

        with ThreadPoolExecutor() as pool:
            writer = pool.submit(write)
            try:
                yield
            finally:
                stop.set()
        assert writer.result() > 20
        assert self.shell(f"q count --prefix {prefix}: --level quorum") == str(writer.result())


@pytest.fixture(scope="module")
def programs():
    done = subprocess.run([ROOT / "scripts/prepare-kubernetes"], stdout=subprocess.PIPE, text=True)
    if done.returncode == 3 and os.environ.get("CI") != "true":
        pytest.skip("needs micromamba, which installs Helm and Kubernetes")
    assert done.returncode == 0, "scripts/prepare-kubernetes could not install Helm and Kubernetes"
    return ROOT / done.stdout.strip()


@pytest.fixture(scope="module")
def shell(programs, tmp_path_factory):
    return Shell(programs, tmp_path_factory.mktemp("helm"))


@pytest.fixture(scope="module")
def can_run_pods():
    probe = "unshare --mount --net --pid --uts --fork sh -c 'ip link add type veth && ip link add type bridge'"
    return os.geteuid() == 0 and subprocess.run(probe, shell=True).returncode == 0


@pytest.fixture(scope="module")
def plane(programs, shell, can_run_pods):
    with own_network() if can_run_pods else contextlib.nullcontext(), ControlPlane(programs, shell.home) as plane:
        plane.start_api()
        yield plane


@pytest.fixture(scope="module")
def installed(shell, plane, can_run_pods):
    if not can_run_pods:
        pytest.skip("needs the right to make namespaces and network devices; run it as root")
    plane.start_controllers()
    with Kubelet(plane, shell.home, zones="aaaabc") as kubelet:
        restrict = "kubectl label namespace shop pod-security.kubernetes.io/enforce=restricted\n"
        shell(blocks("Install")[1].replace("helm install", f"{restrict}helm install --set {VALUES}"))
        yield Shop(shell, plane, kubelet)


@pytest.fixture
def shop(installed):
    """Its tests share one cluster. In none of them may a node crash, or end with another code than 0."""
    yield installed
    installed.kubelet.check()
    crashes, installed.kubelet.crashes = installed.kubelet.crashes, []
    assert not crashes, installed.shell.logs()


@pytest.mark.parametrize("variant", VARIANTS)
def test_helm_and_the_api_server_accept_the_chart_and_a_node_its_configuration(variant, shell, plane, tmp_path):
    (tmp_path / "values.json").write_text(json.dumps({"image": "registry.example/quorate:1", **VARIANTS[variant]}))
    values = f"{CHART} --values {tmp_path}/values.json"
    shell(f"helm lint --strict {values}")
    labels = {"pod-security.kubernetes.io/warn": "restricted"}
    plane.api()("/api/v1/namespaces", {"metadata": {"name": variant + "-values", "labels": labels}})
    # The longest name that a release can have.
    made = shell(f"""helm template {"a-shop" * 8}-1234 {values} --namespace {variant}-values |
        kubectl create --dry-run=server --validate=strict --warnings-as-errors --filename - --output json""")
    objects = json.loads("[" + made.replace("\n}\n{", "\n},{") + "]")
    [files] = [it["data"] for it in objects if it["kind"] == "ConfigMap"]
    assert len(files) == VARIANTS[variant].get("nodes", 3)
    (tmp_path / "node.toml").write_text(files[max(files)])
    shown = shell(f"quorate config show --config {tmp_path}/node.toml")
    if variant == "everything":
        assert all(it in shown for it in ("per_peer_max = 5000000", "kv.example.org", '"carts"', '"n100"'))


@pytest.mark.parametrize(
    ("option", "shown"),
    [
        ("--set config.trace.sample=0.01", "sample = 0.01 "),
        ("--set config.trace.sample=.5", "sample = 0.5 "),
        ("--set config.trace.sample=1e-7", "sample = 1e-7 "),
        ("--set config.trace.sample=1", "sample = 1.0 "),
        ("--set config.coordination.background_repair_chance=0.25", "background_repair_chance = 0.25 "),
        ("--set-string config.hints.per_peer_max=5000000", "per_peer_max = 5000000 "),
        # A number that nobody has named is shown as a comment, and grows with the nodes.
        ("--set nodes=1", "#replicas = 1 "),
        ("--set config.cluster.id=1.5", 'id = "1.5"'),
        ("--set config.redis.buckets=2024", 'buckets = ["2024"]'),
        ("--set 'config.redis.buckets={a,b}'", 'buckets = ["a", "b"]'),
    ],
)
def test_a_node_takes_a_setting_with_the_type_that_helm_gives_it(option, shown, shell, tmp_path):
    objects = yaml.safe_load_all(shell(f"helm template {CHART} --set image=quorate {option}"))
    [files] = [it["data"] for it in objects if it and it["kind"] == "ConfigMap"]
    (tmp_path / "node.toml").write_text(files[max(files)])
    assert shown in shell(f"quorate config show --config {tmp_path}/node.toml")


@pytest.mark.parametrize(
    ("values", "error"),
    [
        ("image=", "set image"),
        ("replicas=5", "'replicas' not allowed"),
        ("nodes=0", "/nodes"),
        ("storage.size=10GB", "/storage/size"),
        ("spread.zones=yes", "'required', 'preferred'"),
        ("nodeIds.2=seven", "/nodeIds/2"),
        ("nodeIds.2=n1", "two pods would be node n1"),
        ("config.tls.directory=", "remove config.tls.directory"),
        ("config.cluster.replicas=5", "set nodes to that or more"),
        ("backup.enabled=true", "either backup.s3 or backup.claimName"),
        ("backup.enabled=true,backup.s3=s3://a,backup.claimName=b", "either backup.s3 or backup.claimName"),
    ],
)
def test_a_wrong_value_is_named(values, error, shell):
    done = shell.run(f"helm template {CHART} --set image=quorate --set {values}")
    assert done.returncode != 0 and error in done.stderr


def test_a_new_release_names_no_redis_level_and_an_upgrade_changes_none(shell, plane):
    def levels(command):
        return set(re.findall(r'^ +level = "(.*)"$', shell(command), re.M))

    shell("kubectl create namespace levels")
    release = f"quorate {CHART} --namespace levels --set image=quorate,nodeSelector.machine=none"
    upgrade = f"helm upgrade {release} --dry-run=server"
    shell(f"helm install {release}")
    assert levels("helm get manifest quorate --namespace levels") == levels(upgrade) == set()
    # As the chart of 0.1.3 has left it.
    shell("kubectl annotate configmap quorate --namespace levels quorate/default-redis-level=linearizable")
    assert levels(upgrade) == {"linearizable"}
    assert levels(f"{upgrade} --set config.redis.level=one") == {"one"}
    shell("helm uninstall quorate --namespace levels")


def test_the_first_start_founds_one_closed_cluster_in_three_zones(shop):
    assert shop.shell("kubectl exec quorate-2 -- quorate get greeting --cluster quorate.shop.svc:7400") == "hello"
    assert shop.shell.run("kubectl exec quorate-2 -- env -u QUORATE_CERTIFICATE quorate get greeting").returncode != 0
    warning = "--insecure: 0.0.0.0:9400 is open"
    assert warning in (shop.shell.home / "quorate-0.log").read_text(), "no other port is without TLS"
    with shop.connect(shop.pods()["quorate-1"]["status"]["podIP"], 8400) as http:
        http.write(b"GET /v1/kv/default/greeting HTTP/1.0\r\nHost: quorate.shop.svc:8400\r\n\r\n")
        http.flush()
        assert b" 200 " in http.readline()

    shop.shell(*blocks("Zones"))
    members = shop.members()
    assert sorted(members[node]["zone"] for node in ("n0", "n1", "n2")) == ["a", "b", "c"]


def test_a_pod_loads_from_a_pipe(shop):
    assert "1 record checked" in shop.shell(r"printf 'a\tb\n' | q load - --dry-run")


def test_a_secret_that_does_not_fit_is_refused(shop):
    assert "lacks n77.pem" in shop.shell.run("change --set nodeIds.2=n77").stderr
    refused = shop.shell.run("kubectl create secret generic all --from-file ~/shop; change --set tls.secretName=all")
    assert "take authority.key out" in refused.stderr


def test_no_quorum_write_fails_in_a_rolling_upgrade(shop):
    places = [shop.volume(f"data-quorate-{number}") / "data/db/place" for number in range(3)]
    before, changed = shop.uids(), [place.stat().st_ctime_ns for place in places]
    with shop.load("upgrade"):
        shop.shell("".join(blocks("Upgrade")))
    assert not set(before.values()) & set(shop.uids().values())
    assert [place.stat().st_ctime_ns for place in places] == changed, "a node would take its directory for a copy"


def test_a_second_pod_is_not_evicted(shop):
    def evict(name, query=""):
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}}
        return shop.api.request("POST", f"{SHOP}/pods/{name}/eviction{query}", eviction).status_code

    before = shop.uids()
    eventually(lambda: evict("quorate-1") == 201)
    assert evict("quorate-2", "?dryRun=All") == 429
    shop.until_replaced("quorate-1", before["quorate-1"])


def test_a_node_that_lost_its_volume_comes_back_with_its_keys(shop):
    before, volume, members = shop.uids(), shop.volume("data-quorate-1"), shop.members()
    with shop.load("lost"):
        shop.shell(*blocks("When a volume is lost"))
        shop.until_replaced("quorate-1", before["quorate-1"])
    assert shop.volume("data-quorate-1") != volume
    eventually(lambda: shop.members() == members)
    assert shop.shell("q get greeting --level all") == "hello"


def test_scaling_up_down_and_up_again_restarts_no_pod(shop):
    up, down, up_again = blocks("Scale")
    before = shop.uids()
    with shop.load("scale"):
        shop.shell(up)
        eventually(lambda: shop.members()["n3"]["partitions"] > 0)
    shop.shell(down)
    assert shop.uids() == before
    shop.shell(up_again)
    assert set(shop.members()) == {"n0", "n1", "n2", "n3"}
    assert shop.shell("kubectl exec quorate-3 -- quorate get greeting") == "hello"
    assert before.items() < shop.uids().items()


@pytest.fixture
def s3(shop):
    """The environment for a bucket `backups` in moto's S3 server, where pods reach it."""
    command = [sys.executable, "-m", "moto.server", "--host", MACHINE, "--port", "5000"]

    def make_bucket():
        with contextlib.suppress(requests.ConnectionError):
            return requests.put(f"http://{MACHINE}:5000/backups").ok

    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as server:
        try:
            eventually(make_bucket)
            access = {"ALLOW_HTTP": "true", "ACCESS_KEY_ID": "id", "SECRET_ACCESS_KEY": "key", "REGION": "us-east-1"}
            yield [f"AWS_ENDPOINT=http://{MACHINE}:5000", *(f"AWS_{key}={value}" for key, value in access.items())]
        finally:
            server.kill()


def test_the_job_makes_a_backup_in_s3_and_on_a_volume(shop, s3):
    (shop.shell.home / "shop/aws.env").write_text("\n".join(s3))
    [commands], before, keys = blocks("Backups"), shop.uids(), int(shop.shell("q count"))

    def backups(place):
        listed = json.loads(shop.shell(f"{' '.join(s3)} quorate backup verify {place} --output json"))
        return [backup["keys"] for backup in listed["backups"]]

    shop.shell(commands)
    assert backups("s3://backups/shop") == [keys]

    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    shop.api(f"{SHOP}/persistentvolumeclaims", {"metadata": {"name": "backups"}, "spec": claim})
    again = commands[commands.index("kubectl create job") :].replace("first", "second")
    shop.shell(f"change --set backup.s3=,backup.claimName=backups\n{again}")
    assert backups(shop.volume("backups")) == [keys]

    shop.shell("""quorate backup keygen ~/shop/backup.key
        kubectl create secret generic backup-key --from-file ~/shop/backup.key
        change --set backup.every=1h,backup.keepWithin=2h,backup.keepDaily=3,backup.identitySecretName=backup-key""")
    eventually((shop.volume("backups") / "000002.json").exists)
    assert backups(f"{shop.volume('backups')} --identity ~/shop/backup.key")[-1] == keys
    shop.shell("change --set backup.every=")
    shop.shell("kubectl delete replicaset,pod --selector app.kubernetes.io/component=backup")
    assert shop.uids() == before
