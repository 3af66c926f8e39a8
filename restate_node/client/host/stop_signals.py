"""Tells whether a signal has asked this process to stop.

The stop begins only some turns of the loop after its signal, and under a web server after the last
request. A subprocess that has got the same signal may fail its step before that. So each of our
handlers notes the signal at once. The handlers of uvicorn, gunicorn and `asyncio.run` keep a note
of their own, which this module only reads.

Python runs a handler only in the main thread. If the loop has another thread, a step can fail
before the first line of the handler. So `is_pending` also looks where a signal is until then:
in the kernel, and in gunicorn's wakeup pipe. Under other hosts, a short race remains.
"""

from __future__ import annotations

import inspect
import os
import signal
import sys
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import ClassVar, Final

from restate_node.client.host.recycling import RequestLimit

STOP_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT)
PIPE_BYTES_MAX: Final = 65536
SPLICE_F_NONBLOCK: Final = 2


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
        """Whether a stop signal has arrived whose handler the main thread has not yet run.

        This works only on Linux. Check it before `has_come`.
        """
        return _is_pending_in_kernel() or _is_in_wakeup_pipe()


class Interrupts:
    """Records the first Ctrl-C, because only a second Ctrl-C may skip the clean-up."""

    has_come: ClassVar[bool] = False
    """Whether a Ctrl-C has arrived since the newest `with` block began."""

    @classmethod
    def note_end(cls, error: object) -> None:
        """Record a Ctrl-C if the exception that ends a `with` block shows one."""
        cls.has_come |= isinstance(error, KeyboardInterrupt) or _is_counted_by_asyncio()


def _is_pending_in_kernel() -> bool:
    with suppress(OSError, IndexError, ValueError):
        mask = Path("/proc/self/status").read_bytes().partition(b"ShdPnd:")[2].split()[0]
        return any(int(mask, 16) >> (one - 1) & 1 for one in STOP_SIGNALS)
    return False


def _is_in_wakeup_pipe() -> bool:
    """Whether a stop signal is in the pipe that gunicorn has given to `signal.set_wakeup_fd`.

    Python writes a signal's number there at once, also while the main thread waits for the
    interpreter's lock, or for a database.
    """
    package, server = _interrupt_handler()
    pipe = getattr(server, "PIPE", ()) if package == "gunicorn" else ()
    return bool(pipe) and any(number in STOP_SIGNALS for number in _peek(pipe[0]))


def _peek(pipe: int) -> bytes:
    """The bytes in a pipe, which stay there for its reader. Empty without Linux's `tee`."""
    with suppress(ImportError, AttributeError, OSError), ExitStack() as copies:
        import ctypes  # A Python may be built without it.

        tee = ctypes.CDLL(None).tee
        reading, writing = os.pipe()
        copies.callback(os.close, reading)
        copies.callback(os.close, writing)
        size = tee(pipe, writing, ctypes.c_size_t(PIPE_BYTES_MAX), SPLICE_F_NONBLOCK)
        return os.read(reading, size) if size > 0 else b""
    return b""


def _interrupt_handler() -> tuple[str, object]:
    """The package that defines the SIGINT handler, and the object that the handler is bound to."""
    handler = signal.getsignal(signal.SIGINT)
    handler = inspect.unwrap(handler) if callable(handler) else handler
    package = str(getattr(handler, "__module__", "")).partition(".")[0]
    return package, getattr(handler, "__self__", None)


def _is_noted_by_host() -> bool:
    """Whether the web server, or else asyncio, has recorded a stop signal.

    A server handles SIGINT and SIGTERM in one object. It is found through the SIGINT handler,
    because the SDK may wrap the SIGTERM handler.
    """
    package, server = _interrupt_handler()
    match package:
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
