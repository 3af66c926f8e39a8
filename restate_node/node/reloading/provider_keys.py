"""Fetches the public keys of the identity provider from `auth.jwt.jwks-url`.

No request waits for it. It asks again after the refresh interval, and sooner after a failure or
when a token names an unknown key. The last good keys stay in use while the provider is down.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final
from urllib.parse import urlsplit

import structlog
from msgspec.structs import replace

from restate_node.node.reloading.key_files import checked_key_set
from restate_node.node.reloading.live_settings import LiveSettings, Settings
from restate_node.runtime.service_addresses import without_credentials
from restate_node.runtime.services import (
    EndpointAddress,
    HttpVersion,
    RequestHead,
    ServiceError,
    ServiceTransport,
    fetch,
)
from restate_node.runtime.waiters import wait_at_most
from restate_node.types.options.auth import JwtOptions

logger = structlog.get_logger(__name__)

KEY_SET_BYTES_MAX: Final = 512 * 1024
TIMEOUT_S: Final = 5.0
PAUSE_S_MIN: Final = 5.0
"""Tokens with unknown keys cause at most one request in this time."""


class ProviderKeys:
    """Runs in the main process."""

    def __init__(self, live: LiveSettings, open_transport: Callable[[], ServiceTransport]) -> None:
        """The transport MUST NOT add the headers and the signature that are meant for services."""
        self._live = live
        self._open_transport = open_transport
        self._failure: str | None = None
        self.has_tried = asyncio.Event()
        """The first request has ended, or none is needed."""

    async def run(self) -> None:
        """Until cancelled. Without an address, it only waits for one."""
        watch, now_s = self._live.settings, asyncio.get_running_loop().time
        if not _is_wanted(watch.value):
            self.has_tried.set()
        while True:
            await watch.until(_is_wanted)
            options = self._live.options.auth.jwt
            await self._refresh(options)
            self.has_tried.set()
            due_s = now_s() + options.refresh_interval_ms / 1000
            while self._live.options.auth.jwt == options and (left_s := due_s - now_s()) > 0:
                changed = watch.until(
                    lambda settings, old=options: settings.options.auth.jwt != old
                )
                await wait_at_most(min(PAUSE_S_MIN, left_s), changed)
                if self._failure is not None or self._live.lacks_key:
                    break

    async def _refresh(self, options: JwtOptions) -> None:
        self._live.lacks_key, url = False, options.jwks_url or ""
        try:
            key_set = checked_key_set(options, await self._fetch(url))
        except (ServiceError, ValueError, TimeoutError) as error:
            reason = str(error) or f"no answer within {TIMEOUT_S:.0f} s"
            if self._failure is None:
                logger.warning("keys of the identity provider not fetched", reason=reason)
            self._failure = reason
            return
        settings = self._live.settings.value
        is_new = settings.options.auth.jwt == options and key_set != settings.key_set
        if is_new:
            self._live.apply(replace(settings, key_set=key_set))
        if is_new or self._failure is not None:
            logger.info("keys of the identity provider fetched", url=without_credentials(url))
        self._failure = None

    async def _fetch(self, url: str) -> bytes:
        parts = urlsplit(url)
        version = HttpVersion.NEGOTIATED if parts.scheme == "https" else HttpVersion.HTTP_1_1
        address = EndpointAddress(f"{parts.scheme}://{parts.netloc}", version)
        path = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")
        head = RequestHead("GET", path, (("accept", "application/json"),))
        transport = self._open_transport()
        try:
            async with asyncio.timeout(TIMEOUT_S):
                answer = await fetch(transport, address, head, body_bytes_max=KEY_SET_BYTES_MAX)
        finally:
            await transport.close()
        if answer.head.status != 200:
            status = answer.head.status
            raise ValueError(f"{without_credentials(url)} has answered with the status {status}")
        return answer.body


def _is_wanted(settings: Settings) -> bool:
    return settings.options.checks_tokens and settings.options.auth.jwt.jwks_url is not None
