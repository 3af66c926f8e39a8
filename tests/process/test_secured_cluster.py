"""A running cluster gets TLS and a secret, node by node, while clients call it."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.process.counting_load import CountingLoad
from tests.process.node_processes import NodeProcess, ctl, end, eventually, http
from tests.process.released import unpack_release
from tests.process.test_three_nodes import PARTITIONS, leaders, trio
from tests.runtime.authority import Authority

pytestmark = pytest.mark.process

SECRET = "a secret for some nodes"
WITHIN_S = 180.0
"""For one step on a busy machine."""


def secure(node: NodeProcess, directory: Path, mode: str, *, alone: bool) -> None:
    """Set the options for the next start. Clients keep plaintext: this test is about nodes."""
    node.release = None
    node.scheme = "http" if mode == "allow" else "https"
    node.tables = [
        'admin.tls-mode = "off"',
        'ingress.tls-mode = "off"',
        f"require-cluster-secret = {json.dumps(alone)}",
        "[tls]",
        f"mode = {json.dumps(mode)}",
        f"cert-file = {json.dumps(str(directory / 'node.pem'))}",
        f"key-file = {json.dumps(str(directory / 'node.key'))}",
        f"ca-files = [{json.dumps(str(directory / 'ca.pem'))}]",
    ]


@pytest.mark.slow
def test_a_cluster_is_secured_under_load(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: no call is lost on the way, beginning with the released version, and in the end
    strangers stay outside. How: each step on each node, with clients that count.
    """
    authority = Authority(tmp_path)
    authority.sign("node")
    monkeypatch.setenv("RESTATE_CLUSTER_SECRET", SECRET)
    monkeypatch.setenv("RESTATECTL_TLS_CA", str(authority.file))
    nodes = trio(tmp_path)
    load = CountingLoad(nodes, clients=4)
    release = unpack_release(tmp_path / "release")
    try:
        for node in nodes:
            node.release = release
            node.start()
        for node in nodes:
            node.wait_ready(WITHIN_S)
        eventually(lambda: len(leaders(nodes)) == PARTITIONS, WITHIN_S, "leaders", nodes)
        load.start()
        load.wait_for_calls(50)
        for mode in ("allow", "prefer", "require"):
            for node in nodes:
                assert node.terminate().code == 0
                secure(node, tmp_path, mode, alone=mode == "require")
                node.start().wait_ready(WITHIN_S)
                eventually(lambda: len(leaders(nodes)) == PARTITIONS, WITHIN_S, "leaders", nodes)
                load.wait_for_calls(50)
        load.stop()
        assert load.counted() == load.called
        assert http(f"http://{nodes[0].address.partition('://')[2]}health")[0] == 0
        monkeypatch.delenv("RESTATE_CLUSTER_SECRET")
        assert "requires the cluster secret" in nodes[0].ctl("nodes", "list").err
    finally:
        end(nodes)


@pytest.mark.slow
def test_the_secret_is_rotated_under_load(tmp_path: Path) -> None:
    """Goal: no call is lost, also beside the last release, and the old secret ends. How: the two
    rounds of restarts in the manual.
    """
    name, new = "RESTATE_CLUSTER_SECRET", "the secret after the rotation"
    nodes, release = trio(tmp_path), unpack_release(tmp_path / "release")
    load = CountingLoad(nodes, clients=4)

    def admits(secret: str) -> bool:
        return ctl(["--address", nodes[0].address, "nodes", "list"], {name: secret}).code == 0

    try:
        for node in nodes:
            node.release, node.variables = release, {name: SECRET}
            node.start()
        for node in nodes:
            node.wait_ready(WITHIN_S)
        load.start()
        for previous in ({"RESTATE_PREVIOUS_CLUSTER_SECRET": SECRET}, {}):
            for node in nodes:
                load.wait_for_calls(50)
                assert node.terminate().code == 0
                node.release, node.variables = None, {name: new, **previous}
                node.start().wait_ready(WITHIN_S)
            assert (admits(new), admits(SECRET)) == (True, bool(previous))
        load.stop()
        assert load.counted() == load.called
        logs = "".join(node.log.read_text("utf-8") for node in nodes)
        assert SECRET not in logs and "different values" not in logs
    finally:
        end(nodes)


@pytest.mark.slow
def test_a_node_is_reached_at_its_advertised_ip(tmp_path: Path, monkeypatch) -> None:
    """Goal: whatever its name resolves to, and with a certificate for that name only. How: it
    listens at another IP address after each start.
    """
    authority = Authority(tmp_path)
    authority.sign("node")
    monkeypatch.setenv("RESTATECTL_TLS_CA", str(authority.file))
    nodes = first, moving = [NodeProcess(tmp_path, name) for name in ("n1", "n2")]
    for node in nodes:
        secure(node, tmp_path, "require", alone=True)
        node.keys = [
            "default-num-partitions = 1",
            f'metadata-client.addresses = ["{first.address}"]',
        ]
    try:
        first.start().wait_ready()
        for ip in ("127.0.0.2", "127.0.0.3"):
            moving.variables = {"RESTATE_BIND_IP": ip, "RESTATE_ADVERTISED_IP": ip}
            moving.start()
            probe = f"http://{ip}:{moving.ingress_port}/restate/health?ready"
            eventually(lambda url=probe: http(url)[0] == 200, 60, "it is ready", nodes)
            assert (
                "nothing to repair" in first.ctl("replicated-loglet", "repair", "--node", "2").out
            )
            assert first.ctl_json("nodes", "list")["nodes"][1]["address"] == moving.address
            moving.kill()
    finally:
        end(nodes)
