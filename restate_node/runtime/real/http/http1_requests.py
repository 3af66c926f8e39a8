"""Requests of HTTP/1.x, read from the bytes of one connection (RFC 9112).

    bytes ─▶ RequestReader.feed ─▶ RequestHead, bytes of the body …, END, RequestHead, …, BadRequest

The general parsers stop at an `Upgrade` header and reject letters beyond ASCII in an address. Both
occur in practice: Java's HTTP client offers HTTP/2 with each request, and people write such letters
in a shell. A server may ignore the offer (RFC 9110, 7.8), so `Upgrade` is a header like any other
here, and `CONNECT` a method like any other.

Tolerated: line feeds without carriage return, blank lines before a request, repeated equal lengths.
Rejected: whatever lets two servers see different requests in the same bytes, such as folded headers
and a length that is not a plain number.

Pure. Invariants: the events do not depend on how the bytes were split; BadRequest is the last event
of a connection; no more than `HEAD_BYTES_MAX` are kept here.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum
from functools import lru_cache
from typing import Final, TypeAlias
from urllib.parse import unquote

import msgspec

HEAD_BYTES_MAX: Final = 512 * 1024
KNOWN_FIELDS_MAX: Final = 2048
KNOWN_SECTIONS_MAX: Final = 256
KNOWN_HEAD_BYTES_MAX: Final = 2048
METHOD_BYTES_MAX: Final = 32
LINE_BYTES_MAX: Final = 16 * 1024
"""The length of a line within a chunked body."""

_TOKEN: Final = rb"[!#$%&'*+\-.^_`|~0-9A-Za-z]+"
_REQUEST_LINE: Final = re.compile(rb"(" + _TOKEN + rb") ([^\x00-\x20\x7f]+) HTTP/1\.([01])\r?\n")
_OTHER_VERSION: Final = re.compile(rb"" + _TOKEN + rb" [^\x00-\x20\x7f]+ HTTP/\d(\.\d)?\r?\n")
_BEGINNING: Final = re.compile(rb"" + _TOKEN + rb"( |$)")
_FIELD: Final = re.compile(rb"(" + _TOKEN + rb"):([^\x00-\x08\x0a-\x1f\x7f]*)\r?")
_BLANK_LINE: Final = re.compile(rb"\n\r?\n")
_URL: Final = re.compile(rb"https?://[^/?#]*", re.IGNORECASE)
_BEYOND_ASCII: Final = re.compile(rb"[\x80-\xff]")
_LENGTH: Final = re.compile(rb"\d{1,18}")
_CHUNK_SIZE: Final = re.compile(rb"([0-9A-Fa-f]{1,15})[ \t]*(;[^\x00-\x08\x0a-\x1f\x7f]*)?\r?")
_FRAMING: Final = frozenset((b"connection", b"content-length", b"expect", b"transfer-encoding"))
_VERSIONS: Final = {b"0": "1.0", b"1": "1.1"}
_Fields: TypeAlias = tuple[tuple[bytes, bytes], ...]


class RequestHead(msgspec.Struct, frozen=True, gc=False):
    """The request line and the headers."""

    method: str
    target: bytes
    """The target as the client sent it: a path with its query, a whole URL, or `*`."""
    version: str
    """`1.0` or `1.1`."""
    headers: _Fields
    """The headers, with names in lower case."""
    length: int | None = 0
    """The length of the body, or None if it is chunked."""
    keep_alive: bool = True
    """Whether the client may send another request on the connection."""
    expects_continue: bool = False
    """Whether the client waits for `100 Continue` before it sends the body."""


@dataclass(frozen=True, slots=True)
class BadRequest:
    """The bytes are not a valid request. All following bytes of the connection are ignored."""

    status: int
    message: str


class _End(Enum):
    END = "the body is complete"


END: Final = _End.END
Event: TypeAlias = RequestHead | bytes | _End | BadRequest
_Read: TypeAlias = Callable[[bytes, int, list[Event]], int | None]


class _Malformed(Exception):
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
        """The events that `data` completes."""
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
        except _Malformed as malformed:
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
        end = data.find(b"\n", position)
        if end >= 0 and data[position:end] not in (b"", b"\r"):
            raise _Malformed("a chunk of the body is longer than it says")
        self._read = self._read_chunk_end if end < 0 else self._read_size
        return None if end < 0 else end + 1

    def _read_size(self, data: bytes, position: int, _: list[Event]) -> int | None:
        end = data.find(b"\n", position)
        if end < 0:
            return None
        if end - position > LINE_BYTES_MAX:
            raise _line_too_long()
        found = _CHUNK_SIZE.fullmatch(data, position, end)
        if found is None:
            raise _Malformed("a chunk of the body does not begin with its size")
        self._left = int(found[1], 16)
        self._trailer_bytes = 0
        self._read = self._read_chunk if self._left else self._read_trailer
        return end + 1

    def _read_trailer(self, data: bytes, position: int, events: list[Event]) -> int | None:
        """Skip the headers after the last chunk. The server needs none of them."""
        end = data.find(b"\n", position)
        if end < 0:
            return None
        if data[position:end] in (b"", b"\r"):
            self._read = self._read_head
            events.append(END)
            return end + 1
        self._trailer_bytes += end - position
        if self._trailer_bytes > HEAD_BYTES_MAX or not _FIELD.fullmatch(data, position, end):
            raise _Malformed("the body ends with malformed headers")
        return end + 1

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

    def _bad(self, malformed: _Malformed) -> BadRequest:
        self._read = self._read_nothing
        self._held.clear()
        return BadRequest(malformed.status, str(malformed))


def parse_head(head: bytes) -> RequestHead:
    """`head` is the request line with the headers, each with its end of line. Raises _Malformed."""
    line = _REQUEST_LINE.match(head)
    if line is None:
        if _OTHER_VERSION.match(head) is not None:
            raise _Malformed("this port speaks HTTP/1.0, HTTP/1.1 and HTTP/2", 505)
        raise _no_request(head)
    method, target, minor = line.groups()
    if target[0] not in b"/*" and method != b"CONNECT" and _URL.match(target) is None:
        raise _Malformed("the address of a request begins with a slash")
    version = _VERSIONS[minor]
    section = _known_section if len(head) <= KNOWN_HEAD_BYTES_MAX else _section
    return RequestHead(method.decode(), target, version, *section(head[line.end() : -1], version))


def parse_target(target: bytes) -> tuple[str, bytes, bytes]:
    """The decoded path, the path as it is, and the query.

    Letters beyond ASCII are percent-encoded, as browsers do it before they send them.
    """
    if not target.isascii():
        target = escape_beyond_ascii(target)
    if not target.startswith(b"/") and target != b"*":
        # The URL as a proxy gets it, or the host of a CONNECT, which has no path.
        found = _URL.match(target)
        target = b"" if found is None else b"/" + target[found.end() :].removeprefix(b"/")
    target, _, _ = target.partition(b"#")
    raw_path, _, query = target.partition(b"?")
    path = raw_path.decode("ascii")
    return unquote(path) if "%" in path else path, raw_path, query


def escape_beyond_ascii(target: bytes) -> bytes:
    """`/Zoë` in UTF-8 becomes `/Zo%C3%AB`."""
    return _BEYOND_ASCII.sub(lambda found: b"%%%02X" % found[0][0], target)


def _field(line: bytes) -> tuple[bytes, bytes]:
    found = _FIELD.fullmatch(line)
    if found is None:
        raise _Malformed("a header is malformed: write each as 'name: value' on a line")
    return found[1].lower(), found[2].strip(b" \t")


_known_field = lru_cache(KNOWN_FIELDS_MAX)(_field)
"""Clients repeat nearly all of their headers in each request."""


def _section(lines: bytes, version: str) -> tuple[_Fields, int | None, bool, bool]:
    """The headers in these lines, and the result of `_framing`."""
    field = _known_field if len(lines) <= KNOWN_HEAD_BYTES_MAX else _field
    headers = tuple(map(field, lines.split(b"\n"))) if lines else ()
    return headers, *_framing(headers, version)


_known_section = lru_cache(KNOWN_SECTIONS_MAX)(_section)
"""Requests without a trace or an idempotency key often differ only in their target."""


def _framing(headers: _Fields, version: str) -> tuple[int | None, bool, bool]:
    """The `length`, `keep_alive` and `expects_continue` of a head."""
    length = coding = connection = None
    expects_continue = False
    for name, value in headers:
        if name not in _FRAMING:
            continue
        if name == b"content-length":
            if (length is not None and length != value) or _LENGTH.fullmatch(value) is None:
                raise _Malformed("the content-length is not one number")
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
    if version == "1.0" or codings[-1] != b"chunked" or codings.count(b"chunked") > 1:
        raise _Malformed("the transfer-encoding of the body is not supported: use chunked")
    # With a length as well, another server may see another request behind this one.
    return None, keep_alive and length is None, expects_continue


def _no_request(beginning: bytes) -> _Malformed:
    if beginning[:1] == b"\x16":
        return _Malformed("this port does not speak TLS: use http:// instead of https://")
    return _Malformed("not an HTTP request: expected a line such as 'GET /path HTTP/1.1'")


def _head_too_large() -> _Malformed:
    return _Malformed(f"the headers are larger than {HEAD_BYTES_MAX} bytes", 431)


def _line_too_long() -> _Malformed:
    return _Malformed("a line within the body is too long")
