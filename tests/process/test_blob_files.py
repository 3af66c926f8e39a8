"""Values that lie in blob files survive damage and a restore."""

from __future__ import annotations

import json
from pathlib import Path
from random import Random
from urllib.request import urlopen

import pytest
import restate

from tests.diagnosis.doctor_calls import be_healthy
from tests.process.node_processes import NodeProcess, end, eventually, http
from tests.process.sdk_services import serve_here
from tests.process.test_three_nodes import trio

pytestmark = [pytest.mark.process, pytest.mark.slow]

VALUES = [json.dumps(Random(key).randbytes(16 * 1024).hex()).encode() for key in range(32)]

shelf = restate.VirtualObject("Shelf")


@shelf.handler()
async def put(ctx: restate.ObjectContext, value: str) -> None:
    ctx.set("value", value)


@shelf.handler()
async def get(ctx: restate.ObjectContext) -> str | None:
    return await ctx.get("value")


@pytest.fixture
def nodes(tmp_path: Path):
    nodes = trio(tmp_path)
    yield nodes
    end(nodes)


def start_and_fill(nodes: list[NodeProcess]) -> None:
    for node in [node.start() for node in nodes]:
        node.wait_ready()
    first, deployment = nodes[0], json.dumps({"uri": serve_here(shelf)}).encode()
    assert http(f"{first.admin}/deployments", deployment, 60)[0] == 201
    for key, value in enumerate(VALUES):
        assert http(f"{first.ingress}/Shelf/{key}/put", value, 60)[0] == 200


def check_values(node: NodeProcess) -> None:
    for key, value in enumerate(VALUES):
        with urlopen(f"{node.ingress}/Shelf/{key}/get", timeout=60) as answer:
            assert answer.read() == value


def blob_files(directory: Path) -> list[Path]:
    files = list(directory.rglob("*.blob"))
    assert files, f"{directory} has no blob files"
    return files


@pytest.mark.parametrize("damage", ["overwritten", "cut", "deleted"])
def test_damaged_blob_files_are_replaced(nodes: list[NodeProcess], damage: str) -> None:
    """Goal: the cluster heals them. How: damage all of one node, and later lose another node."""
    start_and_fill(nodes)
    victim = nodes[0]
    be_healthy(victim)
    assert victim.terminate().code == 0
    assert victim.start().wait_ready().terminate().code == 0  # The start flushes the log store.
    home = victim.data / victim.name
    for file in blob_files(home / "db") + blob_files(home / "log-store"):
        content = file.read_bytes()
        if damage == "deleted":
            file.unlink()
        else:
            rest = bytes(8) + content[1008:] if damage == "overwritten" else b""
            file.write_bytes(content[:1000] + rest)
    victim.start().wait_ready()
    check_values(victim)
    eventually(lambda: victim.ctl("partitions", "verify").code == 0, 120, "equal replicas", nodes)
    eventually(lambda: "log store repaired" in victim.log.read_text(), 120, "the repair", nodes)
    be_healthy(victim)
    nodes[1].kill()
    check_values(victim)


def test_a_backup_contains_them(tmp_path: Path) -> None:
    """Goal: a restore has all values. How: lose the only node."""
    url, partitions = f"file://{tmp_path}/backup", "default-num-partitions = 2"
    old = NodeProcess(tmp_path / "old", "n1", [partitions, f'backup.destination = "{url}"'])
    new = NodeProcess(tmp_path / "new", "n1", [partitions, f'restore-from = "{url}"'])
    try:
        start_and_fill([old])
        assert old.ctl("backup", "create").code == 0
        assert blob_files(old.data)
        old.kill()
        assert new.start().wait_ready().ctl("release").code == 0
        check_values(new)
    finally:
        end([old, new])
