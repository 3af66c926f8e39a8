"""A node that cannot write exits, or says so in its health. In virtual time."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import pytest

from restate_node import testing
from restate_node.node.serving.ingress_api import cut_off
from restate_node.protocol.disk_health import STALLED_S
from restate_node.roles.worker.replica.partition_store import PartitionStore
from restate_node.runtime.ports import StoreError
from restate_node.runtime.simulated.volume import DiskFaults
from tests.node.counting_cluster import add, counting_cluster, machines_of, run_for
from tests.waiting import until


def fail_log_store(machine) -> None:
    machine.node.parts.log_server.server.writer.fail(StoreError("Input/output error"))


@pytest.mark.slow_after(1)
@pytest.mark.medium
@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize("fault", ["sync_error_probability", "write_error_probability"])
def test_nodes_without_healthy_peers_exit(nodes: int, fault: str) -> None:
    """Goal: a service manager restarts them, and nothing is lost. How: all disks fail in a call."""

    async def story() -> None:
        async with counting_cluster(nodes) as cluster:
            machines = machines_of(cluster)
            assert await add(cluster, "kept") == 1
            for machine in machines:
                machine.volume.faults = DiskFaults(**{fault: 1.0})
            with suppress(TimeoutError):
                await asyncio.wait_for(add(cluster, "other"), 0.5)
            await until(lambda: all("StoreError" in str(one.failure) for one in machines), 20)
            for machine in machines:
                machine.volume.faults = DiskFaults()
                cluster._parts.machines.processes.kill(machine.incarnation)
                cluster._parts.machines.start(machine.name)
            await until(lambda: all(machine.is_ready for machine in machines), 20)
            assert await add(cluster, "kept") == 2

    testing.run(story, seed=1)


@pytest.mark.slow_after(1)
@pytest.mark.medium
@pytest.mark.parametrize("second", ["fails", "dies"])
def test_a_node_stays_only_while_its_peers_suffice(second: str) -> None:
    """Goal: it is unhealthy at once, and exits when the logs need it. How: lose a second node."""

    async def story() -> None:
        async with counting_cluster(3) as cluster:
            sound, sick, other = machines_of(cluster)
            fail_log_store(sick)
            assert "log store" in sick.node.cannot_write() == cut_off(sick.node)
            await run_for(20)
            assert await add(cluster, "a") == 1 and sick.is_ready
            fail_log_store(other) if second == "fails" else cluster.kill(other.name)
            await until(lambda: sick.failure and not other.is_ready, 20)
            assert "Input/output error" in sick.failure and sound.is_ready

    testing.run(story, seed=1)


def test_a_failed_metadata_store_ends_the_node() -> None:
    """Goal: it exits, too. How: the only write under the fault is one of metadata."""

    async def story() -> None:
        async with counting_cluster(1) as cluster:
            [machine] = machines_of(cluster)
            machine.volume.faults = DiskFaults(sync_error_probability=1.0)
            await asyncio.gather(machine.node.client.delete("key"), return_exceptions=True)
            await until(lambda: machine.failure, 20)
            assert "metadata" in machine.failure

    testing.run(story, seed=1)


def test_a_partition_store_that_keeps_failing(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: the node is unhealthy for so long. How: its stores cannot be opened after a start."""

    async def fail(*_: object) -> None:
        raise StoreError("Read-only file system")

    async def story() -> None:
        async with counting_cluster(1) as cluster:
            [machine] = machines_of(cluster)
            cluster.kill(machine.name)
            with monkeypatch.context() as patch:
                patch.setattr(PartitionStore, "open", fail)
                cluster._parts.machines.start(machine.name)
                await until(lambda: machine.node and machine.node.cannot_write(), 20)
            await until(lambda: machine.node.cannot_write() is None, 20)
            assert await add(cluster, "a") == 1

    testing.run(story, seed=1)


def test_a_single_node_with_a_hung_disk() -> None:
    """Goal: it takes no clients meanwhile. How: a call waits for its sync."""

    async def story() -> None:
        async with counting_cluster(1) as cluster:
            [machine] = machines_of(cluster)
            machine.volume.stall(STALLED_S + 5)
            call = asyncio.ensure_future(add(cluster, "a"))
            await run_for(STALLED_S + 1)
            assert "hangs" in cut_off(machine.node)
            await run_for(5)
            assert await call == 1 and cut_off(machine.node) is None

    testing.run(story, seed=1)
