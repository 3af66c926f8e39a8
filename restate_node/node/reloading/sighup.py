"""Tells the two meanings of SIGHUP apart: an operator asks for a reload, or the terminal closes.

    SIGHUP                                           reload
    SIGHUP, and the controlling terminal goes away   stop in order

The signal may come shortly before or after the terminal goes. A node without such a terminal
(systemd, `setsid`), or under `nohup`, only reloads. So does one that has outlived its terminal
without a signal (`disown`).

`node.__main__` imports this module first, so it MUST NOT import anything slow.
"""

from __future__ import annotations

import errno
import os
import signal
from collections.abc import Callable
from typing import Final

POLL_S: Final = 0.25
APART_S_MAX: Final = 2.0
"""A signal and the loss of the terminal are one event if they are this close."""


def hold_hangups() -> bool:
    """Keep SIGHUP pending until `follow_hangups`. Returns whether the process ends with its
    terminal.
    """
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGHUP])
    return signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN and _has_terminal()


async def follow_hangups(reload: Callable[[], None], stop: Callable[[], None] | None) -> None:
    """Handle SIGHUP from now on. `stop` is None if the process outlives its terminal."""
    import asyncio

    loop, signalled_s = asyncio.get_running_loop(), float("-inf")

    def hang_up() -> None:
        nonlocal signalled_s
        signalled_s = loop.time()
        reload()

    loop.add_signal_handler(signal.SIGHUP, hang_up)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGHUP])
    if stop is None:
        return
    while _has_terminal():  # noqa: ASYNC110 (no event reports its loss)
        await asyncio.sleep(POLL_S)
    lost_s = loop.time()
    while signalled_s < lost_s - APART_S_MAX:
        if loop.time() > lost_s + APART_S_MAX:
            return
        await asyncio.sleep(POLL_S)
    stop()


def _has_terminal() -> bool:
    try:
        os.close(os.open("/dev/tty", os.O_RDONLY | os.O_NONBLOCK))
    except OSError as error:
        return error.errno in (errno.EMFILE, errno.ENFILE)  # Without a free file, it is not known.
    return True
