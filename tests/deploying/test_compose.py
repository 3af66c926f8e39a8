"""The compose files give nodes and workers options that fit each other."""

from __future__ import annotations

import os
import re
import signal
from typing import Any

import pytest
import yaml

from restate_node.node.config.loading import load_config
from restate_node.types.options.choices import AuthMode
from restate_node.types.options.validation import is_loopback
from tests.conventions.sources import ROOT
from tests.process.node_processes import NodeProcess, end, eventually, run


def services(name: str) -> dict[str, Any]:
    return yaml.safe_load((ROOT / "docker" / name).read_text())["services"]


def test_up_works_on_a_new_machine() -> None:
    """Goal: one build, no pull of our image, a pinned store, and the workflow runs the documented
    command. How: read the files.
    """
    *nodes, store = services("compose.yml").values()
    assert ["build" in node for node in nodes] == [True, False, False]
    assert [node.get("pull_policy") for node in nodes] == [None, "never", "never"]
    assert re.search(r"/seaweedfs:\d+\.\d+}$", store["image"])
    command = re.findall(r"`(docker compose .*?)`", (ROOT / "docker/README.md").read_text())[0]
    assert f"- run: {command}\n" in (ROOT / ".github/workflows/tests.yml").read_text()


def test_the_nodes_form_one_cluster() -> None:
    """Goal: they find each other and the store, and any one may fail. How: load their variables."""
    *named, (store, _) = services("compose.yml").items()
    variables = [{key: str(one) for key, one in node["environment"].items()} for _, node in named]
    nodes = [load_config([], one, str).options for one in variables]
    addresses = [f"http://{name}:5122/" for name, _ in named]
    assert [node.advertised_address for node in nodes] == addresses
    assert [node.node_name for node in nodes] == [name for name, _ in named]
    assert [node.force_node_id for node in nodes] == [1, 2, 3]
    assert [node.auto_provision for node in nodes] == [True, False, False]
    for node in nodes:
        assert list(node.metadata_client.addresses) == addresses
        assert (node.cluster_name, node.default_replication.copies) == ("restate-cluster", 2)
        assert node.worker.snapshots.aws_endpoint_url.startswith(f"http://{store}:9000")


def test_data_outlives_the_containers() -> None:
    """Goal: also that of 0.5.0's file. How: the names of project and volumes, and the policies."""
    file = yaml.safe_load((ROOT / "docker/compose.yml").read_text())
    assert "name" not in file and file["volumes"] == {"restate-data": None, "snapshots": None}
    mounts = [mount for one in file["services"].values() for mount in one["volumes"]]
    assert mounts == [*["restate-data:/restate-data"] * 3, "snapshots:/data"]
    assert {one["restart"] for one in file["services"].values()} == {"unless-stopped"}


def test_workers_are_added_to_a_running_cluster() -> None:
    """Goal: they reach all nodes with a token, and clients still need none. How: load the
    variables of both files, as compose merges them.
    """
    plain, added = services("compose.yml"), services("compose.workers.yml")
    addresses = []
    for name in sorted(added.keys() & plain.keys()):
        variables = plain[name]["environment"] | added[name]["environment"]
        options = load_config([], {key: str(one) for key, one in variables.items()}, str).options
        assert options.workers_need_tokens and not is_loopback(options.workers.bind_ip)
        assert options.auth_modes == (AuthMode.OFF, AuthMode.OFF)
        assert f"--file {options.auth.tokens_file}" in (ROOT / "docker/README.md").read_text()
        addresses.append(f"http://{name}:{options.workers.bind_port}")
    assert len(addresses) == 3 and f"--connect={','.join(addresses)}" in added["shop"]["command"]


@pytest.mark.medium
@pytest.mark.process
@pytest.mark.needs("curl")
def test_the_image_checks_its_own_node(tmp_path_factory: pytest.TempPathFactory) -> None:
    """Goal: also in a shared volume, and before `restatectl provision`. How: run its command for
    two nodes, of which one is frozen.
    """
    dockerfile = (ROOT / "docker/Dockerfile").read_text()
    check = re.search(r"CMD (.*)\nENTRYPOINT", dockerfile, re.DOTALL)[1]
    directory, names = tmp_path_factory.mktemp("n"), [f"{x}{os.getpid()}" for x in "ab"]
    nodes = [NodeProcess(directory, name, ["auto-provision = false"]) for name in names]

    def is_healthy(node: NodeProcess) -> bool:
        command = check.replace("5122", str(node.fabric_port))
        return run(["/bin/sh", "-c", command], variables={"RESTATE_NODE_NAME": node.name}).code == 0

    try:
        for node in nodes:
            node.start()
        eventually(lambda: all(map(is_healthy, nodes)), 30, "both are healthy", nodes)
        nodes[1].running.send_signal(signal.SIGSTOP)
        assert [*map(is_healthy, nodes)] == [True, False]
    finally:
        end(nodes)


def test_each_container_has_its_own_check_and_ingress_address() -> None:
    """Goal: the host reaches the address of a stream. How: read the file."""
    *nodes, _ = services("compose.yml").values()
    for node in nodes:
        assert "/$$RESTATE_NODE_NAME/fabric.sock" in node["healthcheck"]["test"]
        assert "hostname -I" in node["entrypoint"][2]
        assert f"127.0.0.1:{node['environment']['PUBLISHED_PORT']}:8080" in node["ports"]
    published = [port for one in services("compose.yml").values() for port in one["ports"]]
    assert all(port.startswith("127.0.0.1:") for port in published)
