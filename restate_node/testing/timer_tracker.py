"""Tracks the tasks that wait for the wall clock: timers of partitions, invocations that wait for a
retry, and jobs that wait for their task's rate.

    Timers.run       ─┐ a probe records the tasks     earliest ─▶ how far time may jump
    Run.run_attempts ─┘ and drops those that ended    wakeup   ─▶ check the clock again
                                                      are_late ─▶ time must not jump

These tasks sleep by the monotonic clock until a time of the wall clock. A jump does not change the
monotonic clock, so they would sleep too long. That concerns not only tasks that are due at the end
of the jump, but also those due a millisecond later. So each task is woken at its own time.

A handler that waits in a scope also reaches its inactivity timeout by the wall clock. It frees its
slot then, so a limit lets as many calls begin as on a real node.

Nodes are not aware of this. While a cluster is under test, these functions are replaced by
equivalent ones. Killed processes are left out, because they wait for nothing.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from functools import wraps
from math import isclose
from typing import Any, Final, TypeAlias
from weakref import WeakKeyDictionary

from restate_node.protocol.limits.start_window import StartWindow
from restate_node.roles.worker.invoker.attempt import Attempt
from restate_node.roles.worker.invoker.job_pacer import POLL_MS
from restate_node.roles.worker.invoker.run import InvocationRun
from restate_node.roles.worker.invoker.throttles import Throttle
from restate_node.roles.worker.leader import timers
from restate_node.roles.worker.leader.timers import TimerService
from restate_node.runtime.simulated.hosts import Incarnation, current_incarnation
from restate_node.runtime.simulated.patching import Original, Patch, around, replaced
from restate_node.types.execution.attempts import ErrorCode
from restate_node.types.execution.rules import Rate

FAILURES_MAX: Final = 100
"""This many failures in a row end a test. The policy of the SDK's agents allows 100,000."""
MODEST_ATTEMPTS_MAX: Final = 1000
"""A policy that allows no more attempts than this runs to its end."""

Watched: TypeAlias = TimerService | InvocationRun
Drive: TypeAlias = Callable[[Any], Coroutine[Any, Any, None]]


class TimerTracker:
    """Tracks the timers and retries that wait for the wall clock, on all nodes of a cluster."""

    def __init__(self, failures_max: int | None) -> None:
        self._failures_max = failures_max
        """The test's own limit, which holds for all policies."""
        self._watched: dict[Watched, Incarnation | None] = {}
        self._throttles: dict[Throttle, Incarnation | None] = {}
        self._starts_ms: dict[StartWindow, int] = {}
        """When each task's rate lets its next job start. That job asks again within `POLL_MS`."""
        self._silences: WeakKeyDictionary[Attempt, tuple[float, int]] = WeakKeyDictionary()
        """Since when each waiting handler is silent, by the monotonic and by the wall clock."""
        self.given_up: set[InvocationRun] = set()
        """Runs that have interrupted their test once."""

    def patches(self) -> list[Patch]:
        """The patches that feed this tracker. They must be active before the first node starts."""
        return [
            replaced(timers, "EXPIRY_STEP_MS", 1),  # A test may advance time by just a retention.
            Patch(TimerService, "run", self._watch),
            Patch(InvocationRun, "run_attempts", self._watch),
            around(Throttle, "wait", self._note_throttle),
            around(StartWindow, "pause_ms", self._note_start),
        ]

    def are_throttled(self) -> bool:
        """Whether a call waits for a token of a rate limit. A jump of the time adds no token."""
        throttles = self._throttles.items()
        return any(one.has_waiters and (life is None or life.alive) for one, life in throttles)

    def earliest_ms(self, after_ms: int) -> int | None:
        """The earliest due time of a timer or retry after `after_ms`, or None."""
        timeouts_ms = self._inactivity_timeouts(after_ms).values()
        moments = *map(_due_ms, self._alive()), *self._starts_ms.values(), *timeouts_ms
        return min((at for at in moments if at is not None and at > after_ms), default=None)

    def are_late(self, now_ms: int) -> bool:
        """Whether a task is due but not done, because it waits for the log or its next poll."""
        if any(at <= now_ms <= at + POLL_MS for at in self._starts_ms.values()):
            return True
        return any(_is_late(watched, now_ms) for watched in self._alive())

    def hopeless(self) -> list[InvocationRun]:
        """The running invocations whose handlers have raised so often that the test should end."""
        runs = (run for run in self._alive() if isinstance(run, InvocationRun))
        return [run for run in runs if self._keeps_raising(run) and run not in self.given_up]

    def wakeup(self, now_ms: int) -> None:
        """Wake the tasks that are due now, although their monotonic timers have not expired."""
        for attempt, timeout_ms in self._inactivity_timeouts(now_ms).items():
            if timeout_ms <= now_ms:
                attempt.suspend()
        for watched in self._alive():
            due = _due_ms(watched)
            if due is None or due > now_ms:
                continue
            match watched:
                case TimerService():
                    watched.set(0)
                case InvocationRun():
                    watched.go_on()

    def _inactivity_timeouts(self, now_ms: int) -> dict[Attempt, int]:
        """When each handler that waits in a scope must suspend. Each jump asks for this first."""
        timeouts_ms: dict[Attempt, int] = {}
        now_s = asyncio.get_running_loop().time()
        for run in (run for run in self._alive() if isinstance(run, InvocationRun)):
            attempt, target = run.attempt, run.reporter.target
            if attempt is None or target is None or not (target.scope and attempt.is_blocked()):
                continue
            since = now_s - attempt.silent_s, now_ms - round(1000 * attempt.silent_s)
            known = self._silences.get(attempt)
            if known is None or not isclose(known[0], since[0], rel_tol=0, abs_tol=1e-6):
                known = self._silences[attempt] = since
            timeouts_ms[attempt] = known[1] + attempt.inactivity_timeout_ms
        return timeouts_ms

    def _alive(self) -> list[Watched]:
        return [watched for watched, life in self._watched.items() if life is None or life.alive]

    def _keeps_raising(self, run: InvocationRun) -> bool:
        failure, policy = run.last_failure, run.retry_policy
        if failure is None or failure.error_code is not ErrorCode.SERVICE_ERROR:
            return False
        if self._failures_max is not None:
            return run.failures_in_step >= self._failures_max
        # Only the SDK knows the limit of a step's own policy.
        has_own_policy = failure.next_retry_delay_ms is not None
        may_end = has_own_policy or (policy is not None and is_modest(policy.attempts_max))
        return run.failures_in_step >= (MODEST_ATTEMPTS_MAX if may_end else FAILURES_MAX)

    def _note_throttle(self, wait: Original, throttle: Throttle, *arguments: object) -> None:
        self._throttles[throttle] = current_incarnation.get()
        wait(throttle, *arguments)

    def _note_start(
        self, pause: Original, window: StartWindow, rate: Rate | None, now_ms: int
    ) -> int:
        self._starts_ms.pop(window, None)
        if pause_ms := pause(window, rate, now_ms):
            self._starts_ms[window] = now_ms + pause_ms
        return pause_ms

    def _watch(self, inner: Drive) -> Drive:
        @wraps(inner)
        async def watched(self_: Watched) -> None:
            self._watched[self_] = current_incarnation.get()
            try:
                await inner(self_)
            finally:
                self._watched.pop(self_, None)

        return watched


def is_modest(attempts_max: int | None) -> bool:
    """Whether a retry policy's limit of attempts is low enough for a test to wait it out."""
    return attempts_max is not None and attempts_max <= MODEST_ATTEMPTS_MAX


def failed_too_often(count: int) -> str:
    """The message of the `StuckError` for a handler that has failed `count` times in a row."""
    return f"a handler has failed {count} times in a row (failures_max= sets the limit)"


def _due_ms(watched: Watched) -> int | None:
    match watched:
        case TimerService():
            return watched.next_ms
        case InvocationRun():
            return None if watched.attempt is not None else watched.next_retry_ms


def _is_late(watched: Watched, now_ms: int) -> bool:
    due_ms = _due_ms(watched)
    is_due = due_ms is not None and due_ms <= now_ms
    return is_due or (isinstance(watched, TimerService) and watched.is_late)
