"""The service of a `Tasks`. Each process that runs it stores its limits and schedules."""

from __future__ import annotations

import re
from contextlib import suppress
from typing import Any, Final
from urllib.parse import quote

import restate

from restate_node.embedding import ConfigurationError, EmbeddedNode
from restate_node.tasks.execution import TaskFunction
from restate_node.tasks.handler import TaskHandler
from restate_node.tasks.options import TaskOptions
from restate_node.tasks.records import JobRequest, Retention, TaskName

_NAME: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")


class TaskService(restate.Service):
    """A service whose handlers are tasks."""

    def __init__(self, name: str, **options: Any) -> None:
        super().__init__(name, **options)
        self._tasks: dict[TaskName, TaskOptions] = {}
        self._retention = Retention(
            options.get("idempotency_retention"), options.get("journal_retention")
        )

    def add_task(self, function: TaskFunction, options: TaskOptions) -> JobRequest:
        """Define the task's handler, and return what all its jobs share. Raises ValueError."""
        task = function.task
        if not _NAME.fullmatch(task.handler) or task in self._tasks:
            raise ValueError(
                f"the name {task.handler!r} is taken, or is no ASCII identifier: give name="
            )
        if options.cron is not None:
            try:
                function.signature.encode((), {})
            except TypeError as error:
                raise ValueError(f"cron= passes no arguments, so give defaults: {error}") from None
        request = JobRequest(task, options.limits_of(task), self._retention)
        TaskHandler(function, options).add_to(self)
        self._tasks[task] = options
        return request

    async def __restate_node_set_up__(self, node: EmbeddedNode) -> None:
        try:
            await self._store_limits(node)
            await self._store_schedules(node)
        except (restate.HttpError, ConfigurationError) as error:
            text = f"the limits and schedules of {self.name} cannot be stored: {error}"
            raise ConfigurationError(text) from None
        with suppress(restate.HttpError):  # A worker without schedules needs no admin API.
            await self._remove_former_schedules(node)

    async def _store_limits(self, node: EmbeddedNode) -> None:
        limits = (options.limits_of(task) for task, options in self._tasks.items())
        if rules := [one.as_rule() for one in limits if one is not None]:
            await node.admin("PUT", "/limits/rules", rules)

    async def _store_schedules(self, node: EmbeddedNode) -> None:
        for task, options in list(self._tasks.items()):
            if options.cron is not None:
                limits = options.limits_of(task)
                await node.schedule(
                    _schedule_name(task),
                    str(task),
                    cron=options.cron,
                    time_zone=options.time_zone,
                    scope=limits and limits.scope,
                )

    async def _remove_former_schedules(self, node: EmbeddedNode) -> None:
        scheduled = {task for task, options in self._tasks.items() if options.cron is not None}
        path: str | None = "/schedules"
        while path is not None:
            page = await node.admin("GET", path)
            for found in page["schedules"]:
                task = TaskName(*found["target"].split("/", 1))
                is_ours = task.service == self.name and found["name"] == _schedule_name(task)
                if is_ours and task not in scheduled:
                    await node.unschedule(found["name"])
            path = page["next"] and f"/schedules?from={quote(page['next'])}"


def _schedule_name(task: TaskName) -> str:
    return f"tasks.{task.service}.{task.handler}"
