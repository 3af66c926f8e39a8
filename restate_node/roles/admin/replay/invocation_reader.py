"""Reads from the leaders of partitions what a check needs: lists of invocations, and journals."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncGenerator, Container
from contextlib import asynccontextmanager
from functools import partial
from typing import Final, NamedTuple

from msgspec.structs import replace

from restate_node.cluster.partition_client import PartitionClient
from restate_node.protocol.partition.invocations.operations import NOTED
from restate_node.protocol.partition.invocations.stages import STAGES, Stage
from restate_node.runtime.watch import Watch
from restate_node.types.execution.invocations import RawInvocationId, partition_key_of_id
from restate_node.types.execution.journal import Entry
from restate_node.types.execution.large_values import LargeValue, reference_in
from restate_node.types.execution.replays import JOURNAL_BYTES_MAX, Journal
from restate_node.types.ids import PartitionId
from restate_node.types.introspection import SYS_INVOCATION, SYS_INVOCATION_STATUS
from restate_node.types.messages.invocations import (
    ControlAction,
    Reading,
    ReadPiece,
    ReadPieceReply,
    ReadRows,
    Rows,
)
from restate_node.types.messages.journals import JournalPage, ReadJournal
from restate_node.types.partitions import PartitionTable
from restate_node.wire.value_splitter import with_values

ROWS_MAX: Final = 64
COUNTS_AT_ONCE: Final = 32
SMALL_BYTES_MAX: Final = 2 * 1024 * 1024
"""The size up to which journals are read side by side. Larger journals are in memory one at a
time."""
ENTRY_BYTES: Final = 128
"""The memory of an entry besides its payload."""
COMPLETED: Final = STAGES[Stage.COMPLETED].text
_OPEN: Final = tuple(sorted({facts.text for facts in STAGES.values()} - {COMPLETED}))
PAUSED: Final = STAGES[Stage.PAUSED].text
_AT_WORK: Final = tuple(text for text in _OPEN if text != PAUSED)
RUNNABLE: Final = (STAGES[Stage.INVOKED].text,)
_COUNTED: Final = ("status", "target_service_name", "pinned_deployment_id", "target_handler_name")
_LISTED: Final = (*_COUNTED, "target_service_ty", "id", "created_at")
_OF_ATTEMPT: Final = (*_COUNTED, "last_attempt_deployment_id")
_OF_PAUSE: Final = ("status", "pinned_deployment_id", "last_operation", "last_operation_by")


class JournalTooLarge(Exception):
    """The journal exceeds `JOURNAL_BYTES_MAX`."""

    def __init__(self) -> None:
        super().__init__(f"its journal is larger than {JOURNAL_BYTES_MAX >> 20} MiB")


class InvocationSummary(NamedTuple):
    """An invocation in a list."""

    status: str
    service: str
    pinned: str | None
    handler: str
    service_type: str
    id: str
    created_at_ms: int


class InvocationReader:
    """Reads invocations and journals from the leaders. All methods raise LeaderTimeout."""

    def __init__(self, calls: PartitionClient, table: Watch[PartitionTable]) -> None:
        self._calls = calls
        self._table = table
        self._large = asyncio.Lock()

    @property
    def partitions(self) -> list[PartitionId]:
        return sorted(self._table.value.partitions)

    async def open_ones(
        self, partition: PartitionId, after: bytes, only_begun_of: tuple[str, ...] = ()
    ) -> tuple[list[InvocationSummary], bytes | None]:
        """Read a page of open invocations. Returns it with the position of the next page.

        The newest come first, so invocations that arrive meanwhile cannot prolong the listing. See
        `ReadRows` for `only_begun_of`.
        """
        request = replace(_listing(partition, _OPEN), after=after, only_begun_of=only_begun_of)
        page = await self._rows(request)
        listed = [
            one
            for one in map(InvocationSummary._make, page.rows)
            if one.status != COMPLETED
            and (one.pinned or one.status == PAUSED or one.service not in only_begun_of)
        ]
        return listed, page.after

    async def completed_ones(
        self, deployments: tuple[str, ...], before_ms: int | None
    ) -> list[InvocationSummary]:
        """The newest completed invocations of these deployments, before that time."""
        found: list[InvocationSummary] = []
        for partition in self.partitions:
            request = _listing(partition, (COMPLETED,))
            request = replace(request, deployments=deployments, created_before_ms=before_ms)
            page = await self._rows(request)
            if page.reading is Reading.NEWEST_FIRST:  # Otherwise the leader still builds its index.
                found += map(InvocationSummary._make, page.rows)
        return sorted(found, key=lambda one: -one.created_at_ms)[:ROWS_MAX]

    async def count_open(
        self, statuses: tuple[str, ...] = _OPEN
    ) -> Counter[tuple[str, str, str | None]]:
        """The number of open invocations for each service, handler and pinned deployment."""
        counts = Counter[tuple[str, str, str | None]]()

        async def count(partition: PartitionId) -> None:
            first = replace(
                _listing(partition, statuses), columns=_COUNTED, reading=Reading.COUNTED
            )
            request: ReadRows | None = first
            while request is not None:
                page = await self._rows(request)
                for status, service, pinned, handler, *number in page.rows:
                    if status in statuses:
                        counts[service, handler, pinned] += number[0] if number else 1
                following = replace(first, reading=Reading.BY_KEY, after=page.after)
                request = None if page.after is None else following

        partitions = self.partitions
        for start in range(0, len(partitions), COUNTS_AT_ONCE):
            await asyncio.gather(*map(count, partitions[start : start + COUNTS_AT_ONCE]))
        return counts

    async def count_unpinned_attempts(self) -> Counter[tuple[str, str, str]]:
        """The number of running attempts that have recorded nothing yet, and so are not pinned, for
        each service, handler and deployment.
        """
        counts = Counter[tuple[str, str, str]]()
        for partition in self.partitions:
            request: ReadRows | None = replace(
                _listing(partition, ("running",)), table=SYS_INVOCATION.name, columns=_OF_ATTEMPT
            )
            while request is not None:
                page = await self._rows(request)
                for status, service, pinned, handler, deployment in page.rows:
                    if status == "running" and pinned is None and deployment is not None:
                        counts[service, handler, deployment] += 1
                request = None if page.after is None else replace(request, after=page.after)
        return counts

    async def paused_by(
        self, operator: str, deployment: str, services: Container[str]
    ) -> AsyncGenerator[list[str]]:
        """Yield pages of ids of the invocations that `operator` has paused.

        Only invocations of these services that are pinned to the deployment count.
        """
        wanted = [PAUSED, deployment, NOTED[ControlAction.PAUSE], operator]
        for partition in self.partitions:
            request: ReadRows | None = ReadRows(
                partition,
                SYS_INVOCATION.name,
                rows_max=ROWS_MAX,
                columns=("id", "target_service_name", *_OF_PAUSE),
                reading=Reading.NEWEST_FIRST,
                statuses=(PAUSED,),
            )
            while request is not None:
                page = await self._rows(request)
                yield [
                    invocation
                    for invocation, service, *pause in page.rows
                    if pause == wanted and service in services
                ]
                request = None if page.after is None else replace(request, after=page.after)

    async def has_work(self, services: tuple[str, ...] | None) -> bool:
        """Whether an invocation of these services, or of any, is neither completed nor paused."""
        return await self.any_of(_AT_WORK, services) is not None

    async def any_of(
        self, statuses: tuple[str, ...], services: tuple[str, ...] | None
    ) -> InvocationSummary | None:
        """An invocation with one of these statuses, of these services or of any."""
        for partition in self.partitions:
            request: ReadRows | None = replace(_listing(partition, statuses), services=services)
            while request is not None:
                page = await self._rows(request)
                for one in map(InvocationSummary._make, page.rows):
                    if one.status in statuses and (services is None or one.service in services):
                        return one
                request = None if page.after is None else replace(request, after=page.after)
        return None

    @asynccontextmanager
    async def journal(self, invocation: RawInvocationId) -> AsyncGenerator[Journal | None]:
        """Load the journal with its large values, for use within the `async with` block.

        Yields None if the journal is not retained. Raises JournalTooLarge.
        """
        try:
            small = await self._read(invocation, SMALL_BYTES_MAX)
        except JournalTooLarge:
            pass
        else:
            yield small
            return
        async with self._large:
            yield await self._read(invocation, JOURNAL_BYTES_MAX)

    async def _read(self, invocation: RawInvocationId, bytes_max: int) -> Journal | None:
        """Read a journal page by page, with the entries that arrive meanwhile. None if the journal
        is deleted or replaced. Raises JournalTooLarge.
        """
        entries: list[Entry] = []
        seed, size_bytes = None, 0
        while True:
            request = partial(ReadJournal, invocation=invocation, start=len(entries))
            part = await self._calls.call(partition_key_of_id(invocation), request, JournalPage)
            if part.journal is None or seed not in (None, part.journal.random_seed):
                return None
            seed = part.journal.random_seed
            size_bytes += sum(len(entry.payload) + ENTRY_BYTES for entry in part.journal.entries)
            size_bytes += sum(value.size_bytes for value in part.large)
            if size_bytes > bytes_max:
                raise JournalTooLarge
            large = {bytes(value.reference): value for value in part.large}
            entries += [await self._whole(invocation, one, large) for one in part.journal.entries]
            if len(entries) >= part.length:
                return replace(part.journal, entries=tuple(entries))

    async def _whole(
        self, invocation: RawInvocationId, entry: Entry, large: dict[bytes, LargeValue]
    ) -> Entry:
        """The entry with its large value instead of the reference."""
        if not large or reference_in(entry.payload) not in large:
            return entry
        pieces: list[bytes] = []
        for part in with_values(entry.payload, lambda data: large.get(reference_in(data) or b"")):
            if isinstance(part, bytes):
                pieces.append(part)
            else:
                pieces += [await self._piece(invocation, part, at) for at in range(part.pieces)]
        return Entry(entry.kind, b"".join(pieces))

    async def _piece(self, invocation: RawInvocationId, value: LargeValue, number: int) -> bytes:
        read = await self._calls.call(
            partition_key_of_id(invocation),
            lambda partition: ReadPiece(partition, value.reference, number),
            ReadPieceReply,
        )
        return read.content

    async def _rows(self, request: ReadRows) -> Rows:
        key = self._table.value.partitions[request.partition].key_range.start
        return await self._calls.call(key, lambda _: request, Rows)


def _listing(partition: PartitionId, statuses: tuple[str, ...]) -> ReadRows:
    return ReadRows(
        partition,
        SYS_INVOCATION_STATUS.name,
        rows_max=ROWS_MAX,
        columns=_LISTED,
        reading=Reading.NEWEST_FIRST,
        statuses=statuses,
    )
