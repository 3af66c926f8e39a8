"""Requests of HTTP/1.x, read from the bytes of one connection (RFC 9112).

    bytes ─▶ RequestReader.feed ─▶ head, bytes of the body …, END, head, …, BadRequest

The general parsers stop at an `Upgrade` header and reject letters beyond ASCII in an address. Both
occur in practice: Java's HTTP client offers HTTP/2 with each request, and people write such letters
in a shell. A server may ignore the offer (RFC 9110, 7.8), so `Upgrade` is a header like any other
here, and `CONNECT` a method like any other.

Tolerated: line feeds without carriage return in the head, blank lines before a request, repeated
equal lengths. Rejected: whatever lets two servers see different requests in the same bytes, such as
folded headers, a length that is not a plain number, two hosts, and a bare line feed in a chunked
body.

Pure. Invariants: the events do not depend on how the bytes were split; BadRequest is the last event
of a connection; no more than `HEAD_BYTES_MAX` are kept here.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from enum import Enum
from functools import lru_cache
from typing import Final, TypeAlias

from restate_node.runtime.real.http.requests import (
    NO_HOST,
    TARGET,
    TOKEN,
    URL,
    VALUE,
    BadRequest,
    Fields,
    ServerRequestHead,
    head_too_large,
    is_one_host,
)

HEAD_BYTES_MAX: Final = 512 * 1024
KNOWN_FIELDS_MAX: Final = 2048
KNOWN_SECTIONS_MAX: Final = 256
KNOWN_HEAD_BYTES_MAX: Final = 2048
METHOD_BYTES_MAX: Final = 32
LINE_BYTES_MAX: Final = 16 * 1024
"""The longest line within a chunked body."""

_REQUEST_LINE: Final = re.compile(rb"(%b) (%b) HTTP/1\.([01])\r?\n" % (TOKEN, TARGET))
_OTHER_VERSION: Final = re.compile(rb"%b %b HTTP/\d(\.\d)?\r?\n" % (TOKEN, TARGET))
_BEGINNING: Final = re.compile(rb"%b( |$)" % TOKEN)
_FIELD: Final = re.compile(rb"(%b):(%b)\r?" % (TOKEN, VALUE))
_BLANK_LINE: Final = re.compile(rb"\n\r?\n")
_LENGTH: Final = re.compile(rb"\d{1,18}")
_CHUNK_SIZE: Final = re.compile(rb"0*([0-9A-Fa-f]{1,15})[ \t]*(;%b)?" % VALUE)
_FRAMING: Final = frozenset((b"connection", b"content-length", b"expect", b"transfer-encoding"))
_VERSIONS: Final = {b"0": "1.0", b"1": "1.1"}


class _BodyEnd(Enum):
    END = "the body is complete"


END: Final = _BodyEnd.END
Event: TypeAlias = ServerRequestHead | bytes | _BodyEnd | BadRequest
_Read: TypeAlias = Callable[[bytes, int, list[Event]], int | None]


class _ParseError(Exception):
    def __init__(self, message: str, status: int = 400) -> None:
        super().__init__(message)
        self.status = status


class RequestReader:
    """Reads the requests of one connection."""

    def __init__(self) -> None:
        self._read: _Read = self._read_head
        """Reads the part that comes next: takes the data and a position, adds events, and returns
        the position behind the part; None when its end has not arrived.
        """
        self._left = 0
        """The remaining bytes of the body, or of this chunk."""
        self._trailer_bytes = 0
        self._held = bytearray()
        """The beginning of a head or line that is incomplete."""

    @property
    def has_begun(self) -> bool:
        """Whether a request has begun and is incomplete."""
        return bool(self._held) or self._read != self._read_head

    def feed(self, data: bytes) -> list[Event]:
        """Parse received bytes, and return the events that they complete."""
        if self._held:
            # Of the bytes searched before, only the last two can be part of the terminator.
            searched = max(0, len(self._held) - 2)
            self._held += data
            if self._read == self._read_head and not _BLANK_LINE.search(self._held, searched):
                return self._waiting()
            data = bytes(self._held)
            self._held.clear()
        events: list[Event] = []
        position = 0
        try:
            while position < len(data):
                following = self._read(data, position, events)
                if following is None:
                    self._held += data[position:]
                    return events + self._waiting()
                position = following
        except _ParseError as malformed:
            events.append(self._bad(malformed))
        return events

    def _read_head(self, data: bytes, position: int, events: list[Event]) -> int | None:
        if data[position] in b"\r\n":
            return position + 1
        blank = _BLANK_LINE.search(data, position)
        if blank is None:
            return None
        if blank.start() - position >= HEAD_BYTES_MAX:
            raise _head_too_large()
        head = parse_head(data[position : blank.start() + 1])
        events.append(head)
        if head.length is None:
            self._read = self._read_size
        elif head.length:
            self._read, self._left = self._read_body, head.length
        else:
            events.append(END)
        return blank.end()

    def _read_body(self, data: bytes, position: int, events: list[Event]) -> int:
        position = self._read_piece(data, position, events)
        if not self._left:
            self._read = self._read_head
            events.append(END)
        return position

    def _read_chunk(self, data: bytes, position: int, events: list[Event]) -> int:
        position = self._read_piece(data, position, events)
        if not self._left:
            self._read = self._read_chunk_end
        return position

    def _read_piece(self, data: bytes, position: int, events: list[Event]) -> int:
        piece = data[position : position + self._left]
        events.append(piece)
        self._left -= len(piece)
        return position + len(piece)

    def _read_chunk_end(self, data: bytes, position: int, _: list[Event]) -> int | None:
        end = data[position : position + 2]
        if end == b"\r":
            return None
        if end != b"\r\n":
            raise _ParseError("a chunk of the body is longer than it says, or lacks its CR LF")
        self._read = self._read_size
        return position + 2

    def _read_size(self, data: bytes, position: int, _: list[Event]) -> int | None:
        if (line := _line_of_body(data, position)) is None:
            return None
        found = _CHUNK_SIZE.fullmatch(line)
        if found is None:
            raise _ParseError("a chunk of the body does not begin with its size")
        self._left = int(found[1], 16)
        self._trailer_bytes = 0
        self._read = self._read_chunk if self._left else self._read_trailer
        return position + len(line) + 2

    def _read_trailer(self, data: bytes, position: int, events: list[Event]) -> int | None:
        """Skip the headers after the last chunk. The server needs none of them."""
        if (line := _line_of_body(data, position)) is None:
            return None
        self._trailer_bytes += len(line)
        if not line:
            self._read = self._read_head
            events.append(END)
        elif self._trailer_bytes > HEAD_BYTES_MAX or not _FIELD.fullmatch(line + b"\r"):
            raise _ParseError("the body ends with malformed headers")
        return position + len(line) + 2

    def _waiting(self) -> list[Event]:
        """Reject a head or line that is too long before its end arrives, because the client may
        never send the end.
        """
        held_bytes = len(self._held)
        if self._read != self._read_head:
            if held_bytes > LINE_BYTES_MAX:
                return [self._bad(_line_too_long())]
        elif held_bytes > HEAD_BYTES_MAX:
            return [self._bad(_head_too_large())]
        elif _BEGINNING.match(self._held, 0, METHOD_BYTES_MAX) is None:
            return [self._bad(_no_request(bytes(self._held[:16])))]
        return []

    def _read_nothing(self, data: bytes, _: int, __: list[Event]) -> int:
        return len(data)

    def _bad(self, malformed: _ParseError) -> BadRequest:
        self._read = self._read_nothing
        self._held.clear()
        return BadRequest(malformed.status, str(malformed))


def parse_head(head: bytes) -> ServerRequestHead:
    """Parse the request line and the headers, each with its end of line. Raises _ParseError."""
    line = _REQUEST_LINE.match(head)
    if line is None:
        if _OTHER_VERSION.match(head) is not None:
            raise _ParseError("this port speaks HTTP/1.0, HTTP/1.1 and HTTP/2", 505)
        raise _no_request(head)
    method, target, minor = line.groups()
    if target[0] not in b"/*" and method != b"CONNECT" and URL.match(target) is None:
        raise _ParseError("the address of a request begins with a slash")
    version = _VERSIONS[minor]
    section = _known_section if len(head) <= KNOWN_HEAD_BYTES_MAX else _section
    return ServerRequestHead(
        method.decode(), target, version, *section(head[line.end() : -1], version)
    )


def _line_of_body(data: bytes, position: int) -> bytes | None:
    """The line without its end, or None if that has not arrived. Raises _ParseError."""
    end = data.find(b"\n", position)
    if end < 0:
        return None
    if end - position > LINE_BYTES_MAX:
        raise _line_too_long()
    if not data.endswith(b"\r", position, end):
        raise _ParseError("a line within the body does not end with CR LF")
    return data[position : end - 1]


def _field(line: bytes) -> tuple[bytes, bytes]:
    found = _FIELD.fullmatch(line)
    if found is None:
        raise _ParseError("a header is malformed: write each as 'name: value' on a line")
    return found[1].lower(), found[2].strip(b" \t")


_known_field = lru_cache(KNOWN_FIELDS_MAX)(_field)
"""A cache of parsed header fields: clients repeat nearly all of their headers in each request."""


def _section(lines: bytes, version: str) -> tuple[Fields, int | None, bool, bool]:
    """Parse the header lines. Returns the headers, followed by the values of `_framing`."""
    field = _known_field if len(lines) <= KNOWN_HEAD_BYTES_MAX else _field
    headers = tuple(map(field, lines.split(b"\n"))) if lines else ()
    hosts = [value for name, value in headers if name == b"host"]
    if (hosts or version == "1.1") and not is_one_host(hosts):
        raise _ParseError(NO_HOST)
    return headers, *_framing(headers, version)


_known_section = lru_cache(KNOWN_SECTIONS_MAX)(_section)
"""A cache of parsed header sections: requests without a trace or an idempotency key often differ
only in their target."""


def _framing(headers: Fields, version: str) -> tuple[int | None, bool, bool]:
    """Derive a request's `length`, `keep_alive` and `expects_continue` from its headers."""
    length = coding = connection = None
    expects_continue = False
    for name, value in headers:
        if name not in _FRAMING:
            continue
        if name == b"content-length":
            if (length is not None and length != value) or _LENGTH.fullmatch(value) is None:
                raise _ParseError("the content-length is not one number")
            length = value
        elif name == b"connection":
            connection = value.lower() if connection is None else connection + b"," + value.lower()
        elif name == b"transfer-encoding":
            coding = value.lower() if coding is None else coding + b"," + value.lower()
        else:
            expects_continue = value.lower() == b"100-continue"
    options = connection or b""
    # A part of another word may be taken for one of these: the connection then only ends earlier.
    keep_alive = b"close" not in options
    if version == "1.0":
        keep_alive = keep_alive and b"keep-alive" in options
        expects_continue = False
    if coding is None:
        return int(length or 0), keep_alive, expects_continue
    codings = [item.strip(b" \t") for item in coding.split(b",")]
    if version == "1.0" or codings != [b"chunked"]:
        has_end = version == "1.1" and codings[-1] == b"chunked" and b"chunked" not in codings[:-1]
        text = "the transfer-encoding of the body is not supported: use chunked"
        raise _ParseError(text, 501 if has_end else 400)
    # With a length as well, another server may see another request behind this one.
    return None, keep_alive and length is None, expects_continue


def _no_request(beginning: bytes) -> _ParseError:
    if beginning[:1] == b"\x16":
        return _ParseError("this port does not speak TLS: use http:// instead of https://")
    return _ParseError("not an HTTP request: expected a line such as 'GET /path HTTP/1.1'")


def _head_too_large() -> _ParseError:
    return _ParseError(head_too_large(HEAD_BYTES_MAX), 431)


def _line_too_long() -> _ParseError:
    return _ParseError("a line within the body is too long")
