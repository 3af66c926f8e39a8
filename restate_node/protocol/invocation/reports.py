"""Decides which journal entries of an attempt share a log record, and how many records may be in
flight.

Driven by `roles.worker.invoker.attempt`.
"""

from __future__ import annotations

from operator import attrgetter
from typing import Final

from msgspec.structs import replace

from restate_node.protocol.partition.apply_context import JournalCodec
from restate_node.types.execution.invocations import Success
from restate_node.types.execution.journal import Entry, MessageType
from restate_node.types.execution.large_values import has_mark
from restate_node.types.execution.progress import ProposedEntry

REPORT_BYTES_MAX: Final = 1024 * 1024
"""Entries that arrive together are reported in one record up to this size. A larger entry gets a
record of its own, so that the log does not refuse it because of the entries beside it.
"""
REPORT_ENTRIES_MAX: Final = 16
"""The most entries in one report. A replica applies a report in one go, and an entry, such as a
call, takes up to 0.5 ms."""
UNSTORED_REPORTS_MAX: Final = 32
UNSTORED_ENTRIES_MAX: Final = 128
"""With `UNSTORED_REPORTS_MAX`, this bounds what one attempt has on its way through the log. Other
calls wait behind it."""
BUFFERED_S: Final = 1.01
"""How long the beginning of a step is buffered, so that it can share a record with its result. No
SDK waits until that beginning is stored. Timeouts above a second are cheap."""
BUFFERED_BYTES_MAX: Final = 2 * 1024
COPIED_BYTES_MAX: Final = 64 * 1024
"""The largest result that `output_after` copies. The invoker's memory budget does not count it."""
_PAYLOAD: Final = attrgetter("payload")

BufferedEntry = tuple[ProposedEntry, float]
"""The beginning of a step that is not reported yet, and its time."""


def report_bytes_max(record_bytes_max: int) -> int:
    """The size limit for the entries of one report.

    Half of a small record is left for its other parts.
    """
    return min(REPORT_BYTES_MAX, record_bytes_max // 2)


def in_pieces(
    entries: list[ProposedEntry], bytes_max: int = REPORT_BYTES_MAX
) -> list[tuple[ProposedEntry, ...]]:
    """The entries in order, cut into reports; at least one, which may be empty."""
    room = bytes_max
    if len(entries) <= REPORT_ENTRIES_MAX and sum(map(len, map(_PAYLOAD, entries))) <= room:
        return [tuple(entries)]
    pieces: list[list[ProposedEntry]] = [[]]
    for entry in entries:
        room -= len(entry.payload)
        if (room < 0 and pieces[-1]) or len(pieces[-1]) == REPORT_ENTRIES_MAX:
            pieces.append([])
            room = bytes_max - len(entry.payload)
        pieces[-1].append(entry)
    return [tuple(piece) for piece in pieces]


def may_buffer(entries: list[ProposedEntry], buffered: int) -> bool:
    """Whether the entries may be buffered for a later progress report.

    They must all be small Run commands, and fit into one report with the `buffered` ones.
    """
    for entry in reversed(entries):  # The result of a quick step comes last.
        if entry.kind != MessageType.RUN_COMMAND or len(entry.payload) > BUFFERED_BYTES_MAX:
            return False
    return buffered + len(entries) < REPORT_ENTRIES_MAX


def output_after(entry: Entry, codec: JournalCodec) -> ProposedEntry | None:
    """The output that follows this entry in a handler that returns the value of its step.

    None if only the handler can tell. An empty value means that a job has not started.
    """
    if entry.kind != MessageType.RUN_COMPLETION or len(entry.payload) > COPIED_BYTES_MAX:
        return None
    outcome = codec.outcome(entry)
    # The pieces of a large value belong to the entry that they were sent for.
    if type(outcome) is not Success or not outcome.value or has_mark(outcome.value):
        return None
    output = codec.output(outcome.value)
    return ProposedEntry(output.kind, output.payload)


def with_waits(buffered: list[BufferedEntry], now_s: float) -> list[ProposedEntry]:
    """The buffered entries, each with how long it has waited, so that start times are right."""
    return [replace(entry, held_ms=int((now_s - since_s) * 1000)) for entry, since_s in buffered]


def is_ahead(unstored: list[int]) -> bool:
    """Whether backpressure applies: too many reports or entries are not yet in the log.

    `unstored` has the number of entries of each report in flight.
    """
    return len(unstored) >= UNSTORED_REPORTS_MAX or sum(unstored) >= UNSTORED_ENTRIES_MAX
