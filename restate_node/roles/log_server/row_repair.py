"""Restores a corrupted row of the log store from other log servers.

A corrupted row does not say how many records it had. They end at most where the next row begins, at
the tail that this server has in memory, or at the end of the loglet. If none of these is known, the
repair ends the loglet.

    before      [1 . 4)[4 corrupted          [9 . . 13)
    one step    [1 . 4)[4 . 7)[7 corrupted   [9 . . 13)

Each step is one write, which moves the corrupted row behind the restored records. So after a crash,
the records that are still missing still count as corrupted. Any copy of a record will do, also an
uncommitted one: a loglet has one sequencer, which assigns each offset once.

Driven by `self_healing`.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Final

from restate_node.bifrost.errors import LogError
from restate_node.bifrost.log import ANY_SEGMENT, Bifrost
from restate_node.bifrost.replicated.quorum_operations import contiguous
from restate_node.bifrost.replicated.transfer_timeouts import LARGEST_TRANSFER_S
from restate_node.cluster.metadata.cache import MetadataCache
from restate_node.fabric.fabric import Fabric
from restate_node.protocol.log import loglet_runs
from restate_node.protocol.log.loglet_runs import OffsetRange
from restate_node.roles.log_server.corruption import CorruptionRepairError
from restate_node.roles.log_server.log_store import (
    DATA,
    Change,
    DeleteRange,
    LogStore,
    Put,
    position_of,
    run_key,
    run_row,
)
from restate_node.roles.log_server.service import LogServer
from restate_node.types.ids import LogletId, PlainNodeId, loglet_log, loglet_segment, loglet_text
from restate_node.types.log.chains import ReplicatedSegment
from restate_node.types.log.offsets import LogletOffset, to_lsn, to_offset
from restate_node.types.log.storage_marker import RESTORE_ADVICE
from restate_node.types.messages.fabric import RpcCode, RpcFailure
from restate_node.types.messages.log import GetRecords, Records, TrimLoglet

READ_BYTES_MAX: Final = 1024 * 1024
READ_TIMEOUT_S: Final = 3.0 + LARGEST_TRANSFER_S
NO_WRITES: Final = "the log store takes no writes now: see the log of the node"


class RowRepair:
    """Restores corrupted rows from other log servers, for one round.

    It asks a server that does not answer only once.
    """

    def __init__(
        self,
        server: LogServer,
        store: LogStore,
        metadata: MetadataCache,
        bifrost: Bifrost,
        fabric: Fabric,
    ) -> None:
        assert metadata.me is not None, "a node that repairs has joined"
        self._server = server
        self._store = store
        self._metadata = metadata
        self._bifrost = bifrost
        self._fabric = fabric
        self._skipped: set[PlainNodeId] = {metadata.me.id}

    async def restore(self, key: bytes) -> None:
        """Restore all records of the row. Raises CorruptionRepairError, StoreError,
        CorruptStore.
        """
        loglet = position_of(key)[0]
        rest: bytes | None = key
        while rest is not None:
            segment = self._segment(loglet)
            if segment is None:  # The chain has dropped the loglet, so it has no readers.
                await self._write(rest, [])
                return
            rest = await self._step(segment, rest)

    def is_gapless(self, loglet: LogletId) -> bool:
        """Whether this is the loglet's only log server, which therefore never skips records."""
        with suppress(CorruptionRepairError):
            segment = self._segment(loglet)
            return segment is not None and len(segment.params.nodeset) == 1
        return False

    async def _step(self, segment: ReplicatedSegment, key: bytes) -> bytes | None:
        """Restore the first records of a corrupted row from other log servers.

        Returns the key of the row that is still corrupted, or None when all is restored.
        """
        loglet = segment.params.loglet_id
        lost = self._lost(segment, key)
        if lost is None:
            await self._end(segment, key)
            return key
        if lost.first >= lost.tail:
            await self._write(key, [])
            return None
        answer = await self._read(segment, lost)
        if self._lost(segment, key) != lost:  # Another write or a trim came first.
            return key
        runs = contiguous(answer.runs, lost.first)
        reached = loglet_runs.span(runs[-1]).tail if runs else answer.trim_point + 1
        rows = [run_row(loglet, run, answer.header.known_global_tail) for run in runs]
        if reached >= lost.tail:
            await self._write(key, rows)
            return None
        rest = run_key(loglet, reached)
        await self._write(key, [*rows, Put(DATA, rest, b"")])
        self._store.corruption.rows.add(rest)
        return rest

    def _segment(self, loglet: LogletId) -> ReplicatedSegment | None:
        chain = self._metadata.logs.value.chain(loglet_log(loglet))
        if chain is None or loglet_segment(loglet) > chain.tail.index:
            raise CorruptionRepairError(
                f"this node does not know the loglet {loglet_text(loglet)} yet"
            )
        return next((one for one in chain.replicated if one.params.loglet_id == loglet), None)

    def _lost(self, segment: ReplicatedSegment, key: bytes) -> OffsetRange | None:
        """The offsets that a corrupted row may have held, without the trimmed ones.

        None if the end of that range is unknown.
        """
        if not self._server.writer.settle():
            raise CorruptionRepairError(NO_WRITES)
        loglet, first = position_of(key)
        if not self._store.is_damaged(key):
            return OffsetRange(first, first)
        tails = [self._store.next_run(key), self._end_of(segment)]
        with suppress(RpcFailure):  # Its last row is corrupted.
            tails.append(self._server.worker(loglet).state.staged_tail)
        tail = min((tail for tail in tails if tail is not None), default=None)
        first = LogletOffset(max(first, self._store.trim_point(loglet) + 1))
        return None if tail is None else OffsetRange(first, tail)

    def _end_of(self, segment: ReplicatedSegment) -> LogletOffset | None:
        chain = self._metadata.logs.value.chains[loglet_log(segment.params.loglet_id)]
        if segment not in chain.segments or (end := chain.end_of(segment)) is None:
            return None
        return to_offset(segment.base_lsn, end)

    async def _end(self, segment: ReplicatedSegment, key: bytes) -> None:
        loglet, first = position_of(key)
        with suppress(LogError):
            await self._bifrost.reconfigure(loglet_log(loglet), segment.index, ANY_SEGMENT)
        if self._end_of(segment) is None:
            raise _no_copy(segment, first)

    async def _read(self, segment: ReplicatedSegment, lost: OffsetRange) -> Records:
        """Read from other servers, until one has the first lost record or says that it was
        trimmed.
        """
        loglet = segment.params.loglet_id
        request = GetRecords(loglet, lost.first, lost.tail, READ_BYTES_MAX, beyond_global_tail=True)
        for peer in segment.params.nodeset:
            if peer in self._skipped:
                continue
            try:
                answer = await self._fabric.call(peer, request, Records, timeout_s=READ_TIMEOUT_S)
            except RpcFailure as failure:
                if failure.code is not RpcCode.FAILED:
                    self._skipped.add(peer)
                continue
            if answer.trim_point >= lost.first:
                await self._trim(loglet, answer)
                return answer
            if contiguous(answer.runs, lost.first):
                return answer
        raise _no_copy(segment, lost.first)

    async def _trim(self, loglet: LogletId, answer: Records) -> None:
        """Restore the trim point, which a loglet without rows needs to know its tail."""
        tail = LogletOffset(answer.trim_point + 1)
        with suppress(RpcFailure):  # Its last row is corrupted, so the loglet has been ended.
            await self._server.trim(TrimLoglet(loglet, answer.trim_point, tail))

    async def _write(self, key: bytes, rows: list[Put]) -> None:
        """Durably replace the corrupted row, unless another write has already replaced it."""
        if not self._server.writer.settle():
            raise CorruptionRepairError(NO_WRITES)
        if self._store.is_damaged(key):
            changes: list[Change] = [DeleteRange(DATA, key, key + b"\x00"), *rows]
            outcome = asyncio.Queue[bool]()
            self._server.writer.stage(changes, outcome.put_nowait)
            if not await outcome.get():
                raise CorruptionRepairError(NO_WRITES)
        self._store.corruption.rows.discard(key)


def _no_copy(segment: ReplicatedSegment, offset: LogletOffset) -> CorruptionRepairError:
    log, lsn = loglet_log(segment.params.loglet_id), to_lsn(segment.base_lsn, offset)
    return CorruptionRepairError(
        f"no other log server has LSN {lsn} of log {log} now. Start one that has it. Without one, "
        "the damage ends when the log is trimmed beyond it; if a partition still needs the record, "
        f"{RESTORE_ADVICE}"
    )
