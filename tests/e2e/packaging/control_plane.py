"""A real control plane of Kubernetes on loopback: etcd, the API server, the scheduler and some controllers."""

import contextlib
import json
import secrets
import shutil
import socket
import subprocess

import requests
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from conftest import eventually
from resp import PATIENCE

CONTROLLERS = "statefulset,job,endpointslice,disruption,persistentvolume-binder,pvc-protection,serviceaccount"
CONTROLLERS += ",deployment,replicaset"


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as server:
        return server.getsockname()[1]


class ControlPlane(contextlib.ExitStack):
    """Keeps its files and logs in `home`. `kubeconfig` is for Helm and kubectl."""

    def __init__(self, programs, home):
        super().__init__()
        self.programs, self.home, self.kubeconfig = programs, home, home / "kubeconfig"
        self.port, self.token, self.processes = free_port(), secrets.token_hex(), {}
        self.authority = str(home / "apiserver.crt")

    def start(self, program, *options):
        with open(self.home / f"{program}.out", "w") as log:
            command = ["setpriv", "--pdeathsig", "KILL", self.programs / program, *options]
            process = self.enter_context(subprocess.Popen(command, cwd=self.home, stdout=log, stderr=log))
        self.callback(process.kill)
        self.processes[program] = process

    def start_api(self):
        etcd, peers = (f"http://127.0.0.1:{free_port()}" for _ in range(2))
        urls = [f"--listen-client-urls={etcd}", f"--advertise-client-urls={etcd}", f"--listen-peer-urls={peers}"]
        self.start("etcd", *urls)
        (self.home / "tokens").write_text(f"{self.token},admin,admin,system:masters\n")
        key = ec.generate_private_key(ec.SECP256R1())
        pem = key.private_bytes(Encoding.PEM, PrivateFormat.TraditionalOpenSSL, NoEncryption())
        (self.home / "accounts.key").write_bytes(pem)
        self.start(
            "kube-apiserver",
            f"--etcd-servers={etcd}",
            f"--secure-port={self.port}",
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            "--endpoint-reconciler-type=none",
            "--cert-dir=.",
            "--token-auth-file=tokens",
            "--service-account-issuer=test",
            "--service-account-key-file=accounts.key",
            "--service-account-signing-key-file=accounts.key",
            "--service-cluster-ip-range=10.96.0.0/24",
            # No controller would take the taint `not-ready` off a machine.
            "--disable-admission-plugins=TaintNodesByCondition",
        )
        cluster = {"server": f"https://127.0.0.1:{self.port}", "certificate-authority": self.authority}
        config = {
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        self.kubeconfig.touch(0o600)
        self.kubeconfig.write_text(json.dumps(config))
        eventually(self.is_ready)

    def start_controllers(self):
        # `kubectl config` rewrites the original in place, perhaps just while they read it.
        own = shutil.copy(self.kubeconfig, self.home / "controllers.kubeconfig")
        options = [f"--kubeconfig={own}", "--leader-elect=false", "--secure-port=0"]
        self.start("kube-scheduler", *options)
        options += [f"--controllers={CONTROLLERS}", "--pvclaimbinder-sync-period=1s"]
        self.start("kube-controller-manager", *options)

    def is_ready(self):
        for program, process in self.processes.items():
            assert process.poll() is None, (self.home / f"{program}.out").read_text()[-2000:]
        with contextlib.suppress(OSError):
            return self.api().request("GET", "/readyz").ok

    def api(self):
        return Api(self)


class Api:
    """A connection to the API server, for one thread."""

    def __init__(self, plane):
        self.plane, self.session = plane, requests.Session()
        self.session.trust_env, self.session.verify = False, plane.authority
        self.session.headers["Authorization"] = f"Bearer {plane.token}"

    def request(self, method, path, body=None):
        headers = {"Content-Type": "application/merge-patch+json"} if method == "PATCH" else {}
        url = f"https://127.0.0.1:{self.plane.port}{path}"
        return self.session.request(method, url, json=body, headers=headers, timeout=PATIENCE)

    def __call__(self, path, body=None):
        """Gets what is at the path, or posts the body there. It must succeed."""
        answer = self.request("POST" if body else "GET", path, body)
        assert answer.ok, answer.text
        return answer.json()
