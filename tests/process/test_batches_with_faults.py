"""`restatectl invocations` when a node is lost, is older, or requires a role."""

import json
import subprocess
from pathlib import Path

import pytest

from restate_node.ctl.client.address import parse_address
from restate_node.ctl.client.admin_api import call_admin_api
from restate_node.ctl.client.connection import ClusterClient
from restate_node.ctl.errors import CtlError
from tests.access.guarded_node import running, write_tokens
from tests.page import shop
from tests.page.shop import WITHIN_S, call, send
from tests.process.node_processes import end, eventually, guarded
from tests.process.released import unpack_release
from tests.process.sdk_services import serve_here
from tests.process.test_acting_on_many import mail
from tests.process.test_three_nodes import trio

pytestmark = [pytest.mark.process, pytest.mark.slow]


def test_a_batch_outlives_its_admin_node(tmp_path: Path) -> None:
    """Goal: all are done, and counted once. How: kill the node that has served the first part."""
    with shop.cluster(tmp_path, 3) as nodes:
        shop.register(first := nodes[0], serve_here(mail, shop.greeter))
        call(first, "Mail/fan_out", 60)
        chosen = ("--service", "Greeter", "--status", "scheduled")
        dry_run = ("invocations", "cancel", *chosen, "--dry-run")
        eventually(lambda: first.ctl_json(*dry_run)["matched"] == 60, WITHIN_S, "all are sent")
        command = ["restatectl", "--address", first.address, "--yes", "--json", "invocations"]
        command += ["cancel", *chosen, "--rate", "30"]
        with subprocess.Popen(guarded(command), stdout=subprocess.PIPE) as cancelling:
            eventually(lambda: "batches/apply" in first.log.read_text(), WITHIN_S, "a part")
            first.kill()
            report = json.loads(cancelling.communicate()[0])
        assert (report["matched"], report["done"], report["errors"]) == (60, 60, [])
        assert nodes[1].ctl_json(*dry_run)["matched"] == 0


def test_older_nodes_work_or_refuse_in_one_line(tmp_path: Path) -> None:
    """Goal: nothing is done by halves. How: nodes of 0.4.0, and then one of them upgraded."""
    nodes, release = trio(tmp_path), unpack_release(tmp_path / "release", "0.4.0")
    try:
        for node in nodes:
            node.release = release
            node.start()
        first, *_, last = [node.wait_ready() for node in nodes]
        shop.register(first, serve_here(mail))
        id = send(first, "Mail/remind")
        assert "needs nodes of 0.5.0" in first.ctl("invocations", "cancel", id).err
        other = send(first, "Mail/remind")
        for action in ("kill", "purge"):
            assert first.ctl_json("invocations", action, other)["done"] == 1
        assert first.ctl_json("invocations", "list", "--status", "failed")["invocations"] == []
        assert last.terminate().code == 0
        last.release = None
        last.start().wait_ready()
        [line] = first.ctl("invocations", "cancel", id).err.splitlines()
        assert "until all nodes are upgraded" in line
        assert first.ctl_json("invocations", "kill", id)["done"] == 1
        assert len(last.ctl_json("invocations", "list", "--status", "stopped")["invocations"]) == 1
    finally:
        end(nodes)


def test_a_part_with_a_filter_reaches_a_node_of_0_11(tmp_path: Path) -> None:
    """Goal: during an upgrade, that node acts as before. How: a new node plans, and stops."""
    nodes, release = trio(tmp_path), unpack_release(tmp_path / "release", "0.11.0")
    try:
        for node in nodes:
            node.release = None if node is nodes[0] else release
            node.start()
        first, second, _ = [node.wait_ready() for node in nodes]
        shop.register(first, serve_here(mail))
        assert first.ctl_json("invocations", "pause", send(first, "Mail/remind"))["done"] == 1
        command = ["restatectl", "--address", first.address, "invocations", "kill"]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        with subprocess.Popen(guarded([*command, "--status", "paused"]), **pipes) as killing:
            said = b""
            while b"(y/n)" not in said:
                said += (piece := killing.stdout.read1())
                assert piece, said
            assert first.terminate().code == 0
            assert b"Killed 1 of 1" in killing.communicate(b"y\n")[0]
        assert (
            len(second.ctl_json("invocations", "list", "--status", "stopped")["invocations"]) == 1
        )
    finally:
        end(nodes)


async def test_a_relayed_request_needs_the_role_of_its_route(tmp_path: Path) -> None:
    """Goal: without the cluster secret, the port for nodes does not give the role admin."""
    with running(tmp_path, write_tokens(tmp_path), 'auth.mode = "require"') as node:
        async with ClusterClient([parse_address(node.address)]) as cluster:
            found = await call_admin_api(cluster, "GET /deployments", None, dict, 10_000)
            assert found == {"deployments": []}
            with pytest.raises(CtlError, match="needs the role admin"):
                await call_admin_api(cluster, "POST /deployments", {}, dict, 10_000)
