"""A node gets the keys of providers with their habits, and a bad one cannot harm it."""

from __future__ import annotations

import asyncio
import gzip
import os
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import pytest

from restate_node.node.reloading import jwks_refresher
from restate_node.node.reloading.jwks_refresher import JwksRefresher
from restate_node.node.reloading.live_settings import LiveSettings
from restate_node.protocol.access.principals import Principal
from restate_node.runtime.meters import Meters
from restate_node.runtime.real.clock import RealClock
from restate_node.runtime.real.jwks_download import download_key_set, redirected
from restate_node.types.options.auth import AuthOptions, JwtOptions
from restate_node.types.options.choices import AuthMode
from restate_node.types.options.node import NodeOptions
from tests.access.guarded_node import Client, running, wait_for_line
from tests.access.provider import AUDIENCE, ISSUER, Signer, key_set
from tests.runtime.slow_names import slow_names

SIGNER = Signer("key")
KEYS = key_set(SIGNER)
ENDLESS = b"HTTP/1.1 200 OK\r\n\r\n"
"""The body that follows it trickles without an end."""


def answer(body: bytes = KEYS, status: int = 200, header: str = "server: test") -> bytes:
    head = f"HTTP/1.1 {status} -\r\nconnection: close\r\ncontent-length: {len(body)}\r\n{header}"
    return head.encode() + b"\r\n\r\n" + body


@pytest.fixture(autouse=True)
def no_proxies(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)


@asynccontextmanager
async def server(habit: Callable[[str], bytes]) -> AsyncGenerator[str]:
    """`habit` gets the head of a request in lower case."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError, asyncio.CancelledError):
            writer.write(said := habit((await reader.readuntil(b"\r\n\r\n")).decode().lower()))
            while said == ENDLESS and not reader.at_eof():
                writer.write(b" ")
                await writer.drain()
                await asyncio.sleep(0.02)
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as listening:
        yield f"http://127.0.0.1:{listening.sockets[0].getsockname()[1]}"


QUIRKS: dict[str, Callable[[str], bytes]] = {
    "Kubernetes": lambda head: answer(status=200 if "application/jwk-set+json" in head else 406),
    "firewall": lambda head: answer(status=200 if "user-agent: restate-node/" in head else 403),
    "slash": lambda head: answer() if "/keys/ " in head else answer(b"", 301, "location: keys/"),
    "gzip": lambda _: answer(gzip.compress(KEYS), header="content-encoding: gzip"),
}
FAULTS = {
    "more than 5 times": answer(b"", 302, "location: /keys"),
    "another server": answer(b"", 307, "location: http://localhost:1/keys"),
    "larger than 524288": answer(b" " * 600_000),
    "is larger than": answer(gzip.compress(b" " * 5_000_000), header="content-encoding: gzip"),
    "damaged gzip": answer(b"\x1f\x8b and more"),
    "not HTTP": b"220 mail\r\n\r\n",
    "status 302": answer(b"", 302),
}


@pytest.mark.parametrize("habit", QUIRKS)
async def test_habits(habit: str) -> None:
    """Goal: the keys arrive. How: providers that answer only some requests."""
    async with server(QUIRKS[habit]) as url:
        assert await download_key_set(f"{url}/keys") == KEYS


@pytest.mark.parametrize("reason", FAULTS)
async def test_faults(reason: str) -> None:
    """Goal: each ends with its reason. How: a table of answers."""
    async with server(lambda _: FAULTS[reason]) as url:
        with pytest.raises(ValueError, match=reason):
            await download_key_set(f"{url}/keys")


def test_redirects() -> None:
    """Goal: never to another server, or to plain text. How: a table, without any request."""
    assert redirected("http://a.test/k", "https://A.test/l") == "https://A.test/l"
    assert redirected("https://a.test/k", "//a.test:443/l") == "https://a.test:443/l"
    for other in ("http://a.test/k", "//b.test", "//a.test:1", "//a.test@b.test", "ftp://a.test"):
        with pytest.raises(ValueError, match="another server"):
            redirected("https://a.test/k", other)


async def test_proxies(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: the variables work, except for loopback, and errors hide the password."""
    seen: list[str] = []

    def proxy(head: str) -> bytes:
        seen.append(head)
        return answer(b"by proxy", 403 if head.startswith("connect") else 200)

    async with server(lambda _: answer()) as url, server(proxy) as proxy_url:
        monkeypatch.setenv("HTTP_PROXY", proxy_url.replace("//", "//ada:secret@"))
        monkeypatch.setenv("https_proxy", proxy_url.removeprefix("http://"))
        assert await download_key_set(f"{url}/keys") == KEYS
        named = url.replace("127.0.0.1", "keys.test")
        assert await download_key_set(f"{named}/keys") == b"by proxy"
        assert seen[0].startswith(f"get {named}/keys ") and "proxy-authorization: basic" in seen[0]
        with pytest.raises(ValueError, match=r"^the proxy has answered with the status 403$"):
            await download_key_set(named.replace("http", "https"))
        monkeypatch.setenv("NO_PROXY", "example.test, keys.test")
        with slow_names() as names:
            names.answer.set()
            assert await download_key_set(f"{named}/keys") == KEYS


async def test_withdrawn_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: a key set without the key ends its tokens, and a failure does not. How: one request
    for each answer, with a token that was verified before.
    """
    answers: list[bytes] = []
    async with server(lambda _: answers[-1]) as url:
        jwt = JwtOptions(jwks_url=url, issuer=ISSUER, audience=AUDIENCE)
        options = NodeOptions(auth=AuthOptions(mode=AuthMode.REQUIRE, jwt=jwt))
        live, token = LiveSettings(options, RealClock(), Meters()), SIGNER.token().encode()
        for said, is_accepted in (
            (answer(), True),
            (ENDLESS, True),
            (answer(b'{"keys": ""}'), True),
            (answer(b'{"keys": []}'), False),
            (answer(), True),
            (answer(key_set(Signer("short", "RS256", 1024))), False),
        ):
            answers.append(said)
            monkeypatch.setattr(jwks_refresher, "TIMEOUT_S", 1.0 if said == ENDLESS else 30.0)
            await (keys := JwksRefresher(live))._refresh(jwt)
            facts = keys.facts()
            assert facts is None if said == answer() else facts and facts.has_keys is is_accepted
            assert isinstance(live.authenticators.admin.identify(token), Principal) is is_accepted
            assert live.settings.value.is_provider_down is (is_accepted and said != answer())


@pytest.mark.slow
@pytest.mark.process
async def test_a_node_starts_while_its_provider_is_down(tmp_path: Path) -> None:
    """Goal: clients retry, and keep their token. How: both ports, until the provider is back."""
    answers = [answer(status=503)]
    bearer = f"Bearer {SIGNER.token(roles='admin')}"
    async with server(lambda _: answers[-1]) as url, Client() as client:
        jwt = f'auth.jwt = {{jwks-url = "{url}", issuer = "{ISSUER}", audience = "{AUDIENCE}"}}'
        with running(tmp_path, 'auth.mode = "require"', jwt) as node:
            for port, request in ((node.admin, "GET /services"), (node.ingress, "POST /A/b")):
                refused = await client.ask(port, request, authorization=bearer)
                assert (refused.status, refused.headers["retry-after"]) == (503, "5")
                assert "www-authenticate" not in refused.headers
            answers.append(answer())
            await asyncio.to_thread(wait_for_line, node, "identity provider fetched")
            served = await client.ask(node.admin, "GET /services", authorization=bearer)
            assert served.status == 200
