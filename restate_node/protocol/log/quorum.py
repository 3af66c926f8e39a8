"""Decides whether a set of log servers is sufficient. A replicated loglet has two quorums:

    write quorum   enough copies in enough places: the record survives what the replication promises
    f-majority     so many log servers answered that the others cannot form a write quorum

With replication `{node: r}` and n nodes, any r nodes are a write quorum, and any n - r + 1 an
f-majority. With zones or regions, a write quorum must be complete in *every* named scope, and an
f-majority in *one*. An f-majority counts whole failure domains, in which all nodes have answered.

The scope `node` counts hosts. If two nodes of a nodeset share one, hosts are a scope like zones,
with a factor of r.

Nodes that lost their data still answer, but their "I do not have it" proves nothing. A domain
with only such nodes counts separately: an f-majority that needs it is one *with risk*. A domain
that also has healthy nodes never counts. Disabled and removed nodes are known to be empty and
never count.

Both quorums follow the current storage states. `proves` does not. It considers every write quorum
that the nodeset may have formed at any time. It treats nodes as silent if their data is lost or
if they count as empty. It is for procedures that must act although no write quorum is left.

Invariant: every write quorum intersects every f-majority that passes (tests check all cases).

Used by the append wave for each acknowledgement, and by seal, find-tail, repair and trim.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from enum import Enum

import msgspec

from restate_node.types.ids import PlainNodeId
from restate_node.types.log.replication import LocationScope, ReplicationProperty
from restate_node.types.nodes import NodeLocation, NodesConfiguration


class FMajority(Enum):
    """Whether, and how reliably, some log servers form an f-majority.

    An f-majority is so large that the remaining servers cannot form a write quorum.
    """

    SUCCESS = "success"
    SUCCESS_WITH_RISK = "success-with-risk"
    BEST_EFFORT = "best-effort"
    NONE = "none"

    @property
    def passed(self) -> bool:
        """Whether the answers suffice to seal a loglet, or to decide its tail."""
        return self in (FMajority.SUCCESS, FMajority.SUCCESS_WITH_RISK)


class _Scope(msgspec.Struct, frozen=True):
    """The failure domains of one scope, separated by the reliability of their nodes' answers."""

    factor: int
    domains: tuple[frozenset[PlainNodeId], ...]
    authoritative: tuple[frozenset[PlainNodeId], ...]
    lost: tuple[frozenset[PlainNodeId], ...]

    @property
    def needed(self) -> int:
        """Number of complete domains that an f-majority needs. At least one."""
        return max(1, len(self.domains) - self.factor + 1)

    def covers(self, nodes: frozenset[PlainNodeId]) -> bool:
        """Whether `nodes` span as many failure domains as the replication demands."""
        return sum(not domain.isdisjoint(nodes) for domain in self.domains) >= self.factor

    def majority(self, nodes: frozenset[PlainNodeId]) -> FMajority:
        """Whether `nodes` cover enough whole failure domains for an f-majority.

        Never returns BEST_EFFORT.
        """
        # One silent node is enough for its domain to take part in a write quorum.
        sure = sum(domain <= nodes for domain in self.authoritative)
        if sure >= self.needed:
            return FMajority.SUCCESS
        if sure + sum(domain <= nodes for domain in self.lost) >= self.needed:
            return FMajority.SUCCESS_WITH_RISK
        return FMajority.NONE


class NodesetChecker:
    """The quorums of one nodeset under one nodes configuration. Create a new one when either
    changes.
    """

    __slots__ = (
        "_authoritative",
        "_copies",
        "_domains",
        "_lost",
        "_node_needed",
        "_nodeset",
        "_scopes",
        "effective",
        "flood",
        "readable",
        "replication",
        "writable",
    )

    def __init__(
        self,
        nodeset: Iterable[PlainNodeId],
        nodes: NodesConfiguration,
        replication: ReplicationProperty,
    ) -> None:
        states = {node: nodes.storage_state(node) for node in nodeset}
        self._nodeset = frozenset(states)
        self.replication = replication
        self.effective = frozenset(n for n, state in states.items() if not state.empty)
        """The nodeset without nodes that are known to be empty."""
        self.writable = frozenset(n for n, state in states.items() if state.can_write)
        """Nodes that accept stores."""
        self.readable = frozenset(n for n, state in states.items() if state.readable)
        """Nodes that can answer reads."""
        self._authoritative = frozenset(n for n in self.effective if states[n].authoritative)
        self._lost = self.effective - self._authoritative
        self._copies = replication.copies
        self._node_needed = max(1, len(self.effective) - self._copies + 1)
        factors = [pair for pair in replication.factors if pair[0] is not LocationScope.NODE]
        if len({_domain(entry, LocationScope.NODE, nodes) for entry in states}) < len(states):
            # Otherwise all copies of a record could lie on one host, and be lost together.
            factors.append((LocationScope.NODE, self._copies))
        self._scopes = tuple(self._scope(scope, factor, nodes) for scope, factor in factors)
        self._domains = tuple(
            (factor, {entry: _former_domain(entry, scope, nodes) for entry in states})
            for scope, factor in factors
        )
        self.flood = tuple(sorted(self.writable)) if self.write_quorum(self.writable) else ()
        """All nodes that accept stores, or none if they cannot form a write quorum."""

    def write_quorum(self, nodes: Iterable[PlainNodeId]) -> bool:
        """Whether `nodes` have enough copies in enough places."""
        holders = self.effective.intersection(nodes)
        if len(holders) < self._copies:
            return False
        if not self._scopes:  # the usual case: called for every acknowledgement
            return True
        return all(scope.covers(holders) for scope in self._scopes)

    def f_majority(self, nodes: Iterable[PlainNodeId]) -> FMajority:
        """Whether, and how reliably, `nodes` form an f-majority of the nodeset."""
        answered = self.effective.intersection(nodes)
        found = [self._node_majority(answered)]
        found.extend(scope.majority(answered) for scope in self._scopes)
        if FMajority.SUCCESS in found:
            return FMajority.SUCCESS
        if FMajority.SUCCESS_WITH_RISK in found:
            return FMajority.SUCCESS_WITH_RISK
        if self._authoritative and self._authoritative <= answered:
            return FMajority.BEST_EFFORT
        return FMajority.NONE

    def proves(self, nodes: Iterable[PlainNodeId]) -> bool:
        """Whether `nodes` include a reliable node of every write quorum that ever existed.

        If so, a record that none of them has was never acknowledged. A record that they reject will
        never be acknowledged.
        """
        trusted = self._authoritative.intersection(nodes)
        # A node that is empty now may have been part of a write quorum, so it counts as silent.
        others = self._nodeset - trusted
        if not trusted or len(others) < self._copies:
            return bool(trusted)
        return any(
            len({domain_of[node] for node in others}) < factor
            for factor, domain_of in self._domains
        )

    def exhausted_by(
        self, nodes: Iterable[PlainNodeId], repairable: Collection[PlainNodeId] = ()
    ) -> bool:
        """Whether no write quorum is possible, even though `nodes` include all writable nodes.

        `repairable` are nodes that accept stores now, although the nodes configuration says
        otherwise.
        """
        takers = self.writable.union(repairable)
        return not self.write_quorum(takers) and takers <= set(nodes)

    def _node_majority(self, answered: frozenset[PlainNodeId]) -> FMajority:
        sure = len(answered & self._authoritative)
        if sure >= self._node_needed:
            return FMajority.SUCCESS
        if len(answered) >= self._node_needed:
            return FMajority.SUCCESS_WITH_RISK
        return FMajority.NONE

    def _scope(self, scope: LocationScope, factor: int, nodes: NodesConfiguration) -> _Scope:
        by_domain: dict[str | PlainNodeId, set[PlainNodeId]] = {}
        for node in self.effective:
            by_domain.setdefault(_domain(node, scope, nodes), set()).add(node)
        domains = tuple(frozenset(known) for known in by_domain.values())
        return _Scope(
            factor=factor,
            domains=domains,
            authoritative=tuple(d for d in domains if d <= self._authoritative),
            lost=tuple(d for d in domains if d <= self._lost),
        )


def _domain(
    entry: PlainNodeId, scope: LocationScope, nodes: NodesConfiguration
) -> str | PlainNodeId:
    """The failure domain of a node in the scope.

    An unknown node counts as a host of its own. That is safe: the node accepts no stores, and only
    makes f-majorities larger.
    """
    node = nodes.node(entry)
    if scope is LocationScope.NODE:
        return entry if node is None else node.host
    return (NodeLocation() if node is None else node.location).domain(scope)


def _former_domain(
    node: PlainNodeId, scope: LocationScope, nodes: NodesConfiguration
) -> str | PlainNodeId:
    """The failure domain of a node that may have been removed.

    A removed node's location is unknown, so the worst case is assumed: a domain of its own.
    """
    return node if nodes.is_tombstone(node) else _domain(node, scope, nodes)
