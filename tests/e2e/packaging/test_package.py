"""The Debian package is installed on a machine with a real systemd, by the commands of `docs/manual/install.md`."""

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from conftest import eventually

ROOT = Path(__file__).parents[3]
UNSHARE = "unshare --mount --net --pid --uts --ipc --cgroup --fork --kill-child".split()
ADMIN = "export QUORATE_CLUSTER=10.0.0.2:7400 QUORATE_CERTIFICATE=tls/admin.pem\n"


def blocks(heading):
    section = (ROOT / "docs/manual/install.md").read_text().split(f"\n## {heading}\n")[1].split("\n## ")[0]
    return re.findall(r"```sh\n(.*?)```", section, re.S)


class Machine:
    def __init__(self, pid):
        self.pid = pid

    def run(self, script):
        enter = f"nsenter --all --target {self.pid} env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin".split()
        command = [*enter, "bash", "-euo", "pipefail", "-c", f"cd /tmp\n{script}"]
        return subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True)

    def __call__(self, script):
        """Types commands that must succeed, and returns what they print."""
        done = self.run(script)
        assert done.returncode == 0, script + done.stdout + done.stderr + self.run("journalctl -n 40").stdout
        return done.stdout.strip()

    def unit(self, name):
        return self(f"systemctl show quorate --value --property {name}")


@pytest.fixture(scope="module")
def cgroup():
    """A control group of its own for systemd. Skips where no machine can be made."""
    if os.geteuid() or subprocess.run([*UNSHARE, "ip", "link", "add", "type", "veth"]).returncode:
        pytest.skip("needs the right to make namespaces and network devices; run it as root")
    mounts = re.findall(r"^\S+ (\S+) cgroup2 rw", Path("/proc/mounts").read_text(), re.M)
    if not mounts or "\toverlay\n" not in Path("/proc/filesystems").read_text():
        pytest.skip("needs the file systems overlay and cgroup2")
    folder = Path(mounts[0], f"quorate-test-{os.getpid()}")
    folder.mkdir()
    yield folder
    eventually(lambda: "populated 0" in (folder / "cgroup.events").read_text())
    for path, _, _ in os.walk(folder, topdown=False):
        os.rmdir(path)


@pytest.fixture(scope="module")
def package(tmp_path_factory):
    command = [ROOT / "scripts/build-deb", os.environ["QUORATE"], tmp_path_factory.mktemp("package")]
    return subprocess.check_output(command, text=True).strip()


@pytest.fixture
def machine(cgroup, package, tmp_path, request):
    """A machine that has just booted, with the package in the current directory."""
    group = cgroup / request.node.name
    group.mkdir()
    join = ["sh", "-c", 'echo $$ >"$0/cgroup.procs" && exec setpriv --pdeathsig KILL "$@"', group]
    with subprocess.Popen([*join, *UNSHARE, ROOT / "tests/e2e/packaging/boot-machine", tmp_path]) as process:
        try:
            pid = int(eventually(Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text))
            # Until then, the first process may still see the real root.
            eventually(lambda: Path(f"/proc/{pid}/comm").read_text() == "systemd\n")
            machine = Machine(pid)
            eventually(lambda: machine.run("systemctl is-active systemd-journald").returncode == 0)
            shutil.copy(package, f"/proc/{pid}/root/tmp")
            yield machine
        finally:
            process.kill()


def test_ten_commands_lead_to_a_write_through_tls(machine):
    namespaces, commands, end = blocks("Three nodes on one machine")
    # The loop counts as three commands.
    assert len(re.findall(r"^(?!done)\S", commands, re.M)) + 2 <= 10
    machine(namespaces + commands)
    assert machine(ADMIN + "ip netns exec n3 quorate get greeting") == "hello"
    assert machine.run("ip netns exec n3 quorate get greeting --cluster 10.0.0.2:7400").returncode != 0
    machine(end)


def test_a_user_runs_a_node_without_a_file(machine):
    machine("dpkg --install quorate_*.deb && install -d -o nobody /tmp/home")
    machine("systemd-run --unit alone --uid nobody --setenv HOME=/tmp/home quorate server")
    eventually(lambda: machine.run("quorate put greeting hello").returncode == 0)
    machine("systemctl restart alone")
    assert eventually(lambda: machine.run("quorate get greeting").stdout.strip()) == "hello"


def test_the_unit_runs_a_node_from_its_first_start_to_the_purge(machine):
    certificates, install, first_start, init, join = blocks("On real machines")
    upgrade, purge = blocks("Upgrade and remove")
    machine(certificates + install + "systemd-analyze verify --man=no quorate.service")
    assert machine.unit("ActiveState") == "inactive"
    machine("""
        for i in 1 2 3 4; do ip address add 10.0.0.$i dev lo; done
        for i in 2 3; do
            systemd-run --same-dir --service-type notify quorate server --config /etc/quorate/quorate.toml --auto \\
                --set node.id=n$i --set node.data_dir=n$i --set node.metrics_address=127.0.0.$i:9400 \\
                --set tls.directory=tls
        done""")

    machine(first_start + init)
    eventually(lambda: machine.run(ADMIN + "quorate put greeting hello --level all").returncode == 0)
    assert machine("stat -c '%U %a' /var/lib/quorate") == "quorate 700"

    first = machine.unit("MainPID")
    machine("systemctl reload quorate")
    eventually(lambda: "configuration reloaded" in machine("journalctl --unit quorate"))
    machine("""
        install -o quorate -m 600 tls/admin.pem /etc/quorate/tls/backup.pem
        sed 's/127.0.0.1:7400/10.0.0.1:7400/; s/#QUORATE_CERT/QUORATE_CERT/' /usr/share/quorate/backup.env \\
            >/etc/quorate/backup.env
        systemctl enable --now quorate-backup""")
    eventually(lambda: machine.run("quorate backup verify /var/lib/quorate-backup --backup 1").returncode == 0)
    machine("dpkg -i quorate_*.deb")
    assert machine.unit("MainPID") == first, "a new package restarts nothing"
    machine(upgrade)
    assert machine.unit("MainPID") != first
    eventually(lambda: "hello" in machine.run(ADMIN + "quorate get greeting --level all").stdout)
    machine("systemctl stop quorate")
    assert (machine.unit("Result"), machine.unit("ExecMainStatus")) == ("success", "0")

    machine("rm -r /var/lib/quorate")
    machine("systemctl start quorate")
    eventually(lambda: "hello" in machine.run(ADMIN + "quorate get greeting --level all").stdout)

    # As n4, whose list has no address at which a member answers.
    machine("""
        systemctl stop quorate
        rm -r /var/lib/quorate
        quorate cert n4=10.0.0.4
        install -o quorate -m 600 tls/n4.pem /etc/quorate/tls
        sed -i 's/"n1"/"n4"/; s/10.0.0.1/10.0.0.4/; s/\\([23]\\):7400/\\1:7401/' /etc/quorate/quorate.toml""")
    machine(join)
    eventually(lambda: "10.0.0.4" in machine.run(ADMIN + "quorate node list --output json").stdout)
    machine("test ! -e /run/quorate.once")

    machine(purge)
    assert machine.unit("MainPID") == "0"
    machine("test ! -e /usr/bin/quorate -a -s /var/lib/quorate/identity -a -s /etc/quorate/tls/secret")


def test_the_unit_still_takes_init_for_one_start(machine):
    """The manual of the first release starts a node so, and scripts do."""
    certificates, install, first_start, *_ = blocks("On real machines")
    machine(certificates + install + "ip address add 10.0.0.1 dev lo")
    machine("echo OPTIONS=--init >/run/quorate.once\n" + first_start)
    machine("test -s /var/lib/quorate/identity -a ! -e /run/quorate.once")


def test_the_package_has_the_licences_of_what_is_linked(package, tmp_path):
    subprocess.run(["dpkg-deb", "--extract", package, tmp_path], check=True)
    notices = (tmp_path / "usr/share/doc/quorate/copyright").read_text()
    for name in ["rocksdb/LICENSE.Apache", "liblz4/lib/LICENSE", "mimalloc/LICENSE", "\ntokio "]:
        assert name in notices
    assert "GNU GENERAL PUBLIC LICENSE" not in notices and "\nproptest " not in notices


def test_the_package_and_the_image_bring_root_certificates_for_backups_to_s3(package):
    assert "ca-certificates" in subprocess.check_output(["dpkg-deb", "--field", package, "Recommends"], text=True)
    assert ".deb ca-certificates" in (ROOT / "packaging/Containerfile").read_text()
