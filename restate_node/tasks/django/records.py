"""The records that the node stores for a Django task, so that results need no database table.

    the job's input                  `TaskCall`
    its output, or its failure       `TaskRun`

Sites and workers of two releases read each other's records, so a reader ignores unknown fields.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass, fields, replace
from datetime import datetime
from pkgutil import resolve_name
from typing import TYPE_CHECKING, Any, Final, TypeAlias, cast

import restate

from restate_node.tasks.django.api import base
from restate_node.tasks.records import Json

if TYPE_CHECKING:
    DjangoTask: TypeAlias = base.Task[..., Any]
    TaskResult: TypeAlias = base.TaskResult[Any]

SEPARATOR: Final = "\nrecord: "
"""In the message of a failure, it separates the text for people from the `TaskRun`."""


@dataclass(frozen=True)
class TaskCall:
    """A call of a Django task. Times are in ISO 8601."""

    task: str
    """The dotted path of the task."""
    queue: str
    backend: str
    args: list[Json]
    kwargs: dict[str, Json]
    enqueued_at: str | None = None
    run_after: str | None = None

    @staticmethod
    def of(document: Mapping[str, object]) -> TaskCall:
        return TaskCall(**_known_fields(TaskCall, document))

    def without_times(self) -> str:
        """The call as JSON without timestamps, which is the same in each attempt of its caller."""
        times = "enqueued_at", "run_after"
        return json.dumps({name: one for name, one in vars(self).items() if name not in times})

    def imported_task(self) -> DjangoTask:
        """Import the task.

        Raises what the import raises, and TerminalError if the path names no task.
        """
        found = resolve_name(self.task)
        if not isinstance(found, base.Task):
            raise restate.TerminalError(f"{self.task} is no task", 400)
        return cast("DjangoTask", found).using(
            backend=self.backend, queue_name=self.queue, run_after=_time_of(self.run_after)
        )


@dataclass(frozen=True)
class TaskRun:
    """The record of a Django task's last attempt. It is empty before the task has started."""

    started_at: str | None = None
    finished_at: str | None = None
    worker: str | None = None
    attempt: int = 1
    value: Json = None
    error: str | None = None
    """The dotted path of the exception's class."""
    traceback: str | None = None

    @staticmethod
    def of(document: Mapping[str, object]) -> TaskRun:
        return TaskRun(**_known_fields(TaskRun, document))

    @staticmethod
    def of_failure(message: str) -> TaskRun:
        """Parse a message from `as_failure`, or a failure of the node, such as a cancellation."""
        text, is_ours, record = message.rpartition(SEPARATOR)
        if not is_ours:
            return TaskRun(error="restate.exceptions.TerminalError", traceback=message)
        return replace(TaskRun.of(json.loads(record)), traceback=text.partition("\n")[2])

    def as_document(self) -> dict[str, Json]:
        return {name: value for name, value in vars(self).items() if value is not None}

    def as_failure(self, headline: str) -> str:
        """The message of the job's failure: one line, the traceback, and the other fields."""
        record = json.dumps(replace(self, traceback=None).as_document())
        return f"{' '.join(headline.splitlines())}\n{self.traceback}{SEPARATOR}{record}"


def task_result(
    task: DjangoTask, job_id: str, call: TaskCall, status: str, run: TaskRun
) -> TaskResult:
    """Build Django's `TaskResult` from a call and its run."""
    error = base.TaskError(exception_class_path=run.error or "", traceback=run.traceback or "")
    result: TaskResult = base.TaskResult(
        task=task,
        id=job_id,
        status=base.TaskResultStatus[status],
        enqueued_at=_time_of(call.enqueued_at),
        started_at=_time_of(run.started_at),
        last_attempted_at=_time_of(run.started_at),
        finished_at=_time_of(run.finished_at),
        args=call.args,
        kwargs=call.kwargs,
        backend=call.backend,
        errors=[error] if run.error else [],
        # Django counts the attempts by these ids.
        worker_ids=[*["unknown"] * (run.attempt - 1), run.worker] if run.worker else [],
    )
    object.__setattr__(result, "_return_value", run.value)
    return result


def _known_fields(kind: type[TaskCall | TaskRun], document: Mapping[str, object]) -> dict[str, Any]:
    return {field.name: document[field.name] for field in fields(kind) if field.name in document}


def _time_of(text: str | None) -> datetime | None:
    return None if text is None else datetime.fromisoformat(text)
