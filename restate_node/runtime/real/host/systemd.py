"""Reports to systemd by the protocol of `sd_notify`: datagrams to the socket in `NOTIFY_SOCKET`.

Without that variable, nothing is sent and no task runs. The event loop feeds the watchdog, so
systemd restarts a process whose loop hangs.
"""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import Mapping
from typing import Final

import structlog

logger = structlog.get_logger(__name__)

FEEDS_PER_TIMEOUT: Final = 4


class SystemdNotifier:
    """Sends status notifications to systemd, if systemd has started this process."""

    def __init__(self, environ: Mapping[str, str]) -> None:
        path = environ.get("NOTIFY_SOCKET", "")
        self._address = "\0" + path[1:] if path.startswith("@") else path
        self._has_failed = False
        timeout_us, own_id = environ.get("WATCHDOG_USEC", ""), str(os.getpid())
        is_watched = (
            path and timeout_us.isdecimal() and environ.get("WATCHDOG_PID", own_id) == own_id
        )
        self.watchdog_timeout_s = int(timeout_us) / 1e6 if is_watched else 0.0
        """The timeout of systemd's watchdog. 0 if there is none."""

    def notify(self, *lines: str) -> None:
        """Send lines such as `READY=1`. Never blocks or raises."""
        if not self._address:
            return
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
                sender.sendto("\n".join(lines).encode(), socket.MSG_DONTWAIT, self._address)
        except OSError as error:
            if not self._has_failed:
                logger.warning("service manager not notified", reason=str(error))
            self._has_failed = True

    async def feed_watchdog(self) -> None:
        """Send keep-alives to systemd's watchdog until cancelled. The watchdog MUST be enabled."""
        while True:
            self.notify("WATCHDOG=1")
            await asyncio.sleep(self.watchdog_timeout_s / FEEDS_PER_TIMEOUT)
