"""Leaves work on the node while this process has no thread for it.

There it is visible, other workers can take it, and no timeout runs. The process tells the node a
limit for each handler. Attempts that have come before that are held by `admission`, and handed back
unless a thread becomes free soon.

Drives `protocol.workers.backpressure`.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Callable
from typing import Final

from restate_node.client.steps.admission import Admission
from restate_node.client.steps.execution import Execution
from restate_node.client.steps.threads import Job, StepThreadPool
from restate_node.protocol.workers.backpressure import FIRST_LIMIT, HandlerLoad, next_limit
from restate_node.runtime.link.stream import LinkStream
from restate_node.types.workers.link import WAITING

INTERVAL_S: Final = 0.05
DELAYED_S: Final = 0.1
HAND_BACK_S: Final = 0.5
"""How long an attempt is held before it is handed back. After a second without an answer, the node
would take the process for stalled."""
INPUT_S_MAX: Final = 2.0
"""The longest wait for the input of an attempt. An unsupported SDK never reports its arrival."""
SESSION_INPUT_S: Final = 0.1
"""The longest wait for the input of a session, which never reports its arrival."""
QUICK_S: Final = 0.5
UNSTORED_S: Final = 5.0
"""The age from which an attempt with unstored results counts as waiting for something external.
Other attempts do from `QUICK_S`."""


class Backpressure:
    """Sets each handler's limit of attempts.

    It runs no timer while all are far from their limits.
    """

    def __init__(
        self, threads: StepThreadPool, sessions: frozenset[str], on_limits: Callable[[], None]
    ) -> None:
        """Create the backpressure for this thread pool. `sessions` names the session handlers."""
        self._threads = threads
        self._sessions = sessions
        self._on_limits = on_limits
        self._loop = asyncio.get_running_loop()
        self.admission = Admission(threads)
        self.limits: dict[str, int] = {}
        """The limits that differ from `FIRST_LIMIT`, by handler."""
        self._open = defaultdict[str, dict[Execution, float]](dict)
        """The open attempts of each handler, with their arrival times."""
        self._due: dict[str, None] = {}

    async def admit(self, execution: Execution, stream: LinkStream) -> None:
        """Wait until the attempt's handler may start, or the attempt has ended."""
        if not stream.is_over and (start := self.admission.hold(execution)) is not None:
            if not execution.is_leased:  # Its node takes no attempt back.
                stream.note(WAITING)
            self._check_soon(execution.handler)
            await start

    def note_job(self, execution: Execution, job: Job) -> None:
        """Record that the execution has submitted this job to the thread pool."""
        self.admission.note_job(execution)
        if job.thread is None:
            self._check_soon(execution.handler)

    def follow(self, execution: Execution) -> None:
        """Record that the execution's attempt has arrived or ended."""
        attempts = self._open[execution.handler]
        if execution.stream is not None:
            attempts.setdefault(execution, self._loop.time())
        elif attempts.pop(execution, None) is not None:
            self.admission.note_end(execution)
        if len(attempts) > FIRST_LIMIT // 2 or execution.handler in self.limits:
            self._check_soon(execution.handler)

    def hand_back_held(self) -> None:
        """Hand all held attempts back to the node, because the process is stopping."""
        _hand_back([one for held in self.admission.held.values() for one in held])

    def _check_soon(self, handler: str) -> None:
        if not self._due:
            self._loop.call_later(INTERVAL_S, self._check)
        self._due[handler] = None

    def _check(self) -> None:
        due, self._due = self._due, {}
        before = dict(self.limits)
        surplus = [execution for handler in due for execution in self._adjust(handler)]
        if self.limits != before:
            self._on_limits()
        _hand_back(surplus)

    def _adjust(self, handler: str) -> list[Execution]:
        """Recompute the handler's limit. Returns the attempts to hand back."""
        threads, now_s = self._threads, self._loop.time()
        attempts, held = self._open[handler], self.admission.held.get(handler, {})
        input_s = SESSION_INPUT_S if handler in self._sessions else INPUT_S_MAX
        delayed = waiting = 0
        for one, arrived_s in attempts.items():
            if (queued_s := arrived_s if one in held else one.queued_s) is not None:
                delayed += now_s - queued_s >= DELAYED_S
            else:
                waiting += _waits_for_world(one, now_s - arrived_s)
                if now_s - arrived_s > input_s:
                    self.admission.note_silence(one)
        busy, free = threads.busy[handler], threads.free(handler)
        former = self.limits.pop(handler, FIRST_LIMIT)
        load = HandlerLoad(len(attempts), delayed, busy, free, waiting, threads.has_queue(handler))
        limit = next_limit(former, load)
        if limit != FIRST_LIMIT:
            self.limits[handler] = limit
        if limit != former or held or load.has_queue or len(attempts) >= limit:
            self._check_soon(handler)
        # All go together: those of a later check would overtake the older ones on the node.
        is_overdue = any(now_s - attempts[one] >= HAND_BACK_S for one in held)
        return [one for one in held if one.is_leased] if is_overdue else []


def _hand_back(held: list[Execution]) -> None:
    for execution in reversed(held):  # The node puts each at the front of its queue.
        execution.hand_back()


def _waits_for_world(execution: Execution, age_s: float) -> bool:
    if execution.jobs or any(step.is_async for step in execution.running):
        return True
    return age_s > (UNSTORED_S if execution.steps else QUICK_S)
