"""Keeps the keys and slots that a stop frees from the calls that it has not reached yet.

A *stop* is a kill or a cancellation of many calls: an operator's batch, or the end of a caller with
all calls below it. It reaches them one record at a time, and the partition cannot choose the order:
SDKs cancel their oldest call first, and Restate's CLI sends one request for each call.

    a stopped call frees its key or slot ─▶ others wait? ─▶ reserved
                                                            │ a whole period passes in which the
                                                            ▼ stop reaches no call of that key
                                                          released                   or scope

Each stop has a number, which its messages carry down a chain of calls. So other stops do not
prolong a reservation, and a steady stream of cancellations cannot block a queue. Requests for
single invocations cannot be told apart, and share the number `SINGLE_REQUESTS`.

A handler that cancels a call without being cancelled itself makes no stop: the next call may be the
one that it has made room for.

`lifecycle` and `commands.invocation_control` reserve, and `commands.reservations` releases. The
slots of nodes and workers are no rows: the leader reserves those (`ReserveSlot`).
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from restate_node.protocol.partition.apply_context import ApplyContext
from restate_node.protocol.partition.invocations.stages import Stage
from restate_node.protocol.partition.rows.invocation_table import InvocationRecord
from restate_node.protocol.partition.rows.journal_table import read_stop
from restate_node.protocol.partition.rows.queue_table import first_waiting, read_lock, write_lock
from restate_node.protocol.partition.rows.reservation_table import (
    Reservation,
    read_reservation,
    reservation_id,
    with_key,
    with_slot,
    write_reservation,
)
from restate_node.protocol.partition.rows.tables import StateOwner
from restate_node.protocol.partition.rows.timer_table import Timer
from restate_node.types.execution.invocations import RawInvocationId
from restate_node.types.execution.timers import TimerKind

SINGLE_REQUESTS: Final = 0
_OF_CALLER: Final = 1 << 63
"""Sets the stops of callers apart from those of batches, whose numbers are shorter."""


def stop_of_callees(stop: int, caller: InvocationRecord) -> int:
    """The stop that a stopped invocation passes on to its calls."""
    return caller.random_seed | _OF_CALLER if stop == SINGLE_REQUESTS else stop


def note_progress(
    context: ApplyContext, invocation: RawInvocationId, stop: int, *, has_begun: bool = True
) -> None:
    """Prolong the stop's reservation, if it has one for the key or the scope of this invocation.

    Single requests for calls that have begun are everyday events, as from a stop button. They must
    not keep each other's slots idle.
    """
    if stop == SINGLE_REQUESTS and has_begun:
        return
    identity = reservation_id(invocation, stop)
    found = read_reservation(context.rows, identity)
    if found is not None and not found.has_progressed:
        context.put(write_reservation(identity, replace(found, has_progressed=True)))


def reserve_key(
    context: ApplyContext, invocation: RawInvocationId, owner: StateOwner, stop: int
) -> None:
    """Take the key of an invocation that is about to end, if it holds one for which others wait."""
    if read_lock(context.rows, owner) == invocation and first_waiting(context.rows, owner):
        identity = _open(context, invocation, stop)
        context.put(write_lock(owner, identity), with_key(identity, owner))


def reserve_slot(context: ApplyContext, invocation: RawInvocationId, stop: int) -> None:
    """Take the slots of a running invocation that is about to free them, if others wait."""
    if (counter := context.flow.reserve(invocation)) is not None:
        context.put(with_slot(context.rows, _open(context, invocation, stop), counter))


def stop_of_run(
    context: ApplyContext, invocation: RawInvocationId, record: InvocationRecord
) -> int | None:
    """The stop that has cancelled the invocation while it held its present slots, if any.

    Slots that it has taken later, to undo its work, must not be reserved. Otherwise each of many
    suspended calls would keep the next one waiting.
    """
    if record.stage is not Stage.INVOKED or record.entries <= record.commands:
        return None
    cancelled = read_stop(context.rows, invocation)
    return cancelled.stop if cancelled is not None and cancelled.run == record.run else None


def _open(context: ApplyContext, invocation: RawInvocationId, stop: int) -> RawInvocationId:
    identity = reservation_id(invocation, stop)
    if read_reservation(context.rows, identity) is not None:
        note_progress(context, invocation, stop)
        return identity
    context.put(write_reservation(identity, Reservation(stop)))
    # A message has the time at which another partition has sent it, maybe long ago. So the first
    # timer is due at once, and the period begins with the time of its record.
    context.set_timer(Timer(0, TimerKind.RELEASE, identity))
    return identity
