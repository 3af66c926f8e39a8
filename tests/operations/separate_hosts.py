"""Hosts with their own network namespaces and host names, and a DNS server that knows them.

A test that is decorated with `isolated` runs again in namespaces without a route to anywhere. All
its processes end with them.
"""

from __future__ import annotations

import os
import socket
import struct
import subprocess
import sys
import threading
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import wraps
from pathlib import Path

import pytest

from tests.process.node_processes import PROGRAMS, NodeProcess
from tests.waiting import whole_lines
from tests.workers.walled_machines import NETWORK, Machine, build_bridge

NAMESPACES = ("unshare", "-rnpf", "--kill-child", "--mount-proc")
INSIDE = "TEST_IS_ISOLATED"
OPERATOR = f"{NETWORK}.1"
TRUST = f'trusted-networks = ["{NETWORK}.0/24"]'
"""The machine of the test, its services and the DNS server."""
IPV4_QUESTION = b"\0\1"


def isolated(test: Callable[[Path], None]) -> Callable[[Path], None]:
    @pytest.mark.needs("namespaces")
    @wraps(test)
    def outside(tmp_path: Path) -> None:
        if INSIDE in os.environ:
            return test(tmp_path)
        name = f"{test.__code__.co_filename}::{test.__name__}"
        flags = ["-m", "slow", "-p", "no:cacheprovider", f"--basetemp={tmp_path}/inside"]
        command = [*NAMESPACES, sys.executable, "-m", "pytest", name, *flags]
        assert not subprocess.call(command, env={"PATH": os.environ["PATH"], INSIDE: "1"})
        return None

    return outside


class Site:
    """The network. A test has one."""

    def __init__(self, directory: Path, *, serves_names: bool = True) -> None:
        self._directory = directory
        self._machines: dict[str, Machine] = {}
        build_bridge()
        (resolver := directory / "resolv.conf").write_text(f"nameserver {OPERATOR}\n")
        subprocess.run(["mount", "--bind", resolver, "/etc/resolv.conf"], check=True)
        if serves_names:
            server = socket.socket(type=socket.SOCK_DGRAM)
            server.bind((OPERATOR, 53))
            threading.Thread(target=self._serve_names, args=(server,), daemon=True).start()

    def host(self, name: str, keys: Sequence[str]) -> HostedNode:
        """A new machine, whose node is not started yet."""
        machine = Machine(self._directory, name, 11 + len(self._machines))
        self._machines[f"{name}.test"] = machine
        return HostedNode(self._directory / name, name, keys, fabric_port=5122, machine=machine)

    def _serve_names(self, server: socket.socket) -> None:
        while True:
            query, sender = server.recvfrom(512)
            labels: list[str] = []
            end = 12
            while size := query[end]:
                labels.append(query[end + 1 : end + 1 + size].decode())
                end += size + 1
            machine = self._machines.get(".".join(labels))
            record = b""
            if machine is not None and query[end + 1 : end + 3] == IPV4_QUESTION:
                address = socket.inet_aton(machine.address)
                record = struct.pack(">3HIH4s", 0xC00C, 1, 1, 0, 4, address)
            header = struct.pack(">5H", 0x8180 if machine else 0x8183, 1, bool(record), 0, 0)
            server.sendto(query[:2] + header + query[12 : end + 5] + record, sender)


@dataclass(kw_only=True)
class HostedNode(NodeProcess):
    """A node whose only options are its `keys`. `name` is that of its host."""

    machine: Machine

    @property
    def address(self) -> str:
        return f"http://{self.machine.name}.test:5122/"

    @property
    def admin(self) -> str:
        return f"http://{self.machine.name}.test:9070"

    @property
    def ingress(self) -> str:
        return f"http://{self.machine.name}.test:8080"

    @property
    def data(self) -> Path:
        return self.directory / "restate-data"

    def start(self) -> HostedNode:
        """Each start begins a new log."""
        self.directory.mkdir(exist_ok=True)
        self.config.write_text("\n".join([TRUST, *self.keys, *self.tables]))
        self.starts = 1
        named = ("unshare", "--uts", "sh", "-c", 'hostname "$0" && exec "$@"', self.name)
        command = [*self.machine.inside, *named, PROGRAMS / "restate-node", "-c", self.config]
        with self.log.open("wb") as log:
            self.process = subprocess.Popen(command, cwd=self.directory, stdout=log, stderr=log)
        return self

    def has_logged(self, *words: str) -> bool:
        """Whether one line has them all."""
        lines = whole_lines(self.log)
        return any(all(word in line for word in words) for line in lines)
