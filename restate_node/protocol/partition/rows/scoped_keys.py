"""Finds the invocations of objects and workflows in scopes by their key, for queries.

    sk | hash of the key u64 | invocation      (nothing)

The id of an unscoped invocation begins with the hash of its key, so it needs no such row. The id of
a scoped one begins with the hash of its scope. A row exists as long as its invocation.
"""

from __future__ import annotations

from typing import Final

from restate_node.protocol.partition.rows.tables import Mutation
from restate_node.types.execution.invocations import RawInvocationId
from restate_node.types.execution.targets import Target
from restate_node.types.partition_keys import partition_key_of_key

SCOPED_KEY: Final = b"sk"


def key_hash(key: str) -> bytes:
    """The hash of a key, as ids and rows contain it."""
    return partition_key_of_key(key).to_bytes(8, "big")


def write_scoped_key(
    invocation: RawInvocationId, target: Target, *, exists: bool
) -> list[Mutation]:
    """Add or remove the index row that finds a scoped invocation by its key, if it needs one."""
    if target.scope is None or not target.kind.is_keyed:
        return []
    hashed = key_hash(target.key)
    if invocation.startswith(hashed):  # The scope has the same name as the key.
        return []
    return [Mutation(SCOPED_KEY + hashed + invocation, b"" if exists else None)]
