"""Plain functions as jobs. A task is an ordinary handler with one step.

    task.delay(…) ─▶ values ─▶ node_calls ─▶ node ─▶ execution ─▶ the function
                                                         └─▶ job_process ─▶ guard ─▶ the function

    registry      `Tasks`: the service, with its rules and schedules
    task          `Task`, which enqueues
    job           `Job`, the handle of one run
    values        arguments and results as JSON, by their annotations
    node_calls    all that a caller asks of the node
    execution     the handler of a task, and the keys of a job's children
    job_process   runs a job in a process that can be ended; `guard` is its parent
    django/       the backend for `django.tasks`

This package imports only the standard library, the SDK, and the public API of `restate_node`.
"""

from restate_node.installation import Extra

if not Extra.SDK.is_installed:
    raise ModuleNotFoundError(Extra.SDK.why_missing("a task"), name="restate")

from restate_node.tasks.job import Job
from restate_node.tasks.job_process import JobProcessError
from restate_node.tasks.registry import Tasks
from restate_node.tasks.task import Task

__all__ = ["Job", "JobProcessError", "Task", "Tasks"]
