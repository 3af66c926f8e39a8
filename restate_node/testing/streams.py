"""Carries the writes of a test's handlers to a node, without a socket.

In virtual time a `def` step runs on the loop, so it cannot wait. Its writes are made after it has
returned, and before its result leaves the application.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, TypeAlias

from restate_node.client.streams.transports import run_on
from restate_node.node.node import Node
from restate_node.roles.http_ingress.responses import IngressError, refusal
from restate_node.roles.http_ingress.stream_writes import submit_write
from restate_node.runtime.link.requests import LinkResponse
from restate_node.types.execution.invocations import parse_id_text

Post: TypeAlias = Callable[[str, bytes], Awaitable[LinkResponse]]


async def write_at(node: Node, path: str, body: bytes) -> LinkResponse:
    """Handle a stream write at the node, and return what its ingress would answer."""
    *_, invocation, secret = path.split("/")
    try:
        answer = await submit_write(node.parts.calls, parse_id_text(invocation), secret, body)
    except IngressError as refused:
        answer = refusal(refused)
    return LinkResponse(answer.status, answer.body)


class MemoryStreamTransport:
    """The `StreamTransport` of one attempt."""

    def __init__(self, post: Post) -> None:
        self._post = post
        self._loop = asyncio.get_running_loop()
        self._catching_up = asyncio.Lock()
        self._deferred: list[Coroutine[Any, Any, None]] = []
        self._is_closed = False

    async def post(self, path: str, body: bytes) -> LinkResponse:
        return await self._post(path, body)

    def run_for_thread(self, work: Coroutine[Any, Any, None]) -> None:
        loop = asyncio._get_running_loop()  # pyright: ignore[reportPrivateUsage]
        if loop is self._loop and asyncio.current_task() is None:
            self._deferred.append(work)
            if self._is_closed:  # The step has outlived its attempt.
                self.close()
        else:
            run_on(self._loop, work)

    async def catch_up(self) -> None:
        """Perform the stream writes that `def` steps have deferred.

        Raises the errors of those writes.
        """
        async with self._catching_up:
            while self._deferred:
                await self._deferred.pop(0)

    def close(self) -> None:
        self._is_closed = True
        while self._deferred:
            self._deferred.pop().close()
