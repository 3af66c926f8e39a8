"""Links over the simulated network, so that its delays, cuts and resets apply to them."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from restate_node.runtime.link.connection import LinkConnection
from restate_node.runtime.ports import FrameConnection, Swimlane, Transport


class SimPipe:
    """The `Pipe` of a link, and the `FrameReceiver` of its connection."""

    def __init__(self, link: LinkConnection) -> None:
        self._link = link
        self._connection: FrameConnection | None = None

    def opened(self, connection: FrameConnection) -> SimPipe:
        self._connection = connection
        self._link.attach(self)
        return self

    def write(self, data: bytes) -> None:
        if self._connection is not None:
            self._connection.send(data)

    def abort(self) -> None:
        if self._connection is not None:
            self._connection.close("the link was closed")

    def is_closing(self) -> bool:
        return self._connection is None

    def get_write_buffer_size(self) -> int:
        return 0 if self._connection is None else self._connection.unsent_bytes

    def frames_received(self, frames: Sequence[bytes]) -> None:
        self._link.data_received(b"".join(frames))

    def connection_lost(self, reason: str) -> None:
        self._connection = None
        self._link.connection_lost(None)


def accept_links(transport: Transport, new_link: Callable[[], LinkConnection]) -> None:
    """Accept connections on the transport, and create a link for each with `new_link`."""
    transport.accept(lambda connection: SimPipe(new_link()).opened(connection))


async def dial(transport: Transport, address: str, link: LinkConnection) -> SimPipe:
    """Connect the link. Raises Unreachable."""
    pipe = SimPipe(link)
    return pipe.opened(await transport.connect(address, Swimlane.GENERAL, pipe))
