"""Tells whether a signal has asked this process to stop.

The stop begins only some turns of the loop after its signal, and under a web server after the last
request. A subprocess that has got the same signal may fail its step before that. So each of our
handlers notes the signal at once. The handlers of uvicorn, gunicorn and `asyncio.run` keep a note
of their own, which this module only reads.

Python runs a handler only in the main thread. If the loop has another thread, a step can still fail
in the moment between the kernel's delivery of the signal and the first line of its handler.
"""

from __future__ import annotations

import inspect
import signal
import sys
from contextlib import suppress
from pathlib import Path
from typing import ClassVar

from restate_node.client.host.recycling import RequestLimit


class StopSignals:
    """Records whether SIGTERM or Ctrl-C has arrived. Any thread may ask."""

    _is_noted: ClassVar[bool] = False

    @classmethod
    def note(cls) -> None:
        """Record a stop signal.

        Call this first in a signal handler after which the process ends.
        """
        cls._is_noted = True

    @classmethod
    def has_come(cls) -> bool:
        # An interactive session outlives its uncaught exceptions.
        uncaught = None if hasattr(sys, "ps1") else getattr(sys, "last_value", None)
        is_uncaught = isinstance(uncaught, KeyboardInterrupt)
        return cls._is_noted or Interrupts.has_come or is_uncaught or _is_noted_by_host()

    @staticmethod
    def is_pending() -> bool:
        """Whether a stop signal is pending in Linux, because the main thread has not yet run to
        take it. Check this before `has_come`.
        """
        with suppress(OSError, IndexError, ValueError):
            mask = Path("/proc/self/status").read_bytes().partition(b"ShdPnd:")[2].split()[0]
            return any(int(mask, 16) >> (one - 1) & 1 for one in (signal.SIGTERM, signal.SIGINT))
        return False


class Interrupts:
    """Records the first Ctrl-C. Only one that is known to be the second may skip the clean-up."""

    has_come: ClassVar[bool] = False
    """Whether a Ctrl-C has arrived since the newest `with` block began."""

    @classmethod
    def note_end(cls, error: object) -> None:
        """Record a Ctrl-C if the exception that ends a `with` block shows one."""
        cls.has_come |= isinstance(error, KeyboardInterrupt) or _is_counted_by_asyncio()


def _is_noted_by_host() -> bool:
    """Whether the web server has recorded a stop signal.

    It handles both signals in one object. The SDK may wrap its handler of SIGTERM.
    """
    handler = signal.getsignal(signal.SIGINT)
    handler = inspect.unwrap(handler) if callable(handler) else handler
    server = getattr(handler, "__self__", None)
    match str(getattr(handler, "__module__", "")).partition(".")[0]:
        case "uvicorn":
            return getattr(server, "should_exit", False)
        case "gunicorn":
            return not (getattr(server, "alive", True) or _is_recycled(server))
        case _:
            return _is_counted_by_asyncio()


def _is_recycled(worker: object) -> bool:
    """Whether the worker stops for `--max-requests`, which sets the same flag as a signal."""
    if isinstance(limit := getattr(worker, "max_requests", sys.maxsize), RequestLimit):
        return RequestLimit.is_reached
    return getattr(worker, "nr", 0) >= limit


def _is_counted_by_asyncio() -> bool:
    """Whether `asyncio.run` has counted a Ctrl-C. It turns the first one into a cancellation."""
    on_interrupt = getattr(signal.getsignal(signal.SIGINT), "func", None)
    return bool(getattr(getattr(on_interrupt, "__self__", None), "_interrupt_count", 0))
