"""The task center: every long-lived activity of a node, what its failure means, and the order in
which all end.

Bare `asyncio.create_task` loses exceptions and leaves the order of shutdown to chance. Here every
task has a kind, and a kind says two things: what happens to the node when such a task fails, and
when it is stopped.

    run ─▶ first failure of a SHUT_DOWN kind, or request_shutdown() ─▶ stop stage by stage ─▶ cause

Stages are stopped one after the other, lowest first. So a stage that accepts work stops before the
stages that finish this work. Within a stage all tasks are cancelled together and awaited. A task
that ignores its cancellation beyond the remaining time is abandoned and reported.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import AsyncGenerator, Callable, Coroutine
from contextlib import asynccontextmanager
from dataclasses import dataclass
from enum import Enum
from typing import Any, Final

import msgspec
import structlog

from restate_node.runtime.waiters import Waiters

logger = structlog.get_logger(__name__)


STAGE_SECONDS_MIN: Final = 0.2
"""The time that a stage of the shutdown gets even if a former one used up the time."""


class FailurePolicy(Enum):
    """How the node reacts when a task ends with an exception."""

    SHUT_DOWN = "shut down"
    """The node cannot work without the task, and stops with this cause."""
    REPORT = "report"
    """The exception is logged. The code that started the task handles the failure."""


class TaskKind(Enum):
    """The kind of a task: its stage of the shutdown, and its failure policy.

    Stages are stopped in ascending order.
    """

    BOOT = (-1, FailurePolicy.SHUT_DOWN)
    INGRESS = (0, FailurePolicy.SHUT_DOWN)
    """The ports for clients, also that of the admin API."""
    ADMIN = (1, FailurePolicy.SHUT_DOWN)
    PARTITION_PROCESSOR = (2, FailurePolicy.REPORT)
    WORKER = (3, FailurePolicy.SHUT_DOWN)
    BIFROST = (4, FailurePolicy.SHUT_DOWN)
    LOG_SERVER = (5, FailurePolicy.SHUT_DOWN)
    MEMBERSHIP = (6, FailurePolicy.SHUT_DOWN)
    METADATA_SYNC = (7, FailurePolicy.SHUT_DOWN)
    METADATA_SERVER = (8, FailurePolicy.SHUT_DOWN)
    REQUEST = (9, FailurePolicy.REPORT)
    CONNECTION = (10, FailurePolicy.REPORT)
    CONTROL_PLANE = (11, FailurePolicy.SHUT_DOWN)
    BACKGROUND = (12, FailurePolicy.REPORT)

    def __init__(self, stage: int, on_failure: FailurePolicy) -> None:
        self.stage = stage
        self.on_failure = on_failure


BEFORE_ALL_STAGES = min(kind.stage for kind in TaskKind) - 1


@dataclass(frozen=True, slots=True)
class ShutdownCause:
    """Why the node stops. `error` is None for a graceful shutdown."""

    reason: str
    error: BaseException | None = None
    task: int = 0
    """Which task failed, counted from 1 in the order of their start; 0 for none."""


class _TaskInfo(msgspec.Struct, frozen=True):
    """What the center knows about a task."""

    kind: TaskKind
    number: int
    on_done: Callable[[asyncio.Task[Any]], None] | None


class TaskCenter:
    """Owns the tasks of one node."""

    def __init__(self, *, tasks_max: int = 20_000) -> None:
        self._tasks: dict[asyncio.Task[Any], _TaskInfo] = {}
        self._tasks_max = tasks_max
        """The limit for tasks of the kind REQUEST, whose callers get an error and retry. Other
        tasks must run, so their owners limit their number."""
        self._request_count = 0
        self._started = 0
        self._loop: asyncio.AbstractEventLoop | None = None
        self._cause: ShutdownCause | None = None
        self._waiters = Waiters()
        self._stopping_stage = BEFORE_ALL_STAGES

    @property
    def is_stopping(self) -> bool:
        return self._cause is not None

    def __len__(self) -> int:
        return len(self._tasks)

    def spawn(
        self,
        kind: TaskKind,
        name: str,
        activity: Coroutine[Any, Any, Any],
        on_done: Callable[[asyncio.Task[Any]], None] | None = None,
    ) -> asyncio.Task[Any]:
        """Start a coroutine as a task of the node.

        The task is cancelled at once if the shutdown has reached its stage. `on_done` acts like a
        done callback of the task, and costs less.
        """
        loop = self._loop = self._loop or asyncio.get_running_loop()
        task = loop.create_task(activity, name=name)
        self._started += 1
        self._tasks[task] = _TaskInfo(kind, self._started, on_done)
        task.add_done_callback(self._finished)
        self._request_count += kind is TaskKind.REQUEST
        if kind.stage <= self._stopping_stage:
            task.cancel()
        elif self._request_count > self._tasks_max and kind is TaskKind.REQUEST:
            task.cancel()
            logger.warning("too many tasks", task=name, tasks_max=self._tasks_max)
        return task

    def request_shutdown(
        self, reason: str, error: BaseException | None = None, task: int = 0
    ) -> None:
        """Ask the node to stop; the first cause counts."""
        if self._cause is None:
            self._cause = ShutdownCause(reason, error, task)
            self._waiters.wake()

    async def shutdown_requested(self) -> ShutdownCause:
        """Wait for the cause of the shutdown. Cancellation-safe."""
        while self._cause is None:
            await self._waiters.wait()
        return self._cause

    async def stop(
        self,
        *,
        timeout_s: float,
        last: TaskKind = TaskKind.BACKGROUND,
        before_stage: Callable[[int], None] | None = None,
    ) -> None:
        """Stop the tasks, one shutdown stage at a time, up to the stage of `last`.

        `before_stage` is called ahead of each stage. A further call continues with the next stage.
        Do not call it from one of the tasks. A stage may use all the time that is left; when none
        is, each later stage still gets `STAGE_SECONDS_MIN`.
        """
        loop = asyncio.get_running_loop()
        deadline = loop.time() + timeout_s
        for stage in range(self._stopping_stage + 1, last.stage + 1):
            self._stopping_stage = stage
            if before_stage is not None:
                _prepare(stage, before_stage)
            tasks = [task for task, started in self._tasks.items() if started.kind.stage == stage]
            await _cancel_and_wait(tasks, max(STAGE_SECONDS_MIN, deadline - loop.time()))

    def _finished(self, task: asyncio.Task[Any]) -> None:
        started = self._tasks.pop(task)
        self._request_count -= started.kind is TaskKind.REQUEST
        if not task.cancelled() and (error := task.exception()) is not None:
            self._failed(task, started, error)
        if started.on_done is not None:
            started.on_done(task)

    def _failed(self, task: asyncio.Task[Any], started: _TaskInfo, error: BaseException) -> None:
        if started.kind.on_failure is FailurePolicy.SHUT_DOWN:
            reason = f"task {task.get_name()} failed with {type(error).__name__}: {error}"
            self.request_shutdown(reason, error, started.number)
        else:
            logger.warning("task failed", task=task.get_name(), reason=str(error), exc_info=error)


@asynccontextmanager
async def task_group() -> AsyncGenerator[asyncio.TaskGroup]:
    """A task group for a task that continues after the group has failed.

    Before Python 3.13, a failed group may leave its parent marked as cancelled. In Python 3.11.2,
    which Debian 12 has, the parent's next timeout then cancels it.
    """
    parent = asyncio.current_task()
    assert parent is not None
    marks = parent.cancelling()
    try:
        async with asyncio.TaskGroup() as group:
            yield group
    except ExceptionGroup:
        if sys.version_info < (3, 13) and parent.cancelling() > marks:
            parent.uncancel()
        raise


def _prepare(stage: int, before_stage: Callable[[int], None]) -> None:
    """Call `before_stage`. The shutdown continues even if it fails."""
    try:
        before_stage(stage)
    except Exception:
        logger.exception("preparation of a shutdown stage failed", stage=stage)


async def _cancel_and_wait(tasks: list[asyncio.Task[Any]], timeout_s: float) -> None:
    for task in tasks:
        task.cancel()
    if not tasks:
        return
    _, pending = await asyncio.wait(tasks, timeout=timeout_s)
    for task in pending:
        logger.warning("task did not stop after its cancellation", task=task.get_name())
