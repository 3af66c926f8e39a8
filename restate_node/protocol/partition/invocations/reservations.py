"""Keeps the keys and slots that a stop frees from the calls that it has not reached yet.

A *stop* is a kill or a cancellation of many calls: an operator's batch, or the end of a caller with
all calls below it. It reaches them one record at a time, and the partition cannot choose the order:
SDKs cancel their oldest call first, and Restate's CLI sends one request for each call.

    a stopped call frees its key or slot ─▶ others wait? ─▶ reserved
                                                            │ a whole period passes in which the
                                                            ▼ stop reaches no further call
                                                          released

A reservation holds back only the calls that may belong to the stop. Any other call takes the key or
the slot at once:

    the stopped call is                      the reservation holds back the calls
    below a stopped caller                   with the same outermost caller
    below one of several callers of a batch  that any caller awaits
    one of several calls of a batch          with the same sender: calling handler and limit key
    named in a single request                as in the first row, or without a caller, the third
    the only call of a batch                 (none)

The slot of a stopped caller is also kept from its own callees, by the first two rows.

Each stop has a number, which its messages carry down a chain of calls. Requests for single
invocations cannot be told apart, and share the number `SINGLE_REQUESTS`. Format 13 has one
reservation for each number instead, which holds back all calls.

A handler that cancels a call without being cancelled itself makes no stop: the next call may be the
one that it has made room for.

`lifecycle` and `commands.invocation_control` reserve, and `commands.reservations` releases. The
slots of nodes and workers are no rows: the leader reserves those (`ReserveSlot`). They serve all
partitions, so there a reservation is named by its *group*: its id without the partition key.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from msgspec.structs import replace

from restate_node.protocol.partition.apply_context import ApplyContext
from restate_node.protocol.partition.effects import ReserveSlot
from restate_node.protocol.partition.invocations.stages import Stage
from restate_node.protocol.partition.rows.invocation_table import (
    ExtendedRecord,
    InvocationRecord,
    read_invocation,
)
from restate_node.protocol.partition.rows.journal_table import (
    has_cancel_signal,
    journal_of,
    read_stop,
)
from restate_node.protocol.partition.rows.queue_table import first_waiting, read_lock, write_lock
from restate_node.protocol.partition.rows.reservation_table import (
    Reservation,
    has_key,
    read_freed_slots,
    read_reservation,
    reservation_id,
    with_counted_slot,
    with_freed_slot,
    with_key,
    with_queue,
    write_reservation,
)
from restate_node.protocol.partition.rows.tables import StateOwner, TableReader
from restate_node.protocol.partition.rows.timer_table import Timer
from restate_node.types.data_format import Feature
from restate_node.types.execution.batches import BULK_STOPS
from restate_node.types.execution.invocations import RawInvocationId
from restate_node.types.execution.journal import MessageType
from restate_node.types.execution.timers import TimerKind
from restate_node.types.texts.textual_ids import digest_of

SINGLE_REQUESTS: Final = 0
OF_CALLER: Final = 1 << 63
"""Sets the stops of callers apart from those of batches, whose numbers are shorter."""


def stop_of_callees(context: ApplyContext, stop: int, caller: InvocationRecord) -> int:
    """The stop that a stopped invocation passes on to its calls."""
    if stop != SINGLE_REQUESTS and not context.has(Feature.OWN_CALLS):
        return stop
    return (caller.random_seed if stop < BULK_STOPS.start else stop) | OF_CALLER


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


def is_stopped_before_start(
    tables: TableReader, invocation: RawInvocationId, record: InvocationRecord
) -> bool:
    """Whether a bulk cancellation or a caller has cancelled a call that has stored no command."""
    if record.entries <= record.commands or record.run > 1 or record.commands > 1:
        return False
    cancelled = read_stop(tables, invocation)
    batch = record.batch if isinstance(record, ExtendedRecord) else None
    stop = SINGLE_REQUESTS if cancelled is None else cancelled.stop
    return stop in BULK_STOPS or stop not in (SINGLE_REQUESTS, batch)


# ---------------------------------------------------------------- whose calls


def reservation_of(
    context: ApplyContext, invocation: RawInvocationId, record: InvocationRecord, stop: int
) -> RawInvocationId | None:
    """The id under which a stop reserves what this call frees. None if it reserves nothing."""
    if not context.has(Feature.OWN_CALLS):
        return reservation_id(invocation, stop)
    if stop in BULK_STOPS:
        return _of_sender(invocation, record)
    if _is_bulk(stop):
        return _of_any_caller(invocation)
    if stop == SINGLE_REQUESTS or stop & OF_CALLER:
        return next(_applying_to(invocation, record))
    return None


def _slot_reservations(
    context: ApplyContext, invocation: RawInvocationId, record: InvocationRecord, stop: int
) -> list[RawInvocationId]:
    """The ids under which a stop reserves this call's slots, which its callees may await, too."""
    own, of_callees = reservation_of(context, invocation, record, stop), None
    if context.has(Feature.OWN_CALLS) and record.commands > 1 and _has_called(context, invocation):
        of_callees = _named(invocation, record.outermost_caller or invocation)
        if _is_bulk(stop):
            of_callees = _of_any_caller(invocation)
    return [one for one in dict.fromkeys((own, of_callees)) if one is not None]


def _is_bulk(stop: int) -> bool:
    return stop & ~OF_CALLER in BULK_STOPS


def _has_called(context: ApplyContext, invocation: RawInvocationId) -> bool:
    journal = journal_of(context.rows, invocation)
    return any(row.entry.kind == MessageType.CALL_COMMAND for row in journal)


def _applying_to(
    invocation: RawInvocationId, record: InvocationRecord
) -> Iterator[RawInvocationId]:
    """The ids of the reservations that would hold this call back, the narrowest one first."""
    if (outermost := record.outermost_caller) is not None:
        yield _named(invocation, outermost)
        yield _of_any_caller(invocation)
    yield _of_sender(invocation, record)


def _of_any_caller(invocation: RawInvocationId) -> RawInvocationId:
    return _named(invocation, b"*")  # No limit key has this name.


def _of_sender(invocation: RawInvocationId, record: InvocationRecord) -> RawInvocationId:
    sender = record.caller and record.caller.target
    names = record.limit_key or "", *((sender.service, sender.handler) if sender else ())
    return _named(invocation, *(name.encode() for name in names))


def _named(invocation: RawInvocationId, *names: bytes) -> RawInvocationId:
    return reservation_id(invocation, digest_of(*names) >> 64)


def groups_of(
    tables: TableReader, invocation: RawInvocationId, record: InvocationRecord
) -> frozenset[int]:
    """The groups of the reservations that keep the slot of a node or worker from this call."""
    if record.entries > record.commands and has_cancel_signal(tables, invocation):
        return frozenset()  # The stop has reached it.
    return _groups(_applying_to(invocation, record))


def _groups(identities: Iterable[RawInvocationId]) -> frozenset[int]:
    return frozenset(int.from_bytes(identity[-8:]) for identity in identities)


def holding_key(
    context: ApplyContext, invocation: RawInvocationId, record: InvocationRecord, owner: StateOwner
) -> RawInvocationId | None:
    """The reservation that keeps the free key of its object from this call, if any."""
    applying = _applying_to(invocation, record)
    return next((one for one in applying if has_key(context.rows, one, owner)), None)


def holds_queue(
    context: ApplyContext,
    invocation: RawInvocationId,
    queue_key: bytes,
    free_slots: Mapping[bytes, int],
) -> bool:
    """Whether all free slots of a counter are kept from the first call of a queue. If so, the
    reservation notes the queue, and its release lets the queue go on.
    """
    record = read_invocation(context.rows, invocation)
    assert record is not None, "an invocation that waits in a queue exists"
    for identity in _applying_to(invocation, record):
        is_short = any(
            read_freed_slots(context.rows, identity, counter) >= free
            for counter, free in free_slots.items()
        )
        # The stop has reached a cancelled call, which needs the slot to undo its work.
        if is_short and not has_cancel_signal(context.rows, invocation):
            context.put(with_queue(identity, queue_key))
            return True
    return False


# ---------------------------------------------------------------- reserving


def reserve_key(
    context: ApplyContext,
    invocation: RawInvocationId,
    record: InvocationRecord,
    owner: StateOwner,
    stop: int,
) -> None:
    """Take the key of an invocation that is about to free it, if others wait for that key."""
    is_awaited = read_lock(context.rows, owner) == invocation and first_waiting(context.rows, owner)
    if is_awaited and (identity := reservation_of(context, invocation, record, stop)):
        _open(context, identity, stop)
        context.put(write_lock(owner, identity), with_key(identity, owner))


def reserve_slot(
    context: ApplyContext, invocation: RawInvocationId, record: InvocationRecord, stop: int
) -> None:
    """Reserve the slots of a running invocation that is about to free them, if others wait."""
    for identity in _slot_reservations(context, invocation, record, stop):
        if not context.has(Feature.OWN_CALLS):
            if (counter := context.flow.reserve(invocation)) is not None:
                _open(context, identity, stop)
                context.put(with_counted_slot(context.rows, identity, counter))
        # The queues that the reservation holds back already do not count as waiting.
        elif context.flow.is_awaited(invocation) or read_reservation(context.rows, identity):
            _open(context, identity, stop)
            for counter in context.flow.counters_of(invocation):
                context.put(with_freed_slot(context.rows, identity, counter.key))


def reserve_attempt_slots(
    context: ApplyContext, invocation: RawInvocationId, record: InvocationRecord, stop: int
) -> None:
    """Let the leader reserve the slots that the invocation's attempt has at a node and a worker."""
    if identities := _slot_reservations(context, invocation, record, stop):
        groups = _groups(identities if context.has(Feature.OWN_CALLS) else ())
        context.effects.append(ReserveSlot(invocation, groups))


def defer_key(context: ApplyContext, holder: RawInvocationId, owner: StateOwner) -> None:
    """Keep an object's key under this new reservation, until a timer that is due at once."""
    reservation = Reservation(SINGLE_REQUESTS, has_progressed=False)
    context.put(write_reservation(holder, reservation))
    context.put(write_lock(owner, holder), with_key(holder, owner))
    context.set_timer(Timer(0, TimerKind.RELEASE, holder))


def _open(context: ApplyContext, identity: RawInvocationId, stop: int) -> None:
    if read_reservation(context.rows, identity) is None:
        context.put(write_reservation(identity, Reservation(stop)))
        # A message has the time at which another partition has sent it, maybe long ago. So the
        # first timer is due at once, and the period begins with the time of its record.
        context.set_timer(Timer(0, TimerKind.RELEASE, identity))
    elif stop != SINGLE_REQUESTS:
        _prolong(context, identity)


# ---------------------------------------------------------------- prolonging


def note_progress(
    context: ApplyContext, invocation: RawInvocationId, record: InvocationRecord, stop: int
) -> None:
    """Prolong the stop's reservation, because the stop has reached this call.

    Single requests for calls that have begun are everyday events, as from a stop button. They must
    not keep each other's slots idle. And a postponed call was reached by its postponement.
    """
    if stop == SINGLE_REQUESTS and record.has_begun:
        return
    if record.is_postponed(context.now_ms) and context.has(Feature.OWN_CALLS):
        return
    if (identity := reservation_of(context, invocation, record, stop)) is not None:
        _prolong(context, identity)


def note_postponement(
    context: ApplyContext, invocation: RawInvocationId, record: InvocationRecord
) -> None:
    """Prolong the reservations that apply to this call. Its postponement names no stop."""
    for identity in _applying_to(invocation, record):
        _prolong(context, identity)


def _prolong(context: ApplyContext, identity: RawInvocationId) -> None:
    found = read_reservation(context.rows, identity)
    if found is not None and not found.has_progressed:
        context.put(write_reservation(identity, replace(found, has_progressed=True)))
