"""Carries the request and response of an attempt over a link: to a worker's process, or to a node
that relays them.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from math import inf
from typing import Final, NamedTuple

from restate_node.runtime.link.connection import LinkConnection
from restate_node.runtime.link.stream import LinkStream, StreamBroken
from restate_node.runtime.request_identity import RequestSigner
from restate_node.runtime.services import (
    EndpointAddress,
    Exchange,
    ExchangeBroken,
    FailureCause,
    HttpVersion,
    RequestHead,
    ResponseHead,
    ServiceError,
)
from restate_node.types.workers.link import (
    BUSY,
    CANCELLED_HEADER,
    INVOCATION_HEADER,
    LEASE,
    LEASE_HEADER,
    LEFT,
    RELEASED,
    ServeRequest,
)

_HAS_LEFT: Final = "the worker or its node has left"
_LEASED: Final = ((LEASE_HEADER, "1"),)
_CANCELLED: Final = ((CANCELLED_HEADER, "1"),)
_ENDED: Final = "the application's process has ended, or has broken off its response"
_LOSSES: Final = (FailureCause.DISCONNECTED, FailureCause.DISCONNECTED_SHARED)


class ProcessId(NamedTuple):
    """Identifies a worker's process and one of its connections. See `ServeRequest`."""

    process: str
    connection: int


class LinkedProcess:
    """The `WorkerConnection` of a worker process that is connected by a link.

    Invariant: if an attempt ends without being released, the process gets a lease on the
    invocation. The lease lasts until the process returns it.
    """

    def __init__(self, link: LinkConnection, signer: RequestSigner) -> None:
        self.link = link
        self._signer = signer
        self.is_stored = True
        """Whether the process is stored, so that a restart of this node would wait for its
        steps."""
        self.is_leaving = False
        """Whether the process has announced its end, so that the end of its link is no failure."""
        self.id: ProcessId | None = None
        self.limits: dict[str, int] = {}
        """The process's limit of attempts for each handler, as sent in `LIMITS`."""
        self.abandoned: dict[str, int] = {}
        """The process's abandoned threads by handler, as sent in `ABANDONED`."""
        self._first_limit: float = inf
        self._attempts: dict[LinkStream, RequestHead] = {}
        self._lost_suspects = 0
        self.leases: dict[str, LinkStream] = {}
        """The open `LEASE` requests, by invocation. They stay here when the link closes."""
        self.on_leases: Callable[[], None] = lambda: None

    def use_leases(self, offer: ServeRequest) -> None:
        """Enable leases for this process, so that steps can outlive their attempt from now on."""
        self.id = ProcessId(offer.process, offer.connection)
        self._first_limit = offer.handler_slots or inf

    def limit(self, path: str) -> float:
        """The process's limit of concurrent attempts for the handler at `path`."""
        return self.limits.get(path, self._first_limit)

    def open(self, address: EndpointAddress, head: RequestHead) -> Exchange:
        headers = head.headers + self._signer.headers(head.path, head.key)
        if self.id is None or head.dispatch is None:
            stream = self.link.open(head.method, head.path, headers)
            return LinkExchange(address, stream, self._cause_of_end)
        headers += _LEASED + _CANCELLED if head.dispatch.is_cancelled else _LEASED
        stream = self.link.open(head.method, head.path, headers)
        stream.ends_by_itself = False
        stream.is_answered = bool(head.dispatch.holder)  # No other worker could take it.
        stream.on_end = partial(self._attempt_ended, stream)
        self._attempts[stream] = head
        return LinkExchange(address, stream, self._cause_of_leased_end)

    @property
    def owes_answer(self) -> bool:
        newest = next(reversed(self.link.asked.values()), None)
        return newest is not None and not newest.is_answered

    def add_lease(self, invocation: str) -> None:
        """Give the process a lease on the invocation, until it reports no steps of it."""
        former = self.leases.get(invocation)
        stream = self.link.open("GET", LEASE, [(INVOCATION_HEADER, invocation)])
        stream.is_answered = True  # Its answer may take hours, which is no stall.
        stream.on_end = partial(self._lease_ended, invocation, stream)
        stream.finish()
        self.leases[invocation] = stream
        if former is not None:  # Its answer may be on its way, and predate the last attempt.
            former.abort()
        self.on_leases()

    def end_attempts(self, is_meant: Callable[[RequestHead], bool]) -> None:
        """Abort the attempts that `is_meant` selects, which turns them into leases."""
        for stream, head in list(self._attempts.items()):
            if is_meant(head):
                stream.abort(LEFT)
                stream.is_aborted = False  # For its attempt, the worker has left.

    def _attempt_ended(self, stream: LinkStream) -> None:
        head = self._attempts.pop(stream)
        if stream.reason not in (RELEASED, BUSY):
            self.add_lease(invocation_of(head))
            if not self.link.is_open and head.dispatch is not None:
                self._lost_suspects += head.dispatch.is_suspect

    def _lease_ended(self, invocation: str, stream: LinkStream) -> None:
        if self.link.is_open and self.leases[invocation] is stream:
            del self.leases[invocation]
            self.on_leases()

    def _cause_of_end(self, reason: str) -> tuple[FailureCause, str]:
        if self.is_leaving and not reason:
            return FailureCause.LEFT, _HAS_LEFT
        return FailureCause.CLOSED, reason or _ENDED

    def _cause_of_leased_end(self, reason: str) -> tuple[FailureCause, str]:
        if self.link.is_open or self.is_leaving:
            return self._cause_of_end(reason)
        return _LOSSES[self._lost_suspects > 1], reason or _ENDED


def invocation_of(head: RequestHead) -> str:
    return dict(head.headers)[INVOCATION_HEADER]


def relayed_reason(error: ServiceError) -> str:
    """Encode the error as the reason of a stream reset, for a relay to pass on."""
    if error.cause in _LOSSES:
        return f"{error.cause.value}\n{error.detail}"
    return {FailureCause.LEFT: LEFT, FailureCause.DECLINED: BUSY}.get(error.cause, error.detail)


def relayed_cause(reason: str) -> tuple[FailureCause, str]:
    """Decode why a relaying node has reset a stream. Returns the failure's cause and its detail.

    `relayed_reason` encodes that text. An empty `reason` means that the relay itself was lost,
    which is no fault of the handler.
    """
    name, _, detail = reason.partition("\n")
    for cause in _LOSSES:
        if cause.value == name:
            return cause, detail
    return (FailureCause.CLOSED, reason) if reason else (FailureCause.LEFT, _HAS_LEFT)


class LinkExchange:
    """An `Exchange` on a stream of a link."""

    def __init__(
        self,
        address: EndpointAddress,
        stream: LinkStream,
        cause_of: Callable[[str], tuple[FailureCause, str]],
    ) -> None:
        """`cause_of` explains an unexpected end of the stream, from its reason."""
        self._address = address
        self._stream = stream
        self._cause_of = cause_of
        self.send, self.drained, self.finish = stream.send, stream.drained, stream.finish

    @property
    def unsent_bytes(self) -> int:
        return self._stream.unsent_bytes

    async def response(self) -> ResponseHead:
        try:
            status, headers = await self._stream.started()
        except StreamBroken:
            raise self._broken() from None
        return ResponseHead(status, tuple(map(tuple, headers)), HttpVersion.HTTP_2)

    async def receive(self) -> bytes:
        try:
            return await self._stream.receive()
        except StreamBroken:
            raise self._broken() from None

    def release(self) -> None:
        """End the exchange by resetting its stream.

        A reset costs nothing on a link, and the service still reads the end of the request first.
        """
        self._stream.finish()
        self._stream.abort(RELEASED)

    def abort(self, reason: str = "") -> None:
        self._stream.abort(reason)

    def _broken(self) -> ExchangeBroken:
        reason = self._stream.reason
        if self._stream.is_aborted:
            return ExchangeBroken(self._address, FailureCause.ABORTED, "the exchange was aborted")
        if reason == LEFT:
            return ExchangeBroken(self._address, FailureCause.LEFT, _HAS_LEFT)
        if reason == BUSY:
            return ExchangeBroken(self._address, FailureCause.DECLINED, "the worker is busy")
        return ExchangeBroken(self._address, *self._cause_of(reason))
