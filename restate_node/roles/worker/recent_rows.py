"""Rows that were written a moment ago and are about to be read: invocations, the numbers of
writers, and the few rows of the state machine itself.

    record 1 ─▶ write invocation ─▶ read it to run it ─▶ read it for its report ─▶ write it …

A read of RocksDB costs as much as the rest of such a step, and much more if a large row lies in the
same block. Only rows that are read one by one are kept, only small ones, and the oldest go first,
but those of the state machine stay. After a miss, the row may be in the store. Absence is cached,
too, because a new invocation is looked up twice.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from restate_node.protocol.partition.invocation_table import INVOCATION
from restate_node.protocol.partition.tables import DEDUP, MACHINE, Mutation

ROWS_MAX: Final = 512
ROW_BYTES_MAX: Final = 1024
KINDS: Final = (INVOCATION, DEDUP, MACHINE)
ABSENT: Final = b""
"""Marks a row that the store does not have. The cached kinds of rows are never empty."""


class RecentRows:
    """The cache of one store, which reports every write to it."""

    __slots__ = ("_machine", "_rows")

    def __init__(self, machine: Iterable[tuple[bytes, bytes]] = ()) -> None:
        """`machine`: all rows of the state machine."""
        self._machine = dict(machine)
        self._rows: dict[bytes, bytes] = {}

    def get(self, key: bytes) -> bytes | None:
        """The current row, or ABSENT; None if the key is not cached."""
        row = self._rows.get(key)
        return self._machine.get(key) if row is None else row

    def note(self, mutations: Iterable[Mutation]) -> None:
        """Cache rows that were written to the store or read from it."""
        rows = self._rows
        for key, value in mutations:
            if not key.startswith(KINDS):
                continue
            if key.startswith(MACHINE):
                self._machine[key] = ABSENT if value is None else value
                continue
            rows.pop(key, None)
            if value is None:
                rows[key] = ABSENT
            elif len(value) <= ROW_BYTES_MAX:
                rows[key] = value
        while len(rows) > ROWS_MAX:
            del rows[next(iter(rows))]
