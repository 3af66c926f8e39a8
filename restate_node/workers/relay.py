"""Relays: a leader uses a worker that is connected to another node. Each claim is a stream of a
link between the two nodes, and then carries the exchange.

    leader                                     the node with the worker
    head: what is wanted ───────────────────▶  claims a slot
                        ◀─────────────────────  notes: `QUEUED`, then `GRANTED`
    note: the head of the request ──────────▶  opens the exchange
    body ◀══════════════════════════════════▶  passes both directions on, and notes to give way
    reset ──────────────────────────────────▶  frees the slot, and only then may stop

The loss of a relay is no fault of the handler, so its attempts end with `LEFT`.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Final

import msgspec

from restate_node.runtime.link.connection import LinkConnection
from restate_node.runtime.link.stream import LinkStream, StreamBroken
from restate_node.runtime.services import EndpointAddress, FailureCause, RequestHead, ServiceError
from restate_node.runtime.tasks import TaskCenter, TaskKind
from restate_node.types.workers.link import LEFT
from restate_node.workers.claims import Claim, ClaimState, OnChange, SlotHolder, Wanted
from restate_node.workers.link_exchange import RELEASED, LinkExchange
from restate_node.workers.worker import GiveWay, SlottedExchange

CLAIM_SLOT: Final = "SLOT"
CLAIM_WORKER: Final = "WORKER"
"""The methods of a claim that needs a slot, and of one that does not."""
_NOTES: Final = {ClaimState.QUEUED: "queued", ClaimState.GRANTED: "granted"}
_STATES: Final = {note: state for state, note in _NOTES.items()}
_WAYS: Final = {way.value: way for way in GiveWay}
_decode_head: Final = msgspec.json.Decoder(RequestHead).decode


class RemoteWorkers:
    """The `SlotHolder` for another node."""

    def __init__(self) -> None:
        self.link = LinkConnection(lambda _, stream: stream.abort())

    def claim(self, wanted: Wanted, on_change: OnChange) -> Claim:
        method = CLAIM_SLOT if wanted.needs_slot else CLAIM_WORKER
        headers = () if wanted.service is None else (("service", wanted.service),)
        return _RemoteClaim(self.link.open(method, wanted.uri, headers), on_change)


class _RemoteClaim:
    """See `Claim`."""

    def __init__(self, stream: LinkStream, on_change: OnChange) -> None:
        self._stream = stream
        self._on_change = on_change
        self.state = ClaimState.LOST if stream.is_over else ClaimState.ASKED
        stream.on_note, stream.on_end, stream.ends_by_itself = self._noted, self._lost, False

    def open(self, address: EndpointAddress, head: RequestHead) -> SlottedExchange:
        stream = self._stream
        exchange = SlottedExchange(LinkExchange(address, stream, is_blameless=lambda: True))

        def pass_on(note: str) -> None:
            if note in _WAYS:
                exchange.ask(_WAYS[note])

        stream.on_note, stream.on_end = pass_on, None
        stream.note(msgspec.json.encode(head).decode())
        return exchange

    def cancel(self) -> None:
        self._stream.on_end = None
        self._stream.abort()

    def _noted(self, note: str) -> None:
        if note in _STATES:
            self.state = _STATES[note]
            self._on_change(self)

    def _lost(self) -> None:
        self.state = ClaimState.LOST
        self._on_change(self)


class RelayedRequest:
    """Serves one stream of another node with a worker of this one."""

    def __init__(self, stream: LinkStream, workers: SlotHolder, tasks: TaskCenter) -> None:
        method, self._uri, headers = stream.head
        self._stream = stream
        self._tasks = tasks
        self._pumps: list[asyncio.Task[None]] = []
        wanted = Wanted(self._uri, dict(headers).get("service"), method == CLAIM_SLOT)
        self._claim = workers.claim(wanted, self._report)
        stream.on_note, stream.on_end, stream.ends_by_itself = self._open, self._claim.cancel, False
        self._report(self._claim)

    def _report(self, claim: Claim) -> None:
        self._stream.note(_NOTES[claim.state])

    def _open(self, note: str) -> None:
        stream = self._stream
        stream.on_note = stream.on_end = None
        try:
            exchange = self._claim.open(EndpointAddress(self._uri), _decode_head(note))
        except ServiceError:
            stream.abort(LEFT)
            return
        stream.on_end = lambda: self._end(exchange)
        exchange.on_give_way = lambda: stream.note(exchange.give_way or "")
        if exchange.give_way is not None:
            stream.note(exchange.give_way)
        for pump in (self._pass_request(exchange), self._pass_response(exchange)):
            self._pumps.append(self._tasks.spawn(TaskKind.CONNECTION, "relay", pump))

    def _end(self, exchange: SlottedExchange) -> None:
        for pump in self._pumps:
            pump.cancel()
        if self._stream.reason == RELEASED or self._stream.is_finished:
            exchange.release()
        else:
            exchange.abort()

    async def _pass_request(self, exchange: SlottedExchange) -> None:
        with suppress(StreamBroken):
            while data := await self._stream.receive():
                exchange.send(data)
                if exchange.unsent_bytes:
                    await exchange.drained()
            exchange.finish()

    async def _pass_response(self, exchange: SlottedExchange) -> None:
        stream = self._stream
        try:
            head = await exchange.response()
            stream.start(head.status, head.headers)
            while data := await exchange.receive():
                stream.send(data)
                if stream.unsent_bytes:
                    await stream.drained()
            stream.finish()
        except ServiceError as error:
            stream.abort(LEFT if error.cause is FailureCause.LEFT else error.detail)
