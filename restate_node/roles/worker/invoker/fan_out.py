"""Spreads and paces the calls of an attempt that has already made many.

They go to all partitions, so that they use the whole cluster. And they enter the log in portions,
so that they leave room for other calls. A handler that waits for each call is never slowed down:
its previous portion is always applied.

Driven by `attempt`.
"""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from restate_node.protocol.invocation.session import EntriesProposed
from restate_node.protocol.sticky_keys import FanOutKeys
from restate_node.roles.worker.burst_throttle import CALL_UNITS, BurstThrottle
from restate_node.roles.worker.invoker.commands import WITH_TARGET
from restate_node.roles.worker.invoker.context import RunContext


class FanOut:
    """Chooses the partitions for the further calls of one attempt, and reports those calls in
    portions.
    """

    def __init__(self, context: RunContext) -> None:
        self.keys = FanOutKeys(context.services.distance, context.rng)
        self._throttle = BurstThrottle(context.services.portions)
        self._partition = context.store.partition

    def all_stored(self) -> None:
        """Allow the next portion, because the journal has all entries that the attempt has
        reported.
        """
        self._throttle.applied(self._partition)

    async def in_portions(
        self, batch: EntriesProposed, report: Callable[[EntriesProposed], object]
    ) -> EntriesProposed:
        """Report a batch of entries in throttled portions.

        The last portion is returned instead, for the caller to report.
        """
        throttle, start = self._throttle, 0
        for index, entry in enumerate(batch.entries):
            if entry.kind not in WITH_TARGET:
                continue
            if throttle.units <= 0:
                report(EntriesProposed(batch.entries[start:index], []))
                start = index
                await throttle.room(self._partition)
            throttle.use(CALL_UNITS)
        return replace(batch, entries=batch.entries[start:])
