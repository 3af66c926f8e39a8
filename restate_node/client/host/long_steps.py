"""Warns when a long step delays the end of its process, or is interrupted by that end."""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum
from typing import ClassVar, Final

from restate_node.client.host.log_forwarding import logger

LONG_S: Final = 5.0
"""A longer wait for a step is logged."""
STEP_TIMEOUT_S: Final = 3600.0
"""The longest default wait of a stop: as long as any step may take. So the supervisor decides,
whose SIGKILL repeats no more work than a shorter timeout would.
"""
NAMED_MAX: Final = 5
WAITS: Final = "the stop waits up to %s for the running steps of %s%s: Ctrl-C ends them now"


class Conflict(StrEnum):
    """How a long step conflicts with the end of its process. The value is the warning."""

    DELAYS_END = "a step delays the end of this process"
    OUTLASTS = "a step outlasts stop_timeout_s, and runs again if this process ends before it"
    CANCELLED = "a step is cancelled after stop_timeout_s, and will run again"
    JOB_OUTLASTS = "the stop interrupts a job, which runs again unless it ends before this process"
    DELAYS_RECYCLING = "a step delays the restart of this gunicorn process"
    RECYCLED = "gunicorn replaces this process, so its unfinished steps will run again"


class LongSteps:
    """Logs the warning for a long step that delays this process's end, or is interrupted by it."""

    remedy: ClassVar[str] = "run long steps in a process of their own, with `restate-node worker`"
    timeout_s: ClassVar[float] = 0.0
    """How long running steps may go on, if that is longer than the stop timeout. Only `restate-node
    worker` sets it. During the stop, it returns to 0 once no step needs it.
    """

    is_dedicated: ClassVar[bool] = False
    """Whether this process is `restate-node worker`, whose stop closes nothing that a step uses."""

    @classmethod
    def announce_wait(cls, handlers: Mapping[str, str], left_s: float) -> None:
        """Log what the stop waits for. `handlers` has the handler's path of each invocation."""
        named = [f"{one} of {path.removeprefix('/invoke/')}" for one, path in handlers.items()]
        more = f" and {len(named) - NAMED_MAX} more" if len(named) > NAMED_MAX else ""
        limit = f"{left_s / 60:.0f} minutes" if left_s >= 120 else f"{left_s:.0f} s"
        logger.warning(WAITS, limit, ", ".join(named[:NAMED_MAX]), more)

    @classmethod
    def warn(cls, conflict: Conflict, invocation: str = "") -> None:
        logger.warning("%s%s: %s", conflict, invocation and f" ({invocation})", cls.remedy)
