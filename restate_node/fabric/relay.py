"""Relays: this node passes on the frames between two nodes that cannot reach each other.

    caller ═══▶ this node ═══▶ target          one connection on each side, for each lane
      handshake ─▶│
      OpenRelay ─▶│─ connects ─▶
      handshake, calls ─────────▶              passed on unread, in both directions

Caller and target shake hands with each other, so they check cluster, generation and secret as on a
direct connection. TLS protects each of the two connections. Frames keep their order, and when one
connection ends, so does the other. To both ends a relay is therefore one ordinary connection.

Only a peer that has passed the handshake gets a relay, and only to the address of a node. The
connection to the target is always direct, so relays form no chains or circles.

`fabric.pool` asks for relays, and `protocol.gossip.links` decides when.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from restate_node.fabric.directory import Directory
from restate_node.fabric.router import Reply
from restate_node.runtime.ports import FrameConnection, FrameLimits, Transport, Unreachable
from restate_node.runtime.task_center import TaskCenter, TaskKind
from restate_node.types.messages.fabric import OpenRelay, RelayOpened, RpcCode, RpcFailure

RELAYS_MAX: Final = 512
UNSENT_BYTES_MAX: Final = 2 * FrameLimits().frame_bytes_max
"""The most bytes by which one side may lag behind the other. Beyond that the relay ends, and its
callers retry."""


class Relay:
    """Forwards frames between the connections of a caller and a target.

    It is the `FrameReceiver` of the connection to the target.
    """

    def __init__(self, caller: FrameConnection, opened: dict[Relay, None]) -> None:
        self._caller = caller
        self._target: FrameConnection | None = None
        self._opened = opened
        opened[self] = None

    async def connect(self, transport: Transport, request: OpenRelay, reply: Reply) -> None:
        """Connect to the target, and answer the caller."""
        try:
            self._target = await transport.connect(request.address, request.lane, self)
        except Unreachable as error:
            reply(RpcFailure(RpcCode.UNREACHABLE, str(error)))
            self.close("the target of the relay cannot be reached")
            return
        if self in self._opened:
            reply(RelayOpened())
        else:
            self.close("the caller has left")

    def forward(self, frame: bytes) -> None:
        """Pass a frame of the caller to the target."""
        if self._target is None:
            self.close("a frame arrived before the relay was open")
        else:
            self._pass((frame,), self._target)

    def frames_received(self, frames: Sequence[bytes]) -> None:
        self._pass(frames, self._caller)

    def connection_lost(self, reason: str) -> None:
        self.close(reason)

    def close(self, reason: str) -> None:
        """Close both connections. Idempotent."""
        self._opened.pop(self, None)
        self._caller.close(reason)
        if self._target is not None:
            self._target.close(reason)

    def _pass(self, frames: Sequence[bytes], receiver: FrameConnection) -> None:
        if receiver.unsent_bytes > UNSENT_BYTES_MAX:
            self.close(f"{receiver.peer} does not keep up with a relay")
            return
        for frame in frames:
            receiver.send(frame)


class RelayRegistry:
    """The relays of this node."""

    def __init__(self, transport: Transport, directory: Directory, tasks: TaskCenter) -> None:
        self._transport = transport
        self._directory = directory
        self._tasks = tasks
        self._opened: dict[Relay, None] = {}

    def open(self, caller: FrameConnection, request: OpenRelay, reply: Reply) -> Relay | None:
        """Open a relay, which gets all further frames of the caller. None if it is refused."""
        if not self._directory.is_node_address(request.address):
            reply(RpcFailure(RpcCode.FORBIDDEN, f"no node has the address {request.address}"))
            return None
        if len(self._opened) >= RELAYS_MAX:
            reply(RpcFailure(RpcCode.OVERLOADED, "too many relays"))
            return None
        relay = Relay(caller, self._opened)
        connecting = relay.connect(self._transport, request, reply)
        self._tasks.spawn(TaskKind.CONNECTION, f"relay to {request.address}", connecting)
        return relay
