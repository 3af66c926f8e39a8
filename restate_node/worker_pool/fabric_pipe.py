"""Pipes between two nodes, for the links of relays. Their bytes travel as one-way messages.

The fabric may lose those. So they have numbers, and each side checks now and then that all have
arrived. A gap or a failed check closes the pipe, as a lost connection would.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from itertools import count
from typing import Final

import msgspec

from restate_node.fabric.fabric import Fabric
from restate_node.fabric.router import Reply
from restate_node.runtime.link.connection import LinkConnection
from restate_node.types.ids import GenerationalNodeId
from restate_node.types.messages.fabric import Peer, RpcCode, RpcFailure
from restate_node.types.messages.workers import Ack, CheckPipe, ClosePipe, PipeBytes

CHECK_PAUSE_S: Final = 1.0
CHECK_TIMEOUT_S: Final = 10.0
MESSAGE_BYTES_MAX: Final = 1024 * 1024
WINDOW_BYTES: Final = 8 * MESSAGE_BYTES_MAX
"""The most bytes that no check has confirmed yet. It is far below the backlog at which the fabric
drops messages."""


class FabricPipe:
    """One end of a pipe between two nodes: a `runtime.link.connection.Pipe`."""

    def __init__(
        self, fabric: Fabric, peer: GenerationalNodeId, number: int, link: LinkConnection
    ) -> None:
        self._fabric = fabric
        self._peer = peer
        self._number = number
        self._link = link
        self._unsent = bytearray()
        self._room_bytes = 0
        """How many bytes may be sent now. 0 at first: the fabric would drop messages until a check
        has opened its connection."""
        self._sent = 0
        self.received = 0
        self._is_closed = False
        self._pause: asyncio.TimerHandle | None = None
        link.attach(self)
        self._check(is_first=True)

    def write(self, data: bytes) -> None:
        self._unsent += data
        while piece := bytes(self._unsent[: min(self._room_bytes, MESSAGE_BYTES_MAX)]):
            del self._unsent[: len(piece)]
            self._fabric.notify(self._peer, PipeBytes(self._number, self._sent, piece))
            self._sent += 1
            self._room_bytes -= len(piece)
        if self._pause is not None and self._room_bytes < WINDOW_BYTES // 2:
            self._pause.cancel()
            self._check()

    def abort(self) -> None:
        if not self._is_closed:
            self._is_closed = True
            self._fabric.notify(self._peer, ClosePipe(self._number))
            self._link.connection_lost(None)

    def is_closing(self) -> bool:
        return self._is_closed

    def get_write_buffer_size(self) -> int:
        return len(self._unsent)

    def receive(self, message: PipeBytes) -> None:
        if message.number == self.received:
            self.received += 1
            self._link.data_received(message.data)
        else:
            self.abort()

    def _check(self, *, is_first: bool = False) -> None:
        self._pause = None
        if not self._is_closed:
            checked = partial(self._checked, WINDOW_BYTES - self._room_bytes)
            check = CheckPipe(self._number, self._sent, is_first)
            self._fabric.submit(self._peer, check, checked, timeout_s=CHECK_TIMEOUT_S)

    def _checked(self, arrived_bytes: int, answer: msgspec.Struct | RpcFailure) -> None:
        if isinstance(answer, RpcFailure):
            self.abort()
        elif not self._is_closed:
            self._room_bytes += arrived_bytes
            self._pause = asyncio.get_running_loop().call_later(CHECK_PAUSE_S, self._check)
            self.write(b"")


class FabricPipes:
    """All pipes of a node."""

    def __init__(self, fabric: Fabric, accept: Callable[[], LinkConnection]) -> None:
        """Register the handlers for pipe messages on the fabric.

        When another node opens a pipe, `accept` is called to create the link for it.
        """
        self._fabric = fabric
        self._accept = accept
        self._numbers = count(1)
        self._pipes: dict[tuple[GenerationalNodeId | None, int], FabricPipe] = {}
        fabric.router.on(PipeBytes, self._on_bytes)
        fabric.router.on(CheckPipe, self._on_check)
        fabric.router.on(ClosePipe, self._on_close)

    def open(self, peer: GenerationalNodeId, link: LinkConnection) -> None:
        """Open a pipe to `peer`, and attach the link to it. The link can be used at once."""
        self._add(peer, next(self._numbers), link)

    def close(self, is_kept: Callable[[GenerationalNodeId | None], bool]) -> None:
        """Close the pipes to all nodes for which `is_kept` returns False."""
        for (peer, _), pipe in list(self._pipes.items()):
            if not is_kept(peer):
                pipe.abort()

    def _add(self, peer: GenerationalNodeId, number: int, link: LinkConnection) -> FabricPipe:
        pipe = self._pipes[peer, number] = FabricPipe(self._fabric, peer, number, link)
        link.at_close.append(lambda: self._forget(peer, number))
        return pipe

    def _forget(self, peer: GenerationalNodeId, number: int) -> None:
        del self._pipes[peer, number]

    def _on_bytes(self, peer: Peer, message: PipeBytes, reply: Reply) -> None:
        reply(None)
        if (pipe := self._pipes.get((peer.node, -message.pipe))) is not None:
            pipe.receive(message)

    def _on_check(self, peer: Peer, check: CheckPipe, reply: Reply) -> None:
        pipe = self._pipes.get((peer.node, -check.pipe))
        if pipe is None and check.is_first and check.pipe > 0 and peer.node is not None:
            pipe = self._add(peer.node, -check.pipe, self._accept())
        if pipe is not None and pipe.received >= check.sent:
            reply(Ack())
            return
        if pipe is not None:
            pipe.abort()
        reply(RpcFailure(RpcCode.FAILED, "the pipe is closed"))

    def _on_close(self, peer: Peer, message: ClosePipe, reply: Reply) -> None:
        reply(None)
        if (pipe := self._pipes.get((peer.node, -message.pipe))) is not None:
            pipe.abort()
