"""A failure of the name servers is no answer, whatever the order of sources in `nsswitch.conf`."""

from __future__ import annotations

import asyncio
import socket
import struct
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from restate_node.runtime.real import resolver

CODES = {"working": 0, "failing": 2, "denying": 3, "refusing": 5}


class NameServer:
    """Answers 127.0.0.1 for each name, or as `state` says. Only for a namespace of its own."""

    def __init__(self) -> None:
        self.state = "working"
        self.port = socket.socket(type=socket.SOCK_DGRAM)
        self.port.bind(("127.0.0.1", 53))
        threading.Thread(target=self._serve, daemon=True).start()

    def _serve(self) -> None:
        while True:
            query, sender = self.port.recvfrom(512)
            if (code := CODES.get(self.state)) is not None:
                question = query[12 : query.index(0, 12) + 5]
                record = b"" if code else b"\xc0\x0c\0\1\0\1\0\0\0\0\0\4\x7f\0\0\1"
                head = struct.pack(">5H", 0x8180 | code, 1, bool(record), 0, 0)
                self.port.sendto(query[:2] + head + question + record, sender)


async def states_with_an_address() -> list[str]:
    server, kept = NameServer(), list[str]()
    resolver.SLOW_S = 3600  # pyright: ignore[reportAttributeAccessIssue]
    for state in (*CODES, "silent", "stopped"):
        server.state = "working"
        await resolver.getaddrinfo("service.test", 80, family=socket.AF_INET, verifies_peer=True)
        server.state = state
        if state == "stopped":
            server.port.connect(("127.0.0.1", 9))  # Now the kernel rejects all other senders.
        try:
            await resolver.getaddrinfo(
                "service.test", 80, family=socket.AF_INET, verifies_peer=True
            )
        except socket.gaierror:
            continue
        kept.append(state)
    return kept


@pytest.mark.medium
@pytest.mark.needs("namespaces")
@pytest.mark.parametrize("sources", ["files dns", "dns files"])
def test_only_a_denial_deletes_the_last_address(tmp_path: Path, sources: str) -> None:
    """Goal: also if a source follows `dns`, as on RHEL. How: the system's resolver, in a network
    namespace without routes.
    """
    (tmp_path / "resolv.conf").write_text("nameserver 127.0.0.1\noptions timeout:1 attempts:1\n")
    (tmp_path / "nsswitch.conf").write_text(f"hosts: {sources}\n")
    mounts = (f'mount --bind "$0/{name}" /etc/{name}' for name in ("resolv.conf", "nsswitch.conf"))
    script = " && ".join(("ip link set lo up", *mounts, 'exec "$@"'))
    apart = ["unshare", "--map-root-user", "--net", "--mount"]
    command = [
        *apart,
        "sh",
        "-c",
        script,
        str(tmp_path),
        sys.executable,
        "-m",
        "tests.runtime.real.test_name_servers",
    ]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert done.stdout == "working failing refusing silent stopped\n", done.stderr


if __name__ == "__main__":
    print(*asyncio.run(states_with_an_address()))
