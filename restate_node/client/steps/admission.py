"""Starts a handler only while none of its steps waits for a thread.

Until then its attempt is *held*. None of the user's code has run for a held attempt, so
`backpressure` may hand it back to the node. A handler that has started stays in this process.

A handler needs its input, and then some turns of the loop, to reach its first step. Meanwhile it
counts as using a thread. Otherwise a whole burst would start before the first step had to wait.

Drives `protocol.workers.backpressure`.
"""

from __future__ import annotations

import asyncio
from collections import Counter, defaultdict
from typing import Final

from restate_node.client.steps.execution import Execution
from restate_node.client.steps.threads import StepThreadPool
from restate_node.protocol.workers.backpressure import starts_allowed

START_TURNS: Final = 32
"""The turns of the loop within which a handler that has begun asks for a thread. After that, it is
taken to wait for something else."""


class Admission:
    """Decides when the handlers of this process may start. All collections are keyed by handler."""

    def __init__(self, threads: StepThreadPool) -> None:
        self._threads = threads
        self._loop = asyncio.get_running_loop()
        self.held: dict[str, dict[Execution, asyncio.Future[None]]] = {}
        """The held attempts of each handler, oldest first. No inner dictionary is empty."""
        self._starting = defaultdict[str, set[Execution]](set)
        self._expiring: set[str] = set()
        self._without_thread = Counter[str]()
        """For each handler, how many attempts have needed no thread since one of its steps last
        needed a thread."""
        threads.on_free = self._start_all

    def hold(self, execution: Execution) -> asyncio.Future[None] | None:
        """Delay the attempt if its handler must not start yet.

        Returns None if the handler may start now. Otherwise it returns a future that completes when
        the attempt may start, or has ended.
        """
        handler = execution.handler
        if self.held:
            self._wake(execution)  # The attempt that this one replaces.
        if execution.steps or execution.jobs or execution.is_cancelled:
            return None
        if handler not in self.held and self._has_room(handler):
            self._starting[handler].add(execution)
            return None
        start = self.held.setdefault(handler, {})[execution] = self._loop.create_future()
        self._start(handler)
        return start

    def note_job(self, execution: Execution) -> None:
        """Record that the execution has asked for a thread."""
        self._without_thread[execution.handler] = 0
        self._starting[execution.handler].discard(execution)

    def note_begin(self, execution: Execution) -> None:
        """Record that the execution's handler has got its input."""
        if execution.handler in self.held:
            self._start(execution.handler)

    def note_silence(self, execution: Execution) -> None:
        """Stop reserving a thread for an attempt whose handler is overdue in reporting its start.

        Some SDKs never report a handler's start.
        """
        if execution.seed is None and execution in self._starting[execution.handler]:
            self._needs_no_thread(execution.handler, {execution})

    def note_async_step(self, execution: Execution) -> None:
        """Record the start of an async step, which may ask for a thread in its first turn."""
        if execution in self._starting[execution.handler]:
            self._loop.call_soon(self._needs_no_thread, execution.handler, {execution})

    def note_end(self, execution: Execution) -> None:
        """Record that the execution's attempt has ended."""
        if self.held:
            self._wake(execution)
        if execution in self._starting[execution.handler]:
            self._needs_no_thread(execution.handler, {execution})

    def _needs_no_thread(self, handler: str, executions: set[Execution]) -> None:
        executions &= self._starting[handler]
        self._starting[handler] -= executions
        self._without_thread[handler] += len(executions)
        if handler in self.held:
            self._start(handler)

    def _has_room(self, handler: str) -> bool:
        threads = self._threads
        return not threads.has_queue(handler) and len(self._starting[handler]) < starts_allowed(
            threads.busy[handler], threads.free(handler), self._without_thread[handler]
        )

    def _start_all(self) -> None:
        for handler in list(self.held):
            self._start(handler)

    def _start(self, handler: str) -> None:
        starting = self._starting[handler]
        while handler in self.held and self._has_room(handler):
            starting.add(oldest := next(iter(self.held[handler])))
            self._wake(oldest)
        is_waiting = handler in self.held and handler not in self._expiring
        if is_waiting and (begun := {one for one in starting if one.seed is not None}):
            self._expiring.add(handler)
            self._expire(handler, begun, START_TURNS)

    def _expire(self, handler: str, executions: set[Execution], turns: int) -> None:
        if turns and not executions.isdisjoint(self._starting[handler]):
            self._loop.call_soon(self._expire, handler, executions, turns - 1)
        else:
            self._expiring.remove(handler)
            self._needs_no_thread(handler, executions)

    def _wake(self, execution: Execution) -> None:
        held = self.held.get(execution.handler)
        if held and (start := held.pop(execution, None)) is not None:
            if not held:
                del self.held[execution.handler]
            if not start.done():
                start.set_result(None)
