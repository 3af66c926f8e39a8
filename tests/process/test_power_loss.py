"""Real nodes on a real file system lose power under load, and keep all that they have confirmed."""

from __future__ import annotations

import asyncio
import mmap
import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
import restate

import restate_node
from restate_node.runtime.real.file_writes import sync_directory
from tests.node.counting_cluster import counter, increment
from tests.process.counting_load import CountingLoad
from tests.process.node_processes import NodeProcess, end, eventually, with_members
from tests.process.test_three_nodes import trio
from tests.process.volatile_disk import VolatileDisk, cut_power

pytestmark = [pytest.mark.process, pytest.mark.medium, pytest.mark.needs("block-devices")]

CALLS_BETWEEN_CUTS = 60
FILE_BYTES = 256 * 1024


def prove_volatile(disk: VolatileDisk) -> None:
    """A power loss keeps what was synced, and loses writes in the kernel's and device's caches."""
    old, new = b"o" * FILE_BYTES, b"n" * FILE_BYTES
    synced, in_kernel, in_device = files = [disk.path / name for name in "abc"]
    for path in files:
        with path.open("wb", buffering=0) as file:
            file.write(old)
            os.fsync(file.fileno())
    sync_directory(disk.path)
    with mmap.mmap(-1, FILE_BYTES) as aligned:
        aligned.write(new)
        for path, flags in ((in_kernel, 0), (in_device, os.O_DIRECT)):
            with open(os.open(path, os.O_WRONLY | flags), "wb", buffering=0) as file:
                file.write(aligned)
    assert in_kernel.read_bytes() == in_device.read_bytes() == new
    cut_power([disk])
    assert synced.read_bytes() == old
    assert in_kernel.read_bytes() != new
    assert set(in_device.read_bytes()) == set(b"on")
    for path in files:
        path.unlink()


@contextmanager
def under_load(nodes: list[NodeProcess]) -> Iterator[tuple[list[VolatileDisk], CountingLoad]]:
    """Run each node on a disk of its own. At the end, each confirmed call has counted once."""
    with ExitStack() as resources:
        for node in nodes:
            node.directory /= node.name
        disks = [resources.enter_context(VolatileDisk(node.data)) for node in nodes]
        prove_volatile(disks[0])
        resources.callback(end, nodes)
        start(nodes)
        load = CountingLoad(nodes, clients=12)
        load.start()
        resources.callback(load.stop_soon)
        load.wait_for_calls(CALLS_BETWEEN_CUTS)
        yield disks, load
        load.stop()
        assert load.counted() == load.called


def start(nodes: list[NodeProcess]) -> None:
    for node in nodes:
        node.start()
    for node in nodes:
        node.wait_ready()


@pytest.mark.slow_after(1)
@pytest.mark.parametrize(
    "cuts",
    [[(0,)] * 2, [(0,)] * 5, [(0, 1, 2), (1,), (0, 1, 2), (0, 2), (0, 1, 2)]],
    ids=["one, twice", "one", "three"],
)
def test_a_power_loss_loses_no_confirmed_call(tmp_path: Path, cuts: list[tuple[int, ...]]) -> None:
    """Goal: nodes confirm only what is on the disk, and start without an operator. How: clients
    count, while these nodes lose power together.
    """
    nodes = trio(tmp_path) if len(cuts[0]) == 3 else [NodeProcess(tmp_path, "node-1")]
    with under_load(nodes) as (disks, load):
        for cut in cuts:
            cut_power([disks[index] for index in cut], [nodes[index].running for index in cut])
            start([nodes[index] for index in cut])
            load.wait_for_calls(CALLS_BETWEEN_CUTS)
        eventually(lambda: nodes[0].ctl("partitions", "verify").code == 0, 60, "equal", nodes)


@pytest.mark.slow
@pytest.mark.parametrize("members", [1, 2])
def test_a_power_loss_after_a_failed_write(tmp_path: Path, members: int) -> None:
    """Goal: the node exits, and its next start relies on no page that only the kernel has. How:
    fail writes until it exits, start it on the same mount, and cut the power after further calls.
    """
    node = NodeProcess(tmp_path, "node-1", [*with_members(members), "default-num-partitions = 4"])
    with under_load([node]) as ([disk], load):
        disk.fail_writes_of(b"client-", count=1 if members == 1 else 10**6)
        assert node.ended() == 1 and "Input/output error" in node.last_lines()
        disk.fail_writes_of(b"", count=0)
        start([node])
        load.wait_for_calls(CALLS_BETWEEN_CUTS)
        cut_power([disk], [node.running])
        start([node])
        load.wait_for_calls(CALLS_BETWEEN_CUTS)


@pytest.mark.slow
async def test_an_embedded_node_is_restarted_after_a_failed_write(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """Goal: the open call gets its result, once. How: its record cannot be written at first."""
    with VolatileDisk(tmp_path / "disk") as disk:
        async with restate_node.embedded(restate.app([counter]), disk.path / "data") as node:
            assert await node.client.object_call(increment, "doomed", None) == 1
            disk.fail_writes_of(b"doomed", count=1)
            async with asyncio.timeout(60):
                assert await node.client.object_call(increment, "doomed", None) == 2
        assert "the log store has failed" in caplog.text
