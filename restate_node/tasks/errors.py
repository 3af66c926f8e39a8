"""The errors of jobs."""

from __future__ import annotations

import json
from typing import Final

import restate

REASON_CHARACTERS_MAX: Final = 1000


class _NoResultError(restate.HttpError):
    """A job has no result.

    The text is its failure as lists show it, such as `[500] KeyError('vat')`.
    """

    def __init__(self, status_code: int, message: str, body: str | None = None) -> None:
        super().__init__(status_code, message, body)
        reason = str(json.loads(body)["message"] if body else message)[:REASON_CHARACTERS_MAX]
        # A job may quote a user's text, which must not act on a terminal.
        shown = "".join(one if one.isprintable() else ascii(one)[1:-1] for one in reason)
        self.args = (f"[{status_code}] {shown}",)


class JobFailedError(_NoResultError):
    """The job has ended with an exception, or has expired."""


class JobCancelledError(_NoResultError):
    """The job was cancelled or killed."""


class JobNotFoundError(_NoResultError):
    """The node has no job with this id, as after the job's retention."""


class JobProcessError(Exception):
    """A job with a time limit has raised, or its process has died. A note has its traceback."""


class RaisedInProcessError(JobProcessError):
    """Represents an exception raised in a job's process. Its text is the original's `repr`."""

    def __repr__(self) -> str:
        """The `repr` of the original exception, which the SDK stores as the job's failure."""
        return str(self)


class CodeChangedError(Exception):
    """A process could not start a job, and its worker's files have changed. The job has not run."""


for _error in (JobFailedError, JobCancelledError, JobNotFoundError, JobProcessError):
    _error.__module__ = "restate_node.tasks"  # Tracebacks show the module that programs import.
