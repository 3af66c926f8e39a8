"""The example and the commands of docs/operating/node-roles.md work."""

from __future__ import annotations

import re
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.conventions.sources import ROOT
from tests.deploying.test_kubernetes import start
from tests.ports import free_ports
from tests.process.node_processes import HOST, NodeProcess, ctl, end, eventually, http

pytestmark = [pytest.mark.process, pytest.mark.medium]
WITHIN_S = 90


def test_each_role_on_its_own_node(tmp_path: Path) -> None:
    """Goal: the files form a cluster by themselves. How: on free ports, and the ingress last."""
    usual = (*range(5122, 5127), 8080, 9070)
    ports = dict(zip(map(str, usual), map(str, free_ports(len(usual))), strict=True))
    variables = {
        "RESTATE_BASE_DIR": str(tmp_path),
        "RESTATE_INGRESS__BIND_PORT": ports["8080"],
        "RESTATE_ADMIN__BIND_PORT": ports["9070"],
    }
    doctor = ["--address", f"{HOST}:{ports['5122']}", "doctor"]
    with ExitStack() as stack:
        for role in ("admin", "worker", "log-server", "metadata-server", "http-ingress"):
            if role == "http-ingress":
                missing = "No node has the role http-ingress"
                eventually(lambda text=missing: text in ctl(doctor).out, WITHIN_S, missing)
            text = (ROOT / f"config/split-roles/{role}.toml").read_text()
            file = tmp_path / f"{role}.toml"
            file.write_text(re.sub(r"\d{4}", lambda port: ports[port[0]], text))
            start(stack, ["restate-node", "--config", str(file)], tmp_path / role, variables)
        probes = [f"http://{HOST}:{port}/ready" for port in list(ports.values())[:5]]
        probes.append(f"http://{HOST}:{ports['8080']}/restate/health?ready")
        eventually(lambda: all(http(url)[0] == 200 for url in probes), WITHIN_S, "all are ready")
        assert (said := ctl([*doctor, "--wait", "20s"])).code == 0, said


@pytest.mark.slow
def test_the_commands_of_the_error_release_a_node(tmp_path: Path) -> None:
    """Goal: the advice works, and so does a retirement by name. How: follow it."""
    nodes = [NodeProcess(tmp_path, name) for name in ("first", "second")]
    first, second = nodes
    try:
        for node in nodes:
            seeds = f'metadata-client.addresses = ["{first.address}"]'
            node.keys = ["default-num-partitions = 2", seeds]
            node.start().wait_ready()
        nodes.append(NodeProcess(tmp_path, "third", first.keys, ["metadata-server"]).start())
        eventually(lambda: first.ctl("status").out.count("Member") == 3, WITHIN_S, "three voters")
        eventually(
            lambda: "N2:1  Leader" in first.ctl("partitions", "list").out, WITHIN_S, "it leads"
        )
        second.terminate()
        second.roles = ["http-ingress"]
        assert second.start().ended() == 1
        *commands, _ = re.findall("`restatectl (.*?)`", second.log.read_text().splitlines()[-1])
        second.roles, second.starts = (), second.starts - 1
        second.start().wait_ready()
        assert len(commands) == 4
        for command in commands:
            assert (said := first.ctl(*command.split())).code == 0, said

        def is_released() -> bool:
            listings = (("logs", "describe", "0-1"), ("partitions", "list"))
            return not re.search(
                r"N2[,\]]|N2:\d+ +(Leader|Follower)",
                "".join(first.ctl(*one).out for one in listings),
            )

        eventually(is_released, WITHIN_S, "it has no data", nodes)
        second.terminate()
        second.roles = ["http-ingress"]
        second.start().wait_ready()
        assert "N2 has been retired" in first.ctl("nodes", "retire", "second").out
        assert "unknown or removed" in first.ctl("nodes", "retire", "second").err
    finally:
        end(nodes)
