"""Plain functions as jobs. A task is an ordinary handler with one step.

    task.delay(…) ─▶ JobRequest ─▶ node ─▶ handler ─▶ JobAttempt ─▶ execution ─▶ the function
                                              └─▶ job_process ─▶ guard ─▶ process_main ─▶ execution

    registry, task, job, errors   the public classes
    records, options              a job and a task as values
    signature, values             arguments and results as JSON, by their annotations
    node_calls, node_access       what a caller asks of the node, and how it finds the node
    older_nodes                   the reader for nodes up to 0.8.0
    service, handler              the SDK's service with its limits and schedules, and each handler
    execution                     calls the function, and derives the keys of a job's children
    job_process                   runs a job in a process that can be ended
    django/                       the backend for `django.tasks`

This package imports only the standard library, the SDK, and the public API of `restate_node`.
"""

from restate_node.installation import Extra

if not Extra.SDK.is_installed:
    raise ModuleNotFoundError(Extra.SDK.why_missing("a task"), name="restate")

from restate_node.tasks.errors import JobProcessError
from restate_node.tasks.job import Job
from restate_node.tasks.registry import Tasks
from restate_node.tasks.task import Task

__all__ = ["Job", "JobProcessError", "Task", "Tasks"]
