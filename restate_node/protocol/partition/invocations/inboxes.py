"""Decides which call of an object's inbox gets its key next.

It is the first one, unless a stop holds that call back (since format 14):

    the first call                          what happens
    is postponed                            it leaves the inbox, and begins its caller's line
    has a caller with a line at this key    it joins that line, which keeps the caller's order
    may belong to a stop that freed the key the key stays with the stop's reservation

So a postponed call holds up no other caller. When the first call of a line has ended, the second
one returns to its place in the inbox. `queue_table` has the rows. `lifecycle` starts and postpones
the calls.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from restate_node.protocol.partition.apply_context import ApplyContext
from restate_node.protocol.partition.invocations.reservations import defer_key, holding_key
from restate_node.protocol.partition.object_state import replace_state
from restate_node.protocol.partition.rows.invocation_table import InvocationRecord, read_invocation
from restate_node.protocol.partition.rows.queue_table import (
    InboxEntry,
    first_follower,
    first_waiting,
    read_line,
    read_patch,
    without_patch,
    write_follower,
    write_inbox,
    write_line,
    write_lock,
)
from restate_node.protocol.partition.rows.reservation_table import reservation_id
from restate_node.protocol.partition.rows.tables import StateOwner, TableReader
from restate_node.types.data_format import Feature
from restate_node.types.execution.invocations import RawInvocationId

SKIPPED_MAX: Final = 128
"""The most calls that leave an inbox for a line at once. All replicas MUST use the same value."""


def next_holder(
    context: ApplyContext,
    owner: StateOwner,
    postpone: Callable[[RawInvocationId, InvocationRecord], None],
) -> tuple[RawInvocationId, InvocationRecord] | None:
    """Pass an object's key on. Returns the call that has got it, which the caller MUST run.

    Otherwise the key is free or reserved now. `postpone` gets the calls that begin a line.
    """
    skipped, number = 0, -1
    while (waiting := _first_call(context, owner, after=number)) is not None:
        invocation, number = waiting.invocation, waiting.number
        record = read_invocation(context.rows, invocation) if invocation else None
        assert invocation and record is not None, "an invocation that waits in an inbox exists"
        if skipped == SKIPPED_MAX:
            defer_key(context, reservation_id(invocation, number), owner)
            return None
        if not is_held_back(context, invocation, record, owner):
            return _offer(context, waiting, invocation, record)
        context.put(write_inbox(owner, number, None))
        assert record.caller is not None, "only the call of a handler is held back"
        if line_before(context.rows, invocation, record, owner) is not None:
            context.put(write_follower(owner, record.caller.invocation, number, invocation))
        else:
            postpone(invocation, record)
        skipped += 1
    context.put(write_lock(owner, None))
    return None


def is_held_back(
    context: ApplyContext, invocation: RawInvocationId, record: InvocationRecord, owner: StateOwner
) -> bool:
    """Whether the call must not take its object's key, because of a postponement."""
    if record.caller is None or not context.has(Feature.OWN_CALLS):
        return False
    earlier = line_before(context.rows, invocation, record, owner)
    return earlier is not None or record.is_postponed(context.now_ms)


def line_before(
    rows: TableReader, invocation: RawInvocationId, record: InvocationRecord, owner: StateOwner
) -> RawInvocationId | None:
    """The first call in the line of this call's caller, unless that is this call."""
    first = record.caller and read_line(rows, owner, record.caller.invocation)
    return None if first == invocation else first


def begin_line(
    context: ApplyContext, invocation: RawInvocationId, record: InvocationRecord, owner: StateOwner
) -> None:
    """Let the later calls of its caller wait for this one, unless they wait for another."""
    assert record.caller is not None, "only the call of a handler is postponed"
    if read_line(context.rows, owner, record.caller.invocation) is None:
        context.put(write_line(owner, record.caller.invocation, invocation))


def leave_line(
    context: ApplyContext, invocation: RawInvocationId, record: InvocationRecord, owner: StateOwner
) -> bool:
    """Remove a call that ends from its caller's line. Returns whether the next call of that line
    is back in the inbox, so that a free key MUST be passed on.
    """
    caller = record.caller and record.caller.invocation
    if caller is None or (first := read_line(context.rows, owner, caller)) is None:
        return False
    if first != invocation:
        if record.inbox_number is not None:
            context.put(write_follower(owner, caller, record.inbox_number, None))
        return False
    number, following = first_follower(context.rows, owner, caller) or (None, None)
    context.put(write_line(owner, caller, following))
    if number is None:
        return False
    context.put(write_follower(owner, caller, number, None), write_inbox(owner, number, following))
    return True


def _offer(
    context: ApplyContext, entry: InboxEntry, invocation: RawInvocationId, record: InvocationRecord
) -> tuple[RawInvocationId, InvocationRecord] | None:
    owner, may_be_reserved = entry.owner, context.has(Feature.OWN_CALLS)
    if may_be_reserved and (reservation := holding_key(context, invocation, record, owner)):
        context.put(write_lock(owner, reservation))
        return None
    context.put(write_inbox(owner, entry.number, None), write_lock(owner, invocation))
    return invocation, record.with_(inbox_number=None)


def _first_call(context: ApplyContext, owner: StateOwner, after: int) -> InboxEntry | None:
    """The first call in an object's inbox. State patches that wait before it are applied now."""
    waiting = first_waiting(context.rows, owner, after)
    while waiting is not None and waiting.invocation is None:
        patch = read_patch(context.rows, owner, waiting.number)
        context.put(*without_patch(owner, waiting.number))
        replace_state(context, owner, patch.new_state, patch.expected_version)
        waiting = first_waiting(context.rows, owner, after=waiting.number)
    return waiting
