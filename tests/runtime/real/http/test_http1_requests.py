"""Requests of HTTP/1.x, read from bytes."""

from __future__ import annotations

import pytest

from restate_node.runtime.real.http.http1_requests import (
    END,
    HEAD_BYTES_MAX,
    Event,
    RequestReader,
)
from restate_node.runtime.real.http.requests import BadRequest, ServerRequestHead, parse_target

H2C = b"Connection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: AAMAAABk\r\n"
CHUNKED = b'1;a=b\r\n"\r\n2 \r\nA"\r\n0\r\nX-Sum: 1\r\n\r\n'


def post(fields: bytes = b"", body: bytes = b'"A"', line: bytes = b"POST /S/h HTTP/1.1") -> bytes:
    if b"ength" not in fields and b"chunked" not in fields.lower():
        fields += b"Content-Length: %d\r\n" % len(body)
    return line + b"\r\nHost: x\r\n" + fields + b"\r\n" + body


def read(data: bytes, piece: int) -> list[Event]:
    """Events of bytes that arrive in pieces, with the pieces of a body put together."""
    reader = RequestReader()
    events: list[Event] = []
    for start in range(0, len(data), piece):
        for event in reader.feed(data[start : start + piece]):
            if isinstance(event, bytes) and events and isinstance(events[-1], bytes):
                events[-1] += event
            else:
                events.append(event)
    return events


@pytest.mark.parametrize(
    "request_bytes",
    [
        post(),
        post(H2C),
        post(b"connection: upgrade\r\nupgrade: H2C\r\n"),
        post(b"UPGRADE: h2c\r\nCONNECTION: keep-alive, UPGRADE\r\n"),
        post(b"Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n"),
        post(b"Connection: Upgrade\r\nUpgrade: TLS/1.2, h2c\r\n"),
        post(H2C + b"Transfer-Encoding: chunked\r\n", CHUNKED),
        post(b"transfer-encoding: Chunked\r\n", CHUNKED),
        post(b"Transfer-Encoding: chunked\r\n", b'%016x\r\n"A"\r\n%020x\r\n\r\n' % (3, 0)),
        post(b"Content-Length: 3\r\nContent-Length: 3\r\n"),
        post(b"X-Empty:\r\nX-Spaces: \t a \r\n"),
        post(line=b"\r\n\r\nPOST http://host:1/S/h HTTP/1.1"),
        post(line=b"CONNECT host:1 HTTP/1.1"),
        post(line=b"BREW /S/h HTTP/1.1"),
        post("X-Name: Jürgen\r\n".encode()),
        post().replace(b"\r\n", b"\n"),
    ],
)
@pytest.mark.parametrize("piece", [1, 7, 100_000])
def test_bodies_arrive(request_bytes: bytes, piece: int) -> None:
    """Goal: whatever a client offers, its body arrives, and so does the next request. How: each
    request twice, and a plain one behind them, split in pieces.
    """
    events = read(request_bytes * 2 + post(body=b'"B"'), piece)
    assert [event for event in events if not isinstance(event, ServerRequestHead)] == [
        *(b'"A"', END) * 2,
        *(b'"B"', END),
    ]


@pytest.mark.parametrize(
    ("data", "status", "text"),
    [
        (b"hello world\r\n\r\n", 400, "not an HTTP request"),
        (b"GET /path\r\n\r\n", 400, "not an HTTP request"),
        (b"\x16\x03\x01\x02\x00\x01\x00", 400, "http:// instead of https://"),
        (b"{", 400, "not an HTTP request"),
        (b"GET /a b HTTP/1.1\r\n\r\n", 400, "not an HTTP request"),
        (b"GET a/b HTTP/1.1\r\n\r\n", 400, "begins with a slash"),
        (b"GET /a HTTP/3.0\r\n\r\n", 505, "HTTP/1.1 and HTTP/2"),
        (b"GET / HTTP/1.1\r\nHost x\r\n\r\n", 400, "a header is malformed"),
        (b"GET / HTTP/1.1\r\nHost : x\r\n\r\n", 400, "a header is malformed"),
        (b"GET / HTTP/1.1\r\nA: b\r\n folded\r\n\r\n", 400, "a header is malformed"),
        (b"GET / HTTP/1.1\r\nA: b\rc\r\n\r\n", 400, "a header is malformed"),
        (b"GET / HTTP/1.1\r\nA: \0\r\n\r\n", 400, "a header is malformed"),
        (post(b"Content-Length: +3\r\n"), 400, "content-length"),
        (post(b"Content-Length: 3, 3\r\n"), 400, "content-length"),
        (post(b"Content-Length: 3\r\nContent-Length: 4\r\n"), 400, "content-length"),
        (post(b"Content-Length:\r\n"), 400, "content-length"),
        (post(b"Transfer-Encoding: gzip\r\n"), 400, "transfer-encoding"),
        (post(b"Transfer-Encoding: chunked, gzip\r\n"), 400, "transfer-encoding"),
        (post(b"Transfer-Encoding: chunked, chunked\r\n"), 400, "transfer-encoding"),
        (post(b"Transfer-Encoding: gzip, chunked\r\n"), 501, "transfer-encoding"),
        (post(b"Transfer-Encoding: gzip\r\nTransfer-Encoding: chunked\r\n"), 501, "use chunked"),
        (b"GET / HTTP/1.1\r\n\r\n", 400, "one host"),
        (post(b"Host: x\r\n"), 400, "one host"),
        (b"GET / HTTP/1.0\r\nHost: a\r\nHost: b\r\n\r\n", 400, "one host"),
        (b"GET / HTTP/1.1\r\nHost: a@b\r\n\r\n", 400, "valid host"),
        *(
            (post(b"Transfer-Encoding: chunked\r\n", body), 400, "CR LF")
            for body in (
                b"1\na\r\n0\r\n\r\n",
                b"1;b\na\r\n0\r\n\r\n",
                b"1\r\na\n0\r\n\r\n",
                b"1\r\n\r\n0\r\n\r\n",
                b"0\n\r\n",
                b"0\r\nb: c\n\r\n",
                b"0\r\n\n",
            )
        ),
        (post(b"Transfer-Encoding: chunked\r\n", b"x\r\n"), 400, "its size"),
        (post(b"Transfer-Encoding: chunked\r\n", b"-1\r\n"), 400, "its size"),
        (post(b"Transfer-Encoding: chunked\r\n", b"f" * 16 + b"\r\n"), 400, "its size"),
        (post(b"Transfer-Encoding: chunked\r\n", b"1\r\nabc\r\n"), 400, "longer than it says"),
        (post(b"Transfer-Encoding: chunked\r\n", b"0\r\nno header\r\n"), 400, "ends with"),
        (post(b"Transfer-Encoding: chunked\r\n", b"1;" + b"a" * 20_000), 400, "too long"),
        (b"GET / HTTP/1.1\r\nA: " + b"a" * HEAD_BYTES_MAX + b"\r\n", 431, "headers are larger"),
    ],
)
@pytest.mark.parametrize("piece", [5, 1_000_000])
def test_bad_requests(data: bytes, status: int, text: str, piece: int) -> None:
    """Goal: a bad request is answered with what is wrong, and nothing behind it is interpreted."""
    bad = read(data + b"\r\n" * 4 + post(), piece)[-1]
    assert isinstance(bad, BadRequest)
    assert (bad.status, text in bad.message) == (status, True), bad


@pytest.mark.parametrize(
    ("line", "fields", "keep_alive"),
    [
        (b"GET / HTTP/1.1", b"", True),
        (b"GET / HTTP/1.1", b"Connection: Close\r\n", False),
        (b"GET / HTTP/1.1", b"Connection: x-a\r\nConnection: upgrade, close\r\n", False),
        (b"GET / HTTP/1.0", b"", False),
        (b"GET / HTTP/1.0", b"Connection: Keep-Alive\r\n", True),
        (b"GET / HTTP/1.1", b"Content-Length: 3\r\nTransfer-Encoding: chunked\r\n", False),
    ],
)
def test_keep_alive(line: bytes, fields: bytes, keep_alive: bool) -> None:
    """Goal: the connection stays open when the client wants it and nothing is ambiguous."""
    head = read(post(fields, b"0\r\n\r\n", line), 1000)[0]
    assert isinstance(head, ServerRequestHead)
    assert head.keep_alive == keep_alive


@pytest.mark.parametrize(
    ("target", "parsed"),
    [
        (b"/a/b?c=d", ("/a/b", b"/a/b", b"c=d")),
        (b"/a%2Fb", ("/a/b", b"/a%2Fb", b"")),
        (b"/a?b?c#d", ("/a", b"/a", b"b?c")),
        ("/Zoë?name=Jürgen".encode(), ("/Zoë", b"/Zo%C3%AB", b"name=J%C3%BCrgen")),
        (b"http://host:1/a?b", ("/a", b"/a", b"b")),
        (b"HTTP://host?b", ("/", b"/", b"b")),
        (b"*", ("*", b"*", b"")),
        (b"host:443", ("", b"", b"")),
    ],
)
def test_targets(target: bytes, parsed: tuple[str, bytes, bytes]) -> None:
    """Goal: all forms of an address lead to a path and a query. How: table."""
    assert parse_target(target) == parsed
