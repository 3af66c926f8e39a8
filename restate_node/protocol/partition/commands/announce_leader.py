"""Stores a new leader after its announcement. `dedup` drops later records of former leaders."""

from __future__ import annotations

from typing import Final

from restate_node.protocol.partition.apply_context import ApplyContext, Commands
from restate_node.protocol.partition.effects import LeaderAnnounced
from restate_node.protocol.partition.rows import tables
from restate_node.types.wal import AnnounceLeader


def announce_leader(context: ApplyContext, command: AnnounceLeader) -> None:
    """Store the partition's newly announced leader."""
    leader = tables.LeaderRecord(
        command.epoch, command.node, command.metadata_version, command.current, command.next
    )
    context.put(tables.write_leader(context.partition.id, leader))
    context.effects.append(LeaderAnnounced(command.node, command.epoch))


COMMANDS: Final[Commands] = {AnnounceLeader: announce_leader}
