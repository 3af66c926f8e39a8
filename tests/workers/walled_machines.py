"""Machines as network namespaces on one bridge. The caller MUST be in a namespace of its own."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path

from tests.process.node_processes import PROGRAMS, eventually

NETWORK = "192.0.2"
"""Reserved for examples. No namespace has a route to anything else."""
NO_MACHINE = "02:00:00:00:00:01"
LISTENING = "0A"


def _ip(*commands: str, prefix: Sequence[str] = ()) -> None:
    subprocess.run([*prefix, "ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)


def build_bridge() -> None:
    """The caller gets an address on it."""
    _ip("link set lo up", "link add name switch type bridge", "link set switch up")
    _ip(f"address add {NETWORK}.1/24 dev switch")


class Machine:
    """It runs one program at a time, and outlives it."""

    def __init__(self, directory: Path, name: str, number: int) -> None:
        self.name, self.address = name, f"{NETWORK}.{number}"
        self.log = directory / f"{name}.log"
        self._holder = subprocess.Popen(["unshare", "--net", "sleep", "infinity"])
        self.inside = ("nsenter", "--net", "--target", str(pid := self._holder.pid))
        own = os.readlink("/proc/self/ns/net")
        eventually(lambda: os.readlink(f"/proc/{pid}/ns/net") != own, 60, f"{name} exists")
        _ip(f"link add name {name} type veth peer name eth0 netns {pid}")
        _ip(f"link set {name} master switch up")
        self._ip("link set lo up", f"address add {self.address}/24 dev eth0", "link set eth0 up")

    def start(self, command: Sequence[str], variables: Mapping[str, str]) -> None:
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(
                [*self.inside, str(PROGRAMS / command[0]), *command[1:]],
                cwd=self.log.parent,
                env={**os.environ, **variables},
                stdout=log,
                stderr=log,
            )

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def remove(self) -> None:
        """Its namespace ends with its last program."""
        self._holder.kill()
        self._holder.wait()

    def only_dial(self, port: int) -> None:
        """Let no packet leave but those to this port, so that it can accept no connection."""
        self._ip(f"rule add pref 10 ipproto tcp dport {port} lookup main")
        self._ip("rule add pref 20 prohibit")

    def filter_input(self, rule: str) -> None:
        """Replace its firewall for incoming packets by one rule of nftables, or by none."""
        chain = f"chain input {{ type filter hook input priority 0\n{rule}\n}}"
        rules = f"flush ruleset\ntable inet test {{\n{chain}\n}}\n"
        subprocess.run([*self.inside, "nft", "-f", "-"], input=rules, text=True, check=True)

    def listens(self) -> bool:
        tables = Path(f"/proc/{self._holder.pid}/net").glob("tcp*")
        return any(
            line.split()[3] == LISTENING for one in tables for line in one.read_text().splitlines()
        )

    def renumber(self, number: int) -> None:
        """It loses its address, and gets another."""
        self.address = f"{NETWORK}.{number}"
        self._ip("address flush dev eth0", f"address add {self.address}/24 dev eth0")

    def unplug(self) -> None:
        """Its packets vanish, and neither side gets an error."""
        _ip(f"link set {self.name} nomaster")

    def plug_in(self) -> None:
        _ip(f"link set {self.name} master switch")

    def cut_from(self, other: Machine) -> None:
        """Only the packets between these two vanish."""
        for one, peer in ((self, other), (other, self)):
            one._ip(f"neighbor replace {peer.address} lladdr {NO_MACHINE} dev eth0 nud permanent")

    def rejoin(self, other: Machine) -> None:
        for one, peer in ((self, other), (other, self)):
            one._ip(f"neighbor delete {peer.address} dev eth0")

    def _ip(self, *commands: str) -> None:
        _ip(*commands, prefix=self.inside)
