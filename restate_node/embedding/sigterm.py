"""Lets a program without a handler for SIGTERM end in order: its running steps may finish first.

At its first request, the SDK adds itself to the handler of that signal. If there is none, it takes
the signal for itself, and the program would no longer end. A program with a handler keeps it.
"""

from __future__ import annotations

import asyncio
import os
import signal
import threading
from collections.abc import Generator
from contextlib import contextmanager
from types import FrameType

from restate_node.embedding.kept_link import KeptLink


class OrderlyEnd:
    """The handler. A second signal ends the program at once."""

    def __init__(self) -> None:
        self.link: KeptLink | None = None
        self._pid = os.getpid()
        self._installed: object = None

    @contextmanager
    def handling(self) -> Generator[None]:
        """Handle the signal within the block, unless the program does."""
        if not _is_main_thread() or signal.getsignal(signal.SIGTERM) is not signal.SIG_DFL:
            yield
            return
        signal.signal(signal.SIGTERM, self._handle)
        self.keep()
        try:
            yield
        finally:
            if _is_main_thread() and signal.getsignal(signal.SIGTERM) is self._installed:
                signal.signal(signal.SIGTERM, signal.SIG_DFL)

    def keep(self) -> None:
        """Note the handler as ours. The SDK may have put its own around it."""
        self._installed = signal.getsignal(signal.SIGTERM)

    def _handle(self, number: int, frame: FrameType | None) -> None:
        if signal.getsignal(signal.SIGTERM) is not self._installed and self.link is not None:
            return  # A later handler of the program has passed the signal on, and decides.
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        link = self.link
        if link is None or os.getpid() != self._pid or not link.loop.is_running():
            _end()
        else:
            asyncio.run_coroutine_threadsafe(link.leave(), link.loop).add_done_callback(_end)


def _is_main_thread() -> bool:
    return threading.current_thread() is threading.main_thread()


def _end(_: object = None) -> None:
    os.kill(os.getpid(), signal.SIGTERM)
    os._exit(128 + signal.SIGTERM)  # The first process of a container ignores the signal.
