"""Schedules: changes by operators, moments that are due, and runs that end.

    timer ─▶ leader ─▶ AdvanceSchedule ─▶ overlap? ─▶ Invoke, AttachTo ─▶ partition of the run
      ▲                      │               └▶ queue ◀── Respond ◀────────────┘
      └──── next moment ─────┘

Each moment gets at most one run (T1). One transaction replaces the timer and sends the invocation,
and the outbox delivers it once. So this does not depend on the retention of idempotency keys.

Nothing here computes a moment: the records contain them (`protocol.schedules.recurrence`).
"""

from __future__ import annotations

from functools import partial, reduce
from typing import Final, TypeAlias, assert_never

from msgspec.structs import replace

from restate_node.protocol.partition.apply_context import ApplyContext, Commands
from restate_node.protocol.partition.rows.schedule_table import (
    address_of,
    read_schedule,
    schedule_at,
    write_schedule,
)
from restate_node.protocol.partition.rows.timer_table import Timer, read_timer, without_timer
from restate_node.protocol.schedules.runs import id_of, invocation_of, seed_of
from restate_node.types import wal
from restate_node.types.execution.invocations import partition_key_of_id
from restate_node.types.execution.journal import CANCEL_SIGNAL, SignalIndex
from restate_node.types.execution.schedules import (
    ChangeStatus,
    ConditionalUpdate,
    Create,
    Delete,
    Detach,
    Pause,
    PreviousRun,
    Resume,
    Run,
    RunNow,
    ScheduleChanged,
    ScheduleRecord,
    Update,
)
from restate_node.types.execution.timers import TimerKind

QUEUED_MAX: Final = 100
"""The most queued runs of a schedule. With a full queue it has no timer, and misses moments as if
the cluster were down."""
REQUESTED_MAX: Final = 16
_TIMER_NUMBERS: Final = 1 << 32

_Changed: TypeAlias = tuple[ChangeStatus, ScheduleRecord | None]


def change_schedule(context: ApplyContext, command: wal.ChangeSchedule) -> None:
    """Execute or refuse an operator's change, and send the result to the caller."""
    before = read_schedule(context.rows, command.name)
    status, record = _change(context, command, before)
    _store(context, command.name, before, record)
    context.effects.append(ScheduleChanged(command.ticket, status, record))


def advance_schedule(context: ApplyContext, command: wal.AdvanceSchedule) -> None:
    """Advance a schedule to its next fire time, and start, queue or skip the run that is due.

    The leader has computed this step. It is ignored if the schedule's timer is gone.
    """
    timer = read_timer(context.rows, command.timer)
    if timer is None:
        return
    before = schedule_at(context.rows, timer.invocation)
    assert before is not None, "a timer is removed with its schedule"
    schedule = replace(before.schedule, target=replace(before.schedule.target, kind=command.kind))
    record = before.with_(schedule=schedule, retention=command.retention, next=command.next)
    if command.problem is not None:
        record = _pause(record).with_(problem=command.problem)
    elif command.run_ms is not None:
        record = _offer(context, record, Run(command.run_ms))
    _store(context, schedule.name, before, record)


def end_run(context: ApplyContext, response: wal.Respond) -> None:
    """If the response says that the last run of a schedule has ended, start the next queued one."""
    before = schedule_at(context.rows, response.invocation)
    if before is None or before.running is None or seed_of(before.running) != response.waiter_seed:
        return
    _store(context, before.schedule.name, before, _after_run(context, before))


def _after_run(context: ApplyContext, before: ScheduleRecord) -> ScheduleRecord:
    record = before.with_(running=None, queue=before.queue[1:])
    return _start(context, record, before.queue[0]) if before.queue else record


# ---------------------------------------------------------------- changes


def _change(
    context: ApplyContext, command: wal.ChangeSchedule, record: ScheduleRecord | None
) -> _Changed:
    change = command.change
    if record is None:
        if not isinstance(change, Create):
            return ChangeStatus.NOT_FOUND, None
        number = command.ticket % _TIMER_NUMBERS
        created = ScheduleRecord(change.schedule, change.retention, change.first, number)
        return ChangeStatus.DONE, created
    match change:
        case Create():
            is_same = change.schedule == record.schedule
            return ChangeStatus.ALREADY if is_same else ChangeStatus.DIFFERS, record
        case Pause() if record.is_paused:
            return ChangeStatus.ALREADY, record
        case Pause():
            return ChangeStatus.DONE, _pause(record)
        case Resume():
            return _resume(record, change)
        case Delete():
            return ChangeStatus.DONE, None
        case RunNow():
            return _run_now(context, record, Run(context.now_ms, command.ticket))
        case (Update() as update) | ConditionalUpdate(update=update) if (
            update.schedule == record.schedule
        ):
            return ChangeStatus.ALREADY, record
        case ConditionalUpdate() if change.expected != record.schedule:
            return ChangeStatus.OVERTAKEN, record
        case (Update() as update) | ConditionalUpdate(update=update):
            return _update(context, record, update)
        case Detach() if change.run != record.running:
            return ChangeStatus.ALREADY, record
        case Detach():
            return ChangeStatus.DONE, _after_run(context, record)
        case _:
            assert_never(change)


def _pause(record: ScheduleRecord) -> ScheduleRecord:
    return _skip_queued(record).with_(is_paused=True)


def _resume(record: ScheduleRecord, change: Resume) -> _Changed:
    if change.timing != record.schedule.timing:
        return ChangeStatus.DIFFERS, record
    if not record.is_paused:
        return ChangeStatus.ALREADY, record
    later = None
    if record.next is not None and change.next is not None:
        # The caller's clock may be behind, and name a moment that has had its run.
        later = max(record.next, change.next, key=lambda moment: moment.at_ms)
    return ChangeStatus.DONE, record.with_(is_paused=False, problem=None, next=later)


def _run_now(context: ApplyContext, record: ScheduleRecord, run: Run) -> _Changed:
    if any(earlier.ticket == run.ticket for earlier in record.requested):
        return ChangeStatus.ALREADY, record
    may_wait = record.schedule.overlap != "skip" and len(record.queue) < QUEUED_MAX
    if record.running is not None and not may_wait:
        return ChangeStatus.BUSY, record
    requested = (*record.requested, run)[-REQUESTED_MAX:]
    return ChangeStatus.DONE, _offer(context, record.with_(requested=requested), run)


def _update(context: ApplyContext, before: ScheduleRecord, change: Update) -> _Changed:
    """Replace a schedule's definition.

    The schedule gets a new timer number. That invalidates any step that the leader has computed
    from the old definition.
    """
    schedule, pending, first = change.schedule, before.next, change.first
    keeps_moments = schedule.timing.has_moments_of(before.schedule.timing)
    is_late = first is not None and first.at_ms <= before.reached_ms
    if not keeps_moments and (is_late or change.keeps_moments):
        return ChangeStatus.OVERTAKEN, before
    record = before if schedule.target == before.schedule.target else _with_known_ids(before)
    record = _with_new_timer(record).with_(schedule=schedule, retention=change.retention)
    if schedule.overlap != before.schedule.overlap and schedule.overlap in ("allow", "cancel"):
        record = reduce(partial(_offer, context), before.queue, record.with_(queue=()))
    if keeps_moments:
        has_new_jitter = pending is not None and first is not None and first.at_ms == pending.at_ms
        return ChangeStatus.DONE, record.with_(next=first if has_new_jitter else pending)
    if pending is not None and pending.at_ms <= change.at_ms and not record.is_paused:
        # It waits for its jitter, or for the leader. The one timer is now needed for `first`.
        record = _offer(context, record, Run(pending.at_ms))
    return ChangeStatus.DONE, record.with_(next=first)


def _with_known_ids(record: ScheduleRecord) -> ScheduleRecord:
    """Record the invocation id in each started run of the schedule, before its target changes."""

    def known(run: Run | PreviousRun) -> Run | PreviousRun:
        return (
            run if run in record.queue else PreviousRun(run.at_ms, run.ticket, id_of(record, run))
        )

    last = None if record.last is None else known(record.last)
    return record.with_(last=last, requested=tuple(map(known, record.requested)))


# ---------------------------------------------------------------- runs


def _offer(context: ApplyContext, record: ScheduleRecord, run: Run) -> ScheduleRecord:
    """Start, queue or skip a due run of the schedule, according to its overlap policy."""
    overlap, running = record.schedule.overlap, record.running
    if running is None or overlap == "allow":
        return _start(context, record, run)
    match overlap:
        case "skip":
            return record.with_(skipped_count=record.skipped_count + 1)
        case "queue":
            return record.with_(queue=(*record.queue, run))
        case "cancel":
            if not record.queue:  # a second signal would interrupt the handler's compensation
                signal = context.codec.signal(SignalIndex(CANCEL_SIGNAL), None)
                context.send(partition_key_of_id(running), wal.Notify(running, signal))
            return _skip_queued(record).with_(queue=(run,))
        case _:
            assert_never(overlap)


def _skip_queued(record: ScheduleRecord) -> ScheduleRecord:
    return record.with_(queue=(), skipped_count=record.skipped_count + len(record.queue))


def _start(context: ApplyContext, record: ScheduleRecord, run: Run) -> ScheduleRecord:
    call = invocation_of(record, run)
    key, address = partition_key_of_id(call.id), address_of(record.schedule.name)
    context.send(key, wal.Invoke(call))
    context.send(key, wal.AttachTo(call.id, address, 0, wait=True, waiter_seed=call.random_seed))
    return record.with_(last=run, running=call.id, started_count=record.started_count + 1)


# ---------------------------------------------------------------- rows


def _store(
    context: ApplyContext, name: str, before: ScheduleRecord | None, record: ScheduleRecord | None
) -> None:
    """Write or delete the schedule, and update the timer for its next fire time."""
    old, new = _timer_of(before), _timer_of(record)
    if old is not None and old != new:
        context.put(without_timer(old.key))
    if new is not None and old != new:
        context.set_timer(new)
    if record is not None and old is not None and new is None:
        record = _with_new_timer(record)
    context.put(*write_schedule(name, record))


def _with_new_timer(record: ScheduleRecord) -> ScheduleRecord:
    return record.with_(timer_number=(record.timer_number + 1) % _TIMER_NUMBERS)


def _timer_of(record: ScheduleRecord | None) -> Timer | None:
    if record is None or record.next is None or record.is_paused or len(record.queue) >= QUEUED_MAX:
        return None
    address = address_of(record.schedule.name)
    return Timer(record.next.due_ms, TimerKind.SCHEDULE, address, record.timer_number)


COMMANDS: Final[Commands] = {
    wal.ChangeSchedule: change_schedule,
    wal.AdvanceSchedule: advance_schedule,
}
