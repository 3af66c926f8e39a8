"""The real transport, pool and connections to services, with small limits."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest
from h2.settings import SettingCodes

from restate_node.runtime.memory_budget import MemoryBudget
from restate_node.runtime.real.http.http2_codes import ErrorCode
from restate_node.runtime.real.http.http2_frames import goaway
from restate_node.runtime.real.services import http1, http2, pool
from restate_node.runtime.real.services.stream import ServiceTransportOptions
from restate_node.runtime.real.services.transport import RealServiceTransport
from restate_node.runtime.services import (
    EndpointAddress,
    Exchange,
    HttpVersion,
    RequestHead,
    ServiceError,
)
from tests.runtime.real.stateful.machine import (
    EITHER,
    INDEXES,
    Machine,
    content,
    pick,
    rule,
    sizes_around,
)
from tests.runtime.real.stateful.services import Call, Http1Service, Http2Service, Timing
from tests.runtime.real.stateful.wire import Wire

OPTIONS = ServiceTransportOptions(
    stream_window_bytes=65_535,
    connection_window_bytes=160_000,
    unsent_high_bytes=32_768,
    unsent_low_bytes=8192,
    write_bytes_max=8192,
    replay_bytes_max=8192,
    connections_max=2,
    streams_max=2,
    exchanges_per_connection_max=9,
    resets_per_connection_max=3,
    idle_timeout_ms=60_000,
)
SLOTS = OPTIONS.connections_max * OPTIONS.streams_max
SIZES = sizes_around(
    OPTIONS.stream_window_bytes, OPTIONS.unsent_high_bytes, OPTIONS.write_bytes_max
)
HELD = (), ("opener",), ("sender",), ("service",), ("reader",), ("sender", "reader")


class Http1Client(Machine):
    version = HttpVersion.HTTP_1_1
    connection_kind = http1.Http1Connection
    service_kind = Http1Service

    def __init__(self, patch: pytest.MonkeyPatch) -> None:
        super().__init__(patch)
        patch.setattr(pool, "connect", self._connect)
        patch.setattr(http2, "monotonic", self.loop.time)
        self.memory = MemoryBudget(1 << 20)
        self.address = EndpointAddress("http://service", self.version)
        self.transport = RealServiceTransport(replace(OPTIONS, memory=self.memory))
        self.is_disturbed = False
        """Whether a service has done something that may fail a call."""

    async def _connect(self, peer, options, callbacks, _):
        self.wires.append(wire := Wire(self.service_kind(self.calls)))
        wire.protocol = self.connection_kind(peer, options, callbacks)
        wire.protocol.connection_made(wire)
        try:
            await wire.protocol.ready()
        except BaseException:
            wire.protocol.close("gave up while connecting")
            raise
        return wire.protocol

    # ------------------------------------------------------------ rules

    @rule(
        4, asks=SIZES, gets=SIZES, timing=tuple(Timing), style=range(3), releases=EITHER, held=HELD
    )
    async def call(self, asks, gets, timing=Timing.LATE, style=0, releases=False, held=()) -> None:
        number, events = len(self.calls), {party: asyncio.Event() for party in held}
        call = Call(content(number, asks), content(number + 99, gets), timing, style, events)
        call.task = self.loop.create_task(self._run(call, f"/{number}", releases))
        self.calls.append(call)
        await asyncio.sleep(0)

    @rule(2, index=INDEXES)
    async def caller_cancels(self, index: int) -> None:
        for call in pick([call for call in self.calls if not call.task.done()], index):
            call.task.cancel()

    @rule(index=INDEXES, kept_bytes=SIZES, resets=EITHER)
    async def service_hangs_up(self, index: int, kept_bytes: int, resets: bool) -> None:
        for wire in pick(self.open_wires(), index):
            self.is_disturbed = True
            self._hang_up(wire, kept_bytes, resets)

    def _hang_up(self, wire: Wire, kept_bytes: int, resets: bool) -> None:
        wire.hang_up(kept_bytes, resets=resets)

    # ------------------------------------------------------------ the caller

    async def _run(self, call: Call, path: str, releases: bool) -> None:
        try:
            exchange = await self.transport.open(self.address, RequestHead("POST", path))
            try:
                await self._talk(call, exchange)
            finally:
                (exchange.release if releases else exchange.abort)()
        except ServiceError as error:
            call.error = error

    async def _talk(self, call: Call, exchange: Exchange) -> None:
        """Like an attempt, it reads only when most of the request has left. A service that has
        accepted the request early may need a reader, though.
        """
        await call.until_let_go("opener")
        exchange.send(call.request)
        call.sent_bytes = len(call.request)
        ending = self.loop.create_task(self._end_request(call, exchange))
        try:
            if call.timing is not Timing.EARLY:
                await exchange.drained()
            await call.until_let_go("reader")
            while piece := await exchange.receive():
                call.got += piece
        finally:
            ending.cancel()

    async def _end_request(self, call: Call, exchange: Exchange) -> None:
        await call.until_let_go("sender")
        exchange.finish()

    # ------------------------------------------------------------ invariants

    async def check(self) -> None:
        await self._complete(self.calls, "a call")
        self._check_rest()
        self.is_disturbed = False
        for _ in range(SLOTS):
            await self.call(1, 1)
        await self._complete(self.calls[-SLOTS:], "a further call")
        self._check_rest()
        await self.wait(90)
        assert all(wire.is_lost for wire in self.wires), "an idle connection stays open"
        assert self.transport._pools[self.address].is_unused, "the pool keeps something"

    async def _complete(self, calls: list[Call], name: str) -> None:
        await self.let_all_go_on()
        await self.wait(10)
        for call in calls:
            assert call.task.done(), f"{name} hangs"
            assert call.answer.startswith(call.got), f"{name} has got wrong bytes"
            assert call.starts <= 1, f"{name} has run twice"
            assert self.is_disturbed or not call.error, f"{name} fails: {call.error}"
            if not (call.task.cancelled() or call.task.result() or call.error):
                assert call.got == call.answer, f"{name} lacks a part of its answer"
                is_heard = call.timing is not Timing.LATE or call.heard == call.request
                assert is_heard, f"{name} lacks a part of its request"

    def _check_rest(self) -> None:
        assert not self.memory.taken_bytes, "a loan is not repaid"
        wires = self.open_wires()
        assert self.transport.connection_count == len(wires), "the pool has other connections"
        for wire in wires:
            assert wire.is_at_rest, "an idle connection is paused, or holds bytes"
            assert wire.protocol.room == wire.protocol.capacity, "a slot is lost"


class Http2Client(Http1Client):
    version = HttpVersion.HTTP_2
    connection_kind = http2.Http2Connection
    service_kind = Http2Service

    def _hang_up(self, wire: Wire, kept_bytes: int, resets: bool) -> None:
        """A close without a byte looks like that of an idle connection, so its calls may repeat."""
        ours, is_silent = wire.protocol, resets or not wire.peer.out[:kept_bytes]
        if is_silent and ours._reused_at is not None:
            for number in wire.peer.begun.keys() & ours._streams.keys():
                wire.peer.begun.pop(number).starts -= 1
        super()._hang_up(wire, kept_bytes, resets)

    @rule(
        index=INDEXES,
        code=(ErrorCode.NO_ERROR, ErrorCode.INTERNAL_ERROR, ErrorCode.REFUSED_STREAM),
    )
    async def service_resets(self, index: int, code: ErrorCode) -> None:
        streams = [(wire.peer, one) for wire in self.open_wires() for one in wire.peer.streams]
        for peer, number in pick(streams, index):
            stream, self.is_disturbed = peer.streams.pop(number), True
            if code is ErrorCode.REFUSED_STREAM and stream.rest is not None:
                code = ErrorCode.CANCEL  # It is too late to refuse.
            stream.call.starts -= code is ErrorCode.REFUSED_STREAM
            peer.h2.reset_stream(number, code)

    @rule(index=INDEXES)
    async def service_goes_away(self, index: int) -> None:
        for peer in pick([wire.peer for wire in self.open_wires()], index):
            self.is_disturbed = True
            peer.last_stream = min(peer.last_stream, peer.h2.highest_inbound_stream_id)
            peer.out += peer.h2.data_to_send() + goaway(peer.last_stream)

    @rule(index=INDEXES, more_bytes=(1, 100_000))
    async def service_widens_windows(self, index: int, more_bytes: int) -> None:
        await self.bytes_move()  # `h2` takes any confirmation for that of its newest settings.
        for h2 in pick([wire.peer.h2 for wire in self.open_wires()], index):
            size = h2.local_settings.initial_window_size + more_bytes
            h2.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: size})

    def _check_rest(self) -> None:
        super()._check_rest()
        for wire in self.open_wires():
            ours, theirs = wire.protocol, wire.peer.h2
            credit_bytes = theirs.outbound_flow_control_window + ours._uncredited_bytes
            assert credit_bytes == ours._window_bytes, "credit is lost"
            assert not (ours._sending or ours._blocked), "a stream stays queued"
            assert not theirs.open_inbound_streams, "the service still has a stream"
