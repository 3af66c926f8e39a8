"""Records how much of the log is no longer needed for recovery. The point never goes back."""

from __future__ import annotations

from typing import Final

from restate_node.protocol.partition.apply_context import ApplyContext, Commands
from restate_node.protocol.partition.effects import DurabilityAdvanced
from restate_node.protocol.partition.rows.tables import (
    DurablePoint,
    read_durable_point,
    write_durable_point,
)
from restate_node.types.wal import UpdateDurability


def update_durability(context: ApplyContext, command: UpdateDurability) -> None:
    """Store the durable point. A lower point, from a leader that was late, changes nothing."""
    partition = context.partition.id
    known = read_durable_point(context.rows, partition)
    if known is not None and command.durable_point <= known.lsn:
        return
    point = DurablePoint(command.durable_point, command.unix_ms)
    context.put(write_durable_point(partition, point))
    context.effects.append(DurabilityAdvanced(point.lsn, point.unix_ms))


COMMANDS: Final[Commands] = {UpdateDurability: update_durability}
