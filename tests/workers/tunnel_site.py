"""A real node with TLS, tokens and a signing key, and the processes of workers that dial it.

As a program, it serves one call with the public `restate.connect`. That needs a network namespace
whose resolver is 127.0.0.1.
"""

from __future__ import annotations

import json
import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from struct import pack
from threading import Thread
from typing import Any

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from tests.access.guarded_node import WITHIN_S, entry, running, token, wait_for_line, write_tokens
from tests.ports import HOST, free_ports
from tests.process.node_processes import NodeProcess, eventually, guarded, http
from tests.runtime.authority import Authority

DOMAIN = "restate.test"
PYTHON_WORKER = ("python", "-m", "tests.workers.tunnel_worker")
SRV, A = 33, 1


@dataclass
class TunnelSite:
    node: NodeProcess
    port: int
    workers: list[subprocess.Popen[bytes]] = field(default_factory=list)

    @property
    def url(self) -> str:
        return f"https://{HOST}:{self.port}"

    @property
    def printed(self) -> str:
        """By all workers."""
        return (self.node.directory / "workers.log").read_text()

    def key(self, application: str = "shop", owner: str = "shop") -> dict[str, str]:
        (file := self.node.directory / "token").write_text(f"{token(owner)}\n")
        options = ["--domain", DOMAIN, "--token-file", str(file)]
        return self.node.ctl_json("workers", "key", application, *options)

    def start(self, key: dict[str, str], *command: str) -> subprocess.Popen[bytes]:
        authority = str(self.node.directory / "ca.pem")
        variables = {"RESTATE_CONNECT_KEY": key["connect_key"], "KEY": json.dumps(key)}
        variables |= {"SSL_CERT_FILE": authority, "NODE_EXTRA_CA_CERTS": authority}
        with (self.node.directory / "workers.log").open("ab") as log:
            worker = subprocess.Popen(
                guarded(command), stdout=log, stderr=log, env=os.environ | variables
            )
        self.workers.append(worker)
        return worker

    def wait_for(self, text: str) -> None:
        eventually(lambda: text in self.printed, WITHIN_S, f"a worker prints {text}", [self.node])

    def call(self, path: str, value: object = None) -> Any:
        body = None if value is None else json.dumps(value).encode()
        status, answer = http(self.node.ingress + path, body, WITHIN_S)
        assert status in (200, 202), (answer, self.node.last_lines(), self.printed)
        return json.loads(answer)


@contextmanager
def tunnel_site(directory: Path, *, signs: bool = True) -> Iterator[TunnelSite]:
    (port,) = free_ports(1)
    certificate, private = Authority(directory).sign("n1", HOST, f"tunnel.{DOMAIN}")
    signing = Ed25519PrivateKey.generate()
    file = directory / "signing.pem"
    file.write_bytes(signing.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    lines = [
        write_tokens(directory, [entry("shop", "serve", application="shop")]),
        'auth.mode = "off"',
        f"workers.bind-port = {port}",
        'workers.tls-mode = "require"',
        f"tls.cert-file = {json.dumps(certificate)}",
        f"tls.key-file = {json.dumps(private)}",
        *[f"worker.invoker.request-identity-private-key-pem-file = {json.dumps(str(file))}"]
        * signs,
    ]
    with running(directory, *lines) as node:
        site = TunnelSite(node, port)
        try:
            yield site
        finally:
            for worker in site.workers:
                worker.kill()
                worker.wait()


def _resolve(server: socket.socket, port: int) -> None:
    """Answer each question for an SRV record with this port, and for an address with loopback."""
    records = {SRV: pack(">HHH", 0, 0, port) + b"\2n1\7restate\4test\0", A: socket.inet_aton(HOST)}
    while True:
        asked, sender = server.recvfrom(512)
        question = asked[12 : asked.index(b"\0", 12) + 5]
        kind = int.from_bytes(question[-4:-2])
        data = records.get(kind, b"")
        answer = data and pack(">HHHIH", 0xC00C, kind, 1, 30, len(data)) + data
        head = asked[:2] + pack(">HHHHH", 0x8180, 1, bool(data), 0, 0)
        server.sendto(head + question + answer, sender)


def _serve_behind_srv(directory: Path) -> None:
    server = socket.socket(type=socket.SOCK_DGRAM)
    server.bind((HOST, 53))
    with tunnel_site(directory) as site:
        Thread(target=_resolve, args=(server, site.port), daemon=True).start()
        worker = site.start(site.key(), *PYTHON_WORKER, "shop-v1")
        wait_for_line(site.node, "worker connected")
        print(site.call("/Shop/echo", "served"))
        worker.terminate()
        assert worker.wait(WITHIN_S) == 0, (worker.returncode, site.printed)


if __name__ == "__main__":
    _serve_behind_srv(Path(sys.argv[1]))
