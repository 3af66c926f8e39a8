"""The data that a restarted workflow takes along to its new key."""

from __future__ import annotations

from typing import TypeAlias

import msgspec

from restate_node.types.execution.invocations import Outcome
from restate_node.types.execution.journal import Entry


class KeptEntry(msgspec.Struct, frozen=True, array_like=True, tag=0):
    """An entry of the former journal, and when it was added."""

    entry: Entry
    at_ms: int


class KeptPromise(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """A promise of the former key that was completed when the journal had that many entries."""

    name: str
    outcome: Outcome
    entries: int


class KeptText(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """Rows of the former stream, whose keys lack the prefix of their invocation. Since format 5."""

    rows: tuple[tuple[bytes, bytes], ...]


KeptPart: TypeAlias = KeptEntry | KeptPromise | KeptText
