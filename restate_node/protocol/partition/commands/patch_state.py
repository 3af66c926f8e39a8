"""Replaces the state of an object for a client: at once, or in the order of the inbox.

    holds the key   inv A ──────────▶ ends
    inbox           patch 1, inv B        └▶ patch 1 takes effect ─▶ inv B runs

A patch does not run: patches at the head of an inbox take effect with the record that frees the
key. A workflow holds no key: only its run writes state, and that may take months. So the state of a
workflow changes at once, as in Restate.
"""

from __future__ import annotations

from typing import Final

from restate_node.protocol.partition.apply_context import ApplyContext, Commands
from restate_node.protocol.partition.object_state import replace_state
from restate_node.protocol.partition.rows import tables
from restate_node.protocol.partition.rows.queue_table import StatePatch, read_lock, write_patch
from restate_node.protocol.partition.rows.tables import StateOwner
from restate_node.types.wal import EnqueueStatePatch, PatchState


def patch_state(context: ApplyContext, command: PatchState) -> None:
    """Replace an object's state now, even if a handler is using it."""
    owner = StateOwner(context.partition_key, command.service, command.key)
    replace_state(context, owner, command.new_state, command.expected_version)


def patch_state_in_turn(context: ApplyContext, command: EnqueueStatePatch) -> None:
    """Replace an object's state now if it is not locked. Otherwise queue the patch in its inbox."""
    owner = StateOwner(context.partition_key, command.service, command.key, command.scope)
    if read_lock(context.rows, owner) is None:
        replace_state(context, owner, command.new_state, command.expected_version)
        return
    patch = StatePatch(command.new_state, command.expected_version, context.now_ms)
    number = tables.read_inbox_number(context.rows, context.partition.id)
    context.put(
        tables.write_inbox_number(context.partition.id, number + 1),
        *write_patch(owner, number, patch),
    )


COMMANDS: Final[Commands] = {EnqueueStatePatch: patch_state_in_turn, PatchState: patch_state}
