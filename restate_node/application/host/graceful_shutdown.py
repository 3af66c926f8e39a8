"""Lets the handlers end in order when the program does.

    SIGTERM, if the program has no handler    running steps get their time, then the signal acts
    the main thread ends                      attempts end before Python closes its thread pools
    a handler forks                           SIGTERM ends the child at once, as its parent expects

At its first request, the SDK adds itself to the handler of SIGTERM. If there is none, it takes the
signal for itself, and the program would no longer end. A program with a handler keeps it.
"""

from __future__ import annotations

import asyncio
import atexit
import concurrent.futures.thread
import os
import signal
import threading
from collections.abc import Callable, Generator, Mapping
from contextlib import contextmanager, suppress
from types import FrameType
from typing import Any, ClassVar

from restate_node.application.connection.reconnecting_client import ReconnectingClient
from restate_node.application.steps.attempt import CURRENT

_links: dict[ReconnectingClient, int] = {}
"""The open links, each with its process: a fork must not use those of its parent."""


@contextmanager
def known_to_signals(link: ReconnectingClient) -> Generator[None]:
    """Within the block, `GracefulShutdown` ends the link's attempts."""
    _links[link] = os.getpid()
    try:
        yield
    finally:
        del _links[link]


class GracefulShutdown:
    """The handler of SIGTERM. A second signal ends the program at once."""

    _latest: ClassVar[GracefulShutdown | None] = None

    def __init__(self) -> None:
        self._installed: object = None
        self._is_open = False

    @contextmanager
    def handling(self) -> Generator[None]:
        """Handle the signal within the block, unless the program does."""
        if not _is_main_thread() or signal.getsignal(signal.SIGTERM) is not signal.SIG_DFL:
            yield
            return
        signal.signal(signal.SIGTERM, self._handle)
        self._installed, GracefulShutdown._latest = signal.getsignal(signal.SIGTERM), self
        try:
            yield
        finally:
            if _is_main_thread() and self._is_installed():
                signal.signal(signal.SIGTERM, signal.SIG_DFL)

    def opened(self) -> None:
        """Note the handler as ours. The SDK may have put its own around it."""
        self._installed, self._is_open = signal.getsignal(signal.SIGTERM), True

    async def follow_sdk(self, link: ReconnectingClient) -> None:
        """On a lazy link, the SDK gets its first request after `opened`."""
        await link.until_linked()
        module = getattr(signal.getsignal(signal.SIGTERM), "__module__", "")
        if str(module).startswith("restate."):
            self.opened()

    @classmethod
    def is_inherited_from_attempt(cls) -> bool:
        """Whether the caller is an attempt, and its fork would inherit this handler."""
        if cls._latest is None or CURRENT.get() is None:
            return False
        return cls._latest._is_installed()

    def _is_installed(self) -> bool:
        return signal.getsignal(signal.SIGTERM) is self._installed

    def _handle(self, number: int, frame: FrameType | None) -> None:
        if self._is_open and not self._is_installed():
            return  # A later handler of the program has passed the signal on, and decides.
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        own = [link for link, pid in list(_links.items()) if pid == os.getpid()]
        leaves = [
            asyncio.run_coroutine_threadsafe(link.leave(), link.loop)
            for link in own
            if link.loop.is_running()
        ]

        def end_after_last(_: object = None) -> None:
            if all(leave.done() for leave in leaves):
                os.kill(os.getpid(), signal.SIGTERM)
                os._exit(128 + signal.SIGTERM)  # A container's first process ignores the signal.

        end_after_last()
        for leave in leaves:
            leave.add_done_callback(end_after_last)


def reset_in_forks(handlers: Mapping[signal.Signals, Any], applies: Callable[[], bool]) -> None:
    """From now on, a child gets these handlers of signals, if `applies` holds at its fork.

    The signals are blocked meanwhile: Python drops one that reaches a child before its first line.
    """
    forking = threading.local()

    def block() -> None:
        forking.blocked = None
        if applies():
            forking.blocked = handlers.keys() - signal.pthread_sigmask(signal.SIG_BLOCK, handlers)

    def unblock() -> None:
        if forking.blocked:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, forking.blocked)

    def reset() -> None:
        if forking.blocked is not None:
            for number, handler in handlers.items():
                signal.signal(number, handler)
        unblock()

    os.register_at_fork(before=block, after_in_parent=unblock, after_in_child=reset)


reset_in_forks({signal.SIGTERM: signal.SIG_DFL}, GracefulShutdown.is_inherited_from_attempt)


def before_pools_close(action: Callable[[], None]) -> None:
    """Run the action when the main thread has ended, unless other threads carry the program on.

    Python runs these hooks in reverse order, and the import above has added the one for the pools.
    """

    def act() -> None:
        pools = getattr(concurrent.futures.thread, "_threads_queues", ())
        others = set(threading.enumerate()) - {threading.main_thread(), *pools}
        if all(thread.daemon for thread in others):
            action()

    with suppress(RuntimeError):  # The main thread has ended already.
        getattr(threading, "_register_atexit", atexit.register)(act)


def _is_main_thread() -> bool:
    return threading.current_thread() is threading.main_thread()
