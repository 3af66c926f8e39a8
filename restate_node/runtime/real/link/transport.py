"""`ServiceTransport` over links: the processes of an embedded application run the handlers.

Unlike the other transports, it has no address to dial. While no process is linked, `open` waits. So
an application that is down uses up no retries.
"""

from __future__ import annotations

from collections.abc import Sequence

from restate_node.runtime.real.link.connection import LinkConnection
from restate_node.runtime.real.link.stream import LinkStream, StreamBroken
from restate_node.runtime.request_identity import RequestSigner
from restate_node.runtime.services import (
    EndpointAddress,
    Exchange,
    ExchangeBroken,
    FailureCause,
    HttpVersion,
    RequestHead,
    ResponseHead,
    ServiceUnreachable,
)
from restate_node.runtime.waiters import Waiters


class LinkTransport:
    """Spreads exchanges over links."""

    def __init__(self, signer: RequestSigner, links: Sequence[LinkConnection] = ()) -> None:
        self._signer = signer
        self._links = list(links)
        self._changes = Waiters()
        self._is_closed = False

    def use(self, links: Sequence[LinkConnection]) -> None:
        """Give further exchanges to these links. Open exchanges stay where they are."""
        self._links = list(links)
        self._changes.wake()

    async def open(self, address: EndpointAddress, head: RequestHead) -> Exchange:
        """See the port."""
        while not (usable := [link for link in self._links if link.is_open]):
            if self._is_closed:
                raise ServiceUnreachable(address, FailureCause.CLOSED, "this node is stopping")
            await self._changes.wait()
        link = min(usable, key=_load)
        self._links.remove(link)
        self._links.append(link)  # Links with equal loads take turns.
        headers = head.headers + self._signer.headers(head.path, head.key)
        return _LinkExchange(address, link.open(head.method, head.path, headers))

    async def close(self) -> None:
        """See the port."""
        self._is_closed = True
        for link in self._links:
            link.close()
        self.use(())


def _load(link: LinkConnection) -> tuple[bool, int]:
    """An SDK sends its head at once. A process that owes one may have blocked its loop, and comes
    last however many attempts the others have.
    """
    newest = next(reversed(link.asked.values()), None)
    return newest is not None and not newest.head, len(link.asked)


class _LinkExchange:
    """See `Exchange`."""

    def __init__(self, address: EndpointAddress, stream: LinkStream) -> None:
        self._address = address
        self._stream = stream

    def send(self, data: bytes) -> None:
        self._stream.send(data)

    @property
    def backlog_bytes(self) -> int:
        return self._stream.backlog_bytes

    async def drained(self) -> None:
        await self._stream.drained()

    def finish(self) -> None:
        self._stream.finish()

    async def response(self) -> ResponseHead:
        try:
            status, headers = await self._stream.started()
        except StreamBroken:
            raise self._broken() from None
        pairs = tuple((name, value) for name, value in headers)
        return ResponseHead(status, pairs, HttpVersion.HTTP_2)

    async def receive(self) -> bytes:
        try:
            return await self._stream.receive()
        except StreamBroken:
            raise self._broken() from None

    def release(self) -> None:
        """A reset costs nothing here, and the service first reads the end of the request."""
        self._stream.finish()
        self._stream.abort()

    def abort(self) -> None:
        self._stream.abort()

    def _broken(self) -> ExchangeBroken:
        if self._stream.is_aborted:
            return ExchangeBroken(self._address, FailureCause.ABORTED, "the exchange was aborted")
        detail = "the application's process has ended, or has broken off its response"
        return ExchangeBroken(self._address, FailureCause.CLOSED, detail)
