"""A cluster on a machine that has no address of IPv4."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.runtime.authority import Authority

pytestmark = [pytest.mark.process, pytest.mark.slow]

NAMESPACE = ("unshare", "--map-root-user", "--net", "--pid", "--fork", "--kill-child")
NODE = """
node-name = "n{n}"
base-dir = "data"
members = {members}
default-num-partitions = 2
bind-port = {n}122
advertised-host = "[fd00::{n}]"
admin.bind-port = {n}070
ingress.bind-port = {n}080
metadata-client.addresses = [
    "https://[fd00::2]:2122", "https://[fd00::3]:3122", "https://[fd00::4]:4122",
]
[tls]
mode = "require"
cert-file = "n{n}.pem"
key-file = "n{n}.key"
ca-files = ["ca.pem"]
require-client-auth = true
allowed-subject-names = ["fd00::2", "fd00::3", "fd00::4"]
"""
SCRIPT = """
set -e
ip link set lo up
ip address del 127.0.0.1/8 dev lo
restate-node --dump-config | grep -F 'advertised-address = "http://[::1]:5122/"'
for n in 2 3 4; do ip address add fd00::$n/128 dev lo nodad; done
for n in 2 3 4; do restate-node -c n$n.toml > n$n.log 2>&1 & done
for n in 2 3 4; do
    until curl -gsf --cacert ca.pem "https://[fd00::$n]:${n}080/restate/health"; do sleep 0.2; done
done
until grep -q 'member serves' n2.log; do sleep 0.2; done
"""


@pytest.mark.needs("namespaces")
def test_three_nodes_serve_with_members_and_tls(tmp_path: Path) -> None:
    """Goal: nothing needs IPv4. How: a network namespace without it, and certificates for
    addresses of IPv6. All processes end with the namespace.
    """
    authority = Authority(tmp_path)
    for n in (2, 3, 4):
        authority.sign(f"n{n}", f"fd00::{n}")
        (tmp_path / f"n{n}.toml").write_text(NODE.format(n=n, members=2 if n == 2 else 1))
    environment = {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
    command = [*NAMESPACE, "--mount-proc", "sh", "-c", SCRIPT]
    assert not subprocess.call(command, cwd=tmp_path, env=environment, timeout=180)
