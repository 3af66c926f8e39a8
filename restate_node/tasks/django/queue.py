"""The task function that runs the jobs of one of Django's queues."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable
from functools import cache
from typing import TYPE_CHECKING, Final

from restate_node.tasks.django.records import TaskCall
from restate_node.tasks.execution import TaskFunction
from restate_node.tasks.records import EncodedArguments, JobAttempt
from restate_node.tasks.signature_digest import signature_digest
from restate_node.tasks.values import signature_of

if TYPE_CHECKING:
    from restate_node.tasks.django.records import DjangoTask

_imported_paths: Final = set[str]()
"""The task paths whose import has finished. `sys.modules` cannot tell: it also has a module that a
thread still imports, whose lock would block a loop."""


class QueueFunction(TaskFunction):
    """The task function that runs the jobs of one Django queue.

    Its argument is a `TaskCall`, whose task may exist only in a later release of the application.
    """

    async def why_unfit(self, attempt: JobAttempt) -> str | None:
        """Why this release of the application cannot run the job, or None if it may try."""
        try:
            call = TaskCall.of(json.loads(attempt.arguments.text))
        except (TypeError, ValueError, AttributeError):
            return None  # No release can run it, so the job fails.
        if type(call.task) is not str:
            return None
        is_imported = call.task in _imported_paths
        try:  # A module may query the database, which Django refuses on a loop.
            task = (
                call.imported_task() if is_imported else await asyncio.to_thread(call.imported_task)
            )
        except Exception as error:
            return f"{call.task} cannot be imported ({error!r})"
        _imported_paths.add(call.task)
        if attempt.arguments.signature in (None, _digest(task.func)):
            return None
        return _why_not_bound(task, call, only_keywords=attempt.arguments.positions is None)


def checked_arguments(task: DjangoTask, call: TaskCall, text: str) -> EncodedArguments:
    """Encode a call, and record which arguments fit the caller's code: all, keywords only, or none.

    Django accepts any arguments, and a decorator may add some. So a worker repeats only the check
    that has passed here. A call that fits no release then fails, instead of waiting for a release
    that fits.
    """
    if _why_not_bound(task, call, only_keywords=False) is None:
        return EncodedArguments(text, len(call.args), _digest(task.func))
    if _why_not_bound(task, call, only_keywords=True) is None:
        return EncodedArguments(text, None, _digest(task.func))
    return EncodedArguments(text)


@cache
def _digest(function: Callable[..., object]) -> str:
    """The digest of the function's parameters, without the annotations, which Django ignores."""
    return signature_digest(signature_of(function), {})


def _why_not_bound(task: DjangoTask, call: TaskCall, *, only_keywords: bool) -> str | None:
    """Why the arguments do not fit the parameters of the task. None if they do."""
    context = [None] if task.takes_context else []
    try:
        if only_keywords:
            signature_of(task.func).bind_partial(**call.kwargs)
        else:
            signature_of(task.func).bind(*context, *call.args, **call.kwargs)
    except TypeError as error:
        return f"{call.task}(): {error}"
    return None
