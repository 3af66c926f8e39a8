"""The thread in which a program without asyncio runs its link and its handlers.

Under gevent or eventlet, that thread is a greenlet within the thread of the web server. asyncio
knows only one running loop for each real thread, and Django refuses queries while one runs. So the
loop then counts as running only while its own greenlet does.
"""

from __future__ import annotations

import asyncio
import atexit
import signal
import sys
import threading
from collections.abc import Awaitable, Callable, Generator
from concurrent.futures import Future
from contextlib import contextmanager
from dataclasses import replace
from typing import Any, Final, TypeVar
from weakref import WeakSet

from restate_node.client.api.bootstrap import ClientConfig
from restate_node.client.api.node import EmbeddedNode
from restate_node.client.connection.reconnecting_client import STORED_S_MAX, ReconnectingClient
from restate_node.client.errors import (
    ConfigurationError,
    EmbeddingError,
)
from restate_node.client.host.graceful_shutdown import before_last_wait, interruptible
from restate_node.client.host.log_forwarding import logger
from restate_node.runtime.waiters import wait_at_most

Result = TypeVar("Result")


HAND_OVER_S_MAX: Final = 3.0
WATCH_S: Final = 0.1

_watchers: Final = set[asyncio.Task[None]]()
_outlasting: Final = WeakSet[threading.Thread]()
"""The loop threads that still store the results of steps after their `with` blocks have ended."""


class LoopThread:
    """The thread that runs the link and the handlers of one process."""

    def __init__(self, config: ClientConfig) -> None:
        """Start the thread, and wait until the node is open. Raises EmbeddingError."""
        self._left = threading.Event()
        self._opened = Future[tuple[ReconnectingClient, EmbeddedNode]]()
        self._closing = Future[None]()
        self.calls: set[Future[Any]] = set()
        """The calls for which other threads are waiting."""
        self._thread = threading.Thread(
            target=self._run_loop, args=[config], name="restate_node", daemon=True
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
        """Run `call` on the loop's thread, in the caller's context, and block for its result.

        Ctrl-C cancels the call.
        """
        if threading.current_thread() is self._thread:
            raise ConfigurationError(
                "a handler cannot wait for the blocking client: call through ctx"
            )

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
        """Disconnect from the node, and block until done.

        The thread stays while a `def` step runs.
        """
        self._closing.cancel()
        try:
            with interruptible():
                self._left.wait()
        except KeyboardInterrupt:
            self.link.is_interrupted = True
            _outlasting.add(self._thread)
            raise
        if self._thread not in _outlasting:
            self._thread.join()

    def _run_loop(self, config: ClientConfig) -> None:
        """Run the event loop until `close`.

        A handler's callback cannot stop the loop, because all handlers share it.
        """
        _leave_hangups_to_uwsgi()
        with _within_own_greenlet(), asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
            loop = runner.get_loop()
            serving = loop.create_task(self._serve(config))
            while not serving.done():
                try:
                    loop.run_until_complete(serving)
                except (SystemExit, KeyboardInterrupt, RuntimeError):
                    logger.exception("a handler has tried to end the loop of all handlers")

    async def _serve(self, config: ClientConfig) -> None:
        try:
            async with config.opened(link := config.new_link(), self._keep_threads) as node:
                self._opened.set_result((link, node))
                await asyncio.wait([asyncio.wrap_future(self._closing)])
        except Exception as error:
            if self._opened.done():
                logger.exception("the link has failed")
            else:
                self._opened.set_exception(error)
        finally:
            self._left.set()

    async def _keep_threads(self, link: ReconnectingClient) -> None:
        _outlasting.add(self._thread)
        self._left.set()
        await link.outlast_threads()


def _leave_hangups_to_uwsgi() -> None:
    """Block SIGHUP in this thread, and so in those that it starts.

    uWSGI stops a worker with that signal, and exits in whichever thread gets it. If that were one
    of ours, the main thread would exit beside it, and wait for no step.
    """
    if "uwsgi" in sys.modules and not are_threads_greenlets():
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGHUP])


def are_threads_greenlets() -> bool:
    """Whether gevent or eventlet has patched `threading`."""
    gevent, eventlet = sys.modules.get("gevent.monkey"), sys.modules.get("eventlet.patcher")
    return bool(
        (gevent and gevent.is_module_patched("threading"))
        or (eventlet and eventlet.is_monkey_patched("thread"))
    )


async def hand_over_threads(config: ClientConfig, former: ReconnectingClient) -> None:
    """Move the running `def` steps to a new link in its own thread.

    The program may end its event loop next, and their results must still be stored.
    """
    config = replace(config, handlers=former.successor(), is_lazy=False)
    adopted, opened = threading.Event(), Future[None]()
    opened.set_running_or_notify_cancel()

    async def serve() -> None:
        try:
            link = config.new_link()
            link.adopt(former.in_threads)
            adopted.set()
            async with config.opened(link, ReconnectingClient.outlast_threads):
                opened.set_result(None)
                await link.outlast_threads()
        except EmbeddingError as error:
            logger.error("the results of the last steps are not stored: %s", error)

    thread = threading.Thread(target=lambda: asyncio.run(serve()), name="restate_node", daemon=True)
    _outlasting.add(thread)
    thread.start()
    adopted.wait(HAND_OVER_S_MAX)
    await wait_at_most(HAND_OVER_S_MAX, asyncio.wrap_future(opened))
    _watchers.add(watcher := asyncio.create_task(_notice_end_of_loop(thread)))
    watcher.add_done_callback(_watchers.discard)
    await asyncio.sleep(0)  # A task that has not begun would not see its cancellation.


async def _notice_end_of_loop(thread: threading.Thread) -> None:
    """Notice the end of `asyncio.run`, which cancels all tasks and waits for their handlers."""
    try:
        while thread.is_alive():  # noqa: ASYNC110
            await asyncio.sleep(WATCH_S)
    except asyncio.CancelledError:
        before_last_wait()
        raise


def wait_for_last_steps(timeout_s: float | None = None) -> None:
    """Wait until the steps that outlived their `with` blocks have stored their results."""
    for thread in list(_outlasting):
        thread.join(timeout_s)


atexit.register(wait_for_last_steps, 2 * STORED_S_MAX)  # Python has waited for the steps by then.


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
