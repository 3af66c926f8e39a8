"""Sends one request from server to server until one of them answers.

    candidates: last leader, configured addresses, metadata servers that the cache knows
                     |
        ask one --answer--> done
          ^  |
          |  +-- "N2 leads" ---> ask N2 next
          +-- refused, silent -> record why, ask the next one; after a whole round, pause

If every server refuses permanently, the request ends at once: waiting does not help with a server
of another cluster. Everything else is retried until the timeout. The error then has the last answer
of each server.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from enum import Enum
from typing import Final, assert_never

import msgspec

from restate_node.cluster.metadata.cache import MetadataCache
from restate_node.cluster.metadata.errors import (
    AllServersRejected,
    MetadataUnavailable,
    NotProvisioned,
)
from restate_node.types.ids import PlainNodeId
from restate_node.types.messages.fabric import RpcCode, RpcFailure
from restate_node.types.messages.metadata import (
    NOT_PROVISIONED_TEXT,
    NOT_VOTER_TEXT,
    Executed,
    KvReply,
    LeaderHint,
    NotLeaderReply,
    NotProvisionedReply,
    NotVoter,
    TryAgain,
    ValueFound,
    VersionFound,
)
from restate_node.types.nodes import MetadataServerState, Role

Target = PlainNodeId | str
"""A node by id, or the node at an address."""

HINTS_PER_ROUND_MAX: Final = 8


class ResponseKind(Enum):
    """What a server's answer means for the request."""

    LATER = "later"
    """The server may answer later."""
    NOT_FOUNDED = "not founded"
    NEVER = "never"
    """The server belongs to another cluster, or rejects this node."""


class ServerResponse(msgspec.Struct, frozen=True):
    """The result of a request, and the server that returned it."""

    answer: ValueFound | VersionFound | Executed
    address: str


@dataclass(slots=True)
class FailoverRound:
    """One pass over the metadata servers: the servers still to ask, and the answers so far."""

    queue: deque[Target]
    name_of: Callable[[Target], str]
    findings: dict[str, ResponseKind] = field(default_factory=dict[str, ResponseKind])
    hints: int = 0

    def next(self) -> Target | None:
        """The next server that was not asked in this round."""
        while self.queue:
            target = self.queue.popleft()
            if authority(self.name_of(target)) not in self.findings:
                return target
        return None

    def prefer(self, target: Target) -> None:
        """Ask this server next, unless it was already asked, or the leader hints form a cycle."""
        if self.hints < HINTS_PER_ROUND_MAX:
            self.hints += 1
            self.queue.appendleft(target)

    @property
    def is_hopeless(self) -> bool:
        """Whether a retry is useless, because every server would give the same answer again."""
        return ResponseKind.LATER not in self.findings.values()


class RequestState:
    """The answers to one request, and whether a write may have been applied."""

    def __init__(self) -> None:
        self.maybe_executed = False
        self._cluster_exists = False
        self._reasons: dict[str, str] = {}
        self._findings: dict[str, ResponseKind] = {}

    def heard(self, address: str, reply: KvReply) -> ServerResponse | LeaderHint | None:
        """Process a reply. Returns the result, a better server to ask, or None."""
        answer = reply.answer
        match answer:
            case ValueFound() | VersionFound() | Executed():
                return ServerResponse(answer, address)
            case NotLeaderReply(leader):
                self._cluster_exists = True
                self._note(address, "is not the leader" if leader else "knows no leader")
                return leader
            case NotVoter(leader):
                self._cluster_exists = True
                self._note(address, NOT_VOTER_TEXT)
                return leader
            case NotProvisionedReply():
                self._note(address, NOT_PROVISIONED_TEXT, ResponseKind.NOT_FOUNDED)
                return None
            case TryAgain(reason, maybe_executed):
                self.maybe_executed |= maybe_executed
                self._note(address, reason)
                return None
            case _:
                assert_never(answer)

    def failed(self, address: str, failure: RpcFailure) -> None:
        """Process a failed call."""
        self.maybe_executed |= failure.maybe_executed
        is_final = failure.code in (RpcCode.REFUSED, RpcCode.FORBIDDEN)
        self._note(address, str(failure), ResponseKind.NEVER if is_final else ResponseKind.LATER)

    def finding(self, address: str) -> ResponseKind:
        """The classification of the last answer from the server at this address."""
        return self._findings[address]

    def _note(self, address: str, reason: str, finding: ResponseKind = ResponseKind.LATER) -> None:
        self._reasons[address] = reason
        self._findings[address] = finding

    def error(self, is_write: bool) -> MetadataUnavailable:
        """The exception to raise, with the last answer of every server."""
        if not self._reasons:
            text = "no metadata server is known: set metadata-client.addresses"
            return MetadataUnavailable(text, maybe_executed=False)
        reasons = "; ".join(f"[{address}] {why}" for address, why in self._reasons.items())
        if ResponseKind.NOT_FOUNDED in self._findings.values() and not self._cluster_exists:
            # Only if no server knows a cluster, or an outage would look like a new cluster.
            return NotProvisioned(reasons, maybe_executed=False)
        if all(finding is ResponseKind.NEVER for finding in self._findings.values()):
            return AllServersRejected(reasons, maybe_executed=False)
        text = f"the metadata store is unavailable: {reasons}"
        return MetadataUnavailable(text, maybe_executed=is_write and self.maybe_executed)


class CandidateServers:
    """All known metadata servers, the most promising first."""

    def __init__(self, cache: MetadataCache, addresses: tuple[str, ...]) -> None:
        self._cache = cache
        self._addresses = addresses
        self._learned: tuple[str, ...] = ()
        self._leader: Target | None = None
        self._silent: dict[str, int] = {}
        self._silences = 0

    def learn(self, addresses: tuple[str, ...]) -> None:
        """Add addresses of metadata servers. They are asked before the configured ones."""
        self._learned = addresses

    def all(self) -> deque[Target]:
        """Each server once. Known servers are listed by id, so that this node recognizes itself."""
        targets = {authority(self.name_of(target)): target for target in self._in_order()}
        ordered = sorted(targets, key=lambda name: self._silent.get(name, 0))
        return deque(targets[name] for name in ordered)

    def follow(self, hint: LeaderHint) -> Target | None:
        """The server that a leader hint names: its node id if that is cached, else its address."""
        if self._cache.address_of(hint.node) is not None:
            # The hint's address may be missing or outdated, and the fabric follows a node's id.
            return hint.node
        return hint.address

    def name_of(self, target: Target) -> str:
        """The server's address, as far as known."""
        if isinstance(target, str):
            return target
        return self._cache.address_of(target) or f"N{target}"

    def answered(self, target: Target) -> None:
        """Ask this server first from now on, because it has answered."""
        self._leader = target
        self._silent.pop(authority(self.name_of(target)), None)

    def kept_silent(self, target: Target) -> None:
        """Ask this server last from now on."""
        self._silences += 1
        self._silent[authority(self.name_of(target))] = self._silences
        if self._leader == target:
            self._leader = None

    def _in_order(self) -> list[Target]:
        servers = self._cache.nodes.value.with_role(Role.METADATA_SERVER)
        known: list[Target] = [
            node.id
            for node in sorted(
                servers, key=lambda node: node.metadata_server_state != MetadataServerState.MEMBER
            )
        ]
        resolved = [self._resolve(address) for address in (*self._learned, *self._addresses)]
        leader = [] if self._leader is None else [self._leader]
        return [*leader, *self._useful(resolved, known), *known]

    def _useful(self, configured: list[Target], known: list[Target]) -> list[Target]:
        """Filter the configured servers: drop known nodes that are no metadata servers.

        If that leaves none and no metadata server is known, keep all configured servers.
        """
        return [
            target for target in configured if isinstance(target, str) or target in known
        ] or configured * (not known)

    def _resolve(self, address: str) -> Target:
        for node in self._cache.nodes.value.all_nodes():
            if authority(address) in map(authority, (node.address, node.pinned_address)):
                return node.id
        return address


def authority(address: str) -> str:
    """`http://host:5122/` -> `host:5122`, to compare two addresses."""
    return address.rpartition("://")[2].rstrip("/").lower()
