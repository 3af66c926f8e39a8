"""Records of schedules that come twice, late, or from a node with a wrong clock."""

from __future__ import annotations

import pytest

from restate_node.protocol.partition.commands.schedules import QUEUED_MAX
from restate_node.protocol.partition.schedule_table import read_schedule
from restate_node.protocol.partition.timer_table import Timer, TimerKind
from restate_node.types import wal
from restate_node.types.data_format import Format
from restate_node.types.execution.invocations import Retention
from restate_node.types.execution.schedules import (
    Change,
    Create,
    Delete,
    Moment,
    Pause,
    Resume,
    RunNow,
    Schedule,
    ScheduleRecord,
    Timing,
)
from restate_node.types.execution.targets import Target, TargetKind
from restate_node.wire.wal import decode_record, encode_record
from tests.protocol.partition.ledger import Ledger

TIMING = Timing("no replica reads this", "Nor/This")
FIRST = Moment(1000, 1000)
SCHEDULE = Schedule("a", TIMING, Target(TargetKind.SERVICE, "Jobs", "work"), overlap="queue")
CREATE = Create(SCHEDULE, Retention(), FIRST)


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
        following = Moment(timer.at_ms + 1000, timer.at_ms + 1000)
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


@pytest.mark.parametrize("changes", [(Pause(), Resume(TIMING, FIRST)), (Delete(), CREATE)])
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


def test_a_deleted_schedule_leaves_no_rows() -> None:
    """Goal: no leak. How: compare with a replica that never had it."""
    assert Replica().change(CREATE, Delete()).rows == Replica().change(Pause(), Pause()).rows


def test_records_have_format_2() -> None:
    """Goal: release 0.1.0 stops at them instead of misreading them. How: their first bytes."""
    replica = Replica().change(CREATE)
    replica.write(0, replica.step())
    for envelope in replica.log:
        record = encode_record(envelope, Format.SECOND)
        assert (record[0], decode_record(record)) == (Format.SECOND, envelope)
