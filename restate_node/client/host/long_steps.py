"""Warns when a long step delays the end of its process, or is interrupted by that end."""

from __future__ import annotations

from enum import StrEnum
from typing import ClassVar, Final

from restate_node.client.host.log_forwarding import logger

LONG_S: Final = 5.0
"""A longer wait for a step is logged."""


class Conflict(StrEnum):
    """How a long step conflicts with the end of its process. The value is the warning."""

    DELAYS_END = "a step delays the end of this process"
    OUTLASTS = "a step outlasts stop_timeout_s, and runs again if this process ends before it"
    CANCELLED = "a step is cancelled after stop_timeout_s, and will run again"
    JOB_OUTLASTS = "the stop interrupts a job, which runs again unless it ends before this process"
    DELAYS_RECYCLING = "a step delays the restart of this gunicorn worker"
    RECYCLED = "gunicorn replaces this worker, so its unfinished steps will run again"


class LongSteps:
    """Logs the warning for a long step that delays this process's end, or is interrupted by it."""

    remedy: ClassVar[str] = "run long steps in a process of their own, with `restate-node worker`"
    job_timeout_s: ClassVar[float] = 0.0
    """The stop timeout of jobs, if that is longer. Only `restate-node worker` sets it. During the
    stop, it returns to 0 once no job needs it.
    """

    @classmethod
    def warn(cls, conflict: Conflict, invocation: str = "") -> None:
        logger.warning("%s%s: %s", conflict, invocation and f" ({invocation})", cls.remedy)
