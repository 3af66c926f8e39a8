"""Lists the newest invocations that match a filter. It asks the leaders, and needs no SQL."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Final, Literal, TypeAlias

import msgspec
from msgspec.structs import replace

from restate_node.cluster.partition_calls import PartitionCalls
from restate_node.protocol.partition.stages import STAGES
from restate_node.runtime.watch import Watch
from restate_node.types.introspection import SYS_INVOCATION
from restate_node.types.messages.invocations import Reading, ReadRows, Rows
from restate_node.types.partitions import Partition, PartitionTable

ListedStatus: TypeAlias = Literal[
    "scheduled",
    "pending",
    "ready",
    "running",
    "backing-off",
    "suspended",
    "paused",
    "completed",
    "unfinished",
    "succeeded",
    "failed",
]
"""A status of `sys_invocation`, all but `completed`, or one of the two kinds of `completed`."""

_ALL: Final = tuple(sorted({status for facts in STAGES.values() for status in facts.statuses}))
_GROUPS: Final = {
    None: _ALL,
    "unfinished": tuple(status for status in _ALL if status != "completed"),
    "succeeded": ("completed",),
    "failed": ("completed",),
}
_COLUMNS: Final = (
    "id",
    "target_service_name",
    "target_handler_name",
    "target_service_key",
    "status",
    "created_at",
    "completion_failure",
    "last_failure",
)


class ListedInvocation(msgspec.Struct, frozen=True):
    """One invocation."""

    id: str
    service: str
    handler: str
    key: str | None
    status: str
    created_at: datetime
    failure: str | None
    """Why it has failed for good, or why its last attempt has failed."""


class InvocationFilter(msgspec.Struct, frozen=True):
    """An invocation must match all that is given."""

    service: str | None = None
    handler: str | None = None
    key: str | None = None
    status: ListedStatus | None = None

    @property
    def statuses(self) -> tuple[str, ...]:
        return _GROUPS.get(self.status) or (str(self.status),)

    @property
    def has_failed(self) -> bool | None:
        return {"succeeded": False, "failed": True}.get(self.status or "")

    def matches(self, one: ListedInvocation) -> bool:
        pairs = (self.service, one.service), (self.handler, one.handler), (self.key, one.key)
        return (
            all(wanted in (None, found) for wanted, found in pairs)
            and one.status in self.statuses
            and self.has_failed in (None, one.failure is not None)
        )


@dataclass(frozen=True, slots=True)
class InvocationList:
    """Reads the partitions one after the other."""

    calls: PartitionCalls
    table: Watch[PartitionTable]

    async def newest(self, wanted: InvocationFilter, limit: int) -> list[ListedInvocation]:
        """The newest first. Raises Unanswered."""
        found: list[ListedInvocation] = []
        for partition in self.table.value.partitions.values():
            found = _newest([*found, *await self._of(partition, wanted, limit)], limit)
        return found

    async def _of(
        self, partition: Partition, wanted: InvocationFilter, limit: int
    ) -> list[ListedInvocation]:
        """A leader that still builds its index reads by key, and then all pages count."""
        found: list[ListedInvocation] = []
        request = ReadRows(
            partition.id,
            SYS_INVOCATION.name,
            service=wanted.service,
            key=wanted.key,
            rows_max=min(limit, 256),
            columns=_COLUMNS,
            reading=Reading.NEWEST_FIRST,
            statuses=wanted.statuses,
            handlers=None if wanted.handler is None else (wanted.handler,),
            has_failed=wanted.has_failed,
        )
        while True:
            page = await self.calls.call(partition.key_range.start, lambda _, r=request: r, Rows)
            rows = page.rows if page.is_narrow else SYS_INVOCATION.narrowed(page.rows, _COLUMNS)
            found = _newest(
                [*found, *filter(wanted.matches, (_listed(*row) for row in rows))], limit
            )
            if page.after is None or (page.reading is Reading.NEWEST_FIRST and len(found) == limit):
                return found
            request = replace(request, after=page.after, reading=page.reading)


def _listed(
    id: str,
    service: str,
    handler: str,
    key: str | None,
    status: str,
    created_ms: int,
    final_failure: str | None,
    last_failure: str | None,
) -> ListedInvocation:
    created = datetime.fromtimestamp(created_ms / 1000, UTC)
    failure = final_failure if status == "completed" else last_failure
    return ListedInvocation(id, service, handler, key, status, created, failure)


def _newest(listed: list[ListedInvocation], limit: int) -> list[ListedInvocation]:
    return sorted(listed, key=lambda one: (one.created_at, one.id), reverse=True)[:limit]
