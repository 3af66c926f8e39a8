"""One reader of a stream: which page it needs next, and the server-sent events in that page.

    id: 4-0-9f3c01aa          the next row, the chunks that the reader has of it, and a tag
    event: chunk
    data: {"part":"answer","data":"Hello"}

A `reset` empties a part. If other passages of the part still count, their chunks follow again. All
these events have the id from before the reset, so a reader that loses its connection among them
gets them all again.

The tag depends on the invocation and on the cluster. So an id does not fit a later invocation with
the same id, or a restored cluster, whose rows may differ. Its reader starts over: it gets a reset
without a part. For readers that ignore that, each part is also reset before its first chunk.

Driven by `cluster.stream_reader`.
"""

from __future__ import annotations

import re
from contextlib import suppress
from typing import Final

import msgspec

from restate_node.types.execution.invocations import Failure, Outcome, RawInvocationId
from restate_node.types.execution.stream_rows import Chunks, Reset
from restate_node.types.execution.streams import END_ID
from restate_node.types.ids import PartitionId
from restate_node.types.messages.streams import (
    InvocationActivity,
    ReadStatus,
    ReadStream,
    StreamPage,
)
from restate_node.types.texts.decoding import UNDECODABLE

MARK_BITS: Final = 32
UNKNOWN_PAGES_MAX: Final = 3
"""The most pages that a reader requests for an invocation that does not exist yet. The leader holds
all but the first for a while."""
_ID: Final = re.compile(r"([0-9]{1,9})-([0-9]{1,4})-([0-9a-f]{8})")
_CHUNK: Final = b'id: %d-%d-%b\nevent: chunk\ndata: {"part":%b,"data":%b}\n\n'
_RESET: Final = b'id: %d-%d-%b\nevent: reset\ndata: {"part":%b}\n\n'
_STATUS: Final = b"id: %d-%d-%b\nevent: status\ndata: %b\n\n"
_END: Final = b"id: " + END_ID.encode() + b"\nevent: end\ndata: %b\n\n"
_encode: Final = msgspec.json.Encoder().encode


class StreamUnavailable(Exception):
    """The reader cannot begin."""

    def __init__(self, status: int, reason: str) -> None:
        super().__init__(reason)
        self.status = status


class _Retransmission(msgspec.Struct):
    """The remaining text of a stream's part, which a reader gets again after a reset.

    It has the part's rows from `start` up to the reset at `stop`.
    """

    part: str
    start: int
    stop: int


class StreamCursor:
    """The position of one reader. Call `request` and `take` in turns, until it `has_ended`."""

    def __init__(
        self,
        invocation: RawInvocationId,
        cluster: int,
        last_id: str = "",
        *,
        awaits: bool = False,
        wants_status: bool = False,
    ) -> None:
        """Start a reader of the stream after the event `last_id`. Raises StreamUnavailable.

        `cluster` is the cluster's fingerprint. With `awaits`, the invocation need not exist yet.
        """
        self.invocation = invocation
        self.has_ended = last_id == END_ID
        self.service: str | None = None
        """The invocation's service, known from the first page that has found the invocation."""
        self._cluster = cluster % (1 << MARK_BITS)
        self._unknown_pages_left = UNKNOWN_PAGES_MAX if awaits and not last_id else 0
        self.has_begun = False
        """Whether a page has fitted the reader's position yet."""
        self._wants_status = wants_status
        self._status: tuple[InvocationActivity, bool] | None = None
        """What the last `status` event has said."""
        self._reset_parts: set[str] | None = None
        """The parts that were already reset for a reader that starts over. None for other
        readers."""
        self._mark: int | None = None
        self._row = self._chunk = 0
        self._first_length = 0
        """The stream's length at the first page. A reader without an id has never seen what was
        reset before this row."""
        self._repeat: _Retransmission | None = None
        if (found := _ID.fullmatch(last_id)) is not None:
            self._row, self._chunk = int(found[1]), int(found[2])
            self._mark = int(found[3], 16) ^ self._cluster
        elif last_id and not self.has_ended:
            raise StreamUnavailable(
                400, "bad Last-Event-ID: send the id of an event of this stream"
            )

    def request(self, partition: PartitionId) -> ReadStream:
        """The request for the next page."""
        if self._repeat is not None:
            return ReadStream(partition, self.invocation, self._mark, self._repeat.start, False)
        known = self._status and self._status[0]
        return ReadStream(partition, self.invocation, self._mark, self._row, self.has_begun, known)

    def take(self, page: StreamPage) -> bytes:
        """Advance over a page of the stream, and return its server-sent events, if any.

        Raises StreamUnavailable, only for the first page.
        """
        had_begun = self.has_begun
        if page.status is ReadStatus.OTHER_STREAM and not had_begun:
            self._mark = None
            self._row = self._chunk = 0
            self._reset_parts = set()
            return b""
        self.has_begun = True
        if page.status is not ReadStatus.FOUND:
            return self._without_stream(had_begun)
        if self._mark is None:
            self._mark, self._first_length = page.mark, page.length
        self.service, self._unknown_pages_left = page.service, 0
        tag = b"%08x" % (page.mark ^ self._cluster)
        if self._repeat is not None:
            return self._repeated(self._repeat, page, tag)
        events: list[bytes] = []
        if self._reset_parts is not None and not had_begun:
            events.append(_RESET % (0, 0, tag, b"null"))
        if self._wants_status and self._status != (page.activity, page.is_incomplete):
            self._status = page.activity, page.is_incomplete
            status = {"status": page.activity.name.lower(), "incomplete": page.is_incomplete}
            events.append(_STATUS % (self._row, self._chunk, tag, _encode(status)))
        for number, row in page.rows:
            if isinstance(row, Chunks):
                events += self._chunks(number, row, tag)
            elif number >= self._first_length:
                events.append(self._reset(number, row, tag))
                if self._repeat is not None:
                    return b"".join(events)
            elif self._reset_parts is not None and row.part not in self._reset_parts:
                self._reset_parts.add(row.part)  # The reader may have text that was taken back.
                events.append(_RESET % (self._row, self._chunk, tag, _encode(row.part)))
        if page.stop > self._row:
            self._row, self._chunk = page.stop, 0
        if page.has_ended:
            loss = {"incomplete": True} if page.is_incomplete else {}
            events.append(self._end(_described(page.outcome) | loss))
        return b"".join(events)

    def _without_stream(self, had_begun: bool) -> bytes:
        self._unknown_pages_left -= 1
        if self._unknown_pages_left > 0:
            return b""
        if had_begun:
            return self._end({"status": "unknown"})
        raise StreamUnavailable(404, "invocation not found")

    def _chunks(self, number: int, row: Chunks, tag: bytes) -> list[bytes]:
        part, had = _encode(row.part), self._chunk if number == self._row else 0
        events = [
            _CHUNK % (number, count, tag, part, chunk)
            for count, chunk in enumerate(row.chunks[had:], had + 1)
        ]
        if self._reset_parts is not None and row.part not in self._reset_parts:
            self._reset_parts.add(row.part)
            events.insert(0, _RESET % (number, 0, tag, part))
        self._row, self._chunk = number + 1, 0
        return events

    def _reset(self, number: int, row: Reset, tag: bytes) -> bytes:
        self._row, self._chunk = number + 1, 0
        if row.rest is None:
            return _RESET % (number + 1, 0, tag, _encode(row.part))
        self._repeat = _Retransmission(row.part, row.rest, number)
        return _RESET % (number, 0, tag, _encode(row.part))

    def _repeated(self, repeat: _Retransmission, page: StreamPage, tag: bytes) -> bytes:
        part, repeat.start = _encode(repeat.part), page.stop
        if repeat.start >= repeat.stop:
            self._repeat = None
        return b"".join(
            _CHUNK % (repeat.stop, 0, tag, part, chunk)
            for number, row in page.rows
            if number < repeat.stop and isinstance(row, Chunks) and row.part == repeat.part
            for chunk in row.chunks
        )

    def _end(self, content: dict[str, object]) -> bytes:
        self.has_ended = True
        return _END % on_one_line(_encode(content))


def on_one_line(json: bytes) -> bytes:
    """Remove the line breaks from JSON.

    That keeps its value, since they occur only between tokens.
    """
    return json.translate(None, b"\r\n")


def _described(outcome: Outcome | None) -> dict[str, object]:
    if isinstance(outcome, Failure):
        return {"status": "failed", "error": {"code": outcome.code, "message": outcome.message}}
    if outcome is not None:
        with suppress(*UNDECODABLE):
            output = msgspec.json.decode(outcome.value.decode() or "null", type=msgspec.Raw)
            return {"status": "succeeded", "output": output}
    return {"status": "succeeded"}
