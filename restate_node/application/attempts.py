"""Runs the attempts that nodes send to this process, within its limit, and ends them in order.

An attempt is over when its task has ended, and all its threads have. A thread cannot be stopped. So
at a stop, an attempt with a running thread stays until its step is stored, and the step does not
begin again in another process.

The node counts the slots of its own link. This process subtracts those of attempts that the node no
longer knows, and waits for a free slot itself in case the node has not heard of that yet.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable, Coroutine
from contextlib import asynccontextmanager, nullcontext
from contextvars import Context
from dataclasses import dataclass
from typing import Any, Final, Protocol

from restate_node.application.errors import EmbeddingError
from restate_node.application.late_attempts import LateAttempts
from restate_node.application.loop_hooks import CURRENT, Attempt
from restate_node.application.node_log import logger
from restate_node.application.quiet_checks import quiet_if_check
from restate_node.application.step_threads import CALLS_MAX, StepThreads
from restate_node.application.tracing import continue_trace
from restate_node.runtime.asgi import AsgiApplication
from restate_node.runtime.asgi_calls import request_scope
from restate_node.runtime.link.connection import LinkConnection
from restate_node.runtime.link.requests import answer_with
from restate_node.runtime.link.stream import LinkStream
from restate_node.runtime.waiters import Waiters, wait_at_most
from restate_node.types.workers.link import CHECK_HEADER, INVOCATION_HEADER, LEFT, WAITING, Offer

END_POLL_S: Final = 0.05
RESULT_S_MAX: Final = 1.0
"""After the thread of a step has ended, for its result to reach the node."""
ENDED_IN_CALL: Final = "the process ends, and the call goes on without this step: call through ctx"
NO_ROOM: Final = (
    "a handler cannot wait for node.client here, because the callee might get no {}: call "
    "through ctx"
)


@dataclass(frozen=True, slots=True)
class Handlers:
    """What a process serves, and how."""

    application: AsgiApplication
    offer: Offer
    has_own_threads: bool = False
    """Whether plain `def` steps get a pool of their own, instead of the loop's."""


class TaskOwner(Protocol):
    """What attempts need of the `KeptLink`."""

    def new_context(self) -> Context: ...

    def spawn(
        self, activity: Coroutine[Any, Any, None], context: Context | None = None
    ) -> asyncio.Task[None]: ...


class Attempts:
    """Those of one process, on all its links."""

    def __init__(self, handlers: Handlers, tasks: TaskOwner, on_slots: Callable[[], None]) -> None:
        """`on_slots` runs when `slots_for` may have changed."""
        self._handlers = handlers
        self._tasks = tasks
        self._on_slots = on_slots
        self._limit = handlers.offer.slots
        self._threads = StepThreads(self._limit) if handlers.has_own_threads else None
        self._running: dict[Attempt, asyncio.Task[None]] = {}
        self._in_slots: dict[Attempt, None] = {}
        self._lingering: set[Attempt] = set()
        """Only their threads still run."""
        self._calls: dict[asyncio.Timeout, Attempt] = {}
        """The open ones of `node.client`, by what can end their wait."""
        self._ends = Waiters()
        self._is_ending = False

    def slots_for(self, link: LinkConnection) -> int | None:
        """How many attempts the node of this link may send at a time."""
        if self._limit is None:
            return None
        unknown = sum(one.link is not link or one in self._lingering for one in self._in_slots)
        return self._limit - unknown

    def accept(self, link: LinkConnection, stream: LinkStream, late: LateAttempts | None) -> None:
        """Answer a request that is meant for the SDK."""
        if self._is_ending:
            stream.abort(LEFT)
            return
        headers = dict(stream.head[2])
        invocation = None if CHECK_HEADER in headers else headers.get(INVOCATION_HEADER)
        attempt = Attempt(link, stream, invocation, self._threads, self._over)
        context = self._tasks.new_context()
        context.run(CURRENT.set, attempt)
        application = self._handlers.application
        if late is not None:
            application = late.guarded(application, stream)
        self._running[attempt] = self._tasks.spawn(
            self._run(attempt, application, headers), context
        )

    @asynccontextmanager
    async def calling(self) -> AsyncGenerator[None]:
        """Wait for the result of a call within the block. The node does not know that an attempt
        waits here, so some slot and thread must stay for the callee. Raises EmbeddingError.
        """
        attempt = CURRENT.get()
        if attempt is None or attempt not in self._in_slots:
            yield
            return
        if self._limit and len({attempt, *self._calls.values()}) >= self._limit:
            raise EmbeddingError(NO_ROOM.format(f"slot of concurrency={self._limit}"))
        if self._threads and len(self._calls) >= CALLS_MAX:
            raise EmbeddingError(NO_ROOM.format("thread"))
        wait = asyncio.timeout(None)
        try:
            with self._threads.with_one_more() if self._threads else nullcontext():
                async with wait:
                    self._calls[wait] = attempt
                    yield
        except TimeoutError:
            if not wait.expired():
                raise
            raise EmbeddingError(ENDED_IN_CALL) from None
        finally:
            self._calls.pop(wait, None)

    async def end(self, *, waits_for_threads: bool) -> None:
        """Take no further attempt, and give the running ones their time to end."""
        self._is_ending = True
        await wait_at_most(self._handlers.offer.stop_timeout_s, self._until_unasked())
        now_s = asyncio.get_running_loop().time
        in_threads: dict[Attempt, float] = {}
        while asked := [one for one in self._running if not one.stream.is_over]:
            self._end_calls_of_threads()
            for attempt in asked:
                if attempt.thread_count and waits_for_threads:
                    if attempt not in in_threads:
                        logger.warning("waiting for the thread of a step of %s", attempt.invocation)
                    in_threads[attempt] = now_s()
                elif attempt not in in_threads or now_s() - in_threads[attempt] > RESULT_S_MAX:
                    self._give_up(attempt, even_in_thread=not waits_for_threads)
            await wait_at_most(END_POLL_S, self._until_unasked())

    def resume(self) -> None:
        """Undo `end`."""
        self._is_ending = False

    def close(self) -> None:
        if self._threads is not None:
            self._threads.shutdown(wait=False)

    def _end_calls_of_threads(self) -> None:
        """Their callees may need this process, which takes no further attempt."""
        for wait, attempt in self._calls.items():
            if attempt.thread_count and not wait.expired():
                wait.reschedule(0)

    def _give_up(self, attempt: Attempt, *, even_in_thread: bool) -> None:
        """The end of the process, which follows at once, ends an attempt that is in a thread."""
        if attempt.forbid_threads():
            attempt.stream.abort(LEFT)
            self._running[attempt].cancel()
        elif even_in_thread:
            attempt.stream.end()

    async def _until_unasked(self) -> None:
        for attempt in list(self._running):
            await attempt.stream.ended()

    async def _run(
        self, attempt: Attempt, application: AsgiApplication, headers: dict[str, str]
    ) -> None:
        stream = attempt.stream
        try:
            if attempt.invocation is None:
                quiet_if_check(stream.head[2])
            elif not await self._take_slot(attempt):
                return
            continue_trace(headers)
            await answer_with(application, request_scope(*stream.head), stream)
        except Exception:
            logger.exception("the application has failed to answer %s", stream.head[1])
        except SystemExit as error:
            attempt.fail_unless_signalled(error)
        finally:
            stream.abort(LEFT if self._is_ending else "")
            del self._running[attempt]
            if not attempt.end_task():
                self._lingering.add(attempt)
                self._on_slots()

    async def _take_slot(self, attempt: Attempt) -> bool:
        """Wait for a slot, and for the same invocation's attempt from a lost link to end. False if
        the node has ended the attempt meanwhile.
        """
        while (self._limit and len(self._in_slots) >= self._limit) or self._has_double(attempt):
            if self._has_double(attempt) and not attempt.stream.is_over:
                attempt.stream.note(WAITING)
            await self._ends.wait()
            if attempt.stream.is_over:
                return False
        self._in_slots[attempt] = None
        return True

    def _has_double(self, attempt: Attempt) -> bool:
        return any(
            other.invocation == attempt.invocation and other.link is not attempt.link
            for other in self._lingering
        )

    def _over(self, attempt: Attempt) -> None:
        if attempt in self._in_slots:
            del self._in_slots[attempt]
            self._ends.wake()
        self._lingering.discard(attempt)
        if self._limit is not None:
            self._on_slots()
