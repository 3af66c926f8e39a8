"""Cuts a command of an import into records of a bounded size.

A large value becomes pieces and a reference, as if a client had sent it. A long journal becomes
several parts. Called by `tools.ctl.importing.target`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Final

from msgspec.structs import replace

from restate_node.types.execution.imports import ImportedEntry
from restate_node.types.execution.invocations import Outcome, Success
from restate_node.types.execution.journal import Entry
from restate_node.types.execution.large_values import (
    INLINE_BYTES_MAX,
    PIECE_BYTES,
    Piece,
    Reference,
)
from restate_node.types.messages.imports import ImportCommand
from restate_node.types.wal import ImportInvocation, ImportState, StorePiece

PART_BYTES_MAX: Final = 256 * 1024
"""A part of a journal or of an object's state ends with the entry that exceeds this size."""
PART_ENTRIES_MAX: Final = 256


@dataclass(frozen=True, slots=True)
class Splitter:
    """`split_entry` is that of `wire.value_splitter`."""

    new_reference: Callable[[], Reference]
    split_entry: Callable[[Entry, Reference], tuple[Entry, bytes] | None]

    def split(self, command: ImportState | ImportInvocation) -> Iterator[ImportCommand]:
        """The commands that have the same effect, in their order."""
        large: dict[Reference, bytes] = {}
        if isinstance(command, ImportState):
            state = {name: self._value(one, large) for name, one in command.state.items()}
            promises = {name: self._outcome(one, large) for name, one in command.promises.items()}
            yield from _pieces(large)
            yield replace(command, state=state, promises=promises) if large else command
            return
        first, part, size_bytes = 0, list[ImportedEntry](), 0
        for entry in command.entries:
            if size_bytes > PART_BYTES_MAX or len(part) == PART_ENTRIES_MAX:
                yield ImportInvocation(command.invocation, first, tuple(part), None)
                first, part, size_bytes = first + len(part), [], 0
            part.append(self._entry(entry, large))
            size_bytes += len(part[-1].payload)
            yield from _pieces(large)
            large.clear()
        status = command.status
        if status is not None and status.outcome is not None:
            status = replace(status, outcome=self._outcome(status.outcome, large))
        yield from _pieces(large)
        yield ImportInvocation(command.invocation, first, tuple(part), status)

    def _value(self, value: bytes, large: dict[Reference, bytes]) -> bytes:
        if len(value) <= INLINE_BYTES_MAX:
            return value
        large[reference := self.new_reference()] = value
        return reference

    def _outcome(self, outcome: Outcome, large: dict[Reference, bytes]) -> Outcome:
        return Success(self._value(outcome.value, large)) if type(outcome) is Success else outcome

    def _entry(self, entry: ImportedEntry, large: dict[Reference, bytes]) -> ImportedEntry:
        if len(entry.payload) <= INLINE_BYTES_MAX:
            return entry
        reference = self.new_reference()
        if (found := self.split_entry(Entry(entry.kind, entry.payload), reference)) is None:
            return entry
        shorter, large[reference] = found
        return replace(entry, payload=shorter.payload)


def _pieces(large: dict[Reference, bytes]) -> Iterator[StorePiece]:
    for reference, value in large.items():
        for number, start in enumerate(range(0, len(value), PIECE_BYTES)):
            yield StorePiece(Piece(reference, number, value[start : start + PIECE_BYTES]))
