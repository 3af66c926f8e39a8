"""The timeout of a handshake, which grows with the lag of this node's event loop.

A handshake takes several turns of the loop. With a fixed timeout, an overloaded node would finish
none, and its retries would keep it overloaded. So the timer counts ticks, at most one in a turn.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

TICKS: Final = 20


class HandshakeTimer:
    """A timeout that stretches when the event loop lags.

    On an idle loop it calls `expire` after `timeout_s`. It always waits at least `TICKS` turns of
    the loop.
    """

    def __init__(self, timeout_s: float, expire: Callable[[], None]) -> None:
        self._tick_s = timeout_s / TICKS
        self._expire = expire
        self._tick(TICKS)

    def cancel(self) -> None:
        self._timer.cancel()

    def _tick(self, left: int) -> None:
        if left:
            self._timer = asyncio.get_running_loop().call_later(self._tick_s, self._tick, left - 1)
        else:
            self._expire()
