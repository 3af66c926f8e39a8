"""Tracks the step threads that still run although their invocations have ended.

Python cannot stop a thread, and a thread that calls a silent server may never end. So the log and
`doctor` name their handlers. Other threads replace them, up to a bound, unless `concurrency=`
limits the process: a slow server must not get more load.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Final

from restate_node.client.host.log_forwarding import logger
from restate_node.client.steps.execution import Execution
from restate_node.client.steps.threads import Job, StepThreadPool

GRACE_S: Final = 2.0
"""The time that a step gets to notice `should_stop`, before the next one runs beside it."""
ABANDONED_MAX: Final = 256
ABANDONED: Final = "a thread of %s still runs, although %s no longer needs it: %s"
_REMEDY: Final = "give its blocking calls a timeout, or let it ask restate_node.should_stop()"
_TOO_MANY: Final = "there are too many, so it keeps its slot: restart this process"


class AbandonedThreads:
    """The threads of this process whose invocations have ended."""

    def __init__(
        self, threads: StepThreadPool, on_change: Callable[[], None], *, may_replace: bool
    ) -> None:
        self._may_replace = may_replace
        self._threads = threads
        self._on_change = on_change
        self._handlers: dict[Job, str] = {}
        self.counts: dict[str, int] = {}
        """The number of abandoned threads by handler, as in `link.ABANDONED`. Each change replaces
        the dictionary."""

    def add(self, execution: Execution) -> None:
        """Count the running threads of this execution as abandoned. Idempotent."""
        jobs = [job for job in execution.jobs if job.thread and job not in self._handlers]
        has_room = len(self._handlers) + len(jobs) <= ABANDONED_MAX
        remedy = _TOO_MANY if self._may_replace and not has_room else _REMEDY
        handler = execution.handler.removeprefix("/invoke/")
        for job in jobs:
            logger.warning(ABANDONED, handler, execution.invocation, remedy)
            self._handlers[job] = handler
            job.at_end.append(self._ended)
            if self._may_replace and has_room:
                self._threads.replace_thread(job)
        self._count()

    def _ended(self, job: Job) -> None:
        del self._handlers[job]
        self._count()

    def _count(self) -> None:
        self.counts = dict(Counter(self._handlers.values()))
        self._on_change()
