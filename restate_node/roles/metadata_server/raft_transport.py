"""The transport of Raft messages between two storages.

    small  -> one RaftEnvelope, one-way: if it is lost, Raft sends it again
    large  -> RaftFragments, each sent after the answer to the one before; at most one such message
              per receiver is under way, and a second one is dropped meanwhile

Each message names the time at which its group was recovered from one voter, if it was. If a
message comes from a group without the latest recovery, the receiver drops it and only reports the
recovery. Former voters could elect a leader before that report arrives, so each also asks for it
with its first message.

The fabric's handshake refuses nodes of other clusters. But it cannot detect that the disk of a node
was replaced: such a node has the same id and has lost its votes. So each message names the storages
of sender and receiver. The receiver drops a message for another storage, and a reply of another
storage than that of the voter. It accepts requests of a *newer* storage: a node leads or campaigns
only if its voters know it by that storage, so the receiver's list of voters is outdated.

An older copy of a storage has the right id, but has lost votes, too. So each message also names the
generation that the receiver's storage must have seen, and a storage that has not receives nothing.

A new voter may get a message of a leader that is in no nodes configuration that it knows. So the
envelope contains the address for the reply. It also serves a voter that has started at a new
address: the group may need its vote to store that address.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Final

import msgspec
import structlog

from restate_node.cluster.metadata.cache import MetadataCache
from restate_node.fabric.fabric import Fabric
from restate_node.fabric.router import Reply
from restate_node.protocol.addresses import is_provisional
from restate_node.runtime.ports import FrameLimits
from restate_node.runtime.task_center import TaskCenter, TaskKind
from restate_node.types.ids import PlainNodeId
from restate_node.types.messages.fabric import Peer, RpcCode, RpcFailure
from restate_node.types.messages.metadata import (
    FragmentAck,
    GroupRecovered,
    MetadataServerStatus,
    MetadataServerStatusRequest,
    RaftEnvelope,
    RaftFragment,
    RaftRoute,
)
from restate_node.types.raft import (
    AnyVoteReply,
    AppendEntries,
    InstallSnapshot,
    LeaderReply,
    RaftMessage,
    Voters,
)

logger = structlog.get_logger(__name__)

FRAGMENT_BYTES: Final = 1 << 20
MESSAGE_BYTES_MAX: Final = 1 << 30
FRAGMENT_TIMEOUT_S: Final = 5.0

_encode = msgspec.msgpack.Encoder().encode
_decoder: msgspec.msgpack.Decoder[RaftMessage] = msgspec.msgpack.Decoder(RaftMessage)

Deliver = Callable[[RaftMessage], None]
LeftBehind = Callable[[int], None]
"""Called with the time at which another voter recovered the group."""
IsCurrent = Callable[[int], bool]
"""Whether this storage has seen that generation of its node, and all that were named before."""

assert FrameLimits().frame_bytes_max > FRAGMENT_BYTES, "a fragment fits into a frame"


@dataclass(slots=True)
class _ReassemblyBuffer:
    """The parts of a large message that have arrived."""

    stream: int
    data: bytearray
    next_part: int = 0


class RaftTransport:
    """Sends and receives for one replica."""

    def __init__(
        self,
        me: PlainNodeId,
        storage: int,
        address: Callable[[], str],
        fabric: Fabric,
        cache: MetadataCache,
        tasks: TaskCenter,
        voters: Callable[[], Voters],
        deliver: Deliver,
        left_behind: LeftBehind,
        is_current: IsCurrent,
        generations: Mapping[PlainNodeId, int],
    ) -> None:
        """Register the handlers for Raft messages and their fragments, until `close`.

        `generations` has the store generations of other nodes, which the cache may not know yet.
        """
        self._me = me
        self._storage = storage
        self._address = address
        self._fabric = fabric
        self._cache = cache
        self._tasks = tasks
        self._voters = voters
        self._deliver = deliver
        self._left_behind = left_behind
        self._is_current = is_current
        self._generations = generations
        self._storages: dict[PlainNodeId, int] = {}
        self._addresses: dict[PlainNodeId, str] = {}
        self._replaced: dict[PlainNodeId, str | None] = {}
        """The registered address of each sender whose last message has named a different
        address."""
        self._assemblies: dict[PlainNodeId, _ReassemblyBuffer] = {}
        self._under_way: set[PlainNodeId] = set()
        self._asked: set[PlainNodeId] = set()
        """The receivers that were asked for their latest recovery."""
        self._streams = 0
        fabric.router.on(RaftEnvelope, self._on_envelope)
        fabric.router.on(RaftFragment, self._on_fragment)

    def close(self) -> None:
        """Receive nothing more."""
        self._fabric.router.forget(RaftEnvelope)
        self._fabric.router.forget(RaftFragment)

    # ------------------------------------------------------------ sending

    def send(self, message: RaftMessage) -> None:
        """Send the message at most once. Without an address of the receiver, it is dropped."""
        route = self._route(message.receiver)
        target = self._target(message.receiver)
        if route is None or target is None:
            return
        if message.receiver not in self._asked:
            self._asked.add(message.receiver)
            self._fabric.submit(target, MetadataServerStatusRequest(), self._on_status)
        if _is_large(message):
            self._send_large(target, route, message)
        else:
            self._fabric.notify(target, RaftEnvelope(route, message))

    def _route(self, receiver: PlainNodeId) -> RaftRoute | None:
        storage = self._storage_of(receiver)
        if storage is None:
            return None
        voters = self._voters()
        group = voters.recovered_at_millis if len(voters) else None
        generation = max(
            self._cache.stores_generation_of(receiver), self._generations.get(receiver, 0)
        )
        return RaftRoute(self._me, self._storage, storage, self._address(), group, generation)

    def _storage_of(self, node: PlainNodeId) -> int | None:
        """The node's newest known storage. The id of a storage is the time of its creation."""
        known = (self._voters().created_at_millis.get(node), self._storages.get(node))
        return max((storage for storage in known if storage is not None), default=None)

    def _target(self, receiver: PlainNodeId) -> PlainNodeId | str | None:
        if self._cache.address_of(receiver) not in (None, self._replaced.get(receiver)):
            return receiver
        return self._addresses.get(receiver)

    def _send_large(
        self, target: PlainNodeId | str, route: RaftRoute, message: RaftMessage
    ) -> None:
        if message.receiver in self._under_way:
            # Raft repeats a slow snapshot, and each new stream would discard the parts of the last.
            return
        self._under_way.add(message.receiver)
        self._streams += 1
        activity = self._send_parts(target, route, message, self._streams)
        name = f"send a large Raft message to N{message.receiver}"
        task = self._tasks.spawn(TaskKind.BACKGROUND, name, activity)
        task.add_done_callback(lambda _: self._under_way.discard(message.receiver))

    async def _send_parts(
        self, target: PlainNodeId | str, route: RaftRoute, message: RaftMessage, stream: int
    ) -> None:
        """Send a message in fragments. After a failure, the receiver drops the fragments when the
        next stream starts.
        """
        data = _encode(message)
        parts = -(-len(data) // FRAGMENT_BYTES)
        for part in range(parts):
            piece = data[part * FRAGMENT_BYTES : (part + 1) * FRAGMENT_BYTES]
            fragment = RaftFragment(route, stream, part, parts, piece)
            try:
                await self._fabric.call(target, fragment, FragmentAck, timeout_s=FRAGMENT_TIMEOUT_S)
            except RpcFailure as failure:
                logger.info("large Raft message not sent", to=target, reason=str(failure))
                return

    # ------------------------------------------------------------ receiving

    def _on_status(self, status: msgspec.Struct | RpcFailure) -> None:
        if isinstance(status, MetadataServerStatus) and status.recovered_at_millis:
            self._left_behind(status.recovered_at_millis)

    def _on_envelope(self, peer: Peer, envelope: RaftEnvelope, reply: Reply) -> None:
        if self._is_meant(peer, envelope.route, envelope.message):
            self._deliver(envelope.message)
        reply(None)

    def _on_fragment(self, peer: Peer, fragment: RaftFragment, reply: Reply) -> None:
        if fragment.route.receiver_storage != self._storage:
            raise RpcFailure(RpcCode.FORBIDDEN, "message for a former storage of this node")
        if not self._is_of_our_group(fragment.route):
            text = "a recovery has replaced the metadata group of the sender or of the receiver"
            raise RpcFailure(RpcCode.FORBIDDEN, text)
        data = self._assemble(fragment)
        message = None if data is None else _decoder.decode(data)
        reply(FragmentAck())
        if message is not None and self._is_meant(peer, fragment.route, message):
            self._deliver(message)

    def _assemble(self, fragment: RaftFragment) -> bytearray | None:
        """Return the message once its last part arrives. Raises RpcFailure if one is missing."""
        sender = fragment.route.sender
        if fragment.part == 0:
            self._assemblies[sender] = _ReassemblyBuffer(fragment.stream, bytearray())
        assembly = self._assemblies.get(sender)
        if assembly is None or (assembly.stream, assembly.next_part) != (
            fragment.stream,
            fragment.part,
        ):
            raise RpcFailure(RpcCode.NOT_READY, "missing part: send all parts again")
        if len(assembly.data) + len(fragment.data) > MESSAGE_BYTES_MAX:
            del self._assemblies[sender]
            raise RpcFailure(RpcCode.OVERLOADED, f"larger than {MESSAGE_BYTES_MAX} bytes")
        assembly.data += fragment.data
        assembly.next_part += 1
        if assembly.next_part < fragment.parts:
            return None
        return self._assemblies.pop(sender).data

    def _is_meant(self, peer: Peer, route: RaftRoute, message: RaftMessage) -> bool:
        """Whether the message comes from a valid storage of the sender, and is for this storage."""
        sender = route.sender
        if message.sender != sender or (peer.node is not None and peer.node.id != sender):
            return False
        if message.receiver != self._me:  # This node has the former address of the receiver.
            return False
        if route.receiver_storage != self._storage or not self._is_of_our_group(route):
            return False
        if not self._is_current(route.receiver_generation):
            # An older copy of the storage has forgotten votes, and could vote twice in a term.
            return False
        voter = self._voters().created_at_millis.get(sender)
        if voter is not None and not _may_speak(voter, route.sender_storage, message):
            return False
        self._storages[sender] = route.sender_storage
        self._addresses[sender] = route.sender_address
        is_registered = peer.node and peer.node.generation <= self._cache.generation_of(sender)
        self._replaced[sender] = None if is_registered else self._outdated_address(route)
        return True

    def _outdated_address(self, route: RaftRoute) -> str | None:
        """The sender's registered address if its message names a different, final address;
        otherwise None.
        """
        registered = self._cache.address_of(route.sender)
        named = route.sender_address
        return None if named == registered or is_provisional(named, registered) else registered

    def _is_of_our_group(self, route: RaftRoute) -> bool:
        """Whether sender and receiver belong to the same recovery of the group. If not, the node
        with the older recovery is notified of the later one.
        """
        voters = self._voters()
        ours, theirs = voters.recovered_at_millis, route.recovered_at_millis
        if not len(voters) or theirs is None or theirs == ours:
            return True
        if theirs > ours:
            self._left_behind(theirs)
        elif target := self._target(route.sender) or route.sender_address:
            self._fabric.notify(target, GroupRecovered(ours))
        return False


def _may_speak(voter: int, storage: int, message: RaftMessage) -> bool:
    if isinstance(message, LeaderReply | AnyVoteReply):
        # Another storage lacks the voter's votes and entries, so it must not count for a majority.
        return storage == voter
    return storage >= voter


def _is_large(message: RaftMessage) -> bool:
    match message:
        case InstallSnapshot(snapshot=snapshot):
            return len(snapshot.data) > FRAGMENT_BYTES
        case AppendEntries(entries=entries):
            return sum(len(entry.data) for entry in entries) > 2 * FRAGMENT_BYTES
        case _:
            return False
