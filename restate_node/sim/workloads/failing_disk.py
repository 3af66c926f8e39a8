"""Fails one disk of a sound cluster, and records what its node and the partitions do then."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from typing import Final

from restate_node.protocol.flap_damping import PROBATION_S
from restate_node.runtime.waiters import wait_at_most
from restate_node.sim.checkers.disk_failover import SECONDS_MAX
from restate_node.sim.faults.disks import FailingDisk
from restate_node.sim.faults.injection import carry_out
from restate_node.sim.history.disks import (
    DiskFailureStarted,
    FailingDiskObserved,
    RecoveredDiskObserved,
)
from restate_node.sim.workloads.state_writes import write_to
from restate_node.sim.world import NodeIncarnation, World
from restate_node.types.log.chains import ReplicatedSegment
from restate_node.types.messages.processors import RunMode
from restate_node.types.nodes import by_host
from restate_node.types.partitions import Partition

PROBABILITY: Final = 0.2
HOSTS_MIN: Final = 3
FAULT_SECONDS: Final = SECONDS_MAX + 0.5
WRITE_SECONDS: Final = 2.0
RECOVERY_SECONDS: Final = 2 * PROBATION_S + 3
"""How long a node may take to serve again. It allows for a relapse, because the disk may have
failed before, among the other faults.
"""
FILLING: Final = bytes(70 * 1024)
"""Filler for a write. Two such writes fill the buffer of a replica, which then cannot apply the
next record."""


def is_tolerated(world: World) -> bool:
    """Whether the cluster can do without any one disk. The operator may have left a log server
    read-only.
    """
    options = world.options
    if len(world.lives) < len(options.hosts):
        return False
    servers = world.lives[0].node.cache.nodes.value.log_servers()
    hosts = len(by_host([one for one in servers if one.storage_state.in_new_nodesets]))
    return hosts >= HOSTS_MIN and hosts > options.replication > 1


async def run(fault: FailingDisk, world: World) -> None:
    """Fail one disk, and record the effects. Returns when its node should serve again."""
    sick = next(life for life in world.lives if life.host == fault.host)
    client = next(life for life in world.lives if life is not sick)
    sick.record(DiskFailureStarted)
    failing = asyncio.ensure_future(carry_out([fault], world, world.recorder))
    unanswered = await world.loop.spawn(client.incarnation, _write(client), "caller beside a disk")
    sick.record(FailingDiskObserved, tuple(_duties(sick, client)), _is_ready(sick), unanswered)
    await failing
    disks = sick.node.parts.membership.disks
    await wait_at_most(RECOVERY_SECONDS, disks.until(lambda known: not known.failing))
    sick.record(RecoveredDiskObserved, _is_ready(sick))


async def _write(life: NodeIncarnation) -> tuple[int, ...]:
    """Write to all partitions for `SECONDS_MAX`.

    Returns the partitions that have not confirmed the last write.
    """
    partitions = life.node.cache.partition_table.value.partitions.values()
    unanswered = {partition.id for partition in partitions}

    async def fill(partition: Partition) -> None:
        for _ in range(2):
            await write_to(life, life.node.parts.calls, partition, FILLING)

    async def write(partition: Partition) -> None:
        if await write_to(life, life.node.parts.calls, partition):
            unanswered.remove(partition.id)

    for seconds, step in ((SECONDS_MAX - WRITE_SECONDS, fill), (WRITE_SECONDS, write)):
        await wait_at_most(seconds, asyncio.gather(asyncio.sleep(seconds), *map(step, partitions)))
    return tuple(sorted(unanswered))


def _duties(life: NodeIncarnation, witness: NodeIncarnation) -> Iterator[str]:
    """Describe the leader roles that the node still has.

    The log chains are read from the `witness`, another node, because this node's metadata may be
    old.
    """
    node, server = life.node, life.node.metadata_server
    if node.partitions:
        for status in node.partitions.statuses():
            if status.effective_mode is RunMode.LEADER:
                yield f"the leader of partition {status.partition}"
    cache = witness.node.cache
    for partition in cache.partition_table.value.partitions.values():
        tail = cache.logs.value.chains[partition.log_id].tail
        if isinstance(tail, ReplicatedSegment) and tail.params.sequencer == node.cache.me:
            yield f"the sequencer of log {partition.log_id}"
    if node.parts.admin is not None and node.parts.admin.controller.is_controller:
        yield "the controller"
    if server is not None and server.replica is not None and server.replica.leads:
        yield "the leader of the metadata store"


def _is_ready(life: NodeIncarnation) -> bool:
    return life.node.parts.disk.failure() is None
