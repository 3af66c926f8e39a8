"""Moves the leaders of a healthy cluster while its replicas lag, as they do on busy nodes.

    former leader                      starts calls ─ reads nothing ─────────────▶ ends its attempts
    new leader      opens a segment ─▶ reads nothing ─ announces ─▶ reads calls and announcement

A replica reads the records that a segment has got since its last read as one batch. Here the former
leader writes to the new segment before the announcement does. So the new leader applies that
together with calls whose steps already run, and for which no worker has reported a lease yet.
Simulated work takes no time, so without these lags an announcement is the first record of its
segment.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from typing import Final

from restate_node.bifrost.log import Bifrost
from restate_node.bifrost.reader import LogReader
from restate_node.roles.worker.leader.election import LeaderElector
from restate_node.runtime.simulated.hosts import current_incarnation
from restate_node.runtime.simulated.patching import Original, Patch, around
from restate_node.runtime.watch import Watch
from restate_node.sim.operators.cluster_observer import leader_of
from restate_node.sim.operators.console import Console
from restate_node.sim.operators.maintenance import followed_by, pin_leaders
from restate_node.sim.restoring.site import until

CALLS: Final = 8
CALL_PAUSE_SECONDS: Final = 0.01
LAG_SECONDS: Final = 0.1


class LaggingMoves:
    """The planned moves of one run."""

    def __init__(self, console: Console) -> None:
        self._console = console
        self._lagging = Watch(frozenset[str]())
        """The hosts that read no log, and do not hear of a new leader from gossip."""
        self._may_announce = Watch(True)
        self._has_candidate = False

    def patches(self) -> list[Patch]:
        """The patches that hold back reads of logs, news of other leaders, and announcements."""
        return [
            around(LogReader, "next", self._read),
            around(LeaderElector, "yield_to", self._yield_to),
            around(Bifrost, "_take_over", self._take_over),
        ]

    async def move(self, call: Callable[[], None]) -> None:
        """Move leaders to the node that follows the most partitions, and `call` as it campaigns.

        Raises ConditionTimeout, OperationRefused.
        """
        world = self._console.world
        life = max(world.lives, key=lambda one: len(followed_by(one)))
        self._has_candidate = False
        self._may_announce.set(False)
        pinned = await pin_leaders(self._console, life)

        def has_moved() -> bool:
            return not set(pinned).intersection(followed_by(life)) and all(
                leader_of(world, partition) is not None for partition in pinned
            )

        # The lag begins only then, because the controller appoints no replica that lags.
        await until(lambda: self._has_candidate or has_moved(), f"{life.host} campaigns")
        self._lagging.set(frozenset([life.host]))
        for _ in range(CALLS):
            call()
            await asyncio.sleep(CALL_PAUSE_SECONDS)
        self._may_announce.set(True)
        await self._lag(world.hosts)
        await self._lag(host for host in world.hosts if host != life.host)
        self._lagging.set(frozenset())
        await until(has_moved, f"{life.host} leads the partitions that are pinned to it")

    async def _lag(self, hosts: Iterable[str]) -> None:
        self._lagging.set(frozenset(hosts))
        await asyncio.sleep(LAG_SECONDS)

    async def _read(self, read: Original, reader: LogReader, bytes_max: int) -> object:
        deliveries = await read(reader, bytes_max)
        if (life := current_incarnation.get()) is not None:
            await self._lagging.until(lambda hosts: life.host not in hosts)
        return deliveries

    def _yield_to(self, yield_to: Original, *arguments: object) -> None:
        life = current_incarnation.get()
        if life is None or life.host not in self._lagging.value:
            yield_to(*arguments)

    async def _take_over(self, take_over: Original, *arguments: object) -> object:
        segment = await take_over(*arguments)
        self._has_candidate = True
        await self._may_announce.until(bool)
        return segment
