"""What `restate_node.tasks` and a node tell each other about jobs.

A task is a handler with one step, and a job is an invocation of a task. Callers and workers are
deployed in either order, so a job waits until some worker can run it.

Applications import this module, so it MUST need only the standard library.
"""

import hashlib
from typing import Final, Literal, TypeAlias

JobStatus: TypeAlias = Literal["waiting", "started", "succeeded", "failed", "cancelled"]

SCOPE_CHARACTERS_MAX: Final = 36
TASK_KEY: Final = "restate-node.task"
"""The metadata of each handler of a `Tasks` has this key."""
DECLARATION_KEY: Final = "restate-node.declaration"
"""JSON with the `limits`, `cron` and `time_zone` of a task, as far as it has them. Deployments up
to format 9 lack it.
"""
STATUS_PARAMETER: Final = "job"
"""With this query parameter, the ingress adds a `JobStatus` of the same name to a status."""
ON_WORKER_FIELD: Final = "onWorker"
"""The ingress then also adds this field, if a worker has an attempt of the invocation."""
INPUT_ROUTE: Final = "/internal/invocations/{invocation}/input"
NO_WORKER: Final = "no worker can run this job yet: "
"""The prefix of the reason why a job waits for other code. A worker declines a job with such an
error."""

# ---------------------------------------------------------------- headers of a job

EARLY_HEADER: Final = "x-restate-early-send"
"""Asks the node to accept a send on a link, although its handler is not registered. The value is
`OUTCOME,JOURNAL`: the declared retentions in milliseconds, each of which may be empty. The input of
a job that was accepted in this way has this header, too.
"""
POSITIONS_HEADER: Final = "job-positions"
"""The number of arguments given by position. It also shows that the caller has checked them against
its own code."""
SIGNATURE_HEADER: Final = "job-signature"
"""A digest of the parameters that the task has in the code of the caller."""
UNSET_HEADER: Final = "job-unset-fields"
"""The fields of the Pydantic models among the arguments that the caller has not set."""
CHANGES_HEADER: Final = "job-changed-fields"
"""The fields of the dataclasses among the arguments that their classes would not restore."""
ZONES_HEADER: Final = "job-time-zones"
"""The names of the time zones of the datetimes among the arguments."""
DETAILS_HEADER: Final = "job-result-details"
"""Present if the caller can read a result that carries its changed fields and its time zones."""
IDEMPOTENCY_KEY_BYTES_MAX: Final = 16 * 1024
DELAY_MS_MAX: Final = 5_000 * 366 * 24 * 60 * 60 * 1000
"""The ingress has these two limits for each call. The caller of a job checks them itself."""

NAME_HEADER: Final = "job-name"
"""The name of the job in lists, if its handler runs several functions."""
SCHEDULE_HEADER: Final = "x-restate-schedule"
"""The name of the schedule that has sent the job."""
EXPIRY_HEADER: Final = "job-expires-at"
"""The time at which the job expires, in seconds since 1970."""

# ---------------------------------------------------------------- headers of an attempt

RESULT_BYTES_HEADER: Final = "x-restate-job-result-max"
"""The size limit of the result. The node fails a job whose result has more bytes."""
ATTEMPT_HEADER: Final = "x-restate-job-attempt"
"""The number of this attempt. The first attempt lacks it."""
TIMED_OUT_HEADER: Final = "x-restate-job-timed-out"
"""Present if the previous attempt was ended by the timeout of its step."""
ATTEMPTS_CAP_HEADER: Final = "x-restate-job-attempts-max"
"""The node's `max-retry-policy-max-attempts`, if it is set."""
RETENTION_CAP_HEADER: Final = "x-restate-job-retention-max"
"""The node's `max-idempotency-retention` as text, if it shortens the retention of this job."""


def scope_of(service: str, handler: str) -> str:
    """The scope whose rule has the limits of a task."""
    scope = f"{service}.{handler}"
    if len(scope) <= SCOPE_CHARACTERS_MAX:
        return scope
    suffix = f"-{hashlib.sha256(scope.encode()).hexdigest()[:8]}"
    return scope[: SCOPE_CHARACTERS_MAX - len(suffix)] + suffix
