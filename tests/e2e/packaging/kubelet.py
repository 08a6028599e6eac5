"""Stands in for the kubelet, the storage driver and DNS. It runs the pods of a real control plane as processes.

- A pod has the command, environment, volumes, user, probes and preStop hook of its manifest. `run-pod` starts it.
- Every image is the binary under test, with the programs and libraries of this machine.
- A pod has a new address at each start. The names of Services and pods are in an /etc/hosts that all pods share.
- A claim gets an empty directory in the zone of its first pod, with lost+found as on a new file system.

It needs root, and a network namespace of its own: see `own_network`.
"""

import base64
import contextlib
import ctypes
import itertools
import os
import re
import shlex
import signal
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import requests

from conftest import eventually
from pages import ROOT

MACHINE = "10.244.0.1"
# Without a hardware address of its own, a bridge changes it as pods come and go.
NETWORK = f"""
link set lo up
link add pods up address 02:00:00:00:00:01 type bridge
address add {MACHINE}/24 dev pods
"""
ZONE = "topology.kubernetes.io/zone"
CLONE_NEWNET = 0x40000000
LOOK_EVERY = 0.1


@contextlib.contextmanager
def own_network():
    """Moves this thread, and what it starts, into a new network. That has only loopback and a bridge for pods."""
    libc = ctypes.CDLL(None)
    with open("/proc/thread-self/ns/net") as before:
        assert libc.unshare(CLONE_NEWNET) == 0
        try:
            subprocess.run(["ip", "-batch", "-"], input=NETWORK, text=True, check=True)
            yield
        finally:
            assert libc.setns(before.fileno(), CLONE_NEWNET) == 0


def endpoints(api, query=""):
    """What DNS and a Service go by: the domain of the Service, the pod's host name if it has one, and its address."""
    for part in api(f"/apis/discovery.k8s.io/v1/endpointslices{query}")["items"]:
        domain = f"{part['metadata']['labels']['kubernetes.io/service-name']}.{part['metadata']['namespace']}.svc"
        for endpoint in part["endpoints"] or []:
            if endpoint["conditions"]["ready"]:
                yield domain, endpoint.get("hostname"), endpoint["addresses"][0]


class Kubelet(contextlib.AbstractContextManager):
    """Serves machines in these zones. `crashes` names the pods that ended by themselves, and had to be restarted."""

    def __init__(self, plane, home, zones):
        self.plane, self.home, self.api = plane, home, plane.api()
        self.pods, self.crashes, self.numbers = {}, [], itertools.count(2)
        self.ending, self.threads = threading.Event(), ThreadPoolExecutor(100)
        (home / "hosts").touch()
        for number, zone in enumerate(zones):
            labels = {"kubernetes.io/hostname": f"machine-{number}", ZONE: zone}
            status = {"allocatable": {"cpu": "8", "memory": "32Gi", "pods": "99"}}
            self.api("/api/v1/nodes", {"metadata": {"name": f"machine-{number}", "labels": labels}, "status": status})
        default = {"name": "zonal", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}}
        zonal = {"metadata": default, "provisioner": "test", "volumeBindingMode": "WaitForFirstConsumer"}
        self.api("/apis/storage.k8s.io/v1/storageclasses", zonal)
        self.tasks = {"kubelet": self.threads.submit(self.run)}

    def __exit__(self, *_):
        self.ending.set()
        self.threads.shutdown()
        self.check()

    def check(self):
        """Raises what has gone wrong in a thread."""
        for task in list(self.tasks.values()):
            if task.done():
                task.result()

    def run(self):
        while not self.ending.wait(LOOK_EVERY):
            self.provision()
            self.name_pods()
            self.pods = {pod["metadata"]["uid"]: pod for pod in self.api("/api/v1/pods")["items"]}
            for uid, pod in self.pods.items():
                if uid not in self.tasks and "nodeName" in pod["spec"]:
                    self.tasks[uid] = self.threads.submit(Pod(self, pod).run)

    def provision(self):
        for claim in self.api("/api/v1/persistentvolumeclaims")["items"]:
            folder = self.volume(claim)
            machine = claim["metadata"].get("annotations", {}).get("volume.kubernetes.io/selected-node")
            if machine and not folder.exists():
                zone = self.api(f"/api/v1/nodes/{machine}")["metadata"]["labels"][ZONE]
                here = {"matchExpressions": [{"key": ZONE, "operator": "In", "values": [zone]}]}
                (folder / "lost+found").mkdir(0o700, parents=True)
                spec = {
                    "claimRef": {key: claim["metadata"][key] for key in ("name", "namespace", "uid")},
                    "accessModes": claim["spec"]["accessModes"],
                    "capacity": claim["spec"]["resources"]["requests"],
                    "storageClassName": "zonal",
                    "nodeAffinity": {"required": {"nodeSelectorTerms": [here]}},
                    "hostPath": {"path": str(folder)},
                }
                self.api("/api/v1/persistentvolumes", {"metadata": {"name": folder.name}, "spec": spec})

    def volume(self, claim):
        return self.home / "volumes" / claim["metadata"]["uid"]

    def name_pods(self):
        lines = []
        for domain, host, address in endpoints(self.api):
            name = f"{host}.{domain}" if host else domain
            lines.append(f"{address} {name}.cluster.local {name}\n")
        # Pods have the file itself mounted, and must never find it empty: so it is overwritten, at one length.
        text = "".join(sorted(lines)).ljust(4096, "\n")
        with open(self.home / "hosts", "r+") as hosts:
            if hosts.read() != text:
                os.pwrite(hosts.fileno(), text.encode(), 0)


class Probe:
    """`verdict` is None until the probe has succeeded, or has failed often enough."""

    def __init__(self, container, kind, address):
        self.spec, self.verdict, self.failures, self.due = container[kind], None, 0, 0
        port = next(port for port in container["ports"] if port["name"] == self.spec["httpGet"]["port"])
        self.url = f"http://{address}:{port['containerPort']}{self.spec['httpGet']['path']}"

    def look(self):
        if time.monotonic() >= self.due:
            self.due = time.monotonic() + self.spec["periodSeconds"]
            self.failures += 1
            with contextlib.suppress(requests.RequestException):
                if requests.get(self.url, timeout=self.spec["timeoutSeconds"]).ok:
                    self.verdict, self.failures = True, 0
            if self.failures >= self.spec["failureThreshold"]:
                self.verdict = False
        return self.verdict


class Pod:
    """Its log is `NAME.log` in the kubelet's home, and the script `NAME.exec` there runs a command in it."""

    def __init__(self, kubelet, pod):
        self.kubelet, self.api, self.spec = kubelet, kubelet.plane.api(), pod["spec"]
        self.name, self.uid = pod["metadata"]["name"], pod["metadata"]["uid"]
        self.namespace = f"/api/v1/namespaces/{pod['metadata']['namespace']}"
        self.path, self.home = f"{self.namespace}/pods/{self.name}", kubelet.home / "pods" / self.uid
        [self.container], self.security = self.spec["containers"], self.spec["securityContext"]
        self.exec, self.told = kubelet.home / f"{self.name}.exec", None

    def is_deleted(self):
        pod = self.kubelet.pods.get(self.uid)
        return not pod or "deletionTimestamp" in pod["metadata"]

    def run(self):
        while not self.kubelet.ending.is_set() and not self.is_deleted():
            code = self.run_container()
            if self.spec["restartPolicy"] == "Never":
                return self.tell("Failed" if code else "Succeeded")
            if not self.kubelet.ending.is_set() and (code or not self.is_deleted()):
                self.kubelet.crashes.append((self.name, code))
                self.tell("Running")
                self.kubelet.ending.wait(1)
        if self.is_deleted():
            self.api.request("DELETE", self.path, {"gracePeriodSeconds": 0, "preconditions": {"uid": self.uid}})

    def run_container(self):
        self.address = MACHINE.removesuffix("1") + str(next(self.kubelet.numbers))
        variables = self.variables()
        environment = ["env", "-i", "PATH=/opt:/usr/bin:/bin", *(f"{key}={value}" for key, value in variables.items())]
        words = [expand(word, variables) for word in self.container["command"] + self.container["args"]]
        user, group = self.security["runAsUser"], self.security["runAsGroup"]
        (self.home / "top").mkdir(parents=True, exist_ok=True)
        command = [
            *"setpriv --pdeathsig KILL unshare --mount --net --uts".split(),
            *(Path(__file__).with_name("run-pod"), os.path.realpath("/proc/thread-self") + "/ns/net", self.address),
            *(self.spec.get("hostname", self.name), self.home / "top", f"{user}:{group}"),
            *itertools.chain(*self.mounts(), ["--"], environment, words),
        ]
        with open(self.kubelet.home / f"{self.name}.log", "a") as log:
            process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, umask=0o022)
        with process:
            try:
                if pid := self.first_process(process):
                    enter = f"nsenter --all --root --wd --target {pid} --setuid {user} --setgid {group}"
                    self.exec.write_text(f'exec {enter} {shlex.join(environment)} "$@"\n')
                    self.watch(process, pid)
            finally:
                process.kill()
        return process.returncode

    def first_process(self, process):
        """Process 1 of the container, once it is the command. None if that has ended already."""

        def look():
            with contextlib.suppress(OSError):
                for child in Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text().split():
                    if Path(f"/proc/{child}/comm").read_text().strip() == self.container["command"][0]:
                        return [int(child)]
            return process.poll() is not None and [None]

        return eventually(look)[0]

    def watch(self, process, pid):
        """Returns when the container has ended, or must be killed."""
        kinds = [kind for kind in ("startupProbe", "livenessProbe", "readinessProbe") if kind in self.container]
        probes = [Probe(self.container, kind, self.address) for kind in kinds]
        while process.poll() is None and not self.kubelet.ending.wait(LOOK_EVERY):
            if self.is_deleted():
                return self.end(process, pid)
            is_ready = not probes
            if probes:
                startup, liveness, readiness = probes
                if startup.verdict or startup.look():
                    is_ready = bool(readiness.look())
                    liveness.look()
                if False in (startup.verdict, liveness.verdict):
                    return
            self.tell("Running", is_ready)

    def end(self, process, pid):
        deadline = time.monotonic() + self.spec["terminationGracePeriodSeconds"]
        if hook := self.container.get("lifecycle", {}).get("preStop"):
            subprocess.run(["sh", self.exec, *hook["exec"]["command"]], check=True)
        with contextlib.suppress(ProcessLookupError, subprocess.TimeoutExpired):
            os.kill(pid, signal.SIGTERM)
            process.wait(deadline - time.monotonic())

    def tell(self, phase, is_ready=False):
        ready = {"type": "Ready", "status": str(is_ready)}
        status = {"phase": phase, "podIP": self.address, "podIPs": [{"ip": self.address}], "conditions": [ready]}
        if status != self.told:
            answer = self.api.request("PATCH", f"{self.path}/status", {"metadata": {"uid": self.uid}, "status": status})
            assert answer.ok or answer.status_code == 404, answer.text
            self.told = status

    def secret(self, name):
        found = self.api(f"{self.namespace}/secrets/{name}")["data"]
        return {key: base64.b64decode(value).decode() for key, value in found.items()}

    def variables(self):
        variables = {}
        for source in self.container.get("envFrom", []):
            variables |= self.secret(source["secretRef"]["name"])
        for entry in self.container["env"]:
            if "valueFrom" in entry:
                variables[entry["name"]] = {"metadata.name": self.name}[entry["valueFrom"]["fieldRef"]["fieldPath"]]
            else:
                variables[entry["name"]] = expand(entry["value"], variables)
        return variables

    def mounts(self):
        yield from ((place, place, "ro") for place in ("/usr", "/bin", "/lib", "/lib64") if os.path.exists(place))
        yield from ((device, device, "rw") for device in ("/dev/null", "/dev/urandom"))
        if ".deb ca-certificates" in (ROOT / "packaging/Containerfile").read_text():
            yield "/etc/ssl/certs", "/etc/ssl/certs", "ro"
        yield os.path.abspath(os.environ["QUORATE"]), "/opt/quorate", "ro"
        libraries = subprocess.check_output(["ldd", os.environ["QUORATE"]], text=True)
        yield from ((folder, folder, "ro") for folder in re.findall(r"=> (.*)/librocksdb", libraries))
        yield self.kubelet.home / "hosts", "/etc/hosts", "ro"
        volumes = {volume["name"]: volume for volume in self.spec.get("volumes", [])}
        for mount in self.container.get("volumeMounts", []):
            volume = volumes[mount["name"]]
            folder = self.claim(volume) if "persistentVolumeClaim" in volume else self.project(volume)
            yield folder, mount["mountPath"], "ro" if mount.get("readOnly") else "rw"

    def claim(self, volume):
        name, group = volume["persistentVolumeClaim"]["claimName"], self.security["fsGroup"]
        folder = self.kubelet.volume(self.api(f"{self.namespace}/persistentvolumeclaims/{name}"))
        fits = folder.stat().st_gid == group and folder.stat().st_mode & 0o2770 == 0o2770
        if not fits or self.security.get("fsGroupChangePolicy") != "OnRootMismatch":
            for path in folder, *folder.rglob("*"):
                os.chown(path, -1, group)
                path.chmod(path.stat().st_mode | (0o2770 if path.is_dir() else 0o660))
        return folder

    def project(self, volume):
        [(kind, source)] = [(kind, source) for kind, source in volume.items() if kind != "name"]
        if kind == "emptyDir":
            (folder := self.home / volume["name"]).mkdir(exist_ok=True)
            folder.chmod(0o777)
            return folder
        if kind == "configMap":
            files = self.api(f"{self.namespace}/configmaps/{source['name']}")["data"]
        elif kind == "secret":
            files = self.secret(source["secretName"])
        else:
            parts = [part["secret"] for part in source["sources"]]
            files = {item["path"]: self.secret(part["name"])[item["key"]] for part in parts for item in part["items"]}
        folder = self.home / volume["name"]
        folder.mkdir(exist_ok=True)
        for name, text in files.items():
            (folder / name).write_text(text)
            (folder / name).chmod(source["defaultMode"])
            os.chown(folder / name, 0, self.security["fsGroup"])
        return folder


def expand(text, variables):
    return re.sub(r"\$\((\w+)\)", lambda found: variables.get(found[1], found[0]), text)
