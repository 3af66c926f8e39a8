"""Adds up the rows of a partition by kind and service, to tell an operator what fills a disk.

A large value counts for each row that refers to it. Sizes are those before compression. The rows of
unfinished invocations are a kind of their own, because no purge deletes them.

Driven by `roles.worker.space_usage`.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import Final, TypeAlias

from restate_node.protocol.partition.invocations.stages import Stage
from restate_node.protocol.partition.rows.invocation_table import INVOCATION, read_invocation
from restate_node.protocol.partition.rows.journal_table import ENTRY
from restate_node.protocol.partition.rows.large_results import RESULT
from restate_node.protocol.partition.rows.promise_table import PROMISE
from restate_node.protocol.partition.rows.stream_table import STREAM
from restate_node.protocol.partition.rows.tables import KIND_BYTES, STATE, TableReader, owner_in
from restate_node.protocol.partition.rows.value_table import large_value_in
from restate_node.types.diagnosis.facts import UNFINISHED
from restate_node.types.execution.invocations import RawInvocationId

KINDS: Final = {
    STATE: "state",
    PROMISE: "state",
    ENTRY: "journals",
    INVOCATION: "results",
    RESULT: "results",
    STREAM: "streams",
}
"""The kinds of rows that are measured, by the prefix of their keys. The other rows are few or
short."""
INVOCATION_ID_BYTES: Final = 24

RowSizes: TypeAlias = Counter[tuple[str, str]]
"""Bytes, by kind and service."""


def sizes_of(tables: TableReader, rows: Iterable[tuple[bytes, bytes]]) -> RowSizes:
    """The sizes of rows whose prefixes are in `KINDS`. Raises CorruptTable."""
    sizes: RowSizes = Counter()
    invocation, service, is_unfinished = b"", None, False
    for key, row in rows:
        prefix = key[:KIND_BYTES]
        if prefix in (STATE, PROMISE):
            service, is_unfinished = owner_in(key)[0].service, False
        elif invocation != (found := key[KIND_BYTES : KIND_BYTES + INVOCATION_ID_BYTES]):
            invocation, record = found, read_invocation(tables, RawInvocationId(found))
            service = record and record.target.service
            is_unfinished = record is not None and record.stage != Stage.COMPLETED
        if service is not None:
            large = large_value_in(tables, row)
            kind = UNFINISHED if is_unfinished else KINDS[prefix]
            sizes[kind, service] += len(key) + len(row) + (large.size_bytes if large else 0)
    return sizes
