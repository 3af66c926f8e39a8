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
PEERS = """
set -ex
ip link set lo up
unshare -n sleep 600 & there="nsenter -n -t $!"
until [ "$(readlink /proc/$!/ns/net)" != "$(readlink /proc/self/ns/net)" ]; do sleep 0.1; done
ip link add here type veth peer name there netns $!
ip address add 10.9.0.1/24 dev here; ip address add fd00::1/64 dev here nodad; ip link set here up
$there sh -c 'ip link set lo up; ip address add 10.9.0.2/24 dev there; ip link set there up'
export RESTATE_DEFAULT_NUM_PARTITIONS=1 RESTATE_TRUSTED_NETWORKS=10.9.0.0/24

printf '10.9.0.2 peer\\nfd00::2 peer\\n' > hosts; mount --bind hosts /etc/hosts
RESTATE_METADATA_CLIENT__ADDRESSES=peer:5122 restate-node --check-config 2>&1 | grep 0.2,fd00::2

restate-node --node-name n1 > n1.log 2>&1 & first=$!
until grep -q ' ready ' n1.log; do sleep 0.2; done
RESTATE_METADATA_CLIENT__ADDRESSES=10.9.0.1:5122 $there restate-node --node-name n2 > n2.log 2>&1 &
until grep -q ' ready ' n2.log; do sleep 0.2; done
kill -9 $first; wait $first || rm -r restate-data/n1
until grep -q 'node=N1 state=dead' n2.log; do sleep 0.2; done
env -u RESTATE_TRUSTED_NETWORKS restate-node --node-name n1 > empty.log 2>&1 &
until grep -q 'calls this node\\|provisioned' empty.log; do sleep 0.2; done
grep 'calls this node' empty.log; grep RESTATE_TRUSTED_NETWORKS=10.9.0.2 empty.log
"""


def run_in_namespace(script: str, directory: Path) -> int:
    """All processes end with the namespace."""
    environment = {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
    command = [*NAMESPACE, "--mount-proc", "sh", "-c", script]
    return subprocess.call(command, cwd=directory, env=environment, timeout=180)


@pytest.mark.slow
@pytest.mark.needs("namespaces")
def test_a_node_beside_peers_that_it_does_not_trust(tmp_path: Path) -> None:
    """Goal: it neither serves nor provisions. How: a peer's name has an untrusted address of IPv6,
    and then the first of two nodes loses its disk and its setting.
    """
    assert run_in_namespace(PEERS, tmp_path) == 0


@pytest.mark.slow
@pytest.mark.needs("namespaces")
def test_another_machine_is_refused_until_it_is_trusted(tmp_path: Path) -> None:
    """Goal: by each port and member, except for health probes. How: a second address."""
    assert run_in_namespace(SCRIPT, tmp_path) == 0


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
