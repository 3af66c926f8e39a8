"""A node with default options, and callers of another machine or of another site's page."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import httpx
import pytest

from tests.access.guarded_node import running, wait_for_line

pytestmark = pytest.mark.process

NAMESPACE = ("unshare", "--map-root-user", "--net", "--pid", "--fork", "--kill-child")
SCRIPT = """
set -ex
ip link set lo up
for ip in 10.9.0.1/32 10.9.0.2/32 fd00::1/128 fd00::2/128; do ip address add $ip dev lo; done
printf 'default-num-partitions = 2\nmembers = 2\n' > node.toml
restate-node -c node.toml > node.log 2>&1 &
until grep -q 'member serves' node.log; do sleep 0.2; done
other() { curl -gsS --interface 10.9.0.2 "http://10.9.0.1:$1"; }
for _ in $(seq 8); do other 8080/Shop/order | grep RESTATE_TRUSTED_NETWORKS=10.9.0.2; done
other 9070/deployments | grep RESTATE_TRUSTED_NETWORKS=10.9.0.2
other 5122/metrics | grep RESTATE_TRUSTED_NETWORKS=10.9.0.2
curl -gsS --interface fd00::2 'http://[fd00::1]:9070/services' | grep TRUSTED_NETWORKS=fd00::2
for probe in 8080/restate/health 9070/health 5122/health; do
    curl -gsSf --interface 10.9.0.2 "http://10.9.0.1:$probe"
done
curl -sSf http://10.9.0.1:9070/deployments
restatectl status
echo 'trusted-networks = ["10.9.0.0/24"]' >> node.toml
until other 9070/deployments | grep '"deployments"'; do sleep 0.2; done
"""


@pytest.mark.slow
@pytest.mark.needs("namespaces")
def test_another_machine_is_refused_until_it_is_trusted(tmp_path: Path) -> None:
    """Goal: by each port and member, except for health probes. How: a second address in a network
    namespace. All processes end with the namespace.
    """
    environment = {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
    command = [*NAMESPACE, "--mount-proc", "sh", "-c", SCRIPT]
    assert not subprocess.call(command, cwd=tmp_path, env=environment, timeout=180)


def test_pages_and_names_of_other_sites_are_refused(tmp_path: Path) -> None:
    """Goal: a browser on this machine lets no stranger in. How: its headers, at each port."""
    with running(tmp_path, secret={}) as node, httpx.Client(trust_env=False) as client:
        call, page = f"{node.ingress}/Shop/order", {"origin": "https://shop.example"}
        for url in (call, f"{node.admin}/deployments", f"{node.address}metrics"):
            for headers in (page, {"host": "shop.example"}):
                refusal = client.get(url, headers=headers)
                assert refusal.status_code in (401, 403) and "allowed-hosts" in refusal.text
        assert client.post(call, headers={"origin": "http://localhost:3000"}).status_code == 404
        node.tables = ['ingress.allowed-hosts = ["shop.example"]']
        node.write_config()
        wait_for_line(node, "keys=ingress.allowed-hosts")
        allowed = client.post(call, headers=page)
        assert allowed.status_code == 404 and "access-control-allow-origin" in allowed.headers
