"""Finds the worker that holds the lease on an invocation, for one leadership term.

The table of leases lags behind. So the leader also remembers the worker of each attempt that it has
not released. Of earlier leaders' attempts it learns by fencing them.

So after a failover, the calls that were running or queued wait until the new leader knows all
leases: each node has fenced the earlier leaders, and each worker of a dead node has reconnected or
expired. New calls do not wait for that. After an outage of all nodes, a lease lasts for 5 s after
the worker's node is back.

Drives `protocol.workers.leases`.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable
from functools import lru_cache
from typing import Final

from restate_node.protocol.partition.invocations.stages import Stage
from restate_node.protocol.partition.rows.invocation_table import read_invocation
from restate_node.protocol.partition.rows.journal_table import has_cancel_signal
from restate_node.protocol.partition.rows.tables import TableReader
from restate_node.runtime.services import DispatchInfo
from restate_node.runtime.waiters import wait_at_most
from restate_node.runtime.watch import Watch
from restate_node.types.execution.invocations import (
    RawInvocationId,
    id_text,
    parse_id_text,
    partition_key_of_id,
)
from restate_node.types.execution.schema import Schema
from restate_node.types.ids import GenerationalNodeId
from restate_node.types.messages.workers import HolderState, LeaseHolder
from restate_node.types.partitions import Partition
from restate_node.types.workers.link import CANCELLED
from restate_node.worker_pool.leases import LeaseManager
from restate_node.worker_pool.link_exchange import ProcessId

SWEEP_PAUSE_S: Final = 0.1
SWEEP_S: Final = 1.0
SWEPT_PER_TURN_MAX: Final = 256
PARSED_MAX: Final = 32_768
TABLE_LAG_S_MAX: Final = 60.0


class TermLeases:
    """Tracks the leases of workers on the invocations of one partition. Run `sweep` as a task."""

    def __init__(
        self,
        leases: LeaseManager,
        partition: Partition,
        epoch: int,
        store: TableReader,
        schema: Watch[Schema],
    ) -> None:
        self._leases = leases
        self.table = leases.table
        self._keys = partition.key_range
        self._store = store
        self._schema = schema
        self._now_s = asyncio.get_running_loop().time
        self.dispatch = DispatchInfo(partition.id, epoch)
        self.resumed_dispatch = DispatchInfo(partition.id, epoch, is_resumed=True)
        self.unreleased: dict[RawInvocationId, tuple[str, float]] = {}
        """For each attempt that has ended without releasing its lease: the worker process, and the
        time of the end.
        """
        self._fenced: set[GenerationalNodeId] = set()
        self._fencing = asyncio.Lock()
        self._known: dict[str, bool] = {}
        """The services whose leases from earlier terms are known, and whether they had a crash."""
        self._storing = Watch(Counter[RawInvocationId]())
        """The results that workers have sent without an attempt, on their way through the log."""

    def storing_result(self, invocation: RawInvocationId) -> Callable[[], None]:
        """Hold back the invocation's next attempt, until the returned function is called."""
        one = Counter([invocation])
        self._storing.set(self._storing.value + one)
        return lambda: self._storing.set(self._storing.value - one)

    async def results_stored(self, invocation: RawInvocationId) -> None:
        """Wait until the journal has the results that workers sent without an attempt. An SDK takes
        such a result only in its replay, and would otherwise run the step again.
        """
        await self._storing.until(lambda storing: invocation not in storing)

    def note_unreleased(self, invocation: RawInvocationId, process: str) -> None:
        self.unreleased[invocation] = process, self._now_s()

    def may_have(self, invocation: RawInvocationId) -> bool:
        """Whether the invocation may have a lease. If not, `holder_of` finds no worker."""
        leases = self.table.value.leases
        return invocation in self.unreleased or (bool(leases) and id_text(invocation) in leases)

    def holder_of(self, invocation: RawInvocationId, service: str) -> LeaseHolder | None:
        """The worker that may hold a lease on the invocation. None if no such worker is known."""
        table = self.table.value
        process, _ = self.unreleased.get(invocation, ("", 0))
        return table.living(process) or table.holder_of(id_text(invocation), self._uris(service))

    def has_crashed_holder(self, invocation: RawInvocationId) -> bool:
        """Whether a worker that may have had steps of the invocation has crashed."""
        process, _ = self.unreleased.get(invocation, ("", 0))
        return self.table.value.has_crashed_holder(id_text(invocation), process)

    def is_cancelled(self, invocation: RawInvocationId) -> bool:
        return has_cancel_signal(self._store, invocation)

    def is_held(self, invocation: RawInvocationId, service: str) -> bool:
        """Whether a worker has reported a lease on the invocation."""
        return self.table.value.holder_of(id_text(invocation), self._uris(service)) is not None

    async def learn(self, invocation: RawInvocationId, service: str) -> bool:
        """Wait until `holder_of` also knows the leases from earlier leadership terms.

        Returns whether the invocation may have lost its worker in a crash that no leader has seen.
        """
        while service not in self._known:
            if self._leases.unfenced(self._fenced):
                await self._fence()
            elif self.table.value.is_complete(uris := self._uris(service)):
                self._known[service] = self.table.value.has_unseen_crash(uris)
            elif self.holder_of(invocation, service) is not None:
                return False
            else:
                await self.table.changed(self.table.revision)
        return self._known[service] and self.holder_of(invocation, service) is None

    async def has_reconnected(self, lost: ProcessId) -> bool:
        """Wait until a lost worker has reconnected (True), or has lost its leases (False)."""
        while (holder := self.table.value.living(lost.process)) is not None:
            if holder.connection > lost.connection:
                return True
            await self.table.changed(self.table.revision)
        return False

    def release(self, holder: LeaseHolder, invocation: RawInvocationId, note: str) -> None:
        """Ask a worker to end its lease on the invocation. `table` shows when the lease has
        ended.
        """
        self.unreleased.pop(invocation, None)
        self._leases.release(holder, id_text(invocation), self.dispatch, note)

    async def sweep(self, process_of: Callable[[RawInvocationId], str | None]) -> None:
        """Release the leases of invocations that have ended, or that run on another worker."""
        while True:
            await self.table.until(lambda table: bool(table.leases or self.unreleased))
            revision = self.table.revision
            for count, text in enumerate(self.table.value.leases, 1):
                self._release_if_needless(text, process_of)
                if count % SWEPT_PER_TURN_MAX == 0:
                    await asyncio.sleep(0)
            for invocation, (process, since_s) in list(self.unreleased.items()):
                holder = self.table.value.living(process)
                is_missing = holder is not None and holder.state is HolderState.MISSING
                if self._now_s() - since_s > TABLE_LAG_S_MAX and not is_missing:
                    del self.unreleased[invocation]
            await asyncio.sleep(SWEEP_PAUSE_S)
            await wait_at_most(SWEEP_S, self.table.changed(revision))

    def _release_if_needless(
        self, text: str, process_of: Callable[[RawInvocationId], str | None]
    ) -> None:
        invocation = _parsed(text)
        if invocation is None or partition_key_of_id(invocation) not in self._keys:
            return
        record = read_invocation(self._store, invocation)
        has_ended = record is None or record.stage is Stage.COMPLETED
        for holder in self.table.value.leases.get(text, ()):
            if has_ended or process_of(invocation) not in (None, holder.process):
                self._leases.release(holder, text, self.dispatch)
            elif self.is_cancelled(invocation):
                self._leases.release(holder, text, self.dispatch, CANCELLED)

    async def _fence(self) -> None:
        async with self._fencing:
            if self._leases.unfenced(self._fenced):
                await self._leases.fence(self.dispatch.partition, self.dispatch.epoch, self._fenced)

    def _uris(self, service: str) -> set[str]:
        deployments = self._schema.value.deployments.values()
        return {deployment.uri for deployment in deployments if service in deployment.services}


@lru_cache(maxsize=PARSED_MAX)
def _parsed(text: str) -> RawInvocationId | None:
    """Parse the invocation id of a lease; None if it is invalid. Cached, because each leader's
    sweep reads all leases.
    """
    try:
        return parse_id_text(text)
    except ValueError:
        return None
