"""The embedded node for programs without asyncio. Handlers run on a loop in a thread.

    any thread ─▶ BlockingNode ─▶ loop in the thread ─▶ EmbeddedNode ─▶ link

A fork copies neither the thread nor the link. So a child opens its own at its first call, as the
workers of `gunicorn --preload` need it. Children that make no call run no handlers.
"""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextlib import suppress
from typing import Any, TypeVar

from restate_node.embedding.errors import EmbeddingError
from restate_node.embedding.kept_link import KeptLink
from restate_node.embedding.node import EmbeddedNode
from restate_node.embedding.opening import Opening

Result = TypeVar("Result")


class NodeThread:
    """The thread of one process."""

    def __init__(self, opening: Opening) -> None:
        """Wait until the node is open. Raises EmbeddingError."""
        self._opened = Future[tuple[KeptLink, EmbeddedNode]]()
        self._closing = Future[None]()
        self._thread = threading.Thread(
            target=lambda: asyncio.run(self._serve(opening)), name="restate_node", daemon=True
        )
        self._thread.start()
        try:
            self.link, self.node = self._opened.result()
        except BaseException:
            self._closing.cancel()
            raise

    def run(self, call: Callable[[EmbeddedNode], Awaitable[Result]]) -> Result:
        """Make the call in the thread, and wait for it. Ctrl-C cancels it."""
        if threading.current_thread() is self._thread:
            raise EmbeddingError("a handler cannot wait for the blocking client: call through ctx")

        async def make() -> Result:
            return await call(self.node)

        result = asyncio.run_coroutine_threadsafe(make(), self.link.loop)
        try:
            return result.result()
        finally:
            result.cancel()

    def close(self) -> None:
        """Leave the node, and wait for that."""
        self._closing.cancel()
        self._thread.join()

    async def _serve(self, opening: Opening) -> None:
        try:
            async with opening.opened() as opened:
                self._opened.set_result(opened)
                await asyncio.wait([asyncio.wrap_future(self._closing)])
        except Exception as error:
            self._opened.set_exception(error)


class BlockingNode:
    """`EmbeddedNode` without `await`. Any thread may use it."""

    def __init__(self, opening: Opening) -> None:
        self._opening = opening
        self._threads: dict[int, NodeThread] = {}
        self._locks: dict[int, threading.Lock] = {}
        """Both by process id: a fork must not use those of its parent."""
        self._is_closed = False
        self.client = BlockingClient(self, lambda node: node.client)
        """The methods of the SDK's client, which here return their results."""

    @property
    def pid(self) -> int:
        """See `EmbeddedNode`."""
        return self.thread().node.pid

    def idle(self, timeout_s: float | None = None) -> None:
        """See `EmbeddedNode`. Raises TimeoutError."""
        self.thread().run(lambda node: asyncio.wait_for(node.idle(), timeout_s))

    def request(self, method: str, path: str, document: object = None) -> Any:
        """See `EmbeddedNode`."""
        return self.thread().run(lambda node: node.request(method, path, document))

    def close(self) -> None:
        """Run no further handlers in this process. Idempotent."""
        self._is_closed = True
        with suppress(KeyError):
            self._threads.pop(os.getpid()).close()

    def thread(self) -> NodeThread:
        """The thread of this process, which is started if needed. Raises EmbeddingError."""
        pid = os.getpid()
        with self._locks.setdefault(pid, threading.Lock()):
            if self._is_closed:
                raise EmbeddingError("the node is closed: use it only within its `with` block")
            if pid not in self._threads:
                self._threads[pid] = NodeThread(self._opening)
            return self._threads[pid]


class BlockingClient:
    """Has the methods of `restate.RestateClient`, and waits for each."""

    def __init__(self, node: BlockingNode, client_of: Callable[[EmbeddedNode], Any]) -> None:
        self._node = node
        self._client_of = client_of

    def scope(self, scope: str) -> BlockingClient:
        """The client for calls within a scope."""
        return BlockingClient(self._node, lambda node: self._client_of(node).scope(scope))

    def __getattr__(self, name: str) -> Callable[..., Any]:
        if not name.endswith(("_call", "_send")):
            raise AttributeError(f"the client has no method {name!r}")

        def call(*arguments: Any, **named: Any) -> Any:
            return self._node.thread().run(
                lambda node: getattr(self._client_of(node), name)(*arguments, **named)
            )

        return call
