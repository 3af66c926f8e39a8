"""Writes the records of a term's runs, and keeps each until it is applied or the successor has it.

    during the term   appended ─▶ applied ─▶ forgotten
    after the term    unapplied or late ─▶ taken by the next leader (`outgoing`) ─▶ forgotten

A term keeps them, and not each run: the last report of a run that has ended may be lost, too.

Invariant: the kept reports are in the order of their writing, and have no gap.
"""

from __future__ import annotations

import asyncio
import sys
from collections import deque
from collections.abc import Callable, Iterator
from typing import Final

import msgspec

from restate_node.roles.worker.leader.term import Term
from restate_node.runtime.waiters import Waiters
from restate_node.types.execution.invocations import RawInvocationId, partition_key_of_id
from restate_node.types.messages.handover import LateFailure, LateReport, RunRecord

_NEVER_APPENDED: Final = sys.maxsize
"""The sequence number of a late report."""


class _Kept(msgspec.Struct, frozen=True):
    sequence: int
    invocation: RawInvocationId
    content: RunRecord | LateFailure
    written: Callable[[], None] | None = None
    """The callback that the writer of a late report waits for."""


class TermReports:
    """The reports of one leadership term that the log has not applied."""

    def __init__(self, term: Term) -> None:
        self.term = term
        self._kept: deque[_Kept] = deque()
        self.last_applied = 0
        """The sequence number up to which the reports are applied, and forgotten."""
        self._is_closed = False
        self._applied = Waiters()

    @property
    def is_empty(self) -> bool:
        return not self._kept

    def write(
        self, invocation: RawInvocationId, record: RunRecord, written: Callable[[], None] | None
    ) -> None:
        """Append a record, or keep it if the term is over. Raises RecordTooLarge.

        `written` is called once, later. After the term, it waits until the successor has the
        record: that bounds the memory of the attempts that go on.
        """
        if self.term.over.is_set():
            self.add_late(invocation, record, written)
        else:
            sequence = self.term.propose(partition_key_of_id(invocation), record, written)
            self._kept.append(_Kept(sequence, invocation, record))

    def add_late(
        self,
        invocation: RawInvocationId,
        content: RunRecord | LateFailure,
        written: Callable[[], None] | None = None,
    ) -> None:
        """Keep a report for the successor. The term MUST be over."""
        if not self._is_closed:
            self._kept.append(_Kept(_NEVER_APPENDED, invocation, content, written))
        elif written is not None:
            # The caller counts the report as unwritten only after this method has returned.
            asyncio.get_running_loop().call_soon(written)

    def applied(self, sequence: int) -> None:
        """Forget the reports up to this sequence number, because the log has applied them."""
        kept, self.last_applied = self._kept, sequence
        while kept and kept[0].sequence <= sequence:
            kept.popleft()
        self._applied.wake()

    async def all_applied(self) -> None:
        """Wait until the reports written so far are applied. Cancellation-safe."""
        last = self._kept[-1].sequence if self._kept else 0
        while self.last_applied < last:
            await self._applied.wait()

    # ------------------------------------------------------------ after the term

    def __iter__(self) -> Iterator[LateReport]:
        return (LateReport(kept.invocation, kept.content) for kept in self._kept)

    def sequences(self) -> Iterator[int]:
        return (kept.sequence for kept in self._kept)

    def take(self) -> LateReport:
        """Forget the oldest report, and return it."""
        kept = self._kept.popleft()
        if kept.written is not None:
            kept.written()
        return LateReport(kept.invocation, kept.content)

    def close(self) -> None:
        """Drop all reports, now and from now on."""
        self._is_closed = True
        while self._kept:
            self.take()
