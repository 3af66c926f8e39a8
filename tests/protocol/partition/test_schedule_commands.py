"""Records of schedules that come twice, late, or from a node with a wrong clock."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from restate_node.protocol.partition.commands.schedules import QUEUED_MAX
from restate_node.protocol.partition.rows.schedule_table import read_schedule
from restate_node.protocol.partition.rows.timer_table import Timer
from restate_node.protocol.schedules.runs import id_of
from restate_node.types import wal
from restate_node.types.execution.invocations import Retention
from restate_node.types.execution.schedules import (
    Change,
    ConditionalUpdate,
    Create,
    Delete,
    FireTime,
    Pause,
    Resume,
    Run,
    RunNow,
    Schedule,
    ScheduleRecord,
    Timing,
    Update,
)
from restate_node.types.execution.targets import Target, TargetKind
from restate_node.types.execution.timers import TimerKind
from restate_node.wire.wal import decode_record, encode_record
from tests.protocol.partition.ledger import Ledger

TIMING = Timing("no replica reads this", "Nor/This")
FIRST = FireTime(1000, 1000)
SCHEDULE = Schedule("a", TIMING, Target(TargetKind.SERVICE, "Jobs", "work"), overlap="queue")
CREATE = Create(SCHEDULE, Retention(), FIRST)
OTHER_BODY = replace(SCHEDULE, argument=b"1")
OTHER_TIMES = replace(SCHEDULE, timing=Timing("other times"))


def update(schedule: Schedule, at_ms: int, first_ms: int) -> Update:
    return Update(schedule, Retention(), at_ms, FireTime(first_ms, first_ms))


class Replica(Ledger):
    """A replica that holds at most one schedule."""

    def change(self, *changes: Change, ticket: int | None = None) -> Replica:
        for change in changes:
            self.write(0, wal.ChangeSchedule(ticket or len(self.log), "a", change))
        return self

    @property
    def schedule(self) -> ScheduleRecord:
        record = read_schedule(self.rows, "a")
        assert record is not None
        return record

    def own_timers(self) -> list[Timer]:
        return [timer for timer in self.timers() if timer.kind is TimerKind.SCHEDULE]

    def step(self) -> wal.AdvanceSchedule:
        """The command that a leader would propose to advance the schedule."""
        (timer,) = self.own_timers()
        following = FireTime(timer.at_ms + 1000, timer.at_ms + 1000)
        kind = TargetKind.SERVICE
        return wal.AdvanceSchedule(timer.key, timer.at_ms, following, kind, Retention())

    def end_run(self) -> None:
        assert self.schedule.running is not None
        self.finish(self.schedule.running)


def test_repeated_records_add_no_run() -> None:
    """Goal: once, also without retention. How: repeat a step and a request after their runs."""
    replica = Replica().change(CREATE)
    step = replica.step()
    replica.write(0, step)
    replica.end_run()
    replica.change(RunNow(), ticket=7).end_run()
    replica.write(0, step)
    replica.change(CREATE, RunNow(), ticket=7)
    assert (replica.schedule.started_count, replica.schedule.running) == (2, None)


@pytest.mark.parametrize(
    "changes",
    [(Pause(), Resume(TIMING, FIRST)), (Delete(), CREATE), (update(OTHER_BODY, 1000, 2000),)],
)
def test_a_change_overtakes_a_step(changes: tuple[Change, ...]) -> None:
    """Goal: the leader decides again, and sees a new timer. How: the old step comes late."""
    replica = Replica().change(CREATE)
    late = replica.step()
    replica.change(*changes).write(0, late)
    assert replica.schedule.started_count == 0
    assert replica.step().timer != late.timer


def test_a_clock_that_was_set_back_repeats_nothing() -> None:
    """Goal: moments only move forward. How: resume at a moment that has run."""
    replica = Replica().change(CREATE)
    replica.write(0, replica.step())
    assert replica.change(Pause(), Resume(TIMING, FIRST)).step().run_ms == 2000


def test_a_full_queue_holds_the_schedule() -> None:
    """Goal: the row is bounded, and no moment is lost. How: a run that does not end."""
    replica = Replica().change(CREATE)
    for _ in range(1 + QUEUED_MAX):
        replica.write(0, replica.step())
    assert replica.own_timers() == []
    assert len(replica.change(RunNow()).schedule.queue) == QUEUED_MAX
    replica.end_run()
    assert replica.step().run_ms == (QUEUED_MAX + 2) * 1000


def test_the_run_of_a_deleted_schedule_does_not_count() -> None:
    """Goal: a new schedule of the same name waits for its own run. How: end the old one."""
    replica = Replica().change(CREATE, RunNow())
    old = replica.schedule.running
    assert old is not None
    replica.change(Delete(), CREATE, RunNow()).finish(old)
    assert replica.schedule.running is not None


@pytest.mark.parametrize(
    ("changes", "started", "next_ms"),
    [
        ([update(OTHER_BODY, 5500, 6000)], None, 1000),
        ([update(OTHER_TIMES, 999, 1500)], None, 1500),
        ([update(OTHER_TIMES, 1000, 1500)], 1000, 1500),
        ([update(OTHER_TIMES, 1000, 1500), update(OTHER_TIMES, 1600, 2500)], 1000, 1500),
        ([Pause(), update(OTHER_TIMES, 1000, 1500), Resume(OTHER_TIMES.timing, FIRST)], None, 1500),
    ],
)
def test_an_update_keeps_the_run_that_is_owed(
    changes: list[Change], started: int | None, next_ms: int
) -> None:
    """Goal: a moment before the update runs once, and a later one of the old timing does not. How:
    the moment 1000 has had no run yet.
    """
    replica = Replica().change(CREATE, *changes)
    assert replica.schedule.started_count == (started is not None)
    assert replica.schedule.last == (started and Run(started))
    assert replica.step().run_ms == next_ms


def test_a_late_update_repeats_nothing() -> None:
    """Goal: both timings may name a moment. How: it runs while the update is on its way."""
    replica = Replica().change(CREATE)
    replica.write(0, replica.step())
    assert replica.change(update(OTHER_TIMES, 900, 1000)).schedule.schedule == SCHEDULE
    assert replica.change(update(OTHER_BODY, 900, 1000)).step().run_ms == 2000


def test_an_update_after_another_one_drops_no_missed_moments() -> None:
    """Goal: its caller checks again. How: two callers have read the same definition."""
    replica = Replica().change(CREATE, update(OTHER_TIMES, 900, 1500))
    late = replace(update(OTHER_BODY, 5500, 6000), keeps_moments=True)
    assert replica.change(late).schedule.schedule == OTHER_TIMES


@pytest.mark.parametrize(
    ("overlap", "started", "queued"), [("allow", 3, 0), ("skip", 1, 2), ("cancel", 1, 1)]
)
def test_queued_runs_under_a_new_overlap(overlap: str, started: int, queued: int) -> None:
    """Goal: the queue empties under each policy. How: one run and two in the queue."""
    replica = Replica().change(CREATE, RunNow(), RunNow(), RunNow())
    record = replica.change(update(replace(SCHEDULE, overlap=overlap), 0, 1000)).schedule
    assert (record.started_count, len(record.queue)) == (started, queued)


def test_runs_keep_their_ids_under_a_new_target() -> None:
    """Goal: operators find each run. How: one has started before the update, and one after it."""
    replica = Replica().change(CREATE, RunNow(), RunNow())
    old = replica.schedule.running
    moved = replace(SCHEDULE, target=Target(TargetKind.SERVICE, "Jobs", "rest"))
    record = replica.change(update(moved, 0, 1000)).schedule
    assert record.last is not None
    assert id_of(record, record.last) == old
    replica.end_run()
    record = replica.schedule
    assert [id_of(record, run) for run in record.requested] == [old, record.running]


def test_a_deleted_schedule_leaves_no_rows() -> None:
    """Goal: no leak. How: compare with a replica that never had it."""
    assert Replica().change(CREATE, Delete()).rows == Replica().change(Pause(), Pause()).rows


def test_a_conditional_update_replaces_only_the_definition_that_was_read() -> None:
    """Goal: of two updates from one read, the second is dropped. How: a record of format 11."""
    first, second = (update(one, 0, 1000) for one in (OTHER_BODY, OTHER_TIMES))
    replica = Replica().change(
        CREATE, *(ConditionalUpdate(SCHEDULE, one) for one in (first, second))
    )
    assert replica.schedule.schedule == OTHER_BODY
    assert replica.change(ConditionalUpdate(OTHER_BODY, second)).schedule.schedule == OTHER_TIMES
    record = encode_record(replica.log[-1])
    assert (record[0], decode_record(record)) == (13, replica.log[-1])
