"""Regions as network namespaces, joined by links that Debian's vde-wirefilter delays. It needs root.

The calling process moves into a namespace of its own, from which it reaches every region without delay. Nodes keep
their loopback addresses, which are routed here. All namespaces end with their processes.
"""

import contextlib
import ctypes
import os
import shutil
import signal
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path

from launcher import seconds_until

CLONE_NEWNET = 0x4000_0000
CALLER = "127.0.0.2"


class WideArea:
    """`hosts` has the addresses of each region. `stack` ends what is started."""

    def __init__(self, stack: contextlib.ExitStack, hosts: Mapping[str, Sequence[str]]) -> None:
        if not all(map(shutil.which, ("wirefilter", "vde_plug", "dpipe", "ip"))):
            raise SystemExit("install the Debian packages vde-wirefilter, vdeplug and iproute2")
        if ctypes.CDLL(None).unshare(CLONE_NEWNET):
            raise SystemExit("only root can make network namespaces")
        self.stack, self.hosts, self.pids = stack, {"": [CALLER], **hosts}, {"": os.getpid()}
        for region in hosts:
            self.pids[region] = self.spawn("unshare --net sleep infinity")
        seconds_until(lambda: len({os.readlink(f"/proc/{it}/ns/net") for it in self.pids.values()}) > len(hosts), 10)
        for region, addresses in self.hosts.items():
            self.run(region, "ip link set lo up; ip address flush dev lo")
            self.run(region, "echo 1 >/proc/sys/net/ipv4/conf/all/route_localnet")
            self.run(region, "; ".join(f"ip address add {it}/32 dev lo scope global" for it in addresses))
        for region in hosts:
            self.run("", f"ip link add to-{region} type veth peer to- netns {self.pids[region]}")
            self.route("", region)

    def spawn(self, command: str) -> int:
        process = self.stack.enter_context(subprocess.Popen(command.split(), process_group=0))
        self.stack.callback(os.killpg, process.pid, signal.SIGKILL)
        return process.pid

    def enter(self, region: str) -> str:
        """What a command must begin with to run in a region."""
        return f"nsenter --net --target {self.pids[region]}"

    def run(self, region: str, script: str) -> None:
        subprocess.run([*self.enter(region).split(), "sh", "-ec", script], check=True)

    def route(self, one: str, other: str) -> None:
        for here, there in (one, other), (other, one):
            routes = (f"ip route add {it} dev to-{there} src {self.hosts[here][0]}" for it in self.hosts[there])
            self.run(here, f"ip link set to-{there} up; " + "; ".join(routes))

    def join(self, one: str, other: str, round_trip_ms: int) -> None:
        plugs = []
        for here, there in (one, other), (other, one):
            self.run(here, f"ip tuntap add to-{there} mode tap")
            plugs.append(f"{self.enter(here)} vde_plug tap://to-{there}")
        self.spawn(f"dpipe {plugs[0]} = wirefilter -d {round_trip_ms // 2} = {plugs[1]}")
        self.route(one, other)

    def cut(self, one: str, other: str) -> None:
        self.run(one, f"ip link set to-{other} down")

    def crossed_bytes(self, one: str, other: str) -> int:
        """Of both directions, with the headers of Ethernet, IP and TCP."""
        counters = Path(f"/proc/{self.pids[one]}/net/dev").read_text().partition(f"to-{other}:")[2].split()
        return int(counters[0]) + int(counters[8])
