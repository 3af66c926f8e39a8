"""Asks the kernel to end connections whose peer has vanished without closing them."""

from __future__ import annotations

import socket
import sys
from typing import Final

PROBES: Final = 3
SECONDS_MAX: Final = 32_767
"""The longest keep-alive timer that Linux accepts."""


def keep_alive(connected: socket.socket, interval_ms: int, timeout_ms: int) -> None:
    """Enable TCP keep-alive: probe after `interval_ms` of silence, give up after `timeout_ms`.

    The times are rounded to whole seconds, at least one. Connections inherit this setting from a
    listening socket. On macOS, the system's default times apply.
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
    """Make the kernel close a connection if sent data stays unacknowledged for `limit_ms`.

    While data is in flight, the kernel sends no keep-alive probes. Without this limit it
    retransmits for a quarter of an hour, with pauses of up to two minutes.
    """
    if sys.platform != "darwin" and hasattr(socket, "TCP_USER_TIMEOUT"):
        limit_ms = min(limit_ms, SECONDS_MAX * 1000)
        connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, limit_ms)


def _within_kernel(seconds: int) -> int:
    return min(max(1, seconds), SECONDS_MAX)
