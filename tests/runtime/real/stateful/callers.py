"""Clients on h11 and h2, as peers of our server."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass

import h11
from h2 import events
from h2.connection import H2Connection

from tests.runtime.real.stateful.wire import Peer

FRAME_BYTES_MAX = 16_384
WINDOW_BYTES = 65_535


@dataclass
class Call:
    """What client and application should do, and what they have seen."""

    request: bytes
    answer: bytes
    has_length: bool
    reads_max: int
    """The application answers after so many pieces of the request."""
    piece_bytes: int
    held: dict[str, asyncio.Event]
    heard: bytes = b""
    got: bytes = b""
    is_done: bool = False
    is_given_up: bool = False
    unsent: bytes | None = None
    uncredited_bytes: int = 0

    @property
    def length(self) -> list[tuple[str, str]]:
        return [("content-length", str(len(self.request)))] if self.has_length else []


class Http1Caller(Peer):
    """It pipelines: each request has its own h11, which inherits the unread bytes."""

    def __init__(self) -> None:
        super().__init__()
        self.calls: dict[h11.Connection, Call] = {}

    def ask(self, call: Call, path: str) -> None:
        state = h11.Connection(h11.CLIENT)
        framing = call.length or [("transfer-encoding", "chunked")]
        head = h11.Request(method="POST", target=path, headers=[("host", "node"), *framing])
        for event in head, h11.Data(call.request), h11.EndOfMessage():
            self.out += state.send(event)
        self.calls[state] = call

    def feed(self, data: bytes) -> None:
        while data:
            state, call = next(iter(self.calls.items()))
            state.receive_data(data)
            while not isinstance(event := state.next_event(), h11.EndOfMessage):
                if event is h11.NEED_DATA:
                    return
                call.got += getattr(event, "data", b"")
            self.calls.pop(state).is_done = True
            data, _ = state.trailing_data


class Http2Caller(Peer):
    def __init__(self) -> None:
        super().__init__()
        self.calls: dict[int, Call] = {}
        self.h2 = H2Connection()
        self.h2.initiate_connection()
        self.out += self.h2.data_to_send()

    def ask(self, call: Call, path: str) -> None:
        number = self.h2.get_next_available_stream_id()
        self.calls[number], call.unsent = call, call.request
        pseudo = (":method", "POST"), (":scheme", "http"), (":authority", "node"), (":path", path)
        self.h2.send_headers(number, [*pseudo, *call.length])

    def feed(self, data: bytes) -> None:
        for event in self.h2.receive_data(data):
            call = self.calls.get(getattr(event, "stream_id", 0))
            match event:
                case events.DataReceived() if call:
                    call.got += event.data
                    call.uncredited_bytes += len(event.data)
                case events.StreamEnded() if call:
                    call.is_done = True
                case events.StreamReset() if call:
                    del self.calls[event.stream_id]
                case events.ConnectionTerminated():
                    self.has_closed = True

    def work(self) -> None:
        h2 = self.h2
        if (used_bytes := WINDOW_BYTES - h2.inbound_flow_control_window) > 0:
            h2.increment_flow_control_window(used_bytes)
        for number, call in self.calls.items():
            if call.uncredited_bytes and not call.is_done and "reader" not in call.held:
                h2.increment_flow_control_window(call.uncredited_bytes, number)
                call.uncredited_bytes = 0
            while call.unsent is not None and (window := h2.local_flow_control_window(number)):
                size = min(window, FRAME_BYTES_MAX)
                piece, call.unsent = call.unsent[:size], call.unsent[size:] or None
                h2.send_data(number, piece, end_stream=call.unsent is None)
        self.out += h2.data_to_send()
