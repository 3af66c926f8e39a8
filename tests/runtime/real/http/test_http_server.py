"""A port for HTTP clients over real sockets: both protocols, bad requests, limits, the stop."""

from __future__ import annotations

import asyncio
import signal
import socket
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest
import structlog

from restate_node.runtime.real.http import http1_connection
from restate_node.runtime.real.http.server import (
    HttpServer,
    HttpServerOptions,
    ShutdownHooks,
    options_within,
)
from restate_node.runtime.real.sockets.listen_address import BindError, ListenAddress
from tests.runtime.real.http.http_world import (
    HERE,
    Recorder,
    ask,
    error_answer,
    http1,
    http2,
    request,
    serving,
)
from tests.waiting import WAIT_S_MAX

H2C = "connection: Upgrade, HTTP2-Settings\r\nupgrade: h2c\r\nhttp2-settings: AAMAAABk\r\n"
CLOSE = "connection: close\r\n"


async def test_both_protocols_on_one_port(tmp_path: Path) -> None:
    """Goal: the first bytes decide; both reach the application, with query and body, also on the
    unix socket, which is gone afterwards.
    """
    path = tmp_path / "http.sock"
    async with serving(Recorder(), socket_path=path) as server:
        assert await http1(server, "/a?b=c", b"12345") == b"1.1 5 b=c"
        assert await http2(server, "/a?b=c", body=b"123") == [b"2 3 b=c"]
        reader, writer = await asyncio.open_unix_connection(path)
        writer.write(request("/a?b", b"1234", CLOSE))
        assert (await reader.read()).endswith(b"1.1 4 b")
        writer.close()
    assert not path.exists()


async def test_an_offer_of_another_protocol_is_ignored() -> None:
    """Goal: the body arrives, and the connection can be used again. How: head and body apart, as
    Java's client sends them; then two more requests at once.
    """
    async with serving(Recorder()) as server:
        first = request("/1", b"12345", H2C)
        more = request("/2", b"123", H2C) + request("/3", b"1", CLOSE)
        answer = await ask(server, first[:-5], first[-5:], more)
    assert [part[:6] for part in answer.split(b"\r\n\r\n")[1:]] == [b"1.1 5 ", b"1.1 3 ", b"1.1 1 "]


@pytest.mark.parametrize(
    ("path", "answer"), [("/a?Zoë", b" 0 Zo%C3%AB"), (b"/a?\xeb", b" 0 %EB"), ("/Zoë?a", b" 0 a")]
)
async def test_letters_beyond_ascii_in_addresses(path: str | bytes, answer: bytes) -> None:
    """Goal: an address that was not encoded is served, in both protocols."""
    raw = path if isinstance(path, bytes) else path.encode()
    async with serving(Recorder()) as server:
        line = b"GET " + raw + b" HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n"
        assert (await ask(server, line)).endswith(b"1.1" + answer)
        assert await http2(server, raw, "/b") == [b"2" + answer, b"2 0 "]


@pytest.mark.parametrize(
    ("sent", "status", "text"),
    [
        (b"hello\r\n\r\n", b"400 Bad Request", b"400: not an HTTP request"),
        (request(fields="no header\r\n"), b"400 Bad Request", b"400: a header is malformed"),
        (request("/fail"), b"500 Internal Server Error", b"500: internal error"),
        (request("/a") + b"\0", b"200 OK", b"400: not an HTTP request"),
        (
            request(fields="transfer-encoding: chunked\r\n") + b"x\r\n",
            b"400 Bad Request",
            b"400: a chunk of the body",
        ),
    ],
)
async def test_errors_have_the_form_of_the_port(sent: bytes, status: bytes, text: bytes) -> None:
    """Goal: clients read every error in the form they know, and the connection ends behind it."""
    with structlog.testing.capture_logs():
        async with serving(Recorder()) as server:
            answer = await ask(server, sent)
    assert answer.startswith(b"HTTP/1.1 " + status)
    assert text in answer and b"text/x-error" in answer and b"connection: close" in answer


async def test_too_many_requests_at_once() -> None:
    """Goal: the limit holds for both protocols together, and the others may try again."""
    recorder = Recorder()
    async with serving(recorder, HttpServerOptions(requests_max=1)) as server:
        waiting = asyncio.ensure_future(http1(server, "/slow"))
        await recorder.entered.wait()
        refused = await ask(server, request(fields=CLOSE))
        assert refused.startswith(b"HTTP/1.1 503 ") and b"retry-after: 1" in refused
        assert b"503: more than 1 requests" in (await http2(server, "/"))[0]
        recorder.let_go.set()
        assert await waiting == b"1.1 0 "
        assert await http1(server, "/") == b"1.1 0 "


async def test_requests_share_an_http2_connection() -> None:
    """Goal: multiplexed; one that waits and one that is refused unread do not hold the others."""
    recorder = Recorder()
    async with serving(recorder) as server:
        asyncio.get_running_loop().call_later(0.3, recorder.let_go.set)
        paths = ["/slow", "/refuse", *(f"/?{i}" for i in range(20))]
        answers = await http2(server, *paths, body=b"x" * 1000)
        assert answers[0] == b"2 1000 " and answers[1] == b"2 0 "
        assert answers[2:] == [f"2 1000 {i}".encode() for i in range(20)]


async def test_a_refused_body_does_not_cost_the_answer() -> None:
    """Goal: a client that still sends while it is refused gets the reason. How: 8 MB that the
    application does not read, on a connection that ends and on one that goes on.
    """
    body = b"x" * 8_000_000
    async with serving(Recorder()) as server:
        assert (await ask(server, request("/refuse", body, CLOSE))).endswith(b"1.1 0 ")
        answer = await ask(server, request("/refuse", body), request("/", b"1", CLOSE))
        assert answer.endswith(b"1.1 1 ") and answer.count(b"200 OK") == 2


async def test_expect_continue() -> None:
    """Goal: a client that waits for a word before it sends its body gets one; if the request is
    refused instead, the connection ends, because the body may come or not.
    """
    fields = "expect: 100-continue\r\n"
    async with serving(Recorder()) as server:
        head = request("/", b"1234", fields + CLOSE)[:-4]
        reader, writer = await asyncio.open_connection(server.bound.host, server.bound.port)
        writer.write(head)
        assert await reader.readuntil(b"\r\n\r\n") == b"HTTP/1.1 100 Continue\r\n\r\n"
        writer.write(b"1234")
        assert (await reader.read()).endswith(b"1.1 4 ")
        writer.close()
        refused = await ask(server, request("/refuse", b"1234", fields)[:-4])
        assert refused.startswith(b"HTTP/1.1 200") and b"connection: close" in refused


@pytest.mark.parametrize(
    ("sent", "answer"),
    [
        (b"GET /stream HTTP/1.0\r\n\r\n", b"connection: close\r\n\r\nfirst,1.0 0 "),
        (b"GET / HTTP/1.0\r\n\r\n", b"connection: close\r\n\r\n1.0 0 "),
        (
            b"GET /stream HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n",
            b"\r\n\r\n6\r\nfirst,\r\n6\r\n1.1 0 \r\n0\r\n\r\n",
        ),
        (
            b"GET / HTTP/1.0\r\nconnection: keep-alive\r\n\r\nGET / HTTP/1.0\r\n\r\n",
            b"connection: close\r\n\r\n1.0 0 ",
        ),
        (b"HEAD / HTTP/1.0\r\n\r\n", b"content-length: 6\r\nconnection: close\r\n\r\n"),
        (b"GET /odd HTTP/1.0\r\n\r\n", b"1.0 0 "),
    ],
)
async def test_bodies_end_where_clients_expect_it(sent: bytes, answer: bytes) -> None:
    """Goal: length, chunks or the end of the connection, by version and method."""
    async with serving(Recorder()) as server:
        received = await ask(server, sent)
    assert received.endswith(answer)
    version = b"HTTP/1.0" if b"HTTP/1.0" in sent else b"HTTP/1.1"
    assert received.startswith(version + (b" 777 \r\n" if b"/odd" in sent else b" 200 OK\r\n"))


async def test_a_client_may_close_its_side_first() -> None:
    """Goal: a client that half-closes its connection still gets its responses. The server notices a
    client that leaves in the middle of a body.
    """
    recorder = Recorder()
    async with serving(recorder) as server:
        answer = await ask(server, request("/", b"1") + request("/", b"22"), half_close=True)
        assert b"1.1 1 " in answer and answer.endswith(b"1.1 2 ")
        assert await ask(server, request("/", b"1234")[:-1], half_close=True) == b""
        async with asyncio.timeout(WAIT_S_MAX):
            await recorder.left.wait()


async def test_idle_connections_are_closed(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: silent clients do not stay: without a byte, after a response, or when the server has
    ended the connection and the client goes on.
    """
    monkeypatch.setattr(http1_connection, "LINGER_S", 0.05)
    async with serving(Recorder(), HttpServerOptions(identify_timeout_ms=50)) as server:
        assert await ask(server) == b""
    options = HttpServerOptions(keep_alive_ms=50, head_timeout_ms=50)
    async with serving(Recorder(), options) as server:
        assert (await ask(server, request())).endswith(b"1.1 0 ")
        assert (await ask(server, request(), b"GET ")).endswith(b"1.1 0 ")
        reader, writer = await asyncio.open_connection(server.bound.host, server.bound.port)
        writer.write(b"\0\0\0\0")
        async with asyncio.timeout(WAIT_S_MAX):
            await reader.read()
            with pytest.raises(ConnectionError):
                while True:
                    writer.write(b"more")
                    await writer.drain()
                    await asyncio.sleep(0.01)


async def test_a_request_that_stops_in_the_middle() -> None:
    """Goal: neither a half head nor the rest of a refused body keeps a connection for as long as a
    client may be silent between two requests.
    """
    async with serving(Recorder(), HttpServerOptions(head_timeout_ms=50)) as server:
        assert await ask(server, request()[:-2]) == b""
        assert await ask(server, b"PRI * HTTP/2.0\r\n") == b""
        refused = await ask(server, request("/refuse", b"1234")[:-1])
        assert refused.startswith(b"HTTP/1.1 200") and b"connection: close" not in refused
        assert (await ask(server, request(), request()[:-2])).count(b"HTTP/1.1 200") == 1


@pytest.mark.parametrize("client", [http1, http2])
async def test_a_full_port_lets_others_in(
    client: Callable[[HttpServer, str], Awaitable[Any]],
) -> None:
    """Goal: clients without a request cannot shut others out, and a client that waits for its
    response keeps its connection. How: two places; one slow call, then many half requests.
    """
    recorder = Recorder()
    options = HttpServerOptions(http1_connections_max=2, http2_connections_max=2)
    half = b"POST / HTTP/1.1\r\nhost: x\r\n" if client is http1 else b"PRI * HTTP/2.0\r\n"
    async with serving(recorder, options) as server, asyncio.timeout(WAIT_S_MAX):
        slow = asyncio.ensure_future(client(server, "/slow"))
        await recorder.entered.wait()
        halves = [asyncio.ensure_future(ask(server, half)) for _ in range(5)]
        await asyncio.wait(halves, return_when=asyncio.FIRST_COMPLETED)
        assert b" 0 " in b"".join(
            [await http1(server, "/")] if client is http1 else await http2(server, "/")
        )
        recorder.let_go.set()
        assert b" 0 " in b"".join([await slow] if client is http1 else await slow)
        assert await asyncio.gather(*halves) == [b""] * 5


async def test_connections_beyond_the_limit_serve_one_request() -> None:
    """Goal: when all places are taken by requests, others are served too, but do not stay."""
    recorder = Recorder()
    async with serving(recorder, HttpServerOptions(http1_connections_max=1)) as server:
        slow = asyncio.ensure_future(http1(server, "/slow"))
        await recorder.entered.wait()
        assert b"connection: close" in await ask(server, request())
        recorder.let_go.set()
        assert await slow == b"1.1 0 "


@pytest.mark.parametrize("client", [http1, http2])
async def test_requests_in_flight_are_answered_when_it_stops(
    client: Callable[[HttpServer, str], Awaitable[Any]],
) -> None:
    """Goal: an orderly stop asks the application to answer waiting clients, and frees the port."""
    recorder = Recorder()
    notices = ShutdownHooks(on_drained=recorder.let_go.set)
    server = HttpServer("test", recorder, error_answer, HERE, notices=notices)
    task = asyncio.ensure_future(server.run())
    async with asyncio.timeout(WAIT_S_MAX):
        await server.started.wait()
        asking = asyncio.ensure_future(client(server, "/slow"))
        await recorder.entered.wait()
        task.cancel()
        assert b" 0 " in b"".join([await asking] if client is http1 else await asking)
        await asyncio.gather(task, return_exceptions=True)
    with socket.create_server((server.bound.host, server.bound.port)):
        pass


async def test_what_does_not_end_is_cut_when_it_stops() -> None:
    """Goal: a stop is bounded, and the client gets an answer. How: a request that never ends."""
    recorder = Recorder()
    async with serving(recorder, HttpServerOptions(stop_grace_s=0.1)) as server:
        asking = asyncio.ensure_future(http1(server, "/slow"))
        await recorder.entered.wait()
    assert await asking == b"503: this node is stopping: ask another one"


async def test_signals_stay_with_the_node() -> None:
    """Goal: a server that runs does not change what SIGTERM and SIGINT do."""
    numbers = (signal.SIGTERM, signal.SIGINT)
    before = [signal.getsignal(number) for number in numbers]
    async with serving(Recorder()):
        assert [signal.getsignal(number) for number in numbers] == before


async def test_port_in_use_is_one_line() -> None:
    """Goal: the operator reads which address, and what to do. How: bind it first."""
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = ListenAddress("127.0.0.1", taken.getsockname()[1])
        server = HttpServer("test", Recorder(), error_answer, address)
        with pytest.raises(BindError, match="set another bind-address") as raised:
            await server.run()
    assert str(address) in str(raised.value) and "\n" not in str(raised.value)


@pytest.mark.medium
async def test_clients_of_http2_are_pinged() -> None:
    """Goal: a client that vanished silently does not hold its call. How: a client that answers
    pings stays connected; one that only reads is disconnected.
    """
    recorder = Recorder()
    options = HttpServerOptions(ping_interval_ms=20, ping_timeout_ms=1000)
    async with serving(recorder, options) as server:
        waiting = asyncio.ensure_future(http2(server, "/slow"))
        await recorder.entered.wait()
        silent = await ask(
            server, b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes((0, 0, 0, 4)) + bytes(5)
        )
        assert bytes((0, 0, 8, 6)) in silent, "no ping was sent"
        recorder.let_go.set()
        assert await waiting == [b"2 0 "]


def test_idle_clients_leave_files_for_others() -> None:
    """Goal: a process that may open few files keeps some for its stores. How: two limits."""
    usual = HttpServerOptions()
    assert options_within(1024 * 1024, usual) == usual
    few = options_within(1024, usual)
    taken = few.http1_connections_max + few.http2_connections_max + few.silent_connections_max
    assert 128 < taken < 512
