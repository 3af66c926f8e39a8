"""Exchanges over a link: to a process of an application, or to the node that relays them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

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
)
from restate_node.types.workers.link import LEFT

RELEASED: Final = "released"
"""The reason of a reset after which the node wants nothing more, and nothing has gone wrong."""


class LinkedProcess:
    """The `WorkerConnection` of a process with a link."""

    def __init__(self, link: LinkConnection, signer: RequestSigner) -> None:
        self._link = link
        self._signer = signer
        self.is_leaving = False
        """The process has announced its end. So the end of its link is no failure."""

    def open(self, address: EndpointAddress, head: RequestHead) -> Exchange:
        headers = head.headers + self._signer.headers(head.path, head.key)
        stream = self._link.open(head.method, head.path, headers)
        return LinkExchange(address, stream, self._is_leaving)

    @property
    def owes_answer(self) -> bool:
        newest = next(reversed(self._link.asked.values()), None)
        return newest is not None and not newest.is_answered

    def _is_leaving(self) -> bool:
        return self.is_leaving


class LinkExchange:
    """See `Exchange`. If the link ends while `is_blameless`, the cause is `LEFT`."""

    def __init__(
        self, address: EndpointAddress, stream: LinkStream, is_blameless: Callable[[], bool]
    ) -> None:
        self._address = address
        self._stream = stream
        self._is_blameless = is_blameless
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
        """A reset costs nothing here, and the service first reads the end of the request."""
        self._stream.finish()
        self._stream.abort(RELEASED)

    def abort(self) -> None:
        self._stream.abort()

    def _broken(self) -> ExchangeBroken:
        reason = self._stream.reason
        if self._stream.is_aborted:
            return ExchangeBroken(self._address, FailureCause.ABORTED, "the exchange was aborted")
        if reason == LEFT or (not reason and self._is_blameless()):
            detail = "the worker or its node has left"
            return ExchangeBroken(self._address, FailureCause.LEFT, detail)
        detail = reason or "the application's process has ended, or has broken off its response"
        return ExchangeBroken(self._address, FailureCause.CLOSED, detail)
