"""Replaces the whole state of one object, if it still has the version that the caller expects.

The version of a state is a hash of its entries in the order of their names. It is computed only
when it is needed, so it takes no space, and equal states have equal versions on all replicas.
"""

from __future__ import annotations

import hashlib
import struct
from base64 import urlsafe_b64encode
from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from restate_node.protocol.partition.apply_context import ApplyContext
from restate_node.protocol.partition.effects import PatchRejected, StatePatched
from restate_node.protocol.partition.rows import tables
from restate_node.protocol.partition.rows.tables import StateEntry, StateOwner
from restate_node.protocol.partition.rows.value_table import whole

_INDEX: Final = struct.Struct(">Q")


def replace_state(
    context: ApplyContext, owner: StateOwner, new_state: dict[str, bytes], expected: str | None
) -> None:
    """Write the new state, or reject it without a change."""
    present = list(tables.state_of(context.rows, owner))
    contents = (replace(entry, value=whole(context.rows, entry.value)) for entry in present)
    if expected is not None and (found := state_version(contents)) != expected:
        context.effects.append(PatchRejected(owner.service, owner.key, expected, found))
        return
    gone = [entry.name for entry in present if entry.name not in new_state]
    context.put(*(tables.write_state(owner, name, None) for name in gone))
    for name, value in new_state.items():
        context.put(tables.write_state(owner, name, value))
    context.effects.append(StatePatched(owner.service, owner.key))


def state_version(entries: Iterable[StateEntry]) -> str:
    """The version of a state whose entries come in the order of their names.

    Contract: Restate's command-line tool computes the same from what it has read, SHA-256 of

        index u64 | 01 | name | 02 | value | 03      for each entry, in base64 for URLs
    """
    digest = hashlib.sha256()
    for index, entry in enumerate(entries):
        digest.update(_INDEX.pack(index))
        for part in (b"\x01", entry.name.encode(), b"\x02", entry.value, b"\x03"):
            digest.update(part)
    return urlsafe_b64encode(digest.digest()).rstrip(b"=").decode()
