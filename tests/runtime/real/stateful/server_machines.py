"""The real HTTP server, with one connection at a time."""

from __future__ import annotations

import asyncio

import pytest

from restate_node.runtime.memory_budget import MemoryBudget
from restate_node.runtime.real.http import http2_connection, http2_exchange
from restate_node.runtime.real.http.exchange import BODY_HELD_BYTES_MAX
from restate_node.runtime.real.http.http2_codes import ErrorCode
from restate_node.runtime.real.http.http2_frames import PAYLOAD_BYTES_MAX
from restate_node.runtime.real.http.request_count import RequestCount
from restate_node.runtime.real.http.server import HttpServer, HttpServerOptions, PortSharing
from tests.runtime.real.http.http_world import error_answer
from tests.runtime.real.stateful.callers import Call, Http1Caller, Http2Caller
from tests.runtime.real.stateful.machine import (
    EITHER,
    INDEXES,
    Machine,
    content,
    pick,
    rule,
    sizes_around,
)
from tests.runtime.real.stateful.wire import Wire

SIZES = sizes_around(BODY_HELD_BYTES_MAX, PAYLOAD_BYTES_MAX)
ALL = 10**6
WINDOW_BYTES = 400_000


class Http1Server(Machine):
    caller_kind = Http1Caller

    def __init__(self, patch: pytest.MonkeyPatch) -> None:
        super().__init__(patch)
        patch.setattr(http2_connection, "monotonic", self.loop.time)
        patch.setattr(http2_exchange, "monotonic", self.loop.time)
        patch.setattr(http2_connection, "WINDOW_BYTES", WINDOW_BYTES)
        self.memory, self.requests = MemoryBudget(1 << 20), RequestCount()
        self.server = HttpServer(
            "test",
            self._application,
            error_answer,
            None,
            options=HttpServerOptions(memory=self.memory, keep_alive_ms=60_000),
            sharing=PortSharing(self.requests),
        )

    async def _application(self, scope, receive, send) -> None:
        call = self.calls[int(scope["path"][1:])]
        if "application" in call.held:
            await call.held["application"].wait()
        for _ in range(call.reads_max):
            message = await receive()
            call.heard += message.get("body", b"")
            if not message.get("more_body"):
                break
        await send({"type": "http.response.start", "status": 200, "headers": []})
        for start in range(0, len(call.answer) + 1, call.piece_bytes):
            end = start + call.piece_bytes
            piece, more = call.answer[start:end], end <= len(call.answer)
            await send({"type": "http.response.body", "body": piece, "more_body": more})

    # ------------------------------------------------------------ rules

    @rule(
        4,
        asks=SIZES,
        gets=SIZES,
        has_length=EITHER,
        reads=(ALL, 0, 1),
        piece=(ALL, PAYLOAD_BYTES_MAX),
        held=((), ("application",), ("reader",)),
    )
    async def call(self, asks, gets, has_length=True, reads=ALL, piece=ALL, held=()) -> None:
        number, events = len(self.calls), {party: asyncio.Event() for party in held}
        request, answer = content(number, asks), content(number + 99, gets)
        self.calls.append(call := Call(request, answer, has_length, reads, piece, events))
        [wire] = self.open_wires() or [Wire(self.caller_kind())]
        wire.peer.ask(call, f"/{number}")
        if wire.protocol is None:
            head, wire.peer.out = bytes(wire.peer.out[:4]), wire.peer.out[4:]
            wire.protocol = self.server.accept(wire, head)
            self.wires.append(wire)

    @rule(kept_bytes=SIZES, resets=EITHER)
    async def caller_hangs_up(self, kept_bytes: int, resets: bool) -> None:
        for wire in self.open_wires():
            wire.hang_up(kept_bytes, resets=resets)
            for call in wire.peer.calls.values():
                call.is_given_up = True

    # ------------------------------------------------------------ invariants

    async def check(self) -> None:
        await self._complete("a call")
        await self.call(max(SIZES), max(SIZES))
        await self._complete("a further call")
        [wire] = self.open_wires()
        self._check_rest(wire)
        assert not self.memory.taken_bytes, "a loan is not repaid"
        assert self.requests.enter(1), "a request still counts"
        await self.wait(70)
        assert not self.server.connection_count, "an idle connection stays open"
        assert len(asyncio.all_tasks()) == 1, "a task stays"

    async def _complete(self, name: str) -> None:
        await self.let_all_go_on()
        await self.wait(1)
        for call in self.calls:
            if not call.is_given_up:
                assert call.is_done, f"{name} hangs"
                assert call.got == call.answer, f"{name} has got a wrong answer"
                is_heard = call.reads_max < ALL or call.heard == call.request
                assert is_heard, f"{name} lacks a part of its request"

    def _check_rest(self, wire: Wire) -> None:
        assert wire.is_at_rest, "an idle connection is paused, or holds bytes"
        assert not wire.protocol.is_busy, "an idle connection counts as busy"


class Http2Server(Http1Server):
    caller_kind = Http2Caller

    @rule(index=INDEXES)
    async def caller_resets(self, index: int) -> None:
        for wire in self.open_wires():
            running = [number for number, call in wire.peer.calls.items() if not call.is_done]
            for number in pick(running, index):
                wire.peer.calls.pop(number).is_given_up = True
                wire.peer.h2.reset_stream(number, ErrorCode.CANCEL)

    def _check_rest(self, wire: Wire) -> None:
        super()._check_rest(wire)
        ours, theirs = wire.protocol.h2, wire.peer.h2
        credit_bytes = theirs.outbound_flow_control_window
        assert credit_bytes == ours.inbound_flow_control_window, "the two count other credit"
        assert credit_bytes > WINDOW_BYTES * 3 // 4, "credit is lost"
        assert ours.outbound_flow_control_window == theirs.inbound_flow_control_window
        assert not (ours.open_inbound_streams or theirs.open_outbound_streams), "a slot is lost"
        assert not wire.protocol._senders, "a stream stays queued"
