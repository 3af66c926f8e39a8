"""Tracks the clients that wait for a leader's answer. A wait can end without one in three ways:

    no leader answers in time ─▶ 503, and how to find the outcome
    this node stops           ─▶ 503, and how to ask another node
    the client disconnects    ─▶ no response

The invocation continues in each case. Listening for a disconnect takes a task, so it begins only
after `LISTEN_AFTER_S`. Most calls have ended by then. One timer serves all clients.

A stopping node does not wait for a call whose partition has no leader that stays.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from typing import Any, Final, TypeVar

from restate_node.cluster.partition_client import LeaderBehind, LeaderTimeout
from restate_node.roles.http_ingress.requests import ClientDisconnected
from restate_node.roles.http_ingress.responses import IngressError
from restate_node.runtime.asgi import Receive
from restate_node.types.execution.invocations import RawInvocationId

LISTEN_AFTER_S: Final = 0.5
RETRY_SOON: Final = (b"retry-after", b"1")
_Answer = TypeVar("_Answer")


class PendingRequests:
    """Tracks the clients that wait for a leader. It ends a wait by cancelling its task."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._listeners: dict[asyncio.Task[Any], asyncio.Future[None] | None] = {}
        """All waiting clients. A listener is done when its client has disconnected."""
        self._recent: dict[asyncio.Task[Any], tuple[float, Receive]] = {}
        """The clients that will get a listener, and when. The earliest is the first."""
        self._awaited: dict[asyncio.Task[Any], RawInvocationId] = {}
        self._timer: asyncio.TimerHandle | None = None

    def awaited(self) -> set[RawInvocationId]:
        """The invocations for whose ends clients wait."""
        return set(self._awaited.values())

    def stop(self, invocations: set[RawInvocationId] | None = None) -> None:
        """End the waits for these invocations, or all waits, because the node stops."""
        for task in self._listeners:
            if invocations is None or self._awaited.get(task) in invocations:
                task.cancel()

    async def wait(
        self,
        request: Awaitable[_Answer],
        id_field: tuple[bytes, bytes],
        receive: Receive | None = None,
        awaited: RawInvocationId | None = None,
    ) -> _Answer:
        """Wait for the leader's answer, which comes at the end of `awaited` if that is given.

        Raises IngressError, with the header `id_field`, if no leader answers or the node stops. If
        `receive` is given, it also raises ClientDisconnected.
        """
        task = asyncio.current_task(self._loop)
        assert task is not None, "requests run in tasks"
        self._listeners[task] = None
        if awaited is not None:
            self._awaited[task] = awaited
        if receive is not None:
            due_s = self._loop.time() + LISTEN_AFTER_S
            self._recent[task] = due_s, receive
            if self._timer is None:
                self._timer = self._loop.call_at(due_s, self._listen, due_s)
        try:
            return await request
        except LeaderBehind as refusal:
            text = f"the call is not stored, because {refusal}: try again later"
            raise IngressError(503, text, (RETRY_SOON,)) from None
        except LeaderTimeout as unanswered:
            raise _unconfirmed(unanswered, id_field) from None
        except asyncio.CancelledError:
            if (listener := self._listeners[task]) is not None and listener.done():
                task.uncancel()
                raise ClientDisconnected from None
            text = (
                "this node is stopping; the invocation continues if it was stored. Ask another "
                "node: attach by the id in x-restate-id, or repeat the request with the same "
                "idempotency key or workflow key"
            )
            raise IngressError(503, text, (id_field, RETRY_SOON)) from None
        finally:
            if awaited is not None:
                del self._awaited[task]
            self._recent.pop(task, None)
            if (listener := self._listeners.pop(task)) is not None:
                listener.cancel()

    def _listen(self, timer_s: float) -> None:
        """Start the disconnect listeners that are due, and set the timer for the next one."""
        self._timer = None
        now_s = max(timer_s, self._loop.time())
        started: list[asyncio.Task[Any]] = []
        for task, (due_s, receive) in self._recent.items():
            if due_s > now_s:
                self._timer = self._loop.call_at(due_s, self._listen, due_s)
                break
            self._listeners[task] = asyncio.ensure_future(_cancel_when_gone(task, receive))
            started.append(task)
        for task in started:
            del self._recent[task]


async def answered(request: Awaitable[_Answer], *headers: tuple[bytes, bytes]) -> _Answer:
    """Await a leader's answer, without watching for a disconnect or a stop.

    Raises IngressError if no leader answers.
    """
    try:
        return await request
    except LeaderTimeout as unanswered:
        raise _unconfirmed(unanswered, *headers) from None


def _unconfirmed(unanswered: LeaderTimeout, *headers: tuple[bytes, bytes]) -> IngressError:
    text = (
        f"not confirmed in time: {unanswered}; it may still happen. Ask again with the same "
        "idempotency key or workflow key, or attach by the id in x-restate-id"
    )
    return IngressError(503, text, (*headers, RETRY_SOON))


async def _cancel_when_gone(task: asyncio.Task[Any], receive: Receive) -> None:
    while (await receive())["type"] != "http.disconnect":
        pass
    task.cancel()
