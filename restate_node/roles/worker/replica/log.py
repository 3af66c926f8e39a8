"""The log interface that a partition processor needs. `bifrost.log.Bifrost` implements it.

Processors know nothing of segments and loglets: a log has a tail, takes batches, and is read from
an LSN on. The interface is small, so that tests can implement a log.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Protocol

from restate_node.bifrost.errors import AppendFailed
from restate_node.protocol.log.read_cursor import RecordRun, TrimGap
from restate_node.types.ids import LogId
from restate_node.types.log.offsets import LogTail, Lsn
from restate_node.types.log.records import RecordBatch


class FindTailResult(Protocol):
    """Where a log ends."""

    @property
    def tail(self) -> LogTail: ...


class LogReader(Protocol):
    """Reads a log from a position."""

    @property
    def tail(self) -> Lsn:
        """The committed tail as far as it is known without asking."""
        ...

    async def next(self, bytes_max: int) -> Sequence[RecordRun | TrimGap]:
        """Wait for at least one delivery.

        Deliveries are contiguous, with each LSN once. Cancellation-safe.
        """
        ...


class LogAppender(Protocol):
    """Appends batches in order. It may write a batch twice."""

    @property
    def is_full(self) -> bool: ...

    @property
    def is_idle(self) -> bool: ...

    async def room(self) -> None:
        """Wait until the appender is no longer full."""
        ...

    def submit(
        self, batch: RecordBatch, on_committed: Callable[[Lsn | AppendFailed], None]
    ) -> None:
        """Queue a batch. `on_committed` is called once, later."""
        ...

    async def append(self, batch: RecordBatch) -> Lsn:
        """Append a batch, which is submitted before the first suspension. Raises AppendFailed."""
        ...

    async def run(self) -> None:
        """The owner runs this as a task. Appends that are pending when it ends fail."""
        ...


class Log(Protocol):
    """All logs of the cluster."""

    async def ensure_log(self, log: LogId) -> None:
        """Create the log unless it exists. Raises LogUnavailable."""
        ...

    def appender(self, log: LogId) -> LogAppender: ...

    def reader(self, log: LogId, from_lsn: Lsn) -> LogReader: ...

    async def find_tail(self, log: LogId) -> FindTailResult:
        """Find the end of the log. Raises UnknownLog, LogUnavailable."""
        ...

    async def find_tail_above(self, log: LogId, seen: Lsn) -> FindTailResult:
        """`find_tail`, which checks a tail that lacks the record `seen` against the metadata."""
        ...

    async def trim_point(self, log: LogId) -> Lsn:
        """The highest trimmed LSN, or 0. Raises UnknownLog, LogUnavailable."""
        ...

    async def trim(self, log: LogId, trim_point: Lsn) -> Lsn:
        """Delete records up to and including `trim_point`. Raises UnknownLog, LogUnavailable."""
        ...
