"""A restore delivers all messages before it splits the partitions."""

from __future__ import annotations

from random import Random

from restate_node.protocol.partition.rows import tables
from restate_node.protocol.partition.rows.outbox_table import (
    OutboxMessage,
    messages_from,
    write_message,
)
from restate_node.roles.worker.backup.offline_store import OfflineStore
from restate_node.roles.worker.backup.repartitioning import deliver_outboxes
from restate_node.roles.worker.replica.partition_store import PartitionStore
from restate_node.runtime.simulated.disk import SimDisk
from restate_node.runtime.simulated.loop import SimLoop
from restate_node.runtime.simulated.volume import SimVolume
from restate_node.types.execution.invocations import raw_id
from restate_node.types.partitions import PARTITION_KEY_MAX, PartitionTable
from restate_node.types.wal import AttachTo
from tests.worlds import simulated


@simulated()
async def test_messages_that_messages_cause_are_delivered(loop: SimLoop) -> None:
    """Goal: no outbox has a message afterwards. How: the last partition asks the first for the
    outcome of a call, and the first answers.
    """
    table = PartitionTable.equal_ranges(2)
    disk = SimDisk(SimVolume("node", Random(1)), loop.boot("node"))
    stores = {
        number: OfflineStore(partition, await PartitionStore.open(disk, number))
        for number, partition in table.partitions.items()
    }
    question = AttachTo(raw_id(0, 1), raw_id(PARTITION_KEY_MAX, 2), completion=1, wait=False)
    message = write_message(1, OutboxMessage(0, question, at_ms=0))
    stores[1].rows.put([message, tables.write_outbox_number(1, 2)])
    await deliver_outboxes(table, stores)
    assert list(tables.senders(stores[0].rows, 0)) == [(1, 1)]
    assert list(tables.senders(stores[1].rows, 1)) == [(0, 1)]
    assert not any(messages_from(store.rows, 1, 1) for store in stores.values())
