"""The service of a `Tasks`. Its handlers declare their limits and schedules."""

from __future__ import annotations

import re
from typing import Any, Final
from weakref import WeakSet

import restate

from restate_node.client.api.declarations import until_stored
from restate_node.embedding import EmbeddedNode
from restate_node.tasks.connections import relay_outbox
from restate_node.tasks.execution import TaskFunction
from restate_node.tasks.handler import TaskHandler
from restate_node.tasks.options import TaskOptions
from restate_node.tasks.records import JobRequest, Json, Retention

_NAME: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")

_relaying: Final = WeakSet[EmbeddedNode]()


class TaskService(restate.Service):
    """A service whose handlers are tasks."""

    def __init__(self, name: str, **options: Any) -> None:
        super().__init__(name, **options)
        self._declared: dict[str, dict[str, Json]] = {}
        self._modules: dict[str, str] = {}
        """The module that defines each task."""
        self._retention = Retention(
            options.get("idempotency_retention"), options.get("journal_retention")
        )

    def add_task(self, function: TaskFunction, options: TaskOptions) -> JobRequest:
        """Define the task's handler, and return the request template for its jobs.

        Raises ValueError.
        """
        task = function.task
        if not _NAME.fullmatch(task.handler):
            raise ValueError(f"the name {task.handler!r} is no ASCII identifier: give name=")
        if (module := self._modules.get(task.handler)) is not None:
            raise ValueError(
                f"the name {task.handler!r} is taken by a task in the module {module}: give name="
            )
        if options.cron is not None:
            try:
                function.signature.encode((), {})
            except TypeError as error:
                raise ValueError(f"cron= passes no arguments, so give defaults: {error}") from None
        request = JobRequest(task, options.scope_of(task), self._retention)
        TaskHandler(function, options).add_to(self)
        self._declared[task.handler] = options.declaration
        self._modules[task.handler] = str(function.function.__module__)
        return request

    async def __restate_node_set_up__(self, node: EmbeddedNode) -> None:
        if (link := getattr(node, "_link", None)) is None:  # The node of the test fixture has none.
            return
        await until_stored(link, self.name, self._declared)
        if node not in _relaying:
            _relaying.add(node)
            link.spawn(relay_outbox(node))
