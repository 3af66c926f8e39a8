"""Downloads the key set of an OIDC provider with aiohttp. Only `node.reloading.jwks_refresher`
imports it, and limits the time.

The provider decides nothing but the content: the size is bounded also after gzip, and a redirect
cannot lead to another server.
"""

from __future__ import annotations

import ssl
import zlib
from typing import Final
from urllib.parse import urljoin, urlsplit
from urllib.request import getproxies_environment

import aiohttp

from restate_node.runtime.real.threads import in_own_thread
from restate_node.runtime.service_addresses import needs_no_proxy, without_credentials
from restate_node.runtime.trust_store import client_context
from restate_node.version import __version__

KEY_SET_BYTES_MAX: Final = 512 * 1024
REDIRECTS_MAX: Final = 5
_REDIRECTS: Final = (301, 302, 303, 307, 308)
_PORTS: Final = {"http": 80, "https": 443}
_GZIP_START: Final = b"\x1f\x8b"
_TOO_LARGE: Final = f"its answer is larger than {KEY_SET_BYTES_MAX} bytes"
_HEADERS: Final = {
    "accept": "application/jwk-set+json, application/json, */*;q=0.1",
    "accept-encoding": "gzip",
    "user-agent": f"restate-node/{__version__}",
}


async def download_key_set(url: str) -> bytes:
    """The body at this address. Raises ValueError with one line."""
    trust = await in_own_thread(client_context, "CA certificates")
    try:
        async with aiohttp.ClientSession(headers=_HEADERS, auto_decompress=False) as session:
            return _unpacked(await _body(session, url, trust))
    except aiohttp.ClientHttpProxyError as error:
        raise ValueError(f"the proxy has answered with the status {error.status}") from None
    except (aiohttp.ClientResponseError, aiohttp.InvalidURL):  # Their texts may have passwords.
        raise ValueError("the answer is not HTTP, or an address is malformed") from None
    except (aiohttp.ClientError, OSError) as error:
        raise ValueError(without_credentials(str(error)) or type(error).__name__) from None


def redirected(url: str, location: str) -> str:
    """Resolve a redirect from `url` to `location`, and return the new URL.

    Raises ValueError unless the redirect keeps the host and port, or goes from http to https on the
    same host.
    """
    target = urljoin(url, location)
    old, new = urlsplit(url), urlsplit(target)
    ports = {parts.port or _PORTS.get(parts.scheme) for parts in (old, new)}
    is_same_port = new.scheme == old.scheme and len(ports) == 1
    is_upgrade = (old.scheme, new.scheme) == ("http", "https")
    if new.hostname != old.hostname or "@" in new.netloc or not (is_same_port or is_upgrade):
        raise ValueError(
            f"it redirects to another server, {without_credentials(target)[:200]}: if you trust "
            "that one, write it into auth.jwt.jwks-url"
        )
    return target


async def _body(session: aiohttp.ClientSession, url: str, trust: ssl.SSLContext) -> bytes:
    for _ in range(1 + REDIRECTS_MAX):
        async with session.get(url, allow_redirects=False, proxy=_proxy(url), ssl=trust) as answer:
            if answer.status in _REDIRECTS and "location" in answer.headers:
                url = redirected(url, answer.headers["location"])
                continue
            if answer.status != 200:
                shown = without_credentials(url)[:200]
                raise ValueError(f"{shown} has answered with the status {answer.status}")
            body = bytearray()
            async for piece in answer.content.iter_any():
                body += piece
                if len(body) > KEY_SET_BYTES_MAX:
                    raise ValueError(_TOO_LARGE)
            return bytes(body)
    raise ValueError(f"it redirects more than {REDIRECTS_MAX} times")


def _proxy(url: str) -> str | None:
    """The proxy from HTTPS_PROXY, HTTP_PROXY, ALL_PROXY and NO_PROXY, in either case."""
    proxies, parts = getproxies_environment(), urlsplit(url)
    proxy, direct = (
        proxies.get(parts.scheme) or proxies.get("all"),
        proxies.get("no", "").split(","),
    )
    if (
        not proxy
        or needs_no_proxy(parts.hostname or "", direct)
        or parts.netloc in map(str.strip, direct)
    ):
        return None
    return proxy if "://" in proxy else f"http://{proxy}"


def _unpacked(body: bytes) -> bytes:
    if not body.startswith(_GZIP_START):
        return body
    try:
        text = zlib.decompressobj(16 + zlib.MAX_WBITS).decompress(body, KEY_SET_BYTES_MAX + 1)
    except zlib.error:
        raise ValueError("its answer is damaged gzip") from None
    if len(text) > KEY_SET_BYTES_MAX:
        raise ValueError(_TOO_LARGE)
    return text
