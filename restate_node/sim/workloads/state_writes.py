"""Writes the state of virtual objects, as the admin API does: through the fabric, to the leader of
the key's partition.

Every write is unique, so a duplicate in the log is visible if it takes effect.
"""

from __future__ import annotations

import asyncio
from itertools import count
from typing import Final

from restate_node.cluster.partition_client import LeaderTimeout, OutcomeUnknown, PartitionClient
from restate_node.sim.history.events import PatchAcknowledged
from restate_node.sim.workloads.sealing import seal_soon
from restate_node.sim.workloads.workload import WorkloadContext, pause
from restate_node.sim.world import NodeIncarnation
from restate_node.types.ids import PartitionId, PlainNodeId
from restate_node.types.messages.fabric import RpcCode, RpcFailure
from restate_node.types.messages.processors import PatchState, ProposeReply
from restate_node.types.partition_keys import partition_key_of_key
from restate_node.types.partitions import Partition

SERVICE: Final = "sim"
ID: Final = "id"
KEYS_MAX: Final = 12
PAUSE_SECONDS: Final = 0.15
TIMEOUT_SECONDS: Final = 3.0
SEAL_PROBABILITY: Final = 0.08
BURST: Final = 6
BURST_SECONDS: Final = 0.008


class StateWriter:
    """A client on one node that writes random state keys. It caches the partitions' leaders."""

    def __init__(self, life: NodeIncarnation) -> None:
        self._life = life
        self._leaders: dict[PartitionId, PlainNodeId] = {}
        self._written = 0

    async def step(self) -> None:
        """Write one key, or send a burst of writes while the partition's log is sealed."""
        key = f"k{self._life.rng.randrange(KEYS_MAX)}"
        partition = self._partition_of(key)
        if partition is not None and self._life.rng.random() < SEAL_PROBABILITY:
            writes = [self._write_late(key) for _ in range(BURST)]
            await asyncio.gather(*writes, seal_soon(self._life, partition.log_id))
        else:
            await self._write(key)

    def _partition_of(self, key: str) -> Partition | None:
        table = self._life.node.cache.partition_table.value
        return table.partition_of(partition_key_of_key(key))

    async def _write_late(self, key: str) -> None:
        await asyncio.sleep(self._life.rng.uniform(0, BURST_SECONDS))
        await self._write(key)

    async def _write(self, key: str) -> None:
        """Write a key. After a failure, this client looks for another leader."""
        node = self._life.node
        partition = self._partition_of(key)
        nodes = [entry.id for entry in node.cache.nodes.value.all_nodes()]
        if partition is None or not nodes:
            return
        self._written += 1
        target = self._leaders.get(partition.id) or self._life.rng.choice(nodes)
        state = {ID: f"{self._life.name}/{self._written}".encode()}
        request = PatchState(partition.id, SERVICE, key, state)
        try:
            done = await node.fabric.call(target, request, ProposeReply, timeout_s=TIMEOUT_SECONDS)
            self._life.record(PatchAcknowledged, partition.id, done.lsn)
            self._leaders[partition.id] = target
        except RpcFailure as failure:
            self._leaders.pop(partition.id, None)
            if failure.code is not RpcCode.NOT_READY:
                await pause(self._life.rng, PAUSE_SECONDS)


async def write_to(
    life: NodeIncarnation, calls: PartitionClient, partition: Partition, filling: bytes = b""
) -> bool:
    """Write a key of this partition, wherever its leader is. Returns whether that was confirmed."""
    table = life.node.cache.partition_table.value
    keys = (f"k{suffix}" for suffix in count())
    key = next(key for key in keys if table.partition_of(partition_key_of_key(key)) == partition)
    state = {ID: f"{life.name}/to {partition.id}/{life.recorder.next_number()}".encode()}
    request = PatchState(partition.id, SERVICE, key, state | {"filling": filling})
    try:
        await calls.call(partition_key_of_key(key), lambda _: request, ProposeReply, once=True)
    except (LeaderTimeout, OutcomeUnknown):
        return False
    return True


async def run(life: NodeIncarnation, stage: WorkloadContext) -> None:
    writer = StateWriter(life)
    while stage.writing:
        await pause(life.rng, PAUSE_SECONDS)
        await writer.step()
