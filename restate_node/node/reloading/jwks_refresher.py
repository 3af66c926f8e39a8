"""Fetches the public keys of the OIDC provider from `auth.jwt.jwks-url`.

No request waits for it. It asks again after the refresh interval, and sooner after a failure or
when a token names an unknown key. The last good keys stay in use while the provider is down.
Any key set that it serves replaces them: a provider that withdraws its keys withdraws its tokens.
"""

from __future__ import annotations

import asyncio
from typing import Final

import structlog
from msgspec.structs import replace

from restate_node.node.reloading.live_settings import LiveSettings, Settings
from restate_node.runtime.real.lazy import import_in_thread
from restate_node.runtime.service_addresses import without_credentials
from restate_node.runtime.waiters import wait_at_most
from restate_node.types.diagnosis.facts import JwksFacts
from restate_node.types.options.auth import JwtOptions
from restate_node.types.options.choices import AuthMode

logger = structlog.get_logger(__name__)

NO_KEYS: Final = b'{"keys": []}'
TIMEOUT_S: Final = 5.0
PAUSE_S_MIN: Final = 5.0
"""The shortest pause between fetches that tokens with unknown keys cause."""


class JwksRefresher:
    """Keeps the keys of the OIDC provider current, in the first member of a host."""

    def __init__(self, live: LiveSettings) -> None:
        self._live = live
        self._failure: str | None = None
        self.has_tried = asyncio.Event()
        """Set when the first request has ended, or none is needed."""

    def facts(self) -> JwksFacts | None:
        """The problem with the provider's keys, for a diagnosis. None if there is none."""
        settings, problem = self._live.settings.value, self._failure
        if problem is None and settings.key_set == NO_KEYS:
            problem = f"it has no key for {', '.join(settings.options.auth.jwt.algorithms)}"
        if problem is None or not _is_wanted(settings):
            return None
        has_keys = settings.key_set not in (b"", NO_KEYS)
        return JwksFacts(problem, has_keys, AuthMode.REQUIRE in settings.options.auth_modes)

    async def run(self) -> None:
        """Fetch the provider's keys regularly, until cancelled.

        Waits while the options name no URL.
        """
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
            key_set = _usable(options, await _fetch(url))
        except (ValueError, TimeoutError) as error:
            reason = str(error) or f"no answer within {TIMEOUT_S:.0f} s"
            if self._failure is None:
                logger.warning("keys of the identity provider not fetched", reason=reason)
            self._failure = reason
            self._publish(options, self._live.settings.value.key_set, is_down=True)
            return
        settings = self._live.settings.value
        is_new = settings.options.auth.jwt == options and key_set != settings.key_set
        self._publish(options, key_set, is_down=False)
        if is_new and key_set == NO_KEYS:
            logger.warning(
                "identity provider has no usable key; its tokens are refused",
                algorithms=", ".join(options.algorithms),
            )
        elif is_new or self._failure is not None:
            logger.info("keys of the identity provider fetched", url=without_credentials(url))
        self._failure = None

    def _publish(self, options: JwtOptions, key_set: bytes, *, is_down: bool) -> None:
        """Apply the result of a fetch, unless the JWT options have changed during the fetch."""
        before = self._live.settings.value
        after = replace(before, key_set=key_set, is_provider_down=is_down)
        if before.options.auth.jwt == options and after != before:
            self._live.apply(after)


async def _fetch(url: str) -> bytes:
    """Download the key set. Raises ValueError and TimeoutError."""
    await import_in_thread("restate_node.runtime.real.jwks_download")
    from restate_node.runtime.real.jwks_download import download_key_set

    async with asyncio.timeout(TIMEOUT_S):
        return await download_key_set(url)


def _usable(options: JwtOptions, key_set: bytes) -> bytes:
    """Return the key set, or NO_KEYS if it has no usable key. Raises ValueError if invalid."""
    from restate_node.runtime.real.jwt_verifier import JwtVerifier, NoUsableKey

    if not key_set:
        raise ValueError("it is empty")
    try:
        return key_set if JwtVerifier(options, key_set).has_keys else NO_KEYS
    except NoUsableKey:
        return NO_KEYS


def _is_wanted(settings: Settings) -> bool:
    return settings.options.checks_tokens and settings.options.auth.jwt.jwks_url is not None
