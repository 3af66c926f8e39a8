"""Checks the numbers of messages in stores that were restored, before any cluster runs on them.

A wrong cut often heals: a handler that runs again sends the same message under the same number. So
the bookings alone would reveal few of them.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from restate_node.protocol.partition.rows import tables
from restate_node.protocol.partition.rows.outbox_table import messages_from
from restate_node.protocol.partition.rows.tables import TableReader
from restate_node.types.ids import PartitionId


def wrong_messages(stores: Mapping[PartitionId, TableReader]) -> Iterator[str]:
    """Describe the messages between partitions that a restore has invented or lost.

    An invented message was accepted but never created. A lost one was deleted but never accepted.
    """
    for sender, rows in stores.items():
        created = tables.read_outbox_number(rows, sender) - 1
        deleted = next((number - 1 for number, _ in messages_from(rows, 1, 1)), created)
        highest = (tables.read_highest(other, at, sender) for at, other in stores.items())
        accepted = max((number for _, number in filter(None, highest)), default=0)
        if accepted > created:
            yield f"B5 violated: message {accepted} of partition {sender} is invented"
        if deleted > accepted:
            yield f"B5 violated: message {deleted} of partition {sender} is lost"
