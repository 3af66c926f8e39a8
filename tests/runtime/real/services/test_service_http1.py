"""HTTP/1.1 to services: framing, keep-alive, and peers that do not keep to it."""

from __future__ import annotations

import asyncio
import socket

import pytest

from restate_node.runtime.real.services.stream import ServiceTransportOptions
from restate_node.runtime.real.services.transport import NEVER_MS, RealServiceTransport
from restate_node.runtime.services import (
    EndpointAddress,
    ExchangeBroken,
    FailureCause,
    HttpVersion,
    RequestHead,
    ServiceUnreachable,
    fetch,
)
from tests.runtime.contracts.service_sites import Services
from tests.runtime.service_servers import http1_server, limited, scripted_server
from tests.waiting import until

POST = RequestHead("POST", "/whole", (("content-type", "text/plain"), ("host", "elsewhere")))


def at(uri: str) -> EndpointAddress:
    return EndpointAddress(uri, HttpVersion.HTTP_1_1)


async def answered(answer: bytes, then: str = "close") -> tuple[int, bytes]:
    """Status and body of a canned answer."""
    client = RealServiceTransport()
    try:
        async with scripted_server(answer, then=then) as uri:
            found = await fetch(client, at(uri), POST, b"x", body_bytes_max=100_000)
            assert found.head.http_version is HttpVersion.HTTP_1_1
            return found.head.status, found.body
    finally:
        await client.close()


@limited
async def test_connections_are_used_again() -> None:
    """Goal: keep-alive. How: exchanges one after the other share a connection, concurrent ones
    do not.
    """
    client = RealServiceTransport()
    async with http1_server(Services().serve) as (uri, server):
        for _ in range(3):
            assert (await fetch(client, at(uri), POST, b"abc", body_bytes_max=9)).body == b"3"
        assert server.connection_count == 1
        await asyncio.gather(
            *(fetch(client, at(uri), POST, b"abc", body_bytes_max=9) for _ in range(5))
        )
        assert server.connection_count == 5
        await client.close()


@limited
async def test_framing_of_requests() -> None:
    """Goal: a length when it is known, chunks when not; `host` is that of the address unless a
    header names another, for proxies that choose by it. How: look at the heads that the server
    got for a body at once, a body in pieces, and none.
    """
    client = RealServiceTransport()
    async with http1_server(Services().serve) as (uri, server):
        await fetch(client, at(uri), POST, b"abc", body_bytes_max=9)
        exchange = await client.open(at(uri), POST)
        exchange.send(b"ab")
        await asyncio.sleep(0.01)
        exchange.send(b"c")
        exchange.finish()
        assert await exchange.receive() == b"3"
        await fetch(client, at(uri), RequestHead("GET", "/whole"), body_bytes_max=9)
        heads = [(dict(head.headers), chunked) for head, chunked in server.requests]
        assert [chunked for _, chunked in heads] == [False, True, False]
        assert heads[0][0]["content-length"] == "3"
        assert [head["host"] for head, _ in heads[1:]] == ["elsewhere", uri.removeprefix("http://")]
        assert "content-length" not in heads[2][0]
        await client.close()


@pytest.mark.parametrize(
    ("answer", "status", "body"),
    [
        (b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nhi", 200, b"hi"),
        (b"HTTP/1.1 200 OK\r\n\r\nuntil the end", 200, b"until the end"),
        (b"HTTP/1.0 502 Bad\r\n\r\n<html>", 502, b"<html>"),
        (b"HTTP/1.1 204 None\r\n\r\n", 204, b""),
        (
            b"HTTP/1.1 103 Hints\r\nx: y\r\n\r\nHTTP/1.1 200 OK\r\ncontent-length: 1\r\n\r\n!",
            200,
            b"!",
        ),
        (
            b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n3\r\nabc\r\n1\r\nd\r\n0\r\n\r\n",
            200,
            b"abcd",
        ),
    ],
)
@limited
async def test_answers(answer: bytes, status: int, body: bytes) -> None:
    """Goal: each way to say where a body ends. How: canned answers, then the end."""
    assert await answered(answer) == (status, body)


@pytest.mark.parametrize(
    ("answer", "then", "cause"),
    [
        (b"\xff\xfe garbage", "stay", FailureCause.PROTOCOL),
        (b"\0\0\0\4\0\0\0\0\0", "stay", FailureCause.PROTOCOL),
        (b"HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\nhalf", "close", FailureCause.CLOSED),
        (b"HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\nhalf", "reset", FailureCause.CLOSED),
        (
            b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n3\r\nabc\r\n",
            "close",
            FailureCause.CLOSED,
        ),
        (b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\nzz", "stay", FailureCause.PROTOCOL),
        (b"HTTP/1.1 200 OK\r\nx: " + b"y" * 100_000, "stay", FailureCause.TOO_LARGE),
        (b"", "close", FailureCause.CLOSED),
    ],
)
@limited
async def test_broken_answers(answer: bytes, then: str, cause: FailureCause) -> None:
    """Goal: a partial response fails with a one-line reason. How: canned nonsense."""
    with pytest.raises(ExchangeBroken) as caught:
        await answered(answer, then)
    assert caught.value.cause is cause
    assert "\n" not in str(caught.value)


@limited
async def test_head_that_comes_slowly() -> None:
    """Goal: a head in pieces is a head. How: a server that writes byte by byte."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        for byte in b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nhi":
            writer.write(bytes((byte,)))
            await writer.drain()
            await asyncio.sleep(0)
        writer.close()

    client = RealServiceTransport()
    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    uri = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
    assert (await fetch(client, at(uri), POST, body_bytes_max=9)).body == b"hi"
    await client.close()
    server.close()


@limited
async def test_closing_server_is_not_reused() -> None:
    """Goal: no exchange on a connection that its server closes. How: it says so, and stays."""
    client = RealServiceTransport()
    answer = b"HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 1\r\n\r\n!"
    async with scripted_server(answer, then="stay") as uri:
        for _ in range(3):
            assert (await fetch(client, at(uri), POST, body_bytes_max=9)).body == b"!"
            assert client.connection_count == 0
    await client.close()


@limited
async def test_idle_connections_are_closed() -> None:
    """Goal: descriptors are for use. How: a short idle time, wait until none is open."""
    client = RealServiceTransport(ServiceTransportOptions(idle_timeout_ms=20))
    async with http1_server(Services().serve) as (uri, _):
        await fetch(client, at(uri), POST, body_bytes_max=9)
        assert client.connection_count == 1
        await until(lambda: not client.connection_count)
    await client.close()


@pytest.mark.parametrize("value", ["a\r\nx-admin: yes", "a\nb", "a\0b"])
@limited
async def test_no_header_smuggles_another(value: str) -> None:
    """Goal: a user's header cannot inject another. How: line breaks in a value."""
    client = RealServiceTransport()
    async with http1_server(Services().serve) as (uri, server):
        with pytest.raises(ServiceUnreachable, match="line break"):
            await client.open(at(uri), RequestHead("POST", "/whole", (("x-user", value),)))
        assert server.requests == []
    await client.close()


@pytest.mark.parametrize("then", ["close", "reset"])
@limited
async def test_a_connection_that_ends_as_a_request_leaves(then: str) -> None:
    """Goal: services close idle connections, and no request fails for it. How: a server that
    answers the first request of each connection and hangs up at the second.
    """
    client = RealServiceTransport()
    answer = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok"
    async with scripted_server(answer, b"", then=then) as uri:
        for _ in range(4):
            assert (await fetch(client, at(uri), POST, b"x", body_bytes_max=9)).body == b"ok"
    await client.close()


@limited
async def test_a_first_request_is_not_repeated() -> None:
    """Goal: a service that hangs up on a new connection may have worked on the request."""
    client = RealServiceTransport()
    async with scripted_server(b"") as uri:
        with pytest.raises(ExchangeBroken, match="closed the connection"):
            await fetch(client, at(uri), POST, b"x", body_bytes_max=9)
    await client.close()


@limited
async def test_connections_are_closed_before_the_service_does() -> None:
    """Goal: `Keep-Alive` is heeded. How: a server that waits for a second, which is the
    margin; the client's own limit is far away.
    """
    client = RealServiceTransport()
    answer = b"HTTP/1.1 200 OK\r\nkeep-alive: timeout=1, max=9\r\ncontent-length: 0\r\n\r\n"
    async with scripted_server(answer, then="stay") as uri:
        await fetch(client, at(uri), POST, b"x", body_bytes_max=9)
        await until(lambda: client.connection_count == 0)
    await client.close()


@pytest.mark.parametrize("rest", [b"", b"\r\n", b"HTTP/1.1 50"])
@limited
async def test_the_rest_of_a_response_is_no_part_of_the_next(rest: bytes) -> None:
    """Goal: each exchange gets its own response. How: the service sends too much each time."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        for number in range(3):
            await reader.readuntil(b"\r\n\r\n")
            writer.write(b"HTTP/1.1 200 OK\r\ncontent-length: 1\r\n\r\n%d%s" % (number, rest))
        writer.close()

    client = RealServiceTransport()
    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    uri = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
    for number in range(3):
        found = await fetch(client, at(uri), POST, body_bytes_max=9)
        assert (found.head.status, found.body) == (200, b"%d" % number)
    await client.close()
    server.close()


@pytest.mark.skipif(not hasattr(socket, "TCP_USER_TIMEOUT"), reason="only Linux has this option")
@limited
async def test_an_unacknowledged_request_ends() -> None:
    """Goal: a vanished host costs the keep-alive times, not a quarter of an hour. How: a peer
    that takes no more data.
    """
    options = ServiceTransportOptions(keep_alive_interval_ms=50, keep_alive_timeout_ms=50)
    client = RealServiceTransport(options)
    with socket.create_server(("127.0.0.1", 0)) as server, pytest.raises(ExchangeBroken):
        address = at(f"http://127.0.0.1:{server.getsockname()[1]}")
        await fetch(client, address, POST, bytes(8 << 20), body_bytes_max=9)
    await client.close()


@limited
async def test_keep_alive_can_be_off() -> None:
    """Goal: the kernel accepts the interval that stands for never. How: one exchange."""
    client = RealServiceTransport(ServiceTransportOptions(keep_alive_interval_ms=NEVER_MS))
    async with http1_server(Services().serve) as (uri, _):
        assert (await fetch(client, at(uri), POST, b"abc", body_bytes_max=9)).body == b"3"
        await client.close()
