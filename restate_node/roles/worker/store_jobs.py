"""Runs long work on closed stores in processes of their own, whose program is `node.job_child`.

Threads would not do: they share the lock of the interpreter with the event loop. A process runs one
job at a time. A simulated machine has no such processes, and runs a job in steps on its loop.

    node ─ (is_urgent, job) ─▶ process ─ progress … result ─▶ node        each behind its length
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from enum import Enum
from typing import Final, Protocol, TypeAlias, TypeVar

import msgspec

from restate_node.protocol.partition.rows.tables import CorruptTable
from restate_node.runtime.ports import Disk, StoreCorrupted, StoreError
from restate_node.runtime.processes import Coprocess, ProcessEnded
from restate_node.runtime.watch import Watch
from restate_node.types.archives.backups import BackupError
from restate_node.types.data_format import UnsupportedFormat

LENGTH_BYTES: Final = 4
IDLE_S_MAX: Final = 10.0
PROCESS_BYTES: Final = 256 * 1024 * 1024
"""The memory for one process, with the buffers of its store."""

Result = TypeVar("Result", covariant=True)
Report: TypeAlias = Callable[[int], None]
"""Takes how much a job has done since its last report."""


class Job(Protocol[Result]):
    """Work on a closed store, which runs in the child process `node.job_child`.

    The job is a struct that the child knows. Job and result are encoded as tagged arrays.
    """

    async def run(self, disk: Disk, report: Report) -> Result: ...


class JobFailureCause(Enum):
    """Why a job has failed."""

    DAMAGE = "damage"
    """The store is corrupted. A copy shares its files with its original, and so their
    corruption."""
    RECORD = "record"
    """This release cannot read or apply what the store or the log has."""
    MACHINE = "machine"
    """The disk or the process has failed."""


class JobFailure(msgspec.Struct, frozen=True, array_like=True, tag="failure"):
    """Why a job has no result."""

    reason: str
    cause: JobFailureCause = JobFailureCause.MACHINE

    @classmethod
    def of(cls, error: Exception) -> JobFailure:
        if isinstance(error, StoreCorrupted | CorruptTable):
            return cls(str(error), JobFailureCause.DAMAGE)
        return cls(
            str(error),
            JobFailureCause.MACHINE if isinstance(error, StoreError) else JobFailureCause.RECORD,
        )


async def outcome_of(job: Job[Result], disk: Disk, report: Report) -> Result | JobFailure:
    """Run a job in this process."""
    try:
        return await job.run(disk, report)
    except (StoreError, CorruptTable, UnsupportedFormat, BackupError) as error:
        return JobFailure.of(error)


def processes_for(cores: int, memory_bytes: int) -> int:
    """How many job processes a machine with these cores and memory runs at a time."""
    return max(1, min(cores, memory_bytes // PROCESS_BYTES))


def framed(message: object) -> bytes:
    """Encode a message behind its length, for either direction."""
    encoded = msgspec.msgpack.encode(message)
    return len(encoded).to_bytes(LENGTH_BYTES) + encoded


class StoreJobPool:
    """A pool of job processes, which it starts on demand.

    Its owner runs `keep_few`, or calls `end_idle`.
    """

    def __init__(
        self,
        disk: Disk,
        start: Callable[[], Coprocess] | None = None,
        processes_max: int = 1,
        *,
        is_urgent: bool = True,
    ) -> None:
        """Create an empty pool. Unless `is_urgent`, its processes run at low CPU priority."""
        self._is_urgent = is_urgent
        self.processes_max = processes_max
        self._disk = disk
        self._start = start
        self._turns = asyncio.Semaphore(processes_max)
        self._idle = Watch[tuple[Coprocess, ...]](())

    async def run(
        self, job: Job[Result], kind: type[Result], report: Report = lambda _: None
    ) -> Result | JobFailure:
        """Run a job. Cancellation ends the process, so that the caller can delete the store."""
        async with self._turns:
            if self._start is None:
                return await outcome_of(job, self._disk, report)
            try:
                return await self._ask(self._take() or self._start(), job, kind, report)
            except (OSError, ProcessEnded) as error:
                return JobFailure(f"the process that reads rows has failed: {error!r}")

    async def keep_few(self) -> None:
        """End the processes whenever they have been idle for a while, until cancelled."""
        while True:
            await self._idle.until(bool)
            revision = self._idle.revision
            try:
                await asyncio.sleep(IDLE_S_MAX)
            finally:
                if self._idle.revision == revision:
                    await self.end_idle()

    async def end_idle(self) -> None:
        while (process := self._take()) is not None:
            await process.close()

    def _take(self) -> Coprocess | None:
        idle = self._idle.value
        self._idle.set(idle[1:])
        return idle[0] if idle else None

    async def _ask(
        self, process: Coprocess, job: Job[Result], kind: type[Result], report: Report
    ) -> Result | JobFailure:
        decoder = msgspec.msgpack.Decoder(int | kind | JobFailure)
        try:
            await process.send(framed((self._is_urgent, job)))
            while isinstance(answer := decoder.decode(await _frame(process)), int):
                report(answer)
        except BaseException:
            await process.close()
            raise
        self._idle.set((*self._idle.value, process))
        return answer


async def _frame(process: Coprocess) -> bytes:
    return await process.receive(int.from_bytes(await process.receive(LENGTH_BYTES)))
