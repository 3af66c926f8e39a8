"""The timer of a reservation: it renews the reservation, or releases its keys and slots.

`invocations.reservations` says why stops reserve them.
"""

from __future__ import annotations

from typing import Final

from restate_node.protocol.partition.apply_context import ApplyContext
from restate_node.protocol.partition.invocations.lifecycle import pass_key_on
from restate_node.protocol.partition.invocations.reservations import SINGLE_REQUESTS
from restate_node.protocol.partition.rows.queue_table import read_lock
from restate_node.protocol.partition.rows.reservation_table import (
    CountedSlots,
    HeldQueue,
    Reservation,
    read_reservation,
    reserved,
    write_reservation,
)
from restate_node.protocol.partition.rows.timer_table import Timer
from restate_node.types.data_format import Feature
from restate_node.types.execution.timers import TimerKind

PERIOD_MS: Final = 1000
SINGLE_RENEWALS_MAX: Final = 10
RENEWALS_MAX: Final = 60
"""The most periods for `SINGLE_REQUESTS`, and for other stops. Stops share their reservations, so a
steady stream of them could otherwise block a queue."""
RELEASED_MAX: Final = 32
"""The most keys and counters that one record releases. All replicas MUST use the same value."""


def renew_or_release(context: ApplyContext, timer: Timer) -> None:
    """Keep a reservation for another period if its stop has progressed. Otherwise release it."""
    identity = timer.invocation
    found = read_reservation(context.rows, identity)
    assert found is not None, "a reservation has one timer, and ends with it"
    if found.has_progressed and not _is_overdue(context, found):
        context.put(write_reservation(identity, Reservation(found.stop, False, found.renewals + 1)))
        _set_next(context, timer, PERIOD_MS)
        return
    portion = reserved(context.rows, identity, RELEASED_MAX)
    for removal, what in portion:
        context.put(removal)
        if isinstance(what, CountedSlots):
            context.flow.release(what.counter, what.count)
        elif isinstance(what, HeldQueue):
            context.flow.reconsider(what.key)
        elif what is not None and read_lock(context.rows, what) == identity:
            pass_key_on(context, what)
    if len(portion) == RELEASED_MAX:
        _set_next(context, timer, 0)
    else:
        context.put(write_reservation(identity, None))


def _is_overdue(context: ApplyContext, reservation: Reservation) -> bool:
    if reservation.stop == SINGLE_REQUESTS:
        return reservation.renewals >= SINGLE_RENEWALS_MAX
    return reservation.renewals >= RENEWALS_MAX and context.has(Feature.OWN_CALLS)


def _set_next(context: ApplyContext, fired: Timer, after_ms: int) -> None:
    # A leader does not propose the same timer twice in a row, so each has another number.
    number = fired.number + 1
    context.set_timer(Timer(context.now_ms + after_ms, TimerKind.RELEASE, fired.invocation, number))
