"""Decides which text of a stream is kept, and which is taken back because its step will run again
(P17).

    draft ─ its last write ─▶ whole ─ the result of its step ─▶ kept
      └─────────────────────────┴─ the next attempt, or an end without output ─▶ taken back

The leader writes chunks and results to the log in one order, and a writer ends before its step
does. So a step with a result has its whole passage, and that passage is kept in the same record.

A passage has the number of its step. If its writer does not know that, the next result keeps it.
That may be the result of another step, while its own may still fail. When that step writes to its
part again, it replaces the passage.

A session has no steps. Its next attempt continues from its last commit, so a commit keeps its text.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from restate_node.protocol.partition.apply_context import ApplyContext
from restate_node.protocol.partition.effects import StreamAppended
from restate_node.protocol.partition.invocations.termination import marked
from restate_node.protocol.partition.rows import stream_table as table
from restate_node.protocol.partition.rows.invocation_table import (
    InvocationRecord,
    read_invocation,
    write_invocation,
)
from restate_node.protocol.partition.rows.journal_table import JournalRow, read_entry
from restate_node.protocol.partition.rows.stream_table import STREAM, Passage, StreamHead
from restate_node.protocol.partition.rows.tables import Mutation, TableReader
from restate_node.types.execution.attempts import MalformedMessage
from restate_node.types.execution.invocations import RawInvocationId
from restate_node.types.execution.journal import CompletionId, Entry, MessageType
from restate_node.types.execution.stream_rows import Chunks, Reset, StreamWrite, size_of
from restate_node.types.execution.workflow_transfer import KeptText

KEPT_TEXT_BYTES_MAX: Final = 256 * 1024
"""A restart sends rows together until they have this size."""


def add(context: ApplyContext, invocation: RawInvocationId, write: StreamWrite) -> None:
    """Append the chunks of a stream write to its writer's uncommitted text (the draft)."""
    head, key = table.read_head(context.rows, invocation), table.draft_key(invocation, write.writer)
    draft = table.read_passage(context.rows, key) or Passage(
        write.part, write.step, head.length, step_number=write.step_number
    )
    if write.chunks:
        if not head.length:
            _mark(context, invocation)
        draft = replace(draft, size_bytes=draft.size_bytes + size_of(write.chunks))
        context.put(
            table.write_row(invocation, head.length, Chunks(draft.part, draft.first, write.chunks)),
            table.write_head(invocation, replace(head, length=head.length + 1)),
            table.write_passage(key, draft),
        )
        context.effects.append(StreamAppended(invocation))
    if write.is_last and draft.size_bytes and not write.is_replayed:
        whole = table.write_passage(table.whole_key(invocation, draft), draft)
        context.put(table.write_passage(key, None), whole)


def keep_whole_drafts(
    context: ApplyContext, invocation: RawInvocationId, result: Entry, entry: int
) -> None:
    """Commit the stream text that a step has written completely, now that the step has its result.

    `entry` is the index of that result in the journal.
    """
    drafts = table.whole_drafts(context.rows, invocation)
    has_numbers = any(draft.step_number is not None for draft in drafts.values())
    number = _number_of_step(context, invocation, result, entry) if has_numbers else None
    for key, draft in drafts.items():
        if draft.step_number in (None, number):
            _keep(context, invocation, key, replace(draft, entry=entry))


def keep_uncommitted_drafts(context: ApplyContext, invocation: RawInvocationId, entry: int) -> None:
    """Commit the stream text of a session, now that it changes its state at journal index
    `entry`.
    """
    for key, draft in table.uncommitted_drafts(context.rows, invocation).items():
        _keep(context, invocation, key, replace(draft, entry=entry))


def has_commit(rows: TableReader, invocation: RawInvocationId, indexes: range) -> bool:
    """Whether one of these journal entries sets state, which commits a session's stream text."""
    entries = (read_entry(rows, invocation, index) for index in indexes)
    return any(one is not None and one.kind == MessageType.SET_STATE_COMMAND for one in entries)


def _keep(context: ApplyContext, invocation: RawInvocationId, key: bytes, draft: Passage) -> None:
    head = table.read_head(context.rows, invocation)
    context.put(
        table.write_passage(key, None),
        table.write_passage(table.kept_key(invocation, draft), draft),
        table.write_head(invocation, replace(head, kept_bytes=head.kept_bytes + draft.size_bytes)),
    )


def mark_incomplete(context: ApplyContext, invocation: RawInvocationId) -> None:
    """Mark that text is missing from the stream.

    This also uses up one row number, so that readers notice a change.
    """
    head = table.read_head(context.rows, invocation)
    _mark(context, invocation)
    context.put(
        table.write_incomplete(invocation),
        table.write_head(invocation, replace(head, length=head.length + 1)),
    )
    context.effects.append(StreamAppended(invocation))


def count_steps(rows: TableReader, invocation: RawInvocationId, entries: int) -> int:
    """The number of steps that begin within the first `entries` entries of the journal."""
    head = table.read_head(rows, invocation)
    later = sum(1 for _ in _steps(rows, invocation, range(head.entries, entries)))
    excess = sum(1 for _ in _steps(rows, invocation, range(entries, head.entries)))
    return head.steps + later - excess


def _number_of_step(
    context: ApplyContext, invocation: RawInvocationId, result: Entry, entries: int
) -> int | None:
    """The number of the step to which a result belongs, counting the steps of the journal from 0.

    `entries` is the length of the journal. None if no step has that result.
    """
    head, codec = table.read_head(context.rows, invocation), context.codec
    steps = count_steps(context.rows, invocation, entries)
    context.put(table.write_head(invocation, replace(head, entries=entries, steps=steps)))
    identity = codec.notification_id(result)
    for count, step in enumerate(_steps(context.rows, invocation, reversed(range(entries))), 1):
        with suppress(MalformedMessage):
            if identity in [CompletionId(one) for one in codec.completions(step)]:
                return steps - count
    return None


def _steps(
    rows: TableReader, invocation: RawInvocationId, indexes: Iterable[int]
) -> Iterator[Entry]:
    entries = (read_entry(rows, invocation, index) for index in indexes)
    return (one for one in entries if one is not None and one.kind == MessageType.RUN_COMMAND)


def take_back(
    context: ApplyContext, invocation: RawInvocationId, gone: dict[bytes, Passage]
) -> None:
    """Delete these passages from the stream, and add a reset row for each part that loses a
    passage.
    """
    if not gone:
        return
    rows, firsts = context.rows, {passage.first for passage in gone.values()}
    context.put(*(table.write_passage(key, None) for key in gone))
    for number, row in table.rows_from(rows, invocation, min(firsts)):
        if isinstance(row, Chunks) and row.passage in firsts:
            context.put(table.write_row(invocation, number, None))
    kept = table.kept_passages(rows, invocation).values()
    rests: dict[str, int] = {}
    for other in (*kept, *table.drafts(rows, invocation).values()):
        rests[other.part] = min(other.first, rests.get(other.part, other.first))
    head = table.read_head(rows, invocation)
    length = head.length
    for part in dict.fromkeys(passage.part for passage in gone.values()):
        context.put(table.write_row(invocation, length, Reset(part, rests.get(part))))
        length += 1
    head = replace(head, length=length, kept_bytes=_size_of(kept))
    context.put(table.write_head(invocation, head))
    context.effects.append(StreamAppended(invocation))


def end_stream(
    context: ApplyContext, invocation: RawInvocationId, record: InvocationRecord
) -> bool:
    """Finalize the stream of an invocation that ends. Returns whether it has a stream.

    The uncommitted text of the last attempt is kept only if the invocation has an output.
    """
    has_stream = table.read_head(context.rows, invocation).length > 0
    if has_stream and record.outcome is None:
        take_back(context, invocation, table.drafts(context.rows, invocation))
    return has_stream


# ---------------------------------------------------------------- restarts


def kept_text(
    rows: TableReader, invocation: RawInvocationId, journal: list[JournalRow]
) -> Iterator[KeptText]:
    """The rows of the stream that a restart keeps along with these journal entries, in portions."""
    prefix_bytes, size_bytes = len(STREAM + invocation), 0
    portion: list[tuple[bytes, bytes]] = []
    for row in _kept_rows(rows, invocation, journal):
        assert row.value is not None, "a copy deletes nothing"
        if size_bytes >= KEPT_TEXT_BYTES_MAX:
            yield KeptText(tuple(portion))
            portion, size_bytes = [], 0
        portion.append((row.key[prefix_bytes:], row.value))
        size_bytes += len(row.key) + len(row.value)
    if portion:
        yield KeptText(tuple(portion))


def restore_text(
    context: ApplyContext, invocation: RawInvocationId, text: Iterable[KeptText]
) -> None:
    """Write the stream rows from `kept_text` for an invocation that a restart has just created."""
    for portion in text:
        _mark(context, invocation)
        context.put(*(Mutation(STREAM + invocation + key, row) for key, row in portion.rows))


def _kept_rows(
    rows: TableReader, invocation: RawInvocationId, journal: list[JournalRow]
) -> Iterator[Mutation]:
    """Copy the stream rows whose steps have their results in the kept journal.

    A passage (one writer's text) is kept if the result that committed it is kept. A passage without
    a step number may belong to a later result, so any later result also keeps it.
    """
    results = [
        (row.index, new_index)
        for new_index, row in enumerate(journal)
        if row.entry.kind == MessageType.RUN_COMPLETION
    ]
    kept = {
        passage.first: replace(passage, entry=results[position][1])
        for passage in table.kept_passages(rows, invocation).values()
        if (position := bisect_left(results, (passage.entry, 0))) < len(results)
        and (passage.step_number is None or results[position][0] == passage.entry)
    }
    if results and table.is_incomplete(rows, invocation):
        yield table.write_incomplete(invocation)
    elif not kept:
        return
    length = table.read_head(rows, invocation).length
    yield table.write_head(invocation, StreamHead(length, _size_of(kept.values())))
    for passage in kept.values():
        yield table.write_passage(table.kept_key(invocation, passage), passage)
    for number, row in table.rows_from(rows, invocation, 0):
        if isinstance(row, Chunks) and row.passage in kept:
            yield table.write_row(invocation, number, row)


def _mark(context: ApplyContext, invocation: RawInvocationId) -> None:
    """Convert the invocation's record to an `ExtendedRecord`, and keep its modification time.

    The time must not change, because SDKs limit retries by the time since then.
    """
    record = read_invocation(context.rows, invocation)
    assert record is not None, "only an invocation has a stream"
    context.put(write_invocation(invocation, marked(context.rows, invocation, record)))


def _size_of(passages: Iterable[Passage]) -> int:
    return sum(passage.size_bytes for passage in passages)
