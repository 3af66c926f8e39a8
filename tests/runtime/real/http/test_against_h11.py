"""Our parser of HTTP/1.1 beside h11, on generated requests with and without damage.

If two servers accept the same bytes, they must see the same requests in them. Beyond that, ours
accepts nothing that h11 rejects, except for the few things that `is_tolerated` names.
"""

from __future__ import annotations

import re
from random import Random
from typing import NamedTuple

import h11
import pytest

from restate_node.runtime.real.http.http1_requests import END, RequestReader
from restate_node.runtime.real.http.requests import BadRequest, ServerRequestHead

REQUESTS_PER_SEED = 1500
FIELDS = (b"Accept: */*", b"X-Empty:", b"x-blanks: \t a b ", b"Upgrade: h2c", b"X: \xc3\xbc")
FRAMING = (
    b"Content-Length: 3",
    b"Content-Length: 03",
    b"Content-Length: 3, 3",
    b"Transfer-Encoding: chunked",
    b"Transfer-Encoding: gzip, chunked",
    b"Transfer-Encoding: identity",
    b"Host: another",
)
NOISE = (
    b"",
    b"\r",
    b"\n",
    b"\r\n",
    b" ",
    b"\t",
    b"\0",
    b"\x0b",
    b";",
    b":",
    b",",
    b"0",
    b"f",
    b"-",
)


class Request(NamedTuple):
    method: bytes
    target: bytes
    headers: list[tuple[bytes, bytes]]
    body: bytes


def chunks(rng: Random) -> bytes:
    pieces = [
        rng.choice((b"abc", b"\r\n", b"0\r\n\r\n", b"x" * 26)) for _ in range(rng.randrange(3))
    ]
    sizes = (b"%x\r\n", b"%03X\r\n", b"%x;a=b\r\n", b"%x \r\n")
    body = b"".join(rng.choice(sizes) % len(piece) + piece + b"\r\n" for piece in pieces)
    return body + b"0\r\n" + rng.choice((b"", b"X-Sum: 1\r\n")) + b"\r\n"


def valid_request(rng: Random) -> bytes:
    length = b"Content-Length: 3", b"abc"
    chunked = b"Transfer-Encoding: Chunked", chunks(rng)
    framing, body = rng.choice(((b"X-Body: none", b""), length, chunked, chunked))
    fields = [b"Host: x", framing, *rng.sample(FIELDS, rng.randrange(3))]
    rng.shuffle(fields)
    line = rng.choice((b"POST /S/h?a=b HTTP/1.1", b"GET http://x/ HTTP/1.1"))
    return b"\r\n".join((line, *fields, b"", body))


def damaged(data: bytes, rng: Random) -> bytes:
    """One change, usually at the end of a line, where parsers differ."""
    if rng.random() < 0.2:
        return data.replace(b"\r\n", b"\r\n%b\r\n" % rng.choice(FRAMING), 1)
    ends = [found.start() for found in re.finditer(rb"[\r\n]", data)]
    at = rng.choice(ends) + rng.randrange(2) if rng.random() < 0.6 else rng.randrange(len(data))
    return data[:at] + rng.choice(NOISE) + data[at + rng.randrange(2) :]


def without_framing(headers: object) -> list[tuple[bytes, bytes]]:
    """h11 rewrites these two. The bodies show whether both parsers understand them alike."""
    return [field for field in headers if field[0] not in (b"content-length", b"transfer-encoding")]


def ours(data: bytes, piece_bytes: int) -> list[Request]:
    """The complete requests before the first error."""
    reader, requests = RequestReader(), []
    pieces = (data[at : at + piece_bytes] for at in range(0, len(data), piece_bytes))
    for event in (event for piece in pieces for event in reader.feed(piece)):
        if isinstance(event, ServerRequestHead):
            head, body = event, b""
        elif event is END:
            headers = without_framing(head.headers)
            requests.append(Request(head.method.encode(), head.target, headers, body))
        elif not isinstance(event, BadRequest):
            body += event
    return requests


def theirs(data: bytes) -> tuple[list[Request], bytes]:
    """The same by h11, and the bytes from the first request on that it does not complete."""
    requests: list[Request] = []
    while data:
        connection = h11.Connection(h11.SERVER)
        connection.receive_data(data)
        try:
            head, body = connection.next_event(), b""
            while isinstance(event := connection.next_event(), h11.Data):
                body += event.data
        except h11.RemoteProtocolError:
            break
        if not isinstance(event, h11.EndOfMessage):
            break
        requests.append(Request(head.method, head.target, without_framing(head.headers), body))
        data = connection.trailing_data[0]
    return requests, data


def is_tolerated(rest: bytes) -> bool:
    """What RFC 9112 allows and h11 rejects: blank lines before a request (2.2), and blanks before
    the extension of a chunk (7.1.1).
    """
    return rest[:1] in b"\r\n" or re.search(rb"\n[0-9A-Fa-f]+[ \t]+;", rest) is not None


@pytest.mark.parametrize("seed", range(2))
def test_valid_requests_are_read_alike(seed: int) -> None:
    """Goal: both read all of them, and the same. How: pairs, in pieces of any size."""
    rng = Random(seed)
    for _ in range(REQUESTS_PER_SEED // 5):
        data = valid_request(rng) + valid_request(rng)
        found = ours(data, rng.randint(1, len(data)))
        assert len(found) == 2 and (found, b"") == theirs(data), data


@pytest.mark.parametrize("seed", range(2))
def test_damage_never_makes_them_disagree(seed: int) -> None:
    """Goal: no request hides in another. How: a damaged request before a valid one."""
    rng, rejected = Random(seed), 0
    for _ in range(REQUESTS_PER_SEED):
        data = damaged(valid_request(rng), rng) + valid_request(rng)
        found, (expected, rest) = ours(data, rng.randint(1, len(data))), theirs(data)
        assert found == ours(data, len(data)), data
        assert found[: len(expected)] == expected[: len(found)], data
        assert len(found) <= len(expected) or is_tolerated(rest), data
        rejected += not found
    assert 0.3 < rejected / REQUESTS_PER_SEED < 0.9
