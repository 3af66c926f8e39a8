"""A batch of a producer arrives. Each new offset becomes one invocation, in the order of offsets.

    Ingest ─▶ drop known offsets ─┬─────────────────────────────▶ Invoke
                                  └▶ backlog ─▶ DrainBacklog ───▶ Invoke

The leader decides which calls wait and for how long (`roles.worker.leader.ingestion`).
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from restate_node.protocol.dedup import is_new
from restate_node.protocol.partition.apply_context import ApplyContext, Commands
from restate_node.protocol.partition.effects import (
    BacklogAppended,
    BacklogDrained,
    DuplicatesDropped,
)
from restate_node.protocol.partition.rows import tables
from restate_node.protocol.partition.rows.backlog_table import pop, push, read_backlog
from restate_node.protocol.partition.rows.bookmark_table import write_bookmark
from restate_node.types.execution.invocations import Invocation, partition_key_of_id
from restate_node.types.wal import DrainBacklog, Ingest, IngestWithBookmark, Invoke

CHUNK_CALLS_MAX: Final = 64
DRAIN_BYTES: Final = 256 * 1024
"""The bytes that one drain starts. All replicas must write the same rows, so a change of this or
the limit above needs a new format."""


def ingest(context: ApplyContext, command: Ingest) -> None:
    """Start the new calls, or queue them behind the producer's backlog."""
    partition, producer = context.partition.id, command.producer
    highest = tables.read_highest(context.rows, partition, producer)
    calls = [call for offset, call in command.calls if is_new(highest, (0, offset))]
    if dropped := len(command.calls) - len(calls):
        context.effects.append(DuplicatesDropped(dropped))
    if not calls:
        return
    last_offset, _ = command.calls[-1]
    context.put(tables.write_highest(partition, producer, (0, last_offset)))
    if isinstance(command, IngestWithBookmark):
        context.put(write_bookmark(producer, last_offset, command.bookmark))
    if not command.defer and not read_backlog(context.rows, producer).calls:
        _start(context, calls)
        return
    for first in range(0, len(calls), CHUNK_CALLS_MAX):
        context.put(*push(context.rows, producer, calls[first : first + CHUNK_CALLS_MAX]))
    context.effects.append(BacklogAppended())


def drain_backlog(context: ApplyContext, command: DrainBacklog) -> None:
    """Start the oldest calls in a producer's backlog.

    Several small chunks are started at once: otherwise the backlog of a producer that sends single
    records would never shrink.
    """
    started = started_bytes = 0
    while started < CHUNK_CALLS_MAX // 2 and started_bytes < DRAIN_BYTES:
        calls, mutations = pop(context.rows, command.producer)
        if not calls:
            break
        context.put(*mutations)
        _start(context, calls)
        started += len(calls)
        started_bytes += sum(len(call.argument) for call in calls)
    context.effects.append(BacklogDrained())


def _start(context: ApplyContext, calls: Iterable[Invocation]) -> None:
    for call in calls:
        context.send(partition_key_of_id(call.id), Invoke(call))


COMMANDS: Final[Commands] = {
    Ingest: ingest,
    IngestWithBookmark: ingest,
    DrainBacklog: drain_backlog,
}
