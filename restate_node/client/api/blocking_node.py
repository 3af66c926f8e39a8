"""The node for programs without asyncio. Handlers run on a loop in a thread.

    any thread ─▶ BlockingNode ─▶ loop in the thread ─▶ EmbeddedNode ─▶ link

A fork copies neither the thread nor the link. So a child opens its own at its first call. Children
that make no call run no handlers, except the workers in `host.web_servers`. The children of steps
never run handlers: see `host.child_processes`.
"""

from __future__ import annotations

import asyncio
import os
import sys
import threading
from collections.abc import Awaitable, Callable, Generator, Mapping
from concurrent.futures import CancelledError
from contextlib import suppress
from dataclasses import replace
from datetime import timedelta, tzinfo
from typing import Any, ClassVar, TypeVar

from restate_node.client.api.blocking_client import BlockingClient
from restate_node.client.api.bootstrap import ClientConfig
from restate_node.client.api.invocations import LISTED_DEFAULT, InvocationInfo, Status
from restate_node.client.api.node import EmbeddedNode
from restate_node.client.api.open_nodes import LoopNode, OpenNode, blocking_nodes
from restate_node.client.api.schedules import CatchUp, Handler, Overlap
from restate_node.client.connection.reconnecting_client import CLOSED
from restate_node.client.errors import (
    ConfigurationError,
)
from restate_node.client.host.graceful_shutdown import interruptible
from restate_node.client.host.loop_thread import LoopThread
from restate_node.client.host.request_waits import WebServer
from restate_node.client.host.stop_signals import Interrupts
from restate_node.client.steps.attempt import CURRENT
from restate_node.client.streams.relay import StreamRelay
from restate_node.types.execution.streams import StreamEvent

Result = TypeVar("Result")


class BlockingNode:
    """`EmbeddedNode` without `await`. Any thread may use it."""

    def __init__(self, config: ClientConfig) -> None:
        self._config = config
        self._threads: dict[int, LoopThread] = {}
        self._locks: dict[int, threading.Lock] = {}
        """Threads and locks are kept by process id: a fork must not use those of its parent."""
        self._is_closed = False
        self._has_wound_down = False
        self.client = BlockingClient(self._run, lambda node: node.client)
        """The methods of the SDK's client, which here return their results."""
        self._offered = _Offered(self)

    @property
    def pid(self) -> int:
        """The process id of an embedded node, or 0. See `EmbeddedNode.pid`."""
        return self.thread().node.pid

    def idle(self, timeout_s: float | None = None) -> None:
        """Wait until every invocation is completed or paused. See `EmbeddedNode.idle`.

        Args:
            timeout_s: The longest wait.

        Raises:
            TimeoutError: Some invocations are still open.
        """
        self._run(lambda node: asyncio.wait_for(node.idle(), timeout_s), needs_handlers=True)

    def result(self, invocation_id: str, timeout_s: float | None = None) -> Any:
        """Wait for the result of a sent call. See `EmbeddedNode.result`."""
        return self._run(lambda node: node.result(invocation_id, timeout_s), needs_handlers=True)

    def request(self, method: str, path: str, document: object = None) -> Any:
        """Send a request to a route of the ingress. See `EmbeddedNode.request`."""
        is_send = path.partition("?")[0].endswith("/send")
        return self._run(
            lambda node: node.request(method, path, document), needs_handlers=not is_send
        )

    def admin(self, method: str, path: str, body: object = None) -> Any:
        """Send a request to the admin API. See `EmbeddedNode.admin`."""
        return self._run(lambda node: node.admin(method, path, body))

    def metrics(self) -> str:
        """The node's metrics in the text format of Prometheus."""
        return self._run(lambda node: node.metrics())

    def invocations(
        self,
        *,
        service: str | None = None,
        handler: str | None = None,
        key: str | None = None,
        status: Status | None = None,
        limit: int = LISTED_DEFAULT,
    ) -> list[InvocationInfo]:
        """List the newest invocations that match. See `EmbeddedNode.invocations`."""
        return self._run(
            lambda node: node.invocations(
                service=service, handler=handler, key=key, status=status, limit=limit
            )
        )

    def stream(
        self, invocation_id: str, *, after: str | None = None, status: bool = False
    ) -> Generator[StreamEvent]:
        """Read the events of an invocation's stream. See `EmbeddedNode.stream`."""
        thread = self.thread()
        events = thread.node.stream(invocation_id, after=after, status=status)
        try:
            while (event := self._run(lambda _: anext(events, None))) is not None:
                yield event
        except CancelledError:  # The loop has ended while the reader waited to resume.
            raise ConfigurationError(CLOSED) from None
        except GeneratorExit:
            with suppress(RuntimeError):  # The loop is closed, and has closed the events.
                thread.link.loop.call_soon_threadsafe(lambda: thread.link.spawn(events.aclose()))
            raise

    def relay(self, invocation_id: str, headers: Mapping[str, str]) -> StreamRelay:
        """Pass an invocation's stream on to a browser. See `EmbeddedNode.relay`."""
        return self._run(lambda node: node.relay(invocation_id, headers))

    def cancel(self, invocation_id: str) -> bool:
        """Cancel an invocation. See `EmbeddedNode.cancel`."""
        return self._run(lambda node: node.cancel(invocation_id))

    def schedule(
        self,
        name: str,
        handler: Handler,
        *,
        cron: str | None = None,
        every: timedelta | None = None,
        key: str | None = None,
        arg: object = None,
        time_zone: str | tzinfo | None = None,
        overlap: Overlap | None = None,
        catch_up: CatchUp = "last",
        jitter: timedelta | None = None,
        scope: str | None = None,
        limit_key: str | None = None,
    ) -> None:
        """Create or update the schedule with this name. See `EmbeddedNode.schedule`."""
        self._run(
            lambda node: node.schedule(
                name,
                handler,
                cron=cron,
                every=every,
                key=key,
                arg=arg,
                time_zone=time_zone,
                overlap=overlap,
                catch_up=catch_up,
                jitter=jitter,
                scope=scope,
                limit_key=limit_key,
            )
        )

    def unschedule(self, name: str) -> bool:
        """Remove a schedule. Returns False if there is none with this name."""
        return self._run(lambda node: node.unschedule(name))

    def close(self) -> None:
        """Run no further handlers in this process. Idempotent."""
        self._is_closed = True
        blocking_nodes.pop(self._offered, None)
        with suppress(KeyError):
            self._threads[os.getpid()].close()

    def thread(self) -> LoopThread:
        """The node's event loop thread in this process, started if needed.

        Raises EmbeddingError.
        """
        pid = os.getpid()
        with self._locks.setdefault(pid, threading.Lock()):
            if self._is_closed:
                attempt, closing = CURRENT.get(), self._threads.get(pid)
                if (
                    attempt is None
                    or not attempt.has_task
                    or closing is None
                    or not closing.is_alive
                ):
                    raise ConfigurationError(CLOSED)
                return closing  # The link stays for this step, which may still send.
            if pid not in self._threads or not self._threads[pid].is_alive:
                self._threads[pid] = LoopThread(self._config)
            return self._threads[pid]

    def _offer(self) -> None:
        """Let `current_node` find this node, until it is closed."""
        blocking_nodes[self._offered] = self._config.cluster

    def _note_end(self, error: object) -> None:
        """Record the exception with which the program ends. See `ReconnectingClient.note_end`."""
        Interrupts.note_end(error)
        with suppress(KeyError):
            self._threads[os.getpid()].link.note_end(error)

    def _run(
        self, call: Callable[[EmbeddedNode], Awaitable[Result]], *, needs_handlers: bool = False
    ) -> Result:
        thread = self.thread()
        if self._has_wound_down:  # The caller may wait for a handler, which only this process has.
            self._has_wound_down = False
            thread.run(lambda _: thread.link.serve_again())
        return thread.run(call)


class _Offered(OpenNode):
    """Adapts a `BlockingNode` to the interface that `current_node` returns."""

    def __init__(self, node: BlockingNode) -> None:
        self._node = node

    def run(
        self, call: Callable[[EmbeddedNode], Awaitable[Result]], *, needs_handlers: bool = False
    ) -> Result:
        return self._node._run(call, needs_handlers=needs_handlers)  # pyright: ignore[reportPrivateUsage]

    async def arun(self, call: Callable[[EmbeddedNode], Awaitable[Result]]) -> Result:
        thread = self._node._threads.get(os.getpid())  # pyright: ignore[reportPrivateUsage]
        if thread is None or not thread.is_alive:  # Opening a link blocks.
            return await asyncio.to_thread(self.run, call, needs_handlers=True)
        return await LoopNode(thread.node, thread.link.loop).arun(call)


class StartedNode(BlockingNode):
    """The node that `start()` returns. It stays open until it is closed or the program ends."""

    _serving: ClassVar[dict[object, StartedNode]] = {}
    """The node that runs this program's handlers, for each destination."""

    def __init__(self, config: ClientConfig) -> None:
        super().__init__(replace(config, has_block=False))
        self._handlers = config.handlers

    def take_over(self) -> None:
        """Stop the handlers of an earlier `start()` for the same destination, so that this node's
        handlers replace them.
        """
        if self._handlers is not None:
            if (former := self._serving.get(self._config.destination)) is not None:
                former.retire()
            self._serving[self._config.destination] = self

    def thread(self) -> LoopThread:
        """The node's event loop thread in this process.

        If a later `start()` has replaced this node and is closed by now, this node runs its
        handlers again.
        """
        destination = self._config.destination
        if self._config.handlers is not self._handlers and not self._is_closed:
            with self._locks.setdefault(os.getpid(), threading.Lock()):
                if self._serving[destination]._is_closed:
                    self._serving[destination] = self
                    self._config = replace(self._config, handlers=self._handlers)
                    former = self._threads.pop(os.getpid(), None)
                    if former is not None and not former.calls:
                        former.close()
        return super().thread()

    def wind_down(self) -> None:
        """Stop this process's attempts at program exit, unless a thread still waits for a call."""
        WebServer.is_program_ending = True
        if not hasattr(sys, "ps1"):  # An interactive session outlives its uncaught exceptions.
            self._note_end(getattr(sys, "last_value", None))
        thread = self._threads.get(os.getpid())
        if thread is not None and thread.is_alive and not thread.calls:
            with interruptible():
                thread.run(lambda _: thread.link.leave())
            self._has_wound_down = True

    def retire(self) -> None:
        """Stop running handlers, because a later `start()` replaces them. Calls still work."""
        self._config = replace(self._config, handlers=None)
        with self._locks.setdefault(os.getpid(), threading.Lock()):
            thread = self._threads.get(os.getpid())
        if thread is not None and thread.is_alive:
            thread.run(lambda _: thread.link.leave())
            if not thread.calls:
                self._threads.pop(os.getpid()).close()
