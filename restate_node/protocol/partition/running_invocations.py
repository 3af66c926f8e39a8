"""Keeps the running invocations of a partition in memory, for lists and counts.

Most begin at once and end soon. Rows of an index for that time would cost more than they are worth,
so this is kept in memory, by the partition's `InvocationIndex`.

    begins ─▶ unread ─▶ ends            no query came: its record was not even decoded
                 └─▶ a group ─▶ ends    for a query, or because there are many
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from restate_node.protocol.partition.invocation_groups import (
    GroupKey,
    IndexEntry,
    InvokedGroup,
    index_entry_of,
)
from restate_node.protocol.partition.rows.tables import KIND_BYTES
from restate_node.types.execution.invocations import RawInvocationId

UNREAD_MAX: Final = 256
"""The most rows that stay undecoded, so that a query never has to decode more at once."""


class RunningInvocations:
    """The running invocations of one partition, by the keys of their rows."""

    def __init__(self) -> None:
        self._unread: dict[bytes, bytes] = {}
        self._read: dict[bytes, IndexEntry] = {}
        """The invocations whose rows were decoded."""
        self._groups: dict[GroupKey, dict[RawInvocationId, IndexEntry]] = {}
        """The index entries of running invocations, by group."""

    def __contains__(self, key: bytes) -> bool:
        return key in self._unread or key in self._read

    def __len__(self) -> int:
        return len(self._unread) + len(self._read)

    def note(self, key: bytes, row: bytes | None) -> None:
        """Record the row of a running invocation, or None if it no longer runs."""
        if (entry := self._read.pop(key, None)) is not None:
            group = self._groups[entry.traits]
            del group[_invocation(key)]
            if not group:
                del self._groups[entry.traits]
        if row is None:
            self._unread.pop(key, None)
            return
        self._unread[key] = row
        if len(self._unread) >= UNREAD_MAX:
            self._read_all()

    def groups(self) -> dict[GroupKey, InvokedGroup]:
        """All groups that have invocations."""
        self._read_all()
        return {
            replace(traits, is_in_memory=True): InvokedGroup.of(entries)
            for traits, entries in self._groups.items()
        }

    def _read_all(self) -> None:
        for key, row in self._unread.items():
            invocation = _invocation(key)
            entry = index_entry_of(invocation, row)
            assert entry is not None, "what is invoked is not hidden"
            self._read[key] = entry
            self._groups.setdefault(entry.traits, {})[invocation] = entry
        self._unread.clear()


def _invocation(key: bytes) -> RawInvocationId:
    return RawInvocationId(key[KIND_BYTES:])
