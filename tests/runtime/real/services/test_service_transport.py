"""The service transport: addresses and their guard, TLS, request identity, and the real server that
Python SDKs run on.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from hypercorn.asyncio import serve
from hypercorn.config import Config

from restate_node.runtime.real.services import connector
from restate_node.runtime.real.services.connector import allowed_addresses
from restate_node.runtime.real.services.stream import ServiceTransportOptions
from restate_node.runtime.real.services.transport import RealServiceTransport
from restate_node.runtime.service_addresses import parse_service_uri
from restate_node.runtime.services import (
    EndpointAddress,
    FailureCause,
    HttpVersion,
    RequestHead,
    ServiceUnreachable,
    fetch,
)
from restate_node.runtime.trust_store import client_context
from tests.runtime.authority import Authority
from tests.runtime.contracts.service_sites import Services
from tests.runtime.service_servers import ServerPlan, http1_server, http2_server, limited

POST = RequestHead("POST", "/whole")


@pytest.mark.parametrize(
    ("uri", "cause", "says"),
    [
        ("ftp://service", FailureCause.BAD_ADDRESS, "write http"),
        ("http://", FailureCause.BAD_ADDRESS, "write http"),
        ("http://service:99999", FailureCause.BAD_ADDRESS, "Port out of range"),
        ("http://service/a b", FailureCause.BAD_ADDRESS, "%XX"),
        ("http://a..b", FailureCause.NAME, "cannot resolve"),
        ("http://127.0.0.1:1", FailureCause.REFUSED, "refused"),
    ],
)
@limited
async def test_addresses_that_lead_nowhere(uri: str, cause: FailureCause, says: str) -> None:
    """Goal: one line that says what to change, nothing sent. How: bad addresses."""
    client = RealServiceTransport()
    with pytest.raises(ServiceUnreachable, match=says) as caught:
        await client.open(EndpointAddress(uri), POST)
    assert caught.value.cause is cause
    assert str(caught.value).startswith(uri)
    assert "\n" not in str(caught.value)
    await client.close()


@pytest.mark.parametrize("proxy", [None, "http://localhost:1"])
@limited
async def test_guarded_addresses(monkeypatch: pytest.MonkeyPatch, proxy: str | None) -> None:
    """Goal: nothing is sent to an address that the guard forbids, nor to a proxy for it. How: a
    guard that forbids 127.0.0.1, so that a broken test reaches only this machine.
    """
    monkeypatch.setattr(connector, "is_forbidden", "127.0.0.1".__eq__)
    plan = ServerPlan(Services().serve)
    options = ServiceTransportOptions(proxy=parse_service_uri(proxy) if proxy else None)
    client = RealServiceTransport(options)
    async with http2_server(plan) as uri:
        for written in (uri, uri.replace("127.0.0.1", "0x7f000001")):
            with pytest.raises(ServiceUnreachable, match="allow-link-local-addresses") as caught:
                await client.open(EndpointAddress(written), POST)
            assert caught.value.cause is FailureCause.FORBIDDEN
        assert not plan.connections
    await client.close()


@limited
async def test_proxy() -> None:
    """Goal: a proxy gets the requests to services, with their names and its own credentials, but
    for the hosts that are excepted. How: servers as the proxy; a name that only it may know.
    """
    service = "http://greeter.invalid:9080"
    old, new = EndpointAddress(service, HttpVersion.HTTP_1_1), EndpointAddress(service)
    plan = ServerPlan(Services().serve)
    async with http1_server(Services().serve) as (uri, served):
        client = through(uri.replace("//", "//me:secret@"))
        assert (await fetch(client, old, POST, b"123", body_bytes_max=9)).body == b"3"
        [(head, _)] = served.requests
        fields = dict(head.headers)
        assert (head.path, fields["host"]) == ("/whole", "greeter.invalid:9080")
        assert fields["proxy-authorization"] == "Basic bWU6c2VjcmV0"
        await client.close()
    async with http2_server(plan) as uri:
        client = through(uri)
        assert (await fetch(client, new, POST, b"123", body_bytes_max=9)).body == b"3"
        with pytest.raises(ServiceUnreachable, match=r"port 1 refused$"):
            await client.open(EndpointAddress("http://localhost:1"), POST)
        await client.close()
    client = through("http://127.0.0.1:1")
    with pytest.raises(ServiceUnreachable, match=r"refused \(HTTP proxy 127.0.0.1:1\)"):
        await client.open(new, POST)
    await client.close()


def through(proxy: str) -> RealServiceTransport:
    """A client that has to use a proxy, but not on this machine."""
    return RealServiceTransport(
        ServiceTransportOptions(proxy=parse_service_uri(proxy), not_proxied=("localhost",))
    )


def test_guard_may_be_switched_off() -> None:
    """Goal: link-local addresses are filtered out unless the option allows them. How: a name
    with two addresses, with and without the option.
    """
    link_local, private = (2, "169.254.1.1"), (2, "10.0.0.1")
    guarded, open_to_all = (
        ServiceTransportOptions(allow_link_local=allowed) for allowed in (False, True)
    )
    assert allowed_addresses([link_local, private], guarded) == [private]
    assert allowed_addresses([link_local, private], open_to_all) == [link_local, private]


@limited
async def test_what_is_added_to_a_request() -> None:
    """Goal: prefix, identity and fixed headers arrive. How: an address with a path; look at
    what the server saw.
    """
    plan = ServerPlan(Services().serve)
    options = ServiceTransportOptions(additional_headers=(("x-restate-cluster-name", "c"),))
    client = RealServiceTransport(options)
    async with http2_server(plan) as uri:
        await fetch(client, EndpointAddress(uri + "/prefix/"), POST, body_bytes_max=9)
        assert plan.paths == ["/prefix/whole"]
        seen = dict(plan.headers[0])
        assert seen["x-restate-signature-scheme"] == "unsigned"
        assert seen["x-restate-cluster-name"] == "c"
        await client.close()


# ---------------------------------------------------------------- TLS


def trusting(path: Path) -> Callable[[], ssl.SSLContext]:
    return lambda: client_context(str(path))


@pytest.mark.parametrize("version", [HttpVersion.HTTP_2, HttpVersion.NEGOTIATED])
@limited
async def test_tls(tmp_path: Path, version: HttpVersion) -> None:
    """Goal: HTTP/2 by ALPN, and only with a certificate that is trusted. How: one whose
    authority is first unknown, then trusted.
    """
    authority = Authority(tmp_path)
    security = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    security.load_cert_chain(*authority.sign("service"))
    security.set_alpn_protocols(["h2"])
    async with http2_server(ServerPlan(Services().serve), security) as uri:
        address = EndpointAddress(uri, version)
        stranger = RealServiceTransport()
        friend = RealServiceTransport(security=trusting(authority.file))
        with pytest.raises(ServiceUnreachable, match="TLS failed") as caught:
            await stranger.open(address, POST)
        assert caught.value.cause is FailureCause.TLS
        found = await fetch(friend, address, POST, b"12", body_bytes_max=9)
        assert (found.body, found.head.http_version) == (b"2", HttpVersion.HTTP_2)
        await friend.close()
        await stranger.close()


@pytest.mark.parametrize("offered", [["http/1.1"], []])
@limited
async def test_tls_may_agree_on_http_1_1(tmp_path: Path, offered: list[str]) -> None:
    """Goal: a server of today's web is spoken to as it wishes. How: hypercorn offers HTTP/1.1
    alone, or has no ALPN.
    """
    authority, config = Authority(tmp_path), Config()
    config.certfile, config.keyfile = authority.sign("service")
    config.alpn_protocols = offered
    client = RealServiceTransport(security=trusting(authority.file))
    async with asyncio.TaskGroup() as group:
        port, stop = served(group, config)
        address = EndpointAddress(f"https://127.0.0.1:{await port}")
        found = await fetch(client, address, POST, b"hello", body_bytes_max=9)
        assert (found.body, found.head.http_version) == (b"hello", HttpVersion.HTTP_1_1)
        await client.close()
        stop.set()


# ---------------------------------------------------------------- hypercorn


async def application(scope: dict[str, Any], receive: Any, send: Any) -> None:
    """Echo, as an ASGI application."""
    if scope["type"] != "http":
        return
    body, more = b"", True
    while more:
        message = await receive()
        body += message.get("body", b"")
        more = message.get("more_body", False)
    await send({"type": "http.response.start", "status": 200, "headers": []})
    await send({"type": "http.response.body", "body": body})


def served(group: asyncio.TaskGroup, config: Config) -> tuple[asyncio.Future[int], asyncio.Event]:
    """A running server: its port when it listens, and the event that ends it."""
    stop, loop = asyncio.Event(), asyncio.get_running_loop()
    config.bind = ["127.0.0.1:0"]
    config.graceful_timeout = 0
    config.accesslog = config.errorlog = None
    listening = config.create_sockets()
    sockets = listening.secure_sockets + listening.insecure_sockets
    config.create_sockets = lambda: listening  # type: ignore[method-assign]
    sockets[0].listen()
    port: asyncio.Future[int] = loop.create_future()
    port.set_result(sockets[0].getsockname()[1])
    group.create_task(serve(application, config, shutdown_trigger=stop.wait))  # type: ignore[arg-type]
    return port, stop


@pytest.mark.parametrize("version", [HttpVersion.HTTP_2, HttpVersion.HTTP_1_1])
@limited
async def test_server_of_python_sdks(version: HttpVersion) -> None:
    """Goal: no exchange fails because a server ends its connections after so many requests.
    How: hypercorn does after 20, we leave after 15; 200 exchanges, 8 at a time.
    """
    config = Config()
    config.keep_alive_max_requests = 20
    client = RealServiceTransport(ServiceTransportOptions(exchanges_per_connection_max=15))
    async with asyncio.TaskGroup() as group:
        port, stop = served(group, config)
        address = EndpointAddress(f"http://127.0.0.1:{await port}", version)

        async def worker() -> None:
            for number in range(25):
                body = str(number).encode()
                found = await fetch(client, address, POST, body, body_bytes_max=9)
                assert (found.head.status, found.body) == (200, body)

        await asyncio.gather(*(worker() for _ in range(8)))
        await client.close()
        stop.set()


@limited
async def test_what_an_address_holds_is_sent() -> None:
    """Goal: services behind a key in the query or behind a password can be called. How: an
    address with both and a prefix; what the server got.
    """
    client = RealServiceTransport()
    async with http1_server(Services().serve) as (uri, server):
        keyed = uri.replace("//", "//me:secret@") + "/a?code=KEY"
        address = EndpointAddress(keyed, HttpVersion.HTTP_1_1)
        await fetch(client, address, RequestHead("GET", "/whole"), body_bytes_max=99)
        ((head, _),) = server.requests
        assert head.path == "/a/whole?code=KEY"
        assert dict(head.headers)["authorization"] == "Basic bWU6c2VjcmV0"
        assert dict(head.headers)["host"] == uri.removeprefix("http://")
        await client.close()
