"""The thread in which a program without asyncio runs its link and its handlers.

Under gevent or eventlet, that thread is a greenlet within the thread of the web server. asyncio
knows only one running loop for each real thread, and Django refuses queries while one runs. So the
loop then counts as running only while its own greenlet does.
"""

from __future__ import annotations

import asyncio
import sys
import threading
from collections.abc import Awaitable, Callable, Generator
from concurrent.futures import Future
from contextlib import contextmanager
from typing import Any, TypeVar

from restate_node.application.errors import EmbeddingError
from restate_node.application.kept_link import KeptLink
from restate_node.application.node import EmbeddedNode
from restate_node.application.node_log import logger
from restate_node.application.opening import Opening

Result = TypeVar("Result")


class NodeThread:
    """The thread of one process."""

    def __init__(self, opening: Opening) -> None:
        """Wait until the node is open. Raises EmbeddingError."""
        self._opened = Future[tuple[KeptLink, EmbeddedNode]]()
        self._closing = Future[None]()
        self.calls: set[Future[Any]] = set()
        """Those for which a thread waits."""
        self._thread = threading.Thread(
            target=self._run_loop, args=[opening], name="restate_node", daemon=True
        )
        self._thread.start()
        try:
            self.link, self.node = self._opened.result()
        except BaseException:
            self._closing.cancel()
            raise

    @property
    def is_alive(self) -> bool:
        return self._thread.is_alive()

    def run(self, call: Callable[[EmbeddedNode], Awaitable[Result]]) -> Result:
        """Make the call in the thread, in the caller's context, and wait. Ctrl-C cancels it."""
        if threading.current_thread() is self._thread:
            raise EmbeddingError("a handler cannot wait for the blocking client: call through ctx")

        async def make() -> Result:
            return await call(self.node)

        result = asyncio.run_coroutine_threadsafe(make(), self.link.loop)
        self.calls.add(result)
        try:
            return result.result()
        finally:
            self.calls.discard(result)
            result.cancel()

    def close(self) -> None:
        """Leave the node, and wait for that."""
        self._closing.cancel()
        self._thread.join()

    def _run_loop(self, opening: Opening) -> None:
        """Only `close` ends the loop: no callback of a handler can take it from the others."""
        with _within_own_greenlet(), asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
            loop = runner.get_loop()
            serving = loop.create_task(self._serve(opening))
            while not serving.done():
                try:
                    loop.run_until_complete(serving)
                except (SystemExit, KeyboardInterrupt, RuntimeError):
                    logger.exception("a handler has tried to end the loop of all handlers")

    async def _serve(self, opening: Opening) -> None:
        try:
            async with opening.in_own_thread().opened() as opened:
                self._opened.set_result(opened)
                await asyncio.wait([asyncio.wrap_future(self._closing)])
        except Exception as error:
            if self._opened.done():
                logger.exception("the link has failed")
            else:
                self._opened.set_exception(error)


@contextmanager
def _within_own_greenlet() -> Generator[None]:
    greenlet = sys.modules.get("greenlet")
    if greenlet is None or (own := greenlet.getcurrent()).parent is None:
        yield
        return
    hidden: asyncio.AbstractEventLoop | None = None

    def switched(event: str, greenlets: tuple[object, object]) -> None:
        nonlocal hidden
        origin, target = greenlets
        if origin is own:
            hidden = asyncio._get_running_loop()  # pyright: ignore[reportPrivateUsage]
            asyncio._set_running_loop(None)  # pyright: ignore[reportPrivateUsage]
        if former is not None:
            former(event, greenlets)
        if target is own:
            asyncio._set_running_loop(hidden)  # pyright: ignore[reportPrivateUsage]

    former = greenlet.settrace(switched)
    try:
        yield
    finally:
        if greenlet.gettrace() is switched:
            greenlet.settrace(former)
