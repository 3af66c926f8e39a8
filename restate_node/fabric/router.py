"""Routes each request to its handler.

A role registers a handler for each request type that it serves. Two shapes, by cost:

  * `on`     a plain function with a `reply` callback: no task (8 to 11 µs), for the append path.
  * `serve`  a coroutine that returns the reply; a task of its own, bounded per request type.

A request without a handler is answered UNKNOWN_METHOD: the node does not have the role, or not yet.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Final, TypeVar

import msgspec
import structlog

from restate_node.runtime.task_center import TaskCenter, TaskKind
from restate_node.types.messages.fabric import Peer, RpcCode, RpcFailure

logger = structlog.get_logger(__name__)

Request = TypeVar("Request", bound=msgspec.Struct)
Reply = Callable[["msgspec.Struct | RpcFailure | None"], None]
"""Sends the reply to a request. It must be called exactly once; for one-way messages with None,
which has no effect.
"""

Handler = Callable[[Peer, Any, Reply], None]

CONCURRENT_REQUESTS_MAX: Final = 1024
"""The limit for running coroutines of one request type. Above it, requests fail with OVERLOADED."""


class Router:
    """The handlers of one node."""

    def __init__(self, tasks: TaskCenter) -> None:
        self._tasks = tasks
        self._handlers: dict[type[msgspec.Struct], Handler] = {}
        self._running: dict[type[msgspec.Struct], int] = {}

    def on(self, kind: type[Request], handler: Callable[[Peer, Request, Reply], None]) -> None:
        """Register a plain handler. It MUST NOT block. It must reply once, now or later."""
        assert kind not in self._handlers, f"{kind.__name__} has a handler already"
        self._handlers[kind] = handler

    def serve(
        self,
        kind: type[Request],
        handler: Callable[[Peer, Request], Awaitable[msgspec.Struct | None]],
    ) -> None:
        """Register a coroutine. If it raises an RpcFailure, this is the reply."""

        def start(peer: Peer, request: Request, reply: Reply) -> None:
            if self._running.get(kind, 0) >= CONCURRENT_REQUESTS_MAX:
                reply(RpcFailure(RpcCode.OVERLOADED, f"too many {kind.__name__} at once"))
                return
            self._running[kind] = self._running.get(kind, 0) + 1
            answering = _answer(lambda: handler(peer, request), reply)
            task = self._tasks.spawn(TaskKind.REQUEST, f"serve {kind.__name__}", answering)
            task.add_done_callback(lambda task: self._ended(kind, task, reply))

        self.on(kind, start)

    def forget(self, kind: type[msgspec.Struct]) -> None:
        """Remove a handler, because its role stops before the node."""
        self._handlers.pop(kind, None)

    def dispatch(self, peer: Peer, request: msgspec.Struct, reply: Reply) -> None:
        """Pass a decoded request to its handler. If the handler raises an exception, reply with a
        failure.
        """
        handler = self._handlers.get(type(request))
        if handler is None:
            name = type(request).__name__
            reply(RpcFailure(RpcCode.UNKNOWN_METHOD, f"{name} is not served by this node"))
            return
        try:
            handler(peer, request, reply)
        except RpcFailure as failure:
            reply(failure)
        except Exception as error:
            logger.exception("handler failed", request=type(request).__name__, peer=str(peer))
            reply(RpcFailure(RpcCode.FAILED, f"{type(error).__name__}: {error}"))

    def _ended(self, kind: type[msgspec.Struct], task: asyncio.Task[None], reply: Reply) -> None:
        self._running[kind] -= 1
        if task.cancelled():
            reply(RpcFailure(RpcCode.CONNECTION_LOST, "the node is stopping"))


async def _answer(work: Callable[[], Awaitable[msgspec.Struct | None]], reply: Reply) -> None:
    """Run the handler and reply. If the node stops and cancels the task, `_ended` replies."""
    try:
        answer = await work()
    except RpcFailure as failure:
        reply(failure)
    except Exception as error:
        logger.exception("request failed")
        reply(RpcFailure(RpcCode.FAILED, f"{type(error).__name__}: {error}"))
    else:
        reply(answer)
