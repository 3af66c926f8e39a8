"""HTTP/2 over real sockets: limits, flow control, and what one stream may cost the others."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from socket import SO_SNDBUF, SOL_SOCKET
from typing import Any

import pytest
import structlog

from restate_node.runtime.memory_budget import MemoryBudget
from restate_node.runtime.real.http import http2_connection, http2_exchange
from restate_node.runtime.real.http.http2_codes import ErrorCode, Flag, FrameType, Setting
from restate_node.runtime.real.http.http2_frames import goaway
from restate_node.runtime.real.http.http2_requests import parse_fields
from restate_node.runtime.real.http.requests import ServerRequestHead
from restate_node.runtime.real.http.server import HttpServer, HttpServerOptions
from tests.runtime.real.http.http_world import (
    Http2Client,
    Recorder,
    frame,
    http1,
    http2_client,
    serving,
)
from tests.waiting import WAIT_S_MAX, until

LARGE_BYTES = 1_000_000
WINDOW_BYTES = 65_535


class Service(Recorder):
    """Further paths: `/large` answers 1 MB, `/attach` waits until its client leaves, `/deaf` waits
    without reading, `/broken` fails within its body, `/grpc` ends early with trailers.
    """

    def __init__(self) -> None:
        super().__init__()
        self.running = 0

    async def __call__(self, scope: Any, receive: Any, send: Any) -> None:
        self.running += 1
        try:
            await self._answer(scope, receive, send)
        finally:
            self.running -= 1

    async def _answer(self, scope: Any, receive: Any, send: Any) -> None:
        start = {"type": "http.response.start", "status": 200, "headers": []}
        match scope["path"]:
            case "/large":
                await send(start)
                await send({"type": "http.response.body", "body": bytes(LARGE_BYTES)})
            case "/attach":
                while (await receive())["type"] != "http.disconnect":
                    pass
            case "/broken":
                await send(start)
                await send({"type": "http.response.body", "body": b"half", "more_body": True})
                raise ValueError("a mistake")
            case "/grpc":
                await send({**start, "trailers": True})
                await send({"type": "http.response.body", "body": b"message"})
                await send({"type": "http.response.trailers", "headers": [(b"grpc-status", b"8")]})
            case "/deaf":
                await self.let_go.wait()
                await super().__call__(scope, receive, send)
            case _:
                await super().__call__(scope, receive, send)


@asynccontextmanager
async def connected(**limits: Any) -> AsyncIterator[tuple[Service, HttpServer, Http2Client]]:
    service = Service()
    async with serving(service, HttpServerOptions(**limits)) as server:
        async with http2_client(server) as client:
            yield service, server, client
        service.let_go.set()


async def serves(client: Http2Client) -> bool:
    return (await client.answer("/?on")).body == b"2 0 on"


@pytest.mark.medium
async def test_all_announced_streams_are_served() -> None:
    """Goal: a client may use the number that it was given. How: 1,000 requests that wait."""
    async with connected() as (service, _, client):
        assert await serves(client)
        count = client.h2.remote_settings.max_concurrent_streams
        streams = [client.request("/slow") for _ in range(count)]
        client.flush()
        await until(lambda: service.running == count == 1000)
        service.let_go.set()
        assert {answer.body for answer in await client.answers(*streams)} == {b"2 0 "}


async def test_streams_beyond_the_limit_are_refused() -> None:
    """Goal: the client may repeat those, and keeps the others. How: four requests before the
    client knows the limit of two.
    """
    async with connected(http2_streams_max=2) as (service, _, client):
        streams = [client.request("/slow") for _ in range(4)]
        refused = await client.answers(*streams[2:])
        assert [answer.reset for answer in refused] == [ErrorCode.REFUSED_STREAM] * 2
        service.let_go.set()
        assert [answer.body for answer in await client.answers(*streams[:2])] == [b"2 0 "] * 2
        assert await serves(client)


async def test_cancelled_requests_leave_nothing() -> None:
    """Goal: clients that give up cost no other call. How: 1,200 resets beside a waiting call."""
    async with connected(http2_streams_max=60) as (service, _, client):
        waiting = client.request("/slow")
        for _ in range(24):
            streams = [client.request("/attach") for _ in range(50)]
            assert await serves(client)
            for stream in streams:
                client.h2.reset_stream(stream, ErrorCode.CANCEL)
        assert await serves(client) and service.running == 1
        service.let_go.set()
        assert (await client.answers(waiting))[0].body == b"2 0 "


async def test_resets_do_not_lift_the_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: one connection cannot start any number of tasks. How: reset each request at once,
    while the application does not notice it.
    """
    monkeypatch.setattr(http2_connection, "ABANDONED_MAX", 5)
    async with connected(http2_streams_max=2) as (service, _, client):
        for _ in range(50):
            client.h2.reset_stream(client.request("/slow"), ErrorCode.CANCEL)
        assert (await client.answer("/")).reset == ErrorCode.REFUSED_STREAM
        await until(lambda: service.running == 2 + 5)
        service.let_go.set()
        await until(lambda: not service.running)
        assert await serves(client)


async def test_calls_complete_after_the_goaway_of_their_client() -> None:
    """Goal: a client may retire a connection with open calls. How: GOAWAY during a call."""
    async with connected() as (service, _, client):
        waiting = client.request("/slow")
        client.flush(goaway(0))
        assert await serves(client)
        service.let_go.set()
        assert (await client.answers(waiting))[0].body == b"2 0 "


@pytest.mark.parametrize(
    ("path", "field", "status"),
    [
        ("/", ("Upper", "a"), 400),
        ("/", ("", "a"), 400),
        ("/", ("a", "b\r\nc: d"), 400),
        ("/", ("a", " b"), 400),
        ("/", ("transfer-encoding", "chunked"), 400),
        ("/", ("te", "gzip"), 400),
        ("/", ("te", "trailers, deflate"), 400),
        ("/", (":path", "/other"), 400),
        ("/", (":unknown", "a"), 400),
        ("/", ("host", "another"), 400),
        ("/a b", ("a", "b"), 400),
        ("a", ("a", "b"), 400),
        ("/", ("cookie", "a" * 66_000), 431),
    ],
    ids=lambda value: str(value)[:30],
)
async def test_a_malformed_request_fails_alone(
    path: str, field: tuple[str, str], status: int
) -> None:
    """Goal: the other clients of a proxy notice nothing. How: one such request, then another."""
    async with connected() as (_, _, client):
        answer = await client.answer(path, b"body", field)
        assert answer.headers[b":status"] == b"%d" % status
        assert answer.body.startswith(b"%d: " % status)
        assert await serves(client)


@pytest.mark.parametrize(
    ("path", "field", "reset"),
    [
        ("/", ("Upper", "a"), ErrorCode.PROTOCOL_ERROR),
        ("/", ("content-length", "5"), ErrorCode.PROTOCOL_ERROR),
        ("", ("a", "b"), ErrorCode.PROTOCOL_ERROR),
        ("/a b", ("a", "b"), None),
    ],
)
async def test_a_violation_is_explained_and_reset(
    path: str, field: tuple[str, str], reset: ErrorCode | None
) -> None:
    """Goal: RFC 9113, 8.1.1, but a typing error gets a plain answer. How: one such request."""
    async with connected() as (_, _, client):
        answer = await client.answer(path, b"body", field)
        assert answer.body.startswith(b"400: ")
        assert (answer.reset, answer.ended) == (reset, reset is None)


def test_a_request_may_name_no_host() -> None:
    """Goal: HAProxy's health check passes. How: its fields."""
    head = parse_fields([(b":method", b"GET"), (b":scheme", b"https"), (b":path", b"/health")])
    assert head == ServerRequestHead("GET", b"/health", "2", (), length=None)


@pytest.mark.parametrize(
    ("sent", "code"),
    [
        (frame(FrameType.GOAWAY, bytes(8), stream=1), ErrorCode.PROTOCOL_ERROR),
        (frame(FrameType.DATA, b"a", stream=0), ErrorCode.PROTOCOL_ERROR),
        (frame(FrameType.HEADERS, b"\x00\x05a", 3, Flag.END_HEADERS), ErrorCode.PROTOCOL_ERROR),
        (frame(FrameType.DATA, bytes(20_000), 1)[:9], ErrorCode.FRAME_SIZE_ERROR),
        (
            frame(FrameType.HEADERS, stream=3) + frame(FrameType.CONTINUATION, stream=3) * 100,
            ErrorCode.PROTOCOL_ERROR,
        ),
        (
            frame(FrameType.HEADERS, b"\x90" * 16_000, 3, Flag.END_HEADERS),
            ErrorCode.ENHANCE_YOUR_CALM,
        ),
        (
            frame(
                FrameType.SETTINGS, b"".join(name.to_bytes(2) + bytes(4) for name in range(9, 99))
            ),
            ErrorCode.ENHANCE_YOUR_CALM,
        ),
    ],
    ids=[
        "goaway of a stream",
        "stream 0",
        "half a field",
        "large frame",
        "endless head",
        "head that expands",
        "settings",
    ],
)
async def test_broken_framing_ends_the_connection(sent: bytes, code: ErrorCode) -> None:
    """Goal: the client learns why, and its calls end. How: such frames beside an open call."""
    async with connected() as (service, server, client):
        client.request("/attach")
        client.flush(sent)
        await client.until(lambda: client.is_closed)
        assert client.goaways == [(1, code)]
        await until(lambda: not service.running and not server.connection_count)


async def test_an_unread_body_blocks_only_its_stream() -> None:
    """Goal: the server holds one window of it. How: fill it, and upload beside it."""
    async with connected() as (service, _, client):
        deaf, other = client.request("/deaf", ends=False), client.request("/", ends=False)
        await client.upload(deaf, WINDOW_BYTES)
        await client.upload(other, 20 * LARGE_BYTES)
        assert client.h2.local_flow_control_window(deaf) == 0
        service.let_go.set()
        await client.upload(deaf, LARGE_BYTES)
        client.h2.end_stream(deaf)
        client.h2.end_stream(other)
        lengths = [int(answer.body.split()[1]) for answer in await client.answers(deaf, other)]
        assert lengths == [WINDOW_BYTES + LARGE_BYTES, 20 * LARGE_BYTES]


async def test_the_rest_of_a_refused_body_is_discarded_within_limits() -> None:
    """Goal: a client may finish its upload, but not an endless or silent one; each keeps its
    answer. How: three uploads to a path that reads nothing.
    """
    async with connected(rest_bytes_max=LARGE_BYTES) as (_, _, client):
        short, long = client.request("/refuse", ends=False), client.request("/refuse", ends=False)
        assert await client.upload(short, LARGE_BYTES // 2) == 0
        client.h2.end_stream(short)
        assert await client.upload(long, 2 * LARGE_BYTES) > 0
        answers = [(answer.body, answer.reset) for answer in await client.answers(short, long)]
        assert answers == [(b"2 0 ", None), (b"2 0 ", ErrorCode.NO_ERROR)]
        assert await serves(client)
    async with connected(rest_timeout_s=0.02) as (_, _, client):
        silent = client.streams[client.request("/refuse", ends=False)]
        await client.until(lambda: silent.reset is not None)
        assert (silent.body, silent.reset) == (b"2 0 ", ErrorCode.NO_ERROR)


async def test_trailers_end_a_call_that_still_sends() -> None:
    """Goal: the status of gRPC is not hidden by an error. How: data before and after it."""
    async with connected() as (_, _, client):
        stream = client.request("/grpc", b"early", ends=False)
        answer = client.streams[stream]
        await client.until(lambda: answer.reset is not None)
        assert (answer.body, answer.headers[b"grpc-status"]) == (b"message", b"8")
        assert answer.ended and answer.reset == ErrorCode.NO_ERROR
        client.flush(frame(FrameType.DATA, b"late", stream))
        assert await serves(client)


async def test_responses_take_turns() -> None:
    """Goal: a small response passes large ones, which arrive whole. How: three at once."""
    async with connected() as (_, _, client):
        large = [client.request("/large"), client.request("/large")]
        assert await serves(client)
        assert all(len(client.streams[stream].body) < LARGE_BYTES / 2 for stream in large)
        assert [answer.body for answer in await client.answers(*large)] == [bytes(LARGE_BYTES)] * 2


async def test_settings_open_the_windows_of_waiting_responses() -> None:
    """Goal: a response continues without a WINDOW_UPDATE. How: raise the initial window."""
    async with connected() as (_, _, client):
        stream = client.request("/large")
        client.unread.add(stream)
        await client.until(lambda: len(client.streams[stream].body) == WINDOW_BYTES)
        client.h2.update_settings({Setting.INITIAL_WINDOW_SIZE: LARGE_BYTES})
        assert len((await client.answers(stream))[0].body) == LARGE_BYTES


async def test_the_table_of_headers_stays_small() -> None:
    """Goal: the server does not remember all its responses. How: offer a table of 1 GiB."""
    async with connected() as (_, _, client):
        assert await serves(client)
        client.h2.update_settings({Setting.HEADER_TABLE_SIZE: 2**30})
        assert await serves(client) and client.h2.decoder.header_table_size == 4096


async def test_a_response_that_is_not_read_is_reset(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: it does not keep its memory. How: a window that stays closed."""
    monkeypatch.setattr(http2_exchange, "SEND_TIMEOUT_S", 0.05)
    async with connected() as (service, _, client):
        stream = client.request("/large")
        client.unread.add(stream)
        assert (await client.answers(stream))[0].reset == ErrorCode.CANCEL
        assert await serves(client) and not service.running


async def test_a_client_that_vanishes_ends_its_calls() -> None:
    """Goal: no task waits to send or to receive. How: one of each, then abort."""
    async with connected() as (service, server, client):
        client.request("/large")
        client.request("/", ends=False)
        client.flush()
        await until(lambda: service.running == 2)
        client.writer.transport.abort()
        await until(lambda: not service.running and not server.connection_count)


async def test_a_failure_costs_one_stream() -> None:
    """Goal: the client gets 500, or a reset if the response has begun. How: both."""
    async with connected() as (_, _, client):
        with structlog.testing.capture_logs() as logs:
            early, late = await client.answer("/fail"), await client.answer("/broken")
        assert early.headers[b":status"] == b"500"
        assert (late.ended, late.reset) == (False, ErrorCode.INTERNAL_ERROR)
        assert [log["event"] for log in logs] == ["request failed"] * 2
        assert await serves(client)


async def test_expect_continue() -> None:
    """Goal: a client that waits before it sends its body is asked for it."""
    async with connected() as (_, _, client):
        stream = client.request("/", b"", ("expect", "100-continue"), ends=False)
        await client.until(lambda: client.streams[stream].headers.get(b":status") == b"100")
        client.h2.send_data(stream, b"123", end_stream=True)
        assert (await client.answers(stream))[0].body == b"2 3 "


async def test_an_idle_connection_ends_with_goaway() -> None:
    """Goal: a request that crosses the end may be repeated. How: wait after one request."""
    async with connected(keep_alive_ms=20) as (_, _, client):
        assert await serves(client)
        await client.until(lambda: client.is_closed)
        assert client.goaways == [(1, ErrorCode.NO_ERROR)]


@pytest.mark.parametrize("sent", [frame(FrameType.PING, bytes(8)), frame(FrameType.SETTINGS)])
async def test_many_frames_do_not_hold_the_loop(sent: bytes) -> None:
    """Goal: other clients are served in between. How: a request behind 20,000 frames is still
    unanswered when a later one on another connection has its response.
    """
    async with connected() as (service, server, client):
        assert await serves(client)
        client.flush(sent * 20_000)
        client.request("/slow")
        client.flush()
        assert await http1(server, "/") == b"1.1 0 " and not service.running


async def test_a_client_that_never_reads_is_cut_off(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: confirmations cannot fill the memory. How: pings, with small socket buffers."""
    monkeypatch.setattr(http2_connection, "UNREAD_BYTES_MAX", 10_000)
    async with connected() as (_, server, client), asyncio.timeout(WAIT_S_MAX):
        assert await serves(client)
        client.writer.transport.pause_reading()
        [connection] = server._http2.connections
        connection._transport.get_extra_info("socket").setsockopt(SOL_SOCKET, SO_SNDBUF, 1)
        with suppress(ConnectionError):
            while server.connection_count:
                client.flush(frame(FrameType.PING, bytes(8)) * 100)
                await client.writer.drain()
                await asyncio.sleep(0)
        assert not server.connection_count


@pytest.mark.parametrize("length", ["3", "9", "four", "-4", "9" * 5000], ids=lambda text: text[:5])
@pytest.mark.parametrize("trailers", [[], [("a", "b")]])
async def test_a_wrong_length_fails_alone(length: str, trailers: list[tuple[str, str]]) -> None:
    """Goal: no application takes a part for the body. How: end it beside a waiting call."""
    async with connected() as (service, _, client):
        waiting = client.request("/slow")
        stream = client.request("/", b"bo", ("content-length", length), ends=False)
        assert await serves(client)
        client.h2.send_data(stream, b"dy", end_stream=not trailers)
        if trailers:
            client.h2.send_headers(stream, trailers, end_stream=True)
        assert (await client.answers(stream))[0].headers[b":status"] == b"400"
        await until(lambda: service.running == 1)
        service.let_go.set()
        assert (await client.answers(waiting))[0].body == b"2 0 "


@pytest.mark.parametrize("flags", [0, Flag.END_STREAM])
async def test_a_wrong_length_after_an_early_response_resets_the_stream(flags: int) -> None:
    """Goal: the same error as before the response. How: send the body only after it."""
    async with connected() as (_, _, client):
        stream = client.request("/large", b"", ("content-length", "1"), ends=False)
        assert len((await client.answers(stream))[0].body) == LARGE_BYTES
        client.flush(frame(FrameType.DATA, b"body", stream, flags))
        await client.until(lambda: client.streams[stream].reset == ErrorCode.PROTOCOL_ERROR)
        assert await serves(client)


@pytest.mark.parametrize(("block", "flags"), [(b"\x84", Flag.END_STREAM), (b"\x90", 0)])
async def test_malformed_trailers_fail_alone(block: bytes, flags: int) -> None:
    """Goal: the connection stays. How: a pseudo-header, and trailers that end nothing."""
    async with connected() as (_, _, client):
        stream = client.request("/", b"body", ends=False)
        client.flush(frame(FrameType.HEADERS, block, stream, flags | Flag.END_HEADERS))
        [answer] = await client.answers(stream)
        assert answer.reset == ErrorCode.PROTOCOL_ERROR or answer.headers[b":status"] == b"400"
        assert await serves(client)


async def test_a_window_grows_within_the_budget() -> None:
    """Goal: a far client may send megabytes at once. How: fill the first window before the
    settings are confirmed, then finish the upload.
    """
    memory = MemoryBudget(64 * LARGE_BYTES)
    async with connected(memory=memory) as (_, _, client):
        stream = client.request("/", ends=False)
        for _ in range(4):
            client.h2.send_data(stream, bytes(16_000))
        await client.until(lambda: client.h2.local_flow_control_window(stream) > WINDOW_BYTES)
        assert 0 < memory.taken_bytes <= 8 * LARGE_BYTES
        await client.upload(stream, 8 * LARGE_BYTES)
        client.h2.end_stream(stream)
        assert (await client.answers(stream))[0].body == b"2 8064000 "
        await until(lambda: not memory.taken_bytes)


def test_cookies_are_joined_and_te_may_ask_for_trailers() -> None:
    """Goal: applications get one `cookie`, as over HTTP/1.1. How: split it as browsers do."""
    start = [(b":method", b"GET"), (b":scheme", b"http"), (b":path", b"/"), (b":authority", b"h")]
    head = parse_fields([*start, (b"cookie", b"a=1"), (b"te", b"Trailers"), (b"cookie", b"b=2")])
    assert isinstance(head, ServerRequestHead)
    assert head.headers == ((b"host", b"h"), (b"te", b"Trailers"), (b"cookie", b"a=1; b=2"))
