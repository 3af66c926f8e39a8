"""Chooses the log servers for the next segment of a log.

    target = max(configured size, 2r - 1, r + 1), at most 128          r: copies
    order  = own node, members of the previous nodeset, then by a hash of log and node

The writer's own node comes first, because a copy there needs no network. Previous members come
next, because they already have the latest records. The hash spreads the logs over the cluster
without counters. With zones or regions, every domain of the largest named scope provides the same
number of members, or all that it has. So the loss of any domain has the same effect.

Candidates are log servers in storage state read-write, and of each host only the first in that
order: a second one would write the same disk again. Those with a full disk are left out if the
others can form a write quorum. Dead ones usually come back, so they may be members. They are left
out if the segment would need them: it would stop the log, and no command could replace it.

Invariants: the living members are a write quorum and an f-majority. The same input gives
the same nodeset, also if that nodeset is passed as the previous one.

Used by all code that extends a chain, and by `protocol.log.placement`.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from itertools import zip_longest
from typing import TypeAlias

import msgspec
import xxhash

from restate_node.protocol.log.quorum import NodesetChecker
from restate_node.types.ids import LogId, PlainNodeId, nodes_text
from restate_node.types.log.replication import LocationScope, ReplicationProperty
from restate_node.types.log.storage_rules import shared_hosts_text
from restate_node.types.nodes import Node, NodesConfiguration, by_host

NODESET_SIZE_MAX = 128
"""Maximum number of members."""

_HASH_SEED = 14712721395741015273


class Nodeset(msgspec.Struct, frozen=True):
    """The chosen members, in order of preference."""

    nodes: tuple[PlainNodeId, ...]


class CannotPlace(msgspec.Struct, frozen=True):
    """No set of candidates satisfies the replication property."""

    reason: str


NodesetChoice: TypeAlias = Nodeset | CannotPlace
_Preference: TypeAlias = Callable[[Node], tuple[int, int]]


def select_nodeset(
    log: LogId,
    replication: ReplicationProperty,
    nodes: NodesConfiguration,
    *,
    size_target: int = 0,
    previous: Collection[PlainNodeId] = (),
    own: PlainNodeId | None = None,
    excluded: Collection[PlainNodeId] = (),
    full: Collection[PlainNodeId] = (),
    dead: Collection[PlainNodeId] = (),
) -> NodesetChoice:
    """Choose the nodeset for the next segment of `log`. Size target 0 means the size that the
    replication needs. `full` are nodes whose disk is full.
    """

    def select(without: Collection[PlainNodeId]) -> NodesetChoice:
        return _select(log, replication, nodes, size_target, previous, own, {*excluded, *without})

    for avoided in (full, (*full, *dead), ()):
        choice = select(avoided)
        if isinstance(choice, Nodeset) and _works(choice, replication, nodes, dead):
            return choice
    choice = select(dead)
    if isinstance(choice, CannotPlace) and isinstance(select(()), Nodeset):
        return CannotPlace(f"while {nodes_text(dead)} cannot be reached, {choice.reason}")
    return choice


def _works(
    nodeset: Nodeset,
    replication: ReplicationProperty,
    nodes: NodesConfiguration,
    dead: Collection[PlainNodeId],
) -> bool:
    """Whether the living members can store records, and seal the segment."""
    quorum = NodesetChecker(nodeset.nodes, nodes, replication)
    living = quorum.members.difference(dead)
    return quorum.write_quorum(living) and quorum.f_majority(living).passed


def _select(
    log: LogId,
    replication: ReplicationProperty,
    nodes: NodesConfiguration,
    size_target: int,
    previous: Collection[PlainNodeId],
    own: PlainNodeId | None,
    excluded: Collection[PlainNodeId],
) -> NodesetChoice:
    candidates = [
        node
        for node in nodes.log_servers()
        if node.storage_state.in_new_nodesets and node.id not in excluded
    ]
    target = nodeset_size(replication, size_target)

    def preference(node: Node) -> tuple[int, int]:
        rank = 0 if node.id == own else 1 if node.id in previous else 2
        return rank, _hash(log, node.id)

    hosts = [min(members, key=preference) for members in by_host(candidates).values()]
    chosen = tuple(node.id for node in _choose(hosts, replication, target, preference))
    if NodesetChecker(chosen, nodes, replication).write_quorum(chosen):
        return Nodeset(chosen)
    return CannotPlace(
        f"replication {replication} cannot be met by {len(candidates)} log servers in read-write"
        f"{shared_hosts_text(candidates)}; add log servers, set more to read-write, or lower the "
        "replication"
    )


def nodeset_size(replication: ReplicationProperty, configured: int) -> int:
    """The number of members to choose."""
    copies = replication.copies
    return min(NODESET_SIZE_MAX, max(configured, 2 * copies - 1, copies + 1))


def _choose(
    candidates: Sequence[Node],
    replication: ReplicationProperty,
    target: int,
    preference: _Preference,
) -> list[Node]:
    scope, factor = replication.factors[-1]
    if scope is LocationScope.NODE:
        return sorted(candidates, key=preference)[:target]
    domains = _domains(candidates, scope, preference)
    if not domains:
        return []
    # Enough per domain that the copies fit even if only `factor` domains remain.
    fair = -(-target // len(domains))
    share = max(fair, replication.copies - factor + 1)
    smaller = [s for s in replication.scopes if s is not scope and s is not LocationScope.NODE]
    shares = [_spread(domain, smaller, preference)[:share] for domain in domains]
    return _interleaved(shares)[:NODESET_SIZE_MAX]


def _spread(
    nodes: Sequence[Node], scopes: Sequence[LocationScope], preference: _Preference
) -> list[Node]:
    """Order by preference. If a smaller scope is named, alternate between its domains."""
    if not scopes:
        return sorted(nodes, key=preference)
    return _interleaved(_domains(nodes, scopes[0], preference))


def _domains(
    nodes: Sequence[Node], scope: LocationScope, preference: _Preference
) -> list[list[Node]]:
    """The nodes of each domain by preference. Domains are in the order of their best node."""
    domains: dict[str, list[Node]] = {}
    for node in sorted(nodes, key=preference):
        domains.setdefault(node.location.domain(scope), []).append(node)
    return list(domains.values())


def _interleaved(lists: Sequence[Sequence[Node]]) -> list[Node]:
    return [node for turn in zip_longest(*lists) for node in turn if node is not None]


def _hash(log: LogId, node: PlainNodeId) -> int:
    key = log.to_bytes(4, "little") + node.to_bytes(4, "little")
    return xxhash.xxh3_64_intdigest(key, seed=_HASH_SEED)
