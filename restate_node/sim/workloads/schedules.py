"""Operators with schedules. Each node creates the same ones, updates them to other definitions with
the same moments, and pauses and resumes those that may lose moments anyway. All schedules end with
the faults, so that the run can settle.
"""

from __future__ import annotations

from contextlib import suppress
from random import Random
from typing import Final

from restate_node.cluster.partition_client import LeaderTimeout
from restate_node.node.admin_services.schedules import schedule_control
from restate_node.roles.admin.schedules import ScheduleControl, ScheduleError
from restate_node.sim.history.recorder import Recorder
from restate_node.sim.history.schedules import ScheduleConfirmed
from restate_node.sim.workloads.workload import WorkloadContext, pause
from restate_node.sim.world import NodeIncarnation
from restate_node.types.execution.schedule_models import NewSchedule
from restate_node.types.execution.schedules import CatchUp, Overlap, utc_of

PROBABILITY: Final = 0.3
"""The probability that a run with invocations has schedules."""
UPDATE_PROBABILITY: Final = 0.3
PAUSE_SECONDS: Final = 0.7
POLICIES: Final[tuple[tuple[Overlap, CatchUp], ...]] = (
    ("allow", "all"),
    ("queue", "all"),
    ("skip", "last"),
    ("queue", "none"),
)


class ScheduleLoad:
    """The schedules of one run. They fire at the Unix seconds in `moments`."""

    def __init__(self, moments: range, recorder: Recorder, rng: Random) -> None:
        self._moments = moments
        self._recorder = recorder
        self._rng = rng
        self._schedules = [self._choose(*policy) for policy in POLICIES]
        self._confirmed: set[str] = set()

    async def run(self, life: NodeIncarnation, stage: WorkloadContext) -> None:
        """Create and change the schedules through one node, during the writing phase."""
        control = schedule_control(life.node, self._rng)
        while stage.writing:
            with suppress(ScheduleError, LeaderTimeout):
                for new in self._schedules:
                    await self._operate(control, new)
            await pause(self._rng, PAUSE_SECONDS)

    async def _operate(self, control: ScheduleControl, new: NewSchedule) -> None:
        if new.name not in self._confirmed:
            view, _ = await control.create(new)
            self._confirmed.add(new.name)
            owed = range(0)
            if new.catch_up == "all" and view.next_run_at is not None:
                owed = range(int(view.next_run_at.timestamp()), self._moments.stop)
            now = self._recorder.now()
            self._recorder.add(ScheduleConfirmed(now, new.name, self._moments, owed))
            return
        if self._rng.random() < UPDATE_PROBABILITY:
            assert new.overlap is not None, "each policy names one"
            await control.update(self._choose(new.overlap, new.catch_up))
        if new.catch_up != "all":
            await self._rng.choice((control.pause, control.resume, control.resume))(new.name)

    def _choose(self, overlap: Overlap, catch_up: CatchUp) -> NewSchedule:
        cron, every = self._rng.choice((("* * * * * *", None), (None, "1s")))
        return NewSchedule(
            name=f"{overlap}-{catch_up}",
            target="Program/run",
            body=[["draw"], ["sleep", self._rng.choice((1, 300, 1100))]],
            cron=cron,
            every=every,
            start=utc_of(self._moments[0] * 1000),
            end=utc_of(self._moments[-1] * 1000),
            jitter=self._rng.choice(("0s", "400ms")),
            overlap=overlap,
            catch_up=catch_up,
        )
