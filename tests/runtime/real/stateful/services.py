"""Services on h11 and h2, as peers of our client. The path of a request is its call's number."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from enum import Enum

import h11
from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection

from tests.runtime.real.stateful.wire import Peer

FRAME_BYTES_MAX = 16_384
WINDOW_BYTES = 1 << 20
LARGE_BYTES = 100_000
"""More than the kernel holds. Otherwise, no client could tell that a service does not read."""


class Timing(Enum):
    """When a service answers."""

    LATE = "with 200, after the request"
    EARLY = "with 200, at once"
    REFUSES = "with 413, at once; it then reads nothing of a large request"

    @property
    def status(self) -> int:
        return 413 if self is Timing.REFUSES else 200


@dataclass
class Call:
    """What caller and service should do, and what they have seen."""

    request: bytes
    answer: bytes
    timing: Timing
    style: int
    """HTTP/1.1: chunks, a length, or the end of the connection. HTTP/2: plain, with padding, or
    without the reset that may follow an early answer."""
    held: dict[str, asyncio.Event]
    sent_bytes: int = 0
    starts: int = 0
    heard: bytes = b""
    got: bytes = b""
    error: Exception | None = None
    task: asyncio.Task[None] = field(init=False)

    async def until_let_go(self, party: str) -> None:
        if party in self.held:
            await self.held[party].wait()


class Http1Service(Peer):
    def __init__(self, calls: list[Call]) -> None:
        super().__init__()
        self._calls = calls
        self._h11 = h11.Connection(h11.SERVER)

    def feed(self, data: bytes) -> None:
        if data:
            self._h11.receive_data(data)
        while (event := self._h11.next_event()) not in (h11.NEED_DATA, h11.PAUSED):
            if isinstance(event, h11.Request):
                self._call = self._calls[int(event.target[1:])]
                self._call.heard = b""
            elif isinstance(event, h11.Data):
                self._call.heard += event.data

    def work(self) -> None:
        state = self._h11
        if state.our_state is h11.SEND_RESPONSE and "service" not in self._call.held:
            self._answer(self._call)
        self.has_closed = state.our_state is h11.MUST_CLOSE
        if state.our_state is state.their_state is h11.DONE:
            state.start_next_cycle()
            self.feed(b"")

    def _answer(self, call: Call) -> None:
        if call.timing is Timing.LATE and self._h11.their_state is not h11.DONE:
            return
        framings = [], [("content-length", str(len(call.answer)))], [("connection", "close")]
        head = h11.Response(status_code=call.timing.status, headers=framings[call.style])
        for event in head, h11.Data(call.answer), h11.EndOfMessage():
            self.out += self._h11.send(event)
        unread_bytes = call.sent_bytes - len(call.heard)
        self.is_reading = call.timing is not Timing.REFUSES or unread_bytes < LARGE_BYTES


@dataclass
class Stream:
    call: Call
    has_ended: bool = False
    uncredited_bytes: int = 0
    rest: bytes | None = None
    """Of the answer, once that has begun."""


class Http2Service(Peer):
    def __init__(self, calls: list[Call]) -> None:
        super().__init__()
        self._calls = calls
        self.streams: dict[int, Stream] = {}
        self.begun: dict[int, Call] = {}
        """By the ids of their streams, also of those that have ended."""
        self.last_stream = 2**31 - 1
        self.h2 = H2Connection(H2Configuration(client_side=False))
        self.h2.initiate_connection()
        self.h2.increment_flow_control_window(WINDOW_BYTES)

    def feed(self, data: bytes) -> None:
        for event in self.h2.receive_data(data):
            stream = self.streams.get(getattr(event, "stream_id", 0))
            match event:
                case events.RequestReceived() if event.stream_id <= self.last_stream:
                    call = self._calls[int(dict(event.headers)[b":path"][1:])]
                    self.begun[event.stream_id] = call
                    call.heard, call.starts = b"", call.starts + 1
                    self.streams[event.stream_id] = Stream(call)
                case events.DataReceived() if stream:
                    stream.call.heard += event.data
                    stream.uncredited_bytes += len(event.data)
                case events.StreamEnded() if stream:
                    stream.has_ended = True
                case events.StreamReset() if stream:
                    del self.streams[event.stream_id]
        if self.h2.inbound_flow_control_window < WINDOW_BYTES // 2:
            self.h2.increment_flow_control_window(WINDOW_BYTES // 2)

    def work(self) -> None:
        for number, stream in list(self.streams.items()):
            if "service" in stream.call.held:
                continue
            if stream.has_ended or stream.call.timing is not Timing.LATE:
                self._answer(number, stream)
            if stream.call.timing is not Timing.REFUSES:
                self._give_credit(number, stream)
        self.out += self.h2.data_to_send()

    def _give_credit(self, number: int, stream: Stream) -> None:
        if stream.uncredited_bytes and number in self.streams and not stream.has_ended:
            self.h2.increment_flow_control_window(stream.uncredited_bytes, number)
            stream.uncredited_bytes = 0

    def _answer(self, number: int, stream: Stream) -> None:
        call, h2 = stream.call, self.h2
        if stream.rest is None:
            stream.rest = call.answer
            h2.send_headers(number, [(":status", str(call.timing.status))])
        while stream.rest and (size := min(h2.local_flow_control_window(number), FRAME_BYTES_MAX)):
            padding = 7 if call.style == 1 and size > 8 else None
            size -= 8 if padding else 0
            h2.send_data(number, stream.rest[:size], pad_length=padding)
            stream.rest = stream.rest[size:]
        if not stream.rest:
            h2.end_stream(number)
            del self.streams[number]
            if not stream.has_ended and call.style != 2:
                h2.reset_stream(number)
