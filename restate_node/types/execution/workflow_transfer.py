"""The data that a restarted workflow takes along to its new key."""

from __future__ import annotations

from typing import TypeAlias

import msgspec

from restate_node.types.execution.invocations import Outcome
from restate_node.types.execution.journal import Entry


class KeptEntry(msgspec.Struct, frozen=True, array_like=True, tag=0):
    """A journal entry that a restarted workflow keeps, and when it was added."""

    entry: Entry
    at_ms: int


class KeptPromise(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """A completed promise that a restarted workflow keeps.

    `entries` is the length of the journal when the promise was completed.
    """

    name: str
    outcome: Outcome
    entries: int


class KeptText(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """Stream rows that a restart keeps. Since format 5.

    Their keys lack the prefix of the former invocation.
    """

    rows: tuple[tuple[bytes, bytes], ...]


KeptPart: TypeAlias = KeptEntry | KeptPromise | KeptText
