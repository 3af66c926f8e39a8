"""Lists the invocations that match a filter. It asks the leaders, and needs no SQL."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import partial
from operator import attrgetter
from typing import Any, Final, Literal, TypeAlias, TypeVar

import msgspec
from msgspec.structs import replace

from restate_node.cluster.partition_calls import PartitionCalls
from restate_node.protocol.partition.invocations.stages import STAGES
from restate_node.runtime.watch import Watch
from restate_node.types.execution.invocations import parse_id_text, partition_key_of_id
from restate_node.types.execution.selections import FAILURE_CHARACTERS_MAX, Condition, SelectedRow
from restate_node.types.ids import PartitionId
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

PAGE_ROWS_MAX: Final = 256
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


Listed = TypeVar("Listed", ListedInvocation, SelectedRow)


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
            found += await self._of(partition, wanted, limit)
            found = _in_order(found, Reading.NEWEST_FIRST, limit)
        return found

    async def _of(
        self, partition: Partition, wanted: InvocationFilter, limit: int
    ) -> list[ListedInvocation]:
        request = ReadRows(
            partition.id,
            SYS_INVOCATION.name,
            service=wanted.service,
            key=wanted.key,
            rows_max=min(limit, PAGE_ROWS_MAX),
            columns=_COLUMNS,
            reading=Reading.NEWEST_FIRST,
            statuses=wanted.statuses,
            handlers=None if wanted.handler is None else (wanted.handler,),
            has_failed=wanted.has_failed,
        )

        def matching(row: list[Any]) -> ListedInvocation | None:
            return one if wanted.matches(one := _listed(*row)) else None

        return await self._first(partition.key_range.start, request, matching, limit)

    async def selected(
        self, condition: Condition, limit: int, reading: Reading
    ) -> list[SelectedRow]:
        """The first rows in the order of `reading`. Raises Unanswered."""
        selection = condition.selection
        assert not selection.where, "only the engine can evaluate SQL"

        def matching(row: list[Any]) -> SelectedRow | None:
            return _shortened(one) if condition.holds(one := SelectedRow(*row)) else None

        request = ReadRows(
            PartitionId(0),
            SYS_INVOCATION.name,
            service=selection.service,
            rows_max=PAGE_ROWS_MAX,
            columns=SelectedRow.__struct_fields__,
            reading=reading,
            statuses=tuple(sorted(condition.statuses)),
            handlers=None if selection.handler is None else (selection.handler,),
        )
        found: list[SelectedRow] = []
        for id in map(parse_id_text, dict.fromkeys(selection.ids)):
            by_id = replace(request, invocation=id, reading=Reading.BY_KEY)
            found += await self._first(partition_key_of_id(id), by_id, matching, 1)
        for partition in () if selection.ids else self.table.value.partitions.values():
            found += await self._first(partition.key_range.start, request, matching, limit)
            found = _in_order(found, reading, limit) if len(found) > limit else found
        return _in_order(found, reading, limit)

    async def _first(
        self,
        key: int,
        request: ReadRows,
        matching: Callable[[list[Any]], Listed | None],
        limit: int,
    ) -> list[Listed]:
        """The first matches in the partition of a key. A leader that still builds its index reads
        by key, and then all pages count.
        """
        found: list[Listed] = []
        order = request.reading
        while True:
            page = await self.calls.call(key, partial(_addressed, request), Rows)
            if request.after and page.reading is not request.reading:  # The leader has changed.
                found, request = [], replace(request, after=b"", reading=Reading.BY_KEY)
                continue
            narrowed = partial(SYS_INVOCATION.narrowed, columns=request.columns)
            found += filter(
                None, map(matching, page.rows if page.is_narrow else narrowed(page.rows))
            )
            if page.after is None or (page.reading is order and len(found) >= limit):
                return _in_order(found, order, limit)
            found = _in_order(found, order, limit) if len(found) > 2 * limit else found
            request = replace(request, after=page.after, reading=page.reading)


def _addressed(request: ReadRows, partition: PartitionId) -> ReadRows:
    return replace(request, partition=partition)


def _shortened(row: SelectedRow) -> SelectedRow:
    final, last = (
        text and text[:FAILURE_CHARACTERS_MAX]
        for text in (row.completion_failure, row.last_failure)
    )
    return replace(row, completion_failure=final, last_failure=last)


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


def _in_order(listed: list[Listed], reading: Reading, limit: int) -> list[Listed]:
    is_reversed = reading is Reading.NEWEST_FIRST
    return sorted(listed, key=attrgetter("created_at", "id"), reverse=is_reversed)[:limit]
