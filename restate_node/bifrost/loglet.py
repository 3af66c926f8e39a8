"""The interface of one loglet, which stores one segment of a log.

There are two implementations: `replicated` (a sequencer and a nodeset of log servers) and
`memory_loglet` (for tests and simulations without disks). Both pass the same contract tests. Only
the log above them, which joins loglets to a chain, uses LSNs. A loglet counts offsets.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

import msgspec

from restate_node.bifrost.errors import LogUnavailable
from restate_node.runtime.watch import Watch
from restate_node.types.ids import LogletId
from restate_node.types.log.offsets import LogletOffset, LogletTail
from restate_node.types.log.records import RecordBatch
from restate_node.types.messages.log import AppendStatus, Records


class AppendResult(msgspec.Struct, frozen=True):
    """Result of an append. After a failure with `maybe_written`, the records may be in the log."""

    status: AppendStatus
    first_offset: LogletOffset = LogletOffset(0)
    maybe_written: bool = False


OnAppended = Callable[[AppendResult], None]


class LogletUnavailable(LogUnavailable):
    """Too few of the loglet's nodes answer, so the outcome is unknown. Retry after a pause."""


class Loglet(Protocol):
    """Stores the records of one segment."""

    @property
    def id(self) -> LogletId: ...

    @property
    def keeps_order(self) -> bool:
        """True if the loglet stores batches in the order of their submission, or not at all.

        Otherwise a caller that needs this order must wait for each batch before it submits the
        next.
        """
        ...

    @property
    def tells_tail(self) -> bool:
        """Whether `known_tail` advances without polling.

        If False, it advances only during `wait_for_tail`.
        """
        ...

    @property
    def known_tail(self) -> Watch[LogletTail]:
        """The committed tail as far as this node knows it without a request. Never moves back."""
        ...

    def append(self, batch: RecordBatch, on_appended: OnAppended) -> bool:
        """Order and replicate a batch. `on_appended` is called exactly once, after this method has
        returned.

        Returns False if the window is full. The batch is then not submitted: retry after the next
        acknowledgement.
        """
        ...

    async def find_tail(self) -> LogletTail:
        """The tail that a quorum confirms. Raises LogletUnavailable. Safe to cancel and repeat."""
        ...

    async def seal(self) -> LogletTail:
        """Stop accepting records permanently, and return where the loglet ends. Raises
        LogletUnavailable. Safe to cancel and repeat.
        """
        ...

    async def read(
        self, from_offset: LogletOffset, to_offset: LogletOffset, bytes_max: int
    ) -> Records:
        """Read records of `[from_offset, to_offset)`. The caller must know that they are committed.

        Returns at least one record, or a `next_offset` after a trimmed part. Raises
        LogletUnavailable.
        """
        ...

    def read_newest(self, offset: LogletOffset) -> RecordBatch | None:
        """The records from `offset` to the known tail. None unless they are one cached batch."""
        ...

    async def wait_for_tail(self, offset: LogletOffset) -> None:
        """Wait until the tail may have reached `offset`, or the loglet may be sealed. Asks remote
        nodes if necessary. Raises LogletUnavailable. Safe to cancel.
        """
        ...

    async def trim(self, trim_point: LogletOffset) -> LogletOffset:
        """Delete records up to and including `trim_point`, and return the new trim point.

        Raises LogletUnavailable.
        """
        ...

    async def trim_point(self) -> LogletOffset:
        """The highest trimmed offset, or 0 if nothing was trimmed. Raises LogletUnavailable."""
        ...
