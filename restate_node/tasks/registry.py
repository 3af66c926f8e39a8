"""`Tasks`: a service whose handlers are plain functions, with their rules and schedules."""

from __future__ import annotations

import hashlib
import inspect
import json
import re
from collections.abc import Callable, Coroutine
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta, tzinfo
from functools import partial
from typing import Any, Final, overload
from urllib.parse import quote

import restate
from restate.serde import BytesSerde

from restate_node.embedding import ConfigurationError, EmbeddedNode
from restate_node.tasks import job_process, node_calls
from restate_node.tasks.execution import TaskFunction
from restate_node.tasks.job import Job
from restate_node.tasks.task import (
    Arguments,
    EagerMode,
    Result,
    Task,
    TaskDecorator,
    checked_seconds,
)

FIRST_RETRY: Final = timedelta(seconds=1)
RETRY_MAX: Final = timedelta(minutes=10)
START_MAX: Final = timedelta(seconds=job_process.START_S_MAX)
SCOPE_CHARACTERS_MAX: Final = 36
_NAME: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_RATE: Final = re.compile(r"([1-9][0-9]*)/(second|minute|hour|day)")


@dataclass(frozen=True, slots=True)
class _Options:
    name: str | None
    retries: int
    time_limit_s: float | None
    concurrency: int | None
    rate: str | None
    cron: str | None
    time_zone: str | tzinfo | None
    rerun_after_crash: bool

    def __post_init__(self) -> None:
        for name, count, least in (
            ("retries", self.retries, 0),
            ("concurrency", self.concurrency, 1),
        ):
            if count is not None and (type(count) is not int or count < least):
                raise ValueError(f"{name}={count!r} is wrong: give a whole number from {least} on")
        if self.time_limit_s is not None:
            checked_seconds("time_limit_s", self.time_limit_s)
        if self.rate is not None and not _RATE.fullmatch(str(self.rate)):
            raise ValueError(f"rate={self.rate!r} is wrong: write 10/second, or minute, hour, day")
        if self.retries and not self.rerun_after_crash:
            raise ValueError("rerun_after_crash=False allows one attempt: leave out retries=")


class _TaskService(restate.Service):
    """Each process that runs its handlers creates their rules and schedules."""

    def __init__(self, name: str, **options: Any) -> None:
        super().__init__(name, **options)
        self.task_names: set[str] = set()
        self.rules: list[dict[str, Any]] = []
        self.schedules: dict[str, dict[str, Any]] = {}

    async def __restate_node_set_up__(self, node: EmbeddedNode) -> None:
        try:
            if self.rules:
                await node.admin("PUT", "/limits/rules", self.rules)
            for name, fields in self.schedules.items():
                await node.schedule(name, **fields)
        except (restate.HttpError, ConfigurationError) as error:
            text = f"the limits and schedules of {self.name} cannot be stored: {error}"
            raise ConfigurationError(text) from None
        with suppress(restate.HttpError):  # A worker without schedules needs no admin API.
            await self._remove_former_schedules(node)

    def schedule_name(self, task: str) -> str:
        return f"tasks.{self.name}.{task}"

    async def _remove_former_schedules(self, node: EmbeddedNode) -> None:
        path: str | None = "/schedules"
        while path is not None:
            page = await node.admin("GET", path)
            for found in page["schedules"]:
                service, _, task = found["target"].partition("/")
                is_ours = service == self.name and found["name"] == self.schedule_name(task)
                if is_ours and found["name"] not in self.schedules:
                    await node.unschedule(found["name"])
            path = page["next"] and f"/schedules?from={quote(page['next'])}"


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

    def __init__(self, name: str, *, eager: bool = False, **options: Any) -> None:
        self._service = _TaskService(name, **options)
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
    def service(self) -> restate.Service:
        """For an application with further services: `restate.app([jobs.service, orders])`."""
        return self._service

    async def __call__(self, scope: Any, receive: Any, send: Any) -> None:
        await self._application(scope, receive, send)

    def job(self, id: str) -> Job[Any]:
        """The job that has this id. Its result is plain JSON: `Task.job` restores the type."""
        return Job(id, lambda value: value, self._eager.results)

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
    ) -> TaskDecorator: ...
    def task(
        self,
        function: Callable[..., Any] | None = None,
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
    ) -> Any:
        """Make a function a task, as `@jobs.task` or `@jobs.task(…)`.

        Args:
            name: The name of its handler. By default that of the function.
            retries: How often a job runs again after an exception.
            time_limit_s: Run each job in a process of its own, and end that after this time.
            concurrency: The most jobs that run at once in the whole cluster.
            rate: The most starts in the whole cluster, such as `10/minute`.
            cron: A cron expression. The function is then called without arguments.
            time_zone: That of `cron`. By default UTC.
            rerun_after_crash: If false, a job fails when a crash or a stop interrupts it.

        Raises:
            ValueError: An option is wrong, or the name is taken.
        """
        options = _Options(
            name, retries, time_limit_s, concurrency, rate, cron, time_zone, rerun_after_crash
        )
        decorator = TaskDecorator(partial(self._add, options))
        return decorator if function is None else decorator(function)

    def _add(self, options: _Options, given: Callable[..., Any]) -> Task[..., Any, Any]:
        service, name = self._service, options.name or getattr(given, "__name__", "")
        if not _NAME.fullmatch(name) or name in service.task_names:
            raise ValueError(f"the name {name!r} is taken, or is no ASCII identifier: give name=")
        function, rule = TaskFunction(given, name), _rule(f"{service.name}.{name}", options)
        if options.cron is not None:
            try:
                function.signature.encode((), {})
            except TypeError as error:
                raise ValueError(f"cron= passes no arguments, so give defaults: {error}") from None
            service.schedules[service.schedule_name(name)] = {
                "handler": f"{service.name}/{name}",
                "cron": options.cron,
                "time_zone": options.time_zone,
                "scope": rule and rule["pattern"],
            }
        if rule is not None:
            service.rules.append(rule)
        _add_handler(service, name, function, options)
        service.task_names.add(name)
        return Task(service.name, name, function, rule, self._eager)


def _rule(scope: str, options: _Options) -> dict[str, Any] | None:
    if options.concurrency is None and options.rate is None:
        return None
    if "scope" not in inspect.signature(restate.RestateClient.generic_send).parameters:
        raise ValueError("concurrency= and rate= need scopes: pip install --upgrade restate-sdk")
    if len(scope) > SCOPE_CHARACTERS_MAX:
        scope = (
            f"{scope[: SCOPE_CHARACTERS_MAX - 9]}-{hashlib.sha256(scope.encode()).hexdigest()[:8]}"
        )
    count, _, per = (options.rate or "").partition("/")
    rate = {"count": int(count), "per": per} if count else None
    return {"pattern": scope, "limits": {"concurrency": options.concurrency, "rate": rate}}


def _add_handler(
    service: restate.Service, name: str, function: TaskFunction, options: _Options
) -> None:
    target, limit_s = f"{service.name}/{name}", options.time_limit_s
    is_once, started = not options.rerun_after_crash, f"{name}__started"
    retried = restate.RunOptions[bytes](
        serde=BytesSerde(),
        max_attempts=options.retries + 1,
        initial_retry_interval=FIRST_RETRY,
        max_retry_interval=RETRY_MAX,
    )

    def run(unique_id: str, arguments: str, expires_at: str | None) -> bytes:
        _check_expiry(expires_at)
        if is_once and node_calls.has_real_node():
            node_calls.ask(node_calls.record_start, service.name, started, unique_id)
        if limit_s is None or node_calls.is_virtual():
            return json.dumps(function.call(unique_id, arguments)).encode()
        return json.dumps(job_process.run(target, limit_s, unique_id, arguments)).encode()

    async def arun(unique_id: str, arguments: str, expires_at: str | None) -> bytes:
        _check_expiry(expires_at)
        if is_once and node_calls.has_real_node():
            await node_calls.aask(node_calls.record_start, service.name, started, unique_id)
        return json.dumps(await function.acall(unique_id, arguments)).encode()

    async def handler(ctx: restate.Context, body: bytes) -> bytes:
        request = ctx.request()
        is_async = function.is_async and (limit_s is None or node_calls.is_virtual())
        step: Any = arun if is_async else run
        arguments, expires_at = (
            body.decode(errors="replace"),
            request.headers.get(node_calls.EXPIRY_HEADER),
        )
        unique_id = f"{request.id}/{ctx.uuid()}"
        return await ctx.run_typed(name, step, retried, unique_id, arguments, expires_at)

    async def record(ctx: restate.Context, _body: bytes) -> None:
        """Records that a job has started, so that an interrupted job does not run again."""

    # The version of the code is a digest of the source tree that has this module.
    handler.__module__, handler.__doc__ = function.function.__module__, function.function.__doc__
    record.__module__ = handler.__module__
    further: dict[str, Any] = {}
    raw = BytesSerde()
    if limit_s is not None:
        job_process.FUNCTIONS[target] = function
        further["abort_timeout"] = timedelta(seconds=limit_s) + START_MAX
    if is_once:
        # The policy covers crashes. An orderly stop uses no attempt, so it needs the record.
        service.handler(started, "*/*", input_serde=raw)(record)  # A codec fills an empty body.
        once = restate.InvocationRetryPolicy(max_attempts=1, on_max_attempts="kill")
        further["invocation_retry_policy"] = once
    service.handler(name, "*/*", input_serde=raw, output_serde=raw, **further)(handler)


def _check_expiry(expires_at: str | None) -> None:
    if expires_at is not None and node_calls.now_s() > float(expires_at):
        raise restate.TerminalError("the job has expired before it could start", 408)
