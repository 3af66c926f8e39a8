"""Three nodes whose names only they can resolve, as in containers. The DNS server never answers."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [pytest.mark.process, pytest.mark.slow]

NODE = """
node-name = "n{n}"
bind-ip = "127.0.0.{n}"
advertised-host = "n{n}"
default-num-partitions = 2
default-replication = 2
metadata-client.addresses = ["http://n1:5122", "http://n2:5122", "http://n3:5122"]
"""
SILENT_DNS = """
import socket
server = socket.socket(type=socket.SOCK_DGRAM)
server.bind(("127.0.0.1", 53))
while True:
    print(server.recv(512), flush=True)
"""
SCRIPT = r"""
set -e
ip link set lo up
printf 'nameserver 127.0.0.1\noptions timeout:30\n' > resolv.conf
mount --bind resolv.conf /etc/resolv.conf
python dns.py >> questions &
start() {
    unshare -m sh -c "mount --bind hosts /etc/hosts; exec restate-node -c n$1.toml" >> n$1.log &
}
printf '127.0.0.1 n1\n127.0.0.2 n2\n127.0.0.3 n3\n' > hosts
start 1
start 2; second=$!
start 3; third=$!
export RESTATECTL_ADDRESS=127.0.0.1
until [ "$(restatectl status | grep -c Member)" = 3 ]; do sleep 0.2; done
restatectl doctor --wait 1m
restatectl status --json > status.json

printf '127.0.0.1 n1\n127.0.0.2 n2\n' > hosts
: > questions
kill -9 $third
until grep -q n3 questions; do sleep 0.2; done
kill -9 $second
wait $second || : > n2.log
start 2
timeout 50 sh -c 'until grep -q " serving " n2.log; do sleep 0.2; done'
"""


@pytest.mark.needs("namespaces")
def test_names_that_do_not_resolve(tmp_path: Path) -> None:
    """Goal: `status` needs one address, and the name of a dead node keeps no others apart. How:
    ask from outside; then remove a node with its name, and restart another one.
    """
    (tmp_path / "dns.py").write_text(SILENT_DNS)
    for n in (1, 2, 3):
        (tmp_path / f"n{n}.toml").write_text(NODE.format(n=n))
    environment = {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
    command = ["unshare", "-rnpf", "--kill-child", "--mount-proc", "sh", "-c", SCRIPT]
    assert not subprocess.call(command, cwd=tmp_path, env=environment, timeout=240)
    nodes = json.loads((tmp_path / "status.json").read_text())["nodes"]
    assert [node["metadata"] for node in nodes] == ["Member"] * 3
