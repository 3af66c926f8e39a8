"""Asks the kernel to end connections whose peer has vanished without closing them."""

from __future__ import annotations

import socket
import sys
from typing import Final

PROBES: Final = 3
SECONDS_MAX: Final = 32_767
"""The longest keep-alive timer that Linux accepts."""


def keep_alive(connected: socket.socket, interval_ms: int, timeout_ms: int) -> None:
    """Probe a connection that is silent for the interval; end it after the timeout. Whole seconds,
    at least one. Connections inherit this from a listening socket.
    """
    connected.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    if sys.platform == "darwin" or not hasattr(socket, "TCP_KEEPIDLE"):
        return
    for option, value in (
        (socket.TCP_KEEPIDLE, _within_kernel(interval_ms // 1000)),
        (socket.TCP_KEEPINTVL, _within_kernel(timeout_ms // 1000 // PROBES)),
        (socket.TCP_KEEPCNT, PROBES),
    ):
        connected.setsockopt(socket.IPPROTO_TCP, option, value)


def limit_unacknowledged(connected: socket.socket, limit_ms: int) -> None:
    """End a connection if its peer acknowledges no sent data for this long.

    While something is on its way, the kernel sends no probes. Without this limit it repeats the
    data, with pauses of up to two minutes, for a quarter of an hour.
    """
    if sys.platform != "darwin" and hasattr(socket, "TCP_USER_TIMEOUT"):
        limit_ms = min(limit_ms, SECONDS_MAX * 1000)
        connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, limit_ms)


def _within_kernel(seconds: int) -> int:
    return min(max(1, seconds), SECONDS_MAX)
