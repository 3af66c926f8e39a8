"""Deliberate bugs in schedules."""

from __future__ import annotations

from restate_node.protocol.partition.apply_context import ApplyContext
from restate_node.protocol.partition.commands import schedules
from restate_node.protocol.schedules.recurrence import NextFireTimes, Recurrence
from restate_node.runtime.simulated.patching import Original
from restate_node.sim.mutant import mutant
from restate_node.types.execution.schedules import FireTime, Resume, ScheduleRecord, Update


@mutant(Recurrence, "step")
def schedule_continues_from_now(
    inner: Original, recurrence: Recurrence, moment: FireTime, now_ms: int
) -> NextFireTimes:
    """A leader computes the next moment from its clock: moments without a leader are lost (T1)."""
    return NextFireTimes(inner(recurrence, moment, now_ms).run_ms, recurrence.after(now_ms))


@mutant(schedules, "_resume")
def schedule_resumes_at_last_run(inner: Original, record: ScheduleRecord, change: Resume) -> object:
    """A resumed schedule continues at the moment of its last run, which runs again (T1)."""
    if record.last is None or not record.is_paused:
        return inner(record, change)
    again = FireTime(record.last.at_ms, record.last.at_ms)
    return inner(record.with_(next=again), Resume(change.timing, again))


@mutant(schedules, "_update")
def update_forgets_waiting_run(
    inner: Original, context: ApplyContext, record: ScheduleRecord, change: Update
) -> object:
    """An update continues like a new schedule: a waiting run is lost (T1)."""
    return inner(context, record.with_(next=change.first), change)
