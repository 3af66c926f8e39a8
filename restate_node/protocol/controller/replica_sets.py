"""Decides which worker nodes run which partition.

Every partition gets as many living, active worker nodes as its replication has copies, each on
another host, spread over the named zones and regions. To balance the load, all partitions are
assigned together, in two passes:

    keep   eligible nodes stay, and so do nodes that are expected back: no needless moves
    fill   missing nodes are those that have the store, then the least loaded ones, ties by a hash
           of partition and node

A partition waits for no node beyond the grace period (`absences`) if it has no living replica, or
if another of its replicas has to move: a move ends only when all its nodes have caught up.

After that, while one worker node runs at least two partitions more than another, a partition moves
from the first to the second. Each such move lowers the sum of the squared loads. So the moves end,
and a balanced cluster stays as it is. Moves to a node that has the store come first, and a
partition that waits for a node does not move.

A partition that cannot be placed (too few worker nodes or zones) keeps its replicas: some copies
are better than no copy. A frozen partition counts as load and never moves.

Invariants: a chosen set satisfies the replication. Once the result is in place, choosing again
changes nothing.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache
from typing import TypeAlias

import msgspec
import xxhash

from restate_node.protocol.controller.cluster_view import ClusterView
from restate_node.types.ids import PartitionId, PlainNodeId
from restate_node.types.log.replication import LocationScope, ReplicationProperty
from restate_node.types.nodes import Node, by_host
from restate_node.types.partitions import EpochMetadata

ReplicaSet: TypeAlias = tuple[PlainNodeId, ...]

_HASH_SEED = 7046029254386353131


class DesiredReplicas(msgspec.Struct, frozen=True):
    """The replica set that a partition should have, and the replication that it satisfies."""

    replication: ReplicationProperty
    replica_set: ReplicaSet


def wanted_replica_sets(view: ClusterView) -> dict[PartitionId, DesiredReplicas]:
    """The replica sets of all partitions that can be placed. The others are missing from the
    result.
    """
    if view.table.replication is None:
        return _everywhere(view)
    assignment = _Assignment(view, view.table.replication)
    for partition in assignment.free:
        assignment.keep(partition)
    for partition in assignment.free:
        assignment.fill(partition)
    assignment.balance()
    return assignment.result()


def latest_set(epoch: EpochMetadata | None) -> ReplicaSet:
    """The next replica set if there is one, otherwise the current one."""
    if epoch is None:
        return ()
    latest = epoch.next or epoch.placed
    return () if latest is None else latest.replica_set


def _everywhere(view: ClusterView) -> dict[PartitionId, DesiredReplicas]:
    """Place one replica of each partition on each host, round robin among its members."""
    hosts = by_host(view.workers()).values()
    if not hosts:
        return {}
    replication = ReplicationProperty.of_nodes(len(hosts))
    return {
        partition: DesiredReplicas(replication, tuple(h[partition % len(h)].id for h in hosts))
        for partition in view.partitions()
        if not _is_frozen(view, partition)
    }


def _is_frozen(view: ClusterView, partition: PartitionId) -> bool:
    epoch = view.epochs.get(partition)
    return epoch is not None and epoch.placement_policy.is_frozen


@dataclass(slots=True)
class _Assignment:
    """The working state of the algorithm that assigns replica sets to partitions."""

    view: ClusterView
    replication: ReplicationProperty
    eligible: Mapping[PlainNodeId, Node] = field(init=False)
    retainable: Mapping[PlainNodeId, Node] = field(init=False)
    hosts: Mapping[PlainNodeId, str] = field(init=False)
    free: list[PartitionId] = field(init=False)
    sets: dict[PartitionId, list[PlainNodeId]] = field(init=False)
    load: Counter[PlainNodeId] = field(init=False)

    def __post_init__(self) -> None:
        self.eligible = {node.id: node for node in self.view.eligible()}
        tolerated = self.view.expected_back.union(self.eligible)
        self.retainable = {node.id: node for node in self.view.workers() if node.id in tolerated}
        self.hosts = {node.id: node.host for node in self.retainable.values()}
        self.free = [p for p in self.view.partitions() if not _is_frozen(self.view, p)]
        self.sets = {}
        self.load = Counter()
        for partition in set(self.view.partitions()).difference(self.free):
            self.load.update(latest_set(self.view.epochs.get(partition)))

    def keep(self, partition: PartitionId) -> None:
        """Keep the partition's existing replicas, in order, while its replication can be met."""
        kept: list[PlainNodeId] = []
        awaited = self._awaited(partition).intersection(self.retainable)
        for node in latest_set(self.view.epochs.get(partition)):
            if (node in self.eligible or node in awaited) and self._may_join(kept, node):
                kept.append(node)
        self.sets[partition] = kept
        self.load.update(kept)

    def fill(self, partition: PartitionId) -> None:
        """Add the missing worker nodes. If there are too few, leave the partition out."""

        def cost(node: PlainNodeId) -> tuple[bool, int, int]:
            return not self.view.has_store(node, partition), self.load[node], _hash(partition, node)

        nodes = self.sets[partition]
        for _ in range(self.replication.copies - len(nodes)):
            best_first = sorted(self.eligible, key=cost)
            chosen = next((n for n in best_first if self._may_join(nodes, n)), None)
            if chosen is None:
                break
            nodes.append(chosen)
            self.load[chosen] += 1
        if not self._is_satisfied(nodes):
            self.load.subtract(nodes)
            self.load.update(latest_set(self.view.epochs.get(partition)))
            del self.sets[partition]

    def balance(self) -> None:
        """Move partitions from the fullest to the emptiest worker nodes while their loads differ by
        two or more.
        """

        @cache
        def stored_on(node: PlainNodeId) -> list[PartitionId]:
            return [partition for partition in self.sets if self.view.has_store(node, partition)]

        moves_max = len(self.free) * self.replication.copies
        for _ in range(moves_max):
            if not (self._move_one(stored_on) or self._move_one(lambda _: self.sets)):
                return

    def result(self) -> dict[PartitionId, DesiredReplicas]:
        return {
            p: DesiredReplicas(self.replication, tuple(nodes)) for p, nodes in self.sets.items()
        }

    def _awaited(self, partition: PartitionId) -> frozenset[PlainNodeId]:
        """The nodes that are down, and keep their replica of this partition."""
        epoch = self.view.epochs.get(partition)
        placed = () if epoch is None or epoch.placed is None else epoch.placed.replica_set
        works = any(node in self.eligible for node in placed)
        must_move = any(node not in self.retainable for node in placed)
        return self.view.expected_back if works and not must_move else self.view.in_grace

    def _move_one(self, partitions_for: Callable[[PlainNodeId], Iterable[PartitionId]]) -> bool:
        """Move one partition to a less loaded node.

        `partitions_for` returns the partitions that may move to a node.
        """
        fullest_first = sorted(self.eligible, key=lambda n: (-self.load[n], n))
        known = self.eligible.keys() - self.view.unreported
        emptiest_first = sorted(known, key=lambda n: (self.load[n], n))
        return any(
            self._move(partitions_for(target), source, target)
            for source in fullest_first
            for target in emptiest_first
            if self.load[source] - self.load[target] >= 2
        )

    def _move(
        self, partitions: Iterable[PartitionId], source: PlainNodeId, target: PlainNodeId
    ) -> bool:
        """Move one of the partitions from `source` to `target`. False if none can move.

        A partition is preferred if `source` does not have its store yet.
        """
        movable = [p for p in partitions if source in self.sets[p] and target not in self.sets[p]]
        for partition in sorted(movable, key=lambda p: self.view.has_store(source, p)):
            moved = [target if node == source else node for node in self.sets[partition]]
            if self._is_satisfied(moved) and all(node in self.eligible for node in moved):
                self.sets[partition] = moved
                self.load[source] -= 1
                self.load[target] += 1
                return True
        return False

    def _may_join(self, nodes: Sequence[PlainNodeId], node: PlainNodeId) -> bool:
        is_new_host = self.hosts[node] not in self._domains(nodes, LocationScope.NODE)
        return is_new_host and self._leaves_room(nodes, node)

    def _leaves_room(self, nodes: Sequence[PlainNodeId], node: PlainNodeId) -> bool:
        """Whether, after adding `node`, enough replicas remain to cover the missing failure
        domains.
        """
        joined = [*nodes, node]
        copies_left = self.replication.copies - len(joined)
        if copies_left < 0:
            return False
        return all(
            factor - len(self._domains(joined, scope)) <= copies_left
            for scope, factor in self.replication.factors
        )

    def _is_satisfied(self, nodes: Sequence[PlainNodeId]) -> bool:
        hosts = self._domains(nodes, LocationScope.NODE)
        return len(nodes) == len(hosts) == self.replication.copies and all(
            len(self._domains(nodes, scope)) >= factor for scope, factor in self.replication.factors
        )

    def _domains(self, nodes: Sequence[PlainNodeId], scope: LocationScope) -> set[str]:
        if scope is LocationScope.NODE:
            return {self.hosts[node] for node in nodes}
        return {self.retainable[node].location.domain(scope) for node in nodes}


def _hash(partition: PartitionId, node: PlainNodeId) -> int:
    key = partition.to_bytes(4, "little") + node.to_bytes(4, "little")
    return xxhash.xxh3_64_intdigest(key, seed=_HASH_SEED)
