"""Planned maintenance: an operator moves leaders by pinning them."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import replace
from typing import Final

from restate_node.sim.history.cluster import CommandResult
from restate_node.sim.operators.commands import change_partition
from restate_node.sim.operators.console import Console, OperationRefused
from restate_node.sim.world import NodeIncarnation
from restate_node.types.ids import PartitionId
from restate_node.types.messages.processors import DetailedRunMode, ReplayStatus
from restate_node.types.partitions import EpochMetadata, NodeAffinity

PIN_PAUSE_SECONDS_MAX: Final = 3.0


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

    edits = (change_partition(console, pinned, one) for one in partitions)
    # An edit that went on after another's refusal could undo the operator's next command.
    for result in await asyncio.gather(*edits, return_exceptions=True):
        if isinstance(result, BaseException):
            raise result
    return partitions


async def pin_somewhere(console: Console) -> None:
    """Pin to a random node all partitions that it follows, unless the cluster refuses."""
    if lives := [life for life in console.world.lives if followed_by(life)]:
        life, recorder = console.rng.choice(lives), console.world.recorder
        with suppress(OperationRefused):
            pinned = await pin_leaders(console, life)
            text = f"partitions leadership pin {pinned} --node {life.host}"
            recorder.add(CommandResult(recorder.now(), text))


async def keep_pinning(console: Console) -> None:
    """Pin leaders until cancelled. Some moves follow each other before a handover has ended."""
    while True:
        await asyncio.sleep(console.rng.uniform(0, PIN_PAUSE_SECONDS_MAX))
        await pin_somewhere(console)
