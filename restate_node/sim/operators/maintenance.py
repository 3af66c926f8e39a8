"""Planned maintenance: an operator moves leaders by pinning them."""

from __future__ import annotations

import asyncio
from dataclasses import replace

from restate_node.sim.operators.commands import change_partition
from restate_node.sim.operators.console import Console
from restate_node.sim.world import NodeIncarnation
from restate_node.types.ids import PartitionId
from restate_node.types.messages.processors import DetailedRunMode, ReplayStatus
from restate_node.types.partitions import EpochMetadata, NodeAffinity


def followed_by(life: NodeIncarnation) -> list[PartitionId]:
    """The partitions of which the node has a follower that has caught up."""
    return [
        status.partition
        for status in (life.node.partitions.statuses() if life.node.partitions else ())
        if status.replay_status is ReplayStatus.ACTIVE
        and status.detailed_mode is DetailedRunMode.FOLLOWER
    ]


async def pin_leaders(console: Console, life: NodeIncarnation) -> list[PartitionId]:
    """Pin to a node all partitions that it follows, and return them. Raises OperationRefused."""
    me, partitions = life.node.cache.me, followed_by(life)
    assert me is not None, "a node that is ready has an id"

    def pinned(present: EpochMetadata) -> EpochMetadata:
        policy = replace(present.leadership_policy, affinity=NodeAffinity(me.id))
        return present.with_leadership_policy(policy)

    await asyncio.gather(*(change_partition(console, pinned, one) for one in partitions))
    return partitions
