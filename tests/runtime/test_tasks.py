"""The task center: what a failure means, in which order tasks end, and how long that may take."""

from __future__ import annotations

import asyncio

import pytest

from restate_node.runtime.simulated.loop import SimLoop, simulate
from restate_node.runtime.task_center import (
    STAGE_SECONDS_MIN,
    FailurePolicy,
    TaskCenter,
    TaskKind,
    task_group,
)
from tests.worlds import simulated


async def forever(ended: list[str], name: str) -> None:
    try:
        await asyncio.Event().wait()
    finally:
        ended.append(name)


@pytest.mark.parametrize("kind", list(TaskKind))
def test_what_a_failure_means(kind: TaskKind) -> None:
    """Goal: a kind's policy decides between shutdown and report; the cause names task and error."""

    async def fail() -> None:
        raise KeyError("x")

    async def main(loop: SimLoop) -> None:
        center = TaskCenter()
        task = center.spawn(kind, "a task", fail())
        await asyncio.wait([task])
        await asyncio.sleep(0)
        assert center.is_stopping == (kind.on_failure is FailurePolicy.SHUT_DOWN)
        if center.is_stopping:
            cause = await center.shutdown_requested()
            assert cause.reason == "task a task failed with KeyError: 'x'"
            assert isinstance(cause.error, KeyError)
        assert len(center) == 0

    simulate(1, main)


@simulated()
async def test_ends_that_are_no_failures() -> None:
    """Goal: returning and being cancelled stop nothing."""
    center = TaskCenter()
    center.spawn(TaskKind.WORKER, "returns", asyncio.sleep(0))
    center.spawn(TaskKind.WORKER, "cancelled", asyncio.sleep(9)).cancel()
    await asyncio.sleep(1)
    assert not center.is_stopping
    assert len(center) == 0


@simulated()
async def test_the_first_cause_counts_and_wakes_the_node() -> None:
    """Goal: the first cause counts, and later ones change nothing."""
    center = TaskCenter()
    waiting = asyncio.ensure_future(center.shutdown_requested())
    await asyncio.sleep(0.1)
    center.request_shutdown("first")
    center.request_shutdown("second")
    assert (await waiting).reason == "first"
    assert (await center.shutdown_requested()).reason == "first"


def test_stages_end_in_order() -> None:
    """Goal: lower stages end before higher ones begin to; `before_stage` comes ahead of each, and
    its failure stops nothing. How: one task per kind, spawned in reverse."""

    async def main(loop: SimLoop) -> None:
        center = TaskCenter()
        ended: list[str] = []
        for kind in reversed(TaskKind):
            center.spawn(kind, kind.name, forever(ended, kind.name))
        await asyncio.sleep(0.01)
        too_early: list[str] = []

        def before(stage: int) -> None:
            too_early.extend(name for name in ended if TaskKind[name].stage >= stage)
            if stage == 3:
                raise KeyError("x")

        await center.stop(timeout_s=1.0, before_stage=before)
        stages = [TaskKind[name].stage for name in ended]
        assert stages == sorted(stages)
        assert not too_early
        assert len(stages) == len(TaskKind)

    for seed in range(3):
        simulate(seed, main)


def test_a_stubborn_task_is_abandoned_and_the_rest_still_stops() -> None:
    """Goal: stop returns within its time plus the least share of the stages left."""

    kept: list[asyncio.Task[None]] = []

    async def stubborn() -> None:
        while True:
            try:
                await asyncio.Event().wait()
            except asyncio.CancelledError:
                continue

    async def main(loop: SimLoop) -> None:
        center = TaskCenter()
        ended: list[str] = []
        task = center.spawn(TaskKind.INGRESS, "stubborn", stubborn())
        kept.append(task)
        center.spawn(TaskKind.ADMIN, "polite", forever(ended, "polite"))
        await asyncio.sleep(0.01)
        await center.stop(timeout_s=2.0)
        assert ended == ["polite"]
        assert not task.done()
        assert loop.time() <= 2.0 + len(TaskKind) * STAGE_SECONDS_MIN

    simulate(1, main)


@simulated()
async def test_a_stage_that_stops_takes_no_new_tasks() -> None:
    """Goal: spawning into a stopped stage gives a cancelled task. Later stages still work."""
    center = TaskCenter()
    ran: list[str] = []

    async def run(name: str) -> None:
        ran.append(name)

    def before(stage: int) -> None:
        if stage == TaskKind.LOG_SERVER.stage:
            center.spawn(TaskKind.WORKER, "too late", run("too late"))
            center.spawn(TaskKind.METADATA_SERVER, "in time", run("in time"))

    await center.stop(timeout_s=1.0, before_stage=before)
    await asyncio.sleep(0)
    assert "too late" not in ran


@simulated()
async def test_the_number_of_tasks_is_bounded() -> None:
    """Goal: tasks above the limit are cancelled. How: four where two are allowed."""
    center = TaskCenter(tasks_max=2)
    tasks = [center.spawn(TaskKind.REQUEST, "t", asyncio.sleep(1)) for _ in range(4)]
    await asyncio.wait(tasks)
    assert [task.cancelled() for task in tasks] == [False, False, True, True]


@simulated()
async def test_only_requests_are_limited() -> None:
    """Goal: many invocations neither lose their tasks nor shut out requests. How: five where two
    requests are allowed, before and after three requests.
    """
    center = TaskCenter(tasks_max=2)
    others = [TaskKind.PARTITION_PROCESSOR] * 5
    for _ in range(2):
        kinds = [*others, *[TaskKind.REQUEST] * 3, *others]
        tasks = [center.spawn(kind, "t", asyncio.sleep(1)) for kind in kinds]
        await asyncio.wait(tasks)
        assert [at for at, task in enumerate(tasks) if task.cancelled()] == [7]


async def test_a_task_continues_after_its_group_has_failed() -> None:
    """Goal: later timeouts of the task are timeouts. How: a child fails while it waits."""

    async def fail() -> None:
        raise ValueError

    with pytest.raises(ExceptionGroup):
        async with task_group() as group:
            group.create_task(fail())
    assert asyncio.current_task().cancelling() == 0
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0):
            await asyncio.Event().wait()
