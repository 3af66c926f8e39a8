"""Deliberate bugs in schedules."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from restate_node.protocol.partition.commands import schedules
from restate_node.protocol.schedules.timetable import Step, Timetable
from restate_node.runtime.simulated.substitution import Substitution
from restate_node.sim.mutant import Mutant
from restate_node.types.schedules import Moment, Resume, ScheduleRecord

TakeStep = Callable[[Timetable, Moment, int], Step]
ApplyResume = Callable[[ScheduleRecord, Resume], object]


def _continues_from_now(inner: TakeStep) -> TakeStep:
    def step(timetable: Timetable, moment: Moment, now_ms: int) -> Step:
        return Step(inner(timetable, moment, now_ms).run_ms, timetable.after(now_ms))

    return step


def _resumes_at_last_run(inner: ApplyResume) -> ApplyResume:
    def resume(record: ScheduleRecord, change: Resume) -> object:
        if record.last is None or not record.is_paused:
            return inner(record, change)
        again = Moment(record.last.at_ms, record.last.at_ms)
        return inner(record.with_(next=again), Resume(change.timing, again))

    return resume


SCHEDULE_MUTANTS: Final = (
    Mutant(
        "schedule-continues-from-now",
        "a leader computes the next moment from its clock: moments without a leader are lost (T1)",
        (Substitution(Timetable, "step", _continues_from_now),),
    ),
    Mutant(
        "schedule-resumes-at-last-run",
        "a resumed schedule continues at the moment of its last run, which runs again (T1)",
        (Substitution(schedules, "_resume", _resumes_at_last_run),),
    ),
)
