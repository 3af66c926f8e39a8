"""The function behind one of Django's queues."""

from __future__ import annotations

import asyncio
import json
import sys
from typing import TYPE_CHECKING

from restate_node.tasks.django.records import TaskCall
from restate_node.tasks.execution import TaskFunction
from restate_node.tasks.records import JobAttempt
from restate_node.tasks.values import signature_of

if TYPE_CHECKING:
    from restate_node.tasks.django.records import DjangoTask


class QueueFunction(TaskFunction):
    """Its argument is a `TaskCall`, which may be of a task that only a later release has."""

    async def why_unfit(self, attempt: JobAttempt) -> str | None:
        """See `TaskFunction`."""
        try:
            call = TaskCall.of(json.loads(attempt.arguments.text))
            is_imported = call.task.rpartition(".")[0] in sys.modules
        except (TypeError, ValueError, AttributeError):
            return None  # No release can run it, so the job fails.
        try:  # A module may query the database, which Django refuses on a loop.
            task = (
                call.imported_task() if is_imported else await asyncio.to_thread(call.imported_task)
            )
        except Exception as error:
            return f"{call.task} cannot be imported ({error!r})"
        return None if attempt.arguments.positions is None else why_not_bound(task, call)


def why_not_bound(task: DjangoTask, call: TaskCall) -> str | None:
    """Why the arguments do not fit the parameters of the task. None if they do."""
    context = [None] if task.takes_context else []
    try:
        signature_of(task.func).bind(*context, *call.args, **call.kwargs)
    except TypeError as error:
        return f"{call.task}(): {error}"
    return None
