"""The connecting side of a connection. It shakes hands, sends requests, and matches the replies.

Each pending call knows its deadline, and `fabric.deadline_timer` expires it. A call ends exactly
once: answered, expired, or lost with the connection.
"""

from __future__ import annotations

import asyncio
import math
import random
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

import msgspec

from restate_node.fabric.deadline_timer import DeadlineTimer
from restate_node.fabric.directory import Directory
from restate_node.fabric.handshake_timer import HandshakeTimer
from restate_node.protocol.challenge_response import WRONG, AuthInitiator
from restate_node.protocol.handshake import hello, objection
from restate_node.runtime.ports import (
    ConnectionRefused,
    FrameConnection,
    FrameLimits,
    FrameReceiver,
    Unreachable,
)
from restate_node.types.cluster.cluster_secret import ClusterSecret
from restate_node.types.cluster.metadata import MetadataVersions
from restate_node.types.ids import PlainNodeId
from restate_node.types.messages.fabric import (
    ChallengeResponse,
    HandshakeRejected,
    NodeDown,
    OpenRelay,
    Peer,
    RpcCode,
    RpcFailure,
    Swimlane,
    Welcome,
)
from restate_node.types.texts.decoding import UNDECODABLE
from restate_node.wire import rpc_catalog
from restate_node.wire.frames import (
    CODE_OK,
    Frame,
    FrameKind,
    MalformedFrame,
    decode_frame,
    decode_handshake,
    decode_versions,
    encode_call,
    encode_handshake,
    encode_versions,
)

OPENING_TIMEOUT_S: Final = 3.0
"""The time limit for connecting and the handshake together."""
FRAME_BYTES_MAX: Final = FrameLimits().frame_bytes_max
"""The size limit of a request's frame. A larger request fails with FORBIDDEN: its caller has to
split it."""
UNSENT_BYTES_MAX: Final = 64 * 1024 * 1024
"""With more unsent bytes than this, a request fails with OVERLOADED, because the peer or the
network is too slow."""

OnReply = Callable[["msgspec.Struct | RpcFailure"], None]
Connect = Callable[[str, Swimlane, FrameReceiver], Awaitable[FrameConnection]]
"""`Transport.connect`, or the same through a third node."""


class PendingCall(msgspec.Struct, frozen=True):
    """A call without a reply. With `generation`, only that generation of the node may get it."""

    method: rpc_catalog.Method
    on_reply: OnReply
    deadline: float
    generation: int | None


class OutgoingConnection:
    """One connection to one peer on one lane; a `FrameReceiver`."""

    def __init__(
        self,
        directory: Directory,
        expected: PlainNodeId | None,
        encoding: rpc_catalog.SharedEncoding,
        secret: ClusterSecret | None,
        rng: random.Random,
    ) -> None:
        self._directory = directory
        self._expected = expected
        self._encoding = encoding
        self._secret = secret
        self._rng = rng
        self._proofs: AuthInitiator | None = None
        self._loop = asyncio.get_running_loop()
        self._connection: FrameConnection | None = None
        self._welcomed: asyncio.Future[Peer] = self._loop.create_future()
        self._pending: dict[int, PendingCall] = {}
        self._next_rpc_id = 1
        self._peer_versions = b""
        self._my_versions: MetadataVersions | None = None
        self._my_versions_bytes = b""
        self._deadline_timer = DeadlineTimer(self._expire)
        self._closed_because: str | None = None
        self._successor: FrameReceiver | None = None
        self._has_answered = False
        self._counted_from_id = 0
        self.peer: Peer | None = None
        self.is_open = False
        self.is_silent = False
        """Whether the peer counts as dead. The pool sets it, and the next answer clears it."""

    async def open(self, connect: Connect, address: str, lane: Swimlane, timeout_s: float) -> None:
        """Connect and shake hands; raises RpcFailure. Cancellation closes the connection."""
        timeout = asyncio.timeout(None)
        timer = HandshakeTimer(timeout_s, lambda: timeout.reschedule(self._loop.time()))
        try:
            async with timeout:
                self._connection = await connect(address, lane, self)
                me = self._directory.identity()
                own_address = me.node and self._directory.address_of(me.node.id)
                callee = None if self._expected is None else self._directory.name_of(self._expected)
                greeting = hello(me, lane.value, own_address or "", callee)
                self._proofs = AuthInitiator(self._secret, self._rng, greeting)
                self._connection.send(encode_handshake(self._proofs.first()))
                self.peer = await self._welcomed
                self.is_open = self._closed_because is None
                self._has_answered = True  # The handshake is the first answer.
        except Unreachable as error:
            kind = NodeDown if isinstance(error, ConnectionRefused) else RpcFailure
            raise kind(RpcCode.UNREACHABLE, f"{address}: {error}", error.cause) from None
        except TimeoutError:
            raise RpcFailure(RpcCode.UNREACHABLE, f"{address}: no reply to the handshake") from None
        finally:
            timer.cancel()
            if self.peer is None:
                self.close("handshake failed")

    async def relay_to(
        self, address: str, lane: Swimlane, receiver: FrameReceiver
    ) -> FrameConnection:
        """Ask the peer for a relay, and give this connection to `receiver`. Raises RpcFailure. A
        failure or a cancellation closes the connection.
        """
        request, replies = OpenRelay(address, lane), asyncio.Queue[msgspec.Struct | RpcFailure](1)
        method = rpc_catalog.method_of(request)
        try:
            self.submit(request, PendingCall(method, replies.put_nowait, math.inf, None))
            if isinstance(reply := await replies.get(), RpcFailure):
                raise reply
            if not self.is_open or self._connection is None:
                raise RpcFailure(RpcCode.UNREACHABLE, "the relay has ended")
            self._successor = receiver
            return self._connection
        finally:
            if self._successor is None:
                self.close("no relay")

    def submit(self, request: msgspec.Struct, call: PendingCall) -> None:
        """Send a request. `on_reply` is called exactly once, after this method has returned."""
        rpc_id = self._next_rpc_id
        frame = self._frame(rpc_id, call.method, request)
        refusal = self._refusal(len(frame), call.generation)
        if refusal is not None:
            self._loop.call_soon(call.on_reply, refusal)
            return
        assert self._connection is not None
        self._next_rpc_id += 1
        self._pending[rpc_id] = call
        self._connection.send(frame)
        self._deadline_timer.plan(call.deadline)

    def notify(self, message: msgspec.Struct) -> None:
        """Send a one-way message. It is lost if the connection is."""
        frame = self._frame(0, rpc_catalog.method_of(message), message)
        if self._connection is not None and self._refusal(len(frame)) is None:
            self._connection.send(frame)

    def take_answered(self) -> bool:
        """Whether the peer has answered a request that was sent since the last `take_answered`.

        Older requests do not count. They may have waited long at the peer, so their answers can
        still arrive when this node can no longer send.
        """
        has_answered, self._has_answered = self._has_answered, False
        self._counted_from_id = self._next_rpc_id
        return has_answered

    def fail_calls(self, reason: str, lane: Swimlane | None = None) -> None:
        """Fail the pending calls, or those of one lane, as if the connection were lost."""
        for rpc_id, call in list(self._pending.items()):
            if lane is None or call.method.lane is lane:
                del self._pending[rpc_id]
                failure = RpcFailure(RpcCode.CONNECTION_LOST, f"{self.peer}: {reason}")
                self._loop.call_soon(call.on_reply, failure)

    def close(self, reason: str) -> None:
        """Close the connection. Pending calls fail."""
        if self._connection is not None:
            self._connection.close(reason)
        self.connection_lost(reason)

    def frames_received(self, frames: Sequence[bytes]) -> None:
        if self._successor is not None:
            self._successor.frames_received(frames)
            return
        try:
            for frame in frames:
                if self._closed_because is not None:
                    return
                if self._welcomed.done():
                    self._answered(decode_frame(frame))
                else:
                    self._greeted(frame)
        except MalformedFrame as error:
            self.close(f"malformed frame: {error}")

    def _refusal(self, frame_bytes: int, generation: int | None = None) -> RpcFailure | None:
        """The failure for a frame that cannot be sent. The peer has executed nothing."""
        node = None if self.peer is None else self.peer.node
        if generation is not None and (node is None or node.generation != generation):
            text = f"generation {generation} has been replaced by {node}"
            return RpcFailure(RpcCode.UNKNOWN_NODE, text)
        if not self.is_open or self._connection is None:
            reason = self._closed_because or "not connected"
            return RpcFailure(RpcCode.UNREACHABLE, f"{self.peer}: {reason}")
        if frame_bytes > FRAME_BYTES_MAX:
            text = f"a message of {frame_bytes} bytes is above {FRAME_BYTES_MAX}: split it"
            return RpcFailure(RpcCode.FORBIDDEN, text)
        if self._connection.unsent_bytes > UNSENT_BYTES_MAX:
            return RpcFailure(RpcCode.OVERLOADED, f"{self.peer} does not keep up")
        return None

    def _frame(self, rpc_id: int, method: rpc_catalog.Method, message: msgspec.Struct) -> bytes:
        """The frame of a call. This node's metadata versions are encoded once for each change."""
        versions = self._directory.versions()
        if versions is not self._my_versions:
            self._my_versions = versions
            self._my_versions_bytes = encode_versions(versions)
        payload = self._encoding.encode(message)
        return encode_call(rpc_id, method.number, self._my_versions_bytes, payload)

    def _greeted(self, frame: bytes) -> None:
        message = decode_handshake(frame)
        assert self._connection is not None and self._proofs is not None
        if isinstance(message, ChallengeResponse):
            if (answers := self._proofs.answer(message)) is not None:
                for answer in answers:
                    self._connection.send(encode_handshake(answer))
                return
            reason = WRONG
        elif isinstance(message, Welcome):
            identity, known = self._directory.identity(), self._directory.generation_of
            reason = self._proofs.objection() or objection(identity, message, self._expected, known)
            if reason is None:
                self._welcomed.set_result(Peer(message.node, self._connection.peer))
                return
        elif isinstance(message, HandshakeRejected):
            reason = message.reason
        else:
            reason = "unexpected Hello from the peer"
        self._welcomed.set_exception(RpcFailure(RpcCode.REFUSED, reason))

    def _answered(self, frame: Frame) -> None:
        if frame.kind != FrameKind.REPLY:
            raise MalformedFrame("request received on an outgoing connection")
        if frame.versions != self._peer_versions and self.peer is not None:
            self._peer_versions = frame.versions
            self._directory.observed(self.peer, decode_versions(frame.versions))
        self.is_silent = False
        if frame.rpc_id >= self._counted_from_id:
            self._has_answered = True
        call = self._pending.pop(frame.rpc_id, None)
        if call is None:
            return
        call.on_reply(_decode_reply(call.method, frame.code, frame.payload))

    def _expire(self, now: float) -> float:
        expired = [rpc_id for rpc_id, call in self._pending.items() if call.deadline <= now]
        for rpc_id in expired:
            call = self._pending.pop(rpc_id, None)
            if call is None:
                continue  # lost meanwhile: an earlier answer closed the connection
            name = call.method.request.__name__
            call.on_reply(RpcFailure(RpcCode.TIMEOUT, f"{self.peer} did not answer {name} in time"))
        return min((call.deadline for call in self._pending.values()), default=math.inf)

    def connection_lost(self, reason: str) -> None:
        if self._successor is not None:
            self._successor.connection_lost(reason)
        if self._closed_because is not None:
            return
        self._closed_because, self.is_open = reason, False
        self._deadline_timer.cancel()
        if not self._welcomed.done():
            self._welcomed.set_exception(RpcFailure(RpcCode.UNREACHABLE, reason))
            self._welcomed.exception()  # avoids asyncio's warning if no caller waits
        self.fail_calls(reason)


def _decode_reply(
    method: rpc_catalog.Method, code: int, payload: memoryview
) -> msgspec.Struct | RpcFailure:
    if code != CODE_OK:
        known = code in RpcCode.__members__.values()
        return RpcFailure(
            RpcCode(code) if known else RpcCode.FAILED, str(payload, "utf-8", "replace")
        )
    try:
        return method.decode_reply(payload)
    except UNDECODABLE as error:
        return RpcFailure(RpcCode.MALFORMED, f"the answer cannot be read: {error}")
