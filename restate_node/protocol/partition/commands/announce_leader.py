"""Stores a new leader after its announcement. `dedup` drops later records of former leaders."""

from __future__ import annotations

from typing import Final

from restate_node.protocol.dedup import SELF
from restate_node.protocol.partition.apply_context import ApplyContext, Commands
from restate_node.protocol.partition.effects import FormerLeader, LeaderAnnounced
from restate_node.protocol.partition.rows import tables
from restate_node.types.ids import PartitionId
from restate_node.types.wal import AnnounceLeader


def read_former(rows: tables.TableReader, partition: PartitionId) -> FormerLeader | None:
    """The leader that an announcement would replace. Call it before the announcement's sequence
    number is stored.
    """
    leader = tables.read_leader(rows, partition)
    highest = tables.read_highest(rows, partition, SELF)
    if leader is None or highest is None or highest[0] != leader.epoch:
        return None
    return FormerLeader(leader.node, leader.epoch, highest[1])


def announce_leader(context: ApplyContext, command: AnnounceLeader) -> None:
    """Store the partition's newly announced leader."""
    leader = tables.LeaderRecord(
        command.epoch, command.node, command.metadata_version, command.current, command.next
    )
    context.put(tables.write_leader(context.partition.id, leader))
    context.effects.append(LeaderAnnounced(command.node, command.epoch, context.former))


COMMANDS: Final[Commands] = {AnnounceLeader: announce_leader}
