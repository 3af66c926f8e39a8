"""`Tasks`: a set of plain functions that run as jobs."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from datetime import tzinfo
from functools import partial
from typing import Any, overload

import restate

from restate_node.tasks.execution import TaskFunction
from restate_node.tasks.job import Job
from restate_node.tasks.options import TaskOptions
from restate_node.tasks.records import TaskName
from restate_node.tasks.service import TaskService
from restate_node.tasks.task import (
    Arguments,
    EagerMode,
    Result,
    Task,
    TaskDecorator,
)
from restate_node.tasks.values import untyped_result


class Tasks:
    """A set of functions that run as jobs. It is also an application, as `restate.app` returns one.

        jobs = restate_node.Tasks("Jobs")

        @jobs.task(retries=3)
        def convert(document: int) -> str: ...

    Args:
        name: The name of its service.
        eager: Run each job at once in its caller, for tests.
        **options: Those of `restate.Service`, such as `metadata={"on-failure": "Jobs/alert"}`.
    """

    def __init__(self, name: str, *, eager: bool = False, **options: object) -> None:
        self._service = TaskService(name, **options)
        self._application: Any = restate.app([self._service])
        self._eager = EagerMode(eager)

    @property
    def eager(self) -> bool:
        """If true, `delay` calls the function, and raises its exception. A test may set this."""
        return self._eager.is_on

    @eager.setter
    def eager(self, is_on: bool) -> None:
        self._eager.is_on = is_on

    @property
    def service(self) -> TaskService:
        """The SDK's service for these tasks, as in `restate.app([jobs.service, orders])`."""
        return self._service

    async def __call__(self, scope: object, receive: object, send: object) -> None:
        await self._application(scope, receive, send)

    def job(self, id: str) -> Job[Any]:
        """The job that has this id. Only `Task.job` restores the annotated type of its result."""
        return Job(id, untyped_result, self._eager.results)

    @overload
    def task(  # pyright: ignore[reportOverlappingOverload]
        self, function: Callable[Arguments, Coroutine[Any, Any, Result]], /
    ) -> Task[Arguments, Coroutine[Any, Any, Result], Result]: ...
    @overload
    def task(self, function: Callable[Arguments, Result], /) -> Task[Arguments, Result, Result]: ...
    @overload
    def task(
        self,
        /,
        *,
        name: str | None = None,
        retries: int = 0,
        time_limit_s: float | None = None,
        concurrency: int | None = None,
        rate: str | None = None,
        cron: str | None = None,
        time_zone: str | tzinfo | None = None,
        rerun_after_crash: bool = True,
        reuse_process: bool = False,
        retry_delay_s: float | None = None,
    ) -> TaskDecorator: ...
    def task(
        self,
        function: Callable[..., object] | None = None,
        /,
        *,
        name: str | None = None,
        retries: int = 0,
        time_limit_s: float | None = None,
        concurrency: int | None = None,
        rate: str | None = None,
        cron: str | None = None,
        time_zone: str | tzinfo | None = None,
        rerun_after_crash: bool = True,
        reuse_process: bool = False,
        retry_delay_s: float | None = None,
    ) -> Task[..., object, object] | TaskDecorator:
        """Make a function a task, as `@jobs.task` or `@jobs.task(…)`.

        Args:
            name: The name of its handler. By default that of the function.
            retries: How often a job runs again after an exception.
            time_limit_s: Run each job in a process of its own, and end that after this time.
            concurrency: The most jobs that run at once in the whole cluster.
            rate: The most starts in the whole cluster, such as `10/minute`.
            cron: A cron expression. The function is then called without arguments.
            time_zone: The time zone of `cron`. By default UTC.
            rerun_after_crash: If false, a job fails when a crash or a stop interrupts it.
            reuse_process: With `time_limit_s`, let a process run further jobs after this one.
            retry_delay_s: With `retries`, the wait before the second attempt. By default 1 s.
                Each further wait is twice as long, up to 600 times the first.

        Raises:
            ValueError: An option is wrong, or the name is taken.
        """
        options = TaskOptions(
            retries,
            time_limit_s,
            concurrency,
            rate,
            cron,
            time_zone,
            rerun_after_crash,
            reuse_process,
            retry_delay_s,
        )
        decorator = TaskDecorator(partial(self._add, name, options))
        return decorator if function is None else decorator(function)

    def _add(
        self, name: str | None, options: TaskOptions, given: Callable[..., object]
    ) -> Task[..., object, object]:
        task = TaskName(self._service.name, name or getattr(given, "__name__", ""))
        function = TaskFunction(task, given)
        return Task(function, self._service.add_task(function, options), self._eager)
