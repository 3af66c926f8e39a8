"""Keeps the work for which this process has no thread on the node.

There it is visible, other workers can take it, and no timeout runs. The process tells the node a
limit for each handler, and hands back the attempts that have come before it could.

A call in that backlog may need no thread at all. So the process also takes a few *trials* of such a
handler, and hands each back at its first `def` step.

Drives `protocol.workers.backpressure`.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Callable, Iterable
from typing import Final

from restate_node.application.steps.execution import Execution
from restate_node.application.steps.threads import StepThreadPool
from restate_node.protocol.workers.backpressure import (
    FIRST_LIMIT,
    HandlerLoad,
    next_limit,
    trial_limit,
)
from restate_node.types.workers.link import TRIALS

INTERVAL_S: Final = 0.05
DELAYED_S: Final = 0.1
HAND_BACK_S: Final = 0.5
"""Before the leader stores the beginning of the step, which ties the call to this version."""
LONG_HAND_BACK_S: Final = 5.0
"""In a queue that moves, and after earlier steps. Handing back costs a replay, which an overloaded
process cannot afford, and a call that has begun is tied to its version.
"""
QUICK_S: Final = 0.5
UNSTORED_S: Final = 5.0
"""An older attempt counts as waiting for the world; the second if it has results to store."""


class Backpressure:
    """It runs no timer while all handlers are far from their limits."""

    def __init__(self, threads: StepThreadPool, on_limits: Callable[[], None]) -> None:
        self._threads = threads
        self._on_limits = on_limits
        self._loop = asyncio.get_running_loop()
        self.limits: dict[str, int] = {}
        """Those that differ from `FIRST_LIMIT`."""
        self._open = defaultdict[str, dict[Execution, float]](dict)
        """The attempts of each handler, with their beginnings."""
        self._due: dict[str, None] = {}
        self._without_trials: set[str] = set()
        """A trial of these handlers has waited for a thread, and could not be handed back."""

    def follow(self, execution: Execution) -> None:
        """Its attempt has begun, or has ended."""
        attempts = self._open[execution.handler]
        if execution.stream is None:
            attempts.pop(execution, None)
        else:
            attempts.setdefault(execution, self._loop.time())
        if len(attempts) > FIRST_LIMIT // 2 or self._is_limited(execution.handler):
            self.check_soon(execution.handler)

    def check_soon(self, handler: str) -> None:
        if not self._due:
            self._loop.call_later(INTERVAL_S, self._check)
        self._due[handler] = None

    def _is_limited(self, handler: str) -> bool:
        return handler in self.limits or handler + TRIALS in self.limits

    def _check(self) -> None:
        due, self._due = self._due, {}
        before = dict(self.limits)
        surplus = [execution for handler in due for execution in self._adjust(handler)]
        if self.limits != before:
            self._on_limits()
        for execution in reversed(surplus):  # The node puts each at the front of its queue.
            execution.hand_back()

    def _adjust(self, handler: str) -> list[Execution]:
        """Set its limit. Returns the attempts to hand back."""
        threads, attempts = self._threads, self._open[handler]
        delayed = self._waiting(handler, DELAYED_S)
        now_s = self._loop.time()
        waiting = [one for one, at_s in attempts.items() if _waits_for_world(one, now_s - at_s)]
        busy, free = threads.busy[handler], threads.free(handler)
        load = HandlerLoad(_regular(attempts), _regular(delayed), busy, free, _regular(waiting))
        former = self.limits.pop(handler, FIRST_LIMIT)
        if (limit := next_limit(former, load)) != FIRST_LIMIT:
            self.limits[handler] = limit
        trials = trial_limit(limit, load, len(waiting) - load.waiting)
        self._set_trials(handler, trials, is_delayed=len(delayed) > load.delayed)
        if limit != former or threads.has_queue(handler) or len(attempts) >= limit:
            self.check_soon(handler)
        is_moving = threads.ended.pop(handler, 0) > 0
        overdue = set(self._waiting(handler, LONG_HAND_BACK_S))
        return [
            one
            for one in filter(_has_not_begun, self._waiting(handler, HAND_BACK_S))
            if one in overdue or not (is_moving or _has_run_steps(one))
        ]

    def _set_trials(self, handler: str, limit: int, *, is_delayed: bool) -> None:
        self.limits.pop(handler + TRIALS, None)
        if not limit:
            self._without_trials.discard(handler)
        elif is_delayed:
            self._without_trials.add(handler)
        elif handler not in self._without_trials:
            self.limits[handler + TRIALS] = limit

    def _waiting(self, handler: str, seconds: float) -> list[Execution]:
        if not self._threads.has_queue(handler):
            return []
        since_s = self._loop.time() - seconds
        with_jobs = (one for one in self._open[handler] if one.jobs)
        return [one for one in with_jobs if one.queued_s is not None and one.queued_s <= since_s]


def _regular(executions: Iterable[Execution]) -> int:
    return sum(not one.is_trial for one in executions)


def _waits_for_world(execution: Execution, age_s: float) -> bool:
    if execution.jobs:
        return execution.has_thread
    if any(step.is_async for step in execution.running):
        return True
    return age_s > (UNSTORED_S if execution.steps else QUICK_S)


def _has_run_steps(execution: Execution) -> bool:
    return 0 not in execution.steps


def _has_not_begun(execution: Execution) -> bool:
    """Whether it has only `def` steps that wait for a thread."""
    steps = () if execution.has_other_waits else execution.steps.values()
    return execution.is_leased and bool(steps) and not any(step.has_begun for step in steps)
