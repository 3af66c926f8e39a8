"""Decides which nodes give up their work, because broken links separate them from the majority.

    N1 ◀───▶ N2        Nobody can connect to N3, so there is no detour. But gossip passes on N3's
      ╲     ╱          own connections, so N3 is not dead. If it kept its partitions, the calls
       ╳   ╳           that enter at N1 and N2 would wait.
        ▶N3◀

Two nodes *conflict* if one of them can call the other neither directly nor by a detour. The
*serving group* is a set of living nodes without conflicts that spans a majority of the hosts. Each
node outside of it is *demoted*: it counts as failing over, so the others take its work as they do
at a stop. Its log server and its vote stay in use for the nodes that reach them.

Gossip carries all broken links, so all nodes compute the same group. Each node demotes only itself,
and says so in its heartbeat. So the nodes agree on the verdict even while their links change.

Invariant: nobody is demoted unless the nodes that remain could do the work. They span a majority of
the hosts and have all roles, and logs and partitions have further copies.

Driven by `cluster.demotion_monitor`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Set
from typing import Final

from restate_node.types.ids import PlainNodeId
from restate_node.types.log.chains import Logs, ProviderKind
from restate_node.types.messages.gossip import BrokenLink
from restate_node.types.nodes import NodesConfiguration
from restate_node.types.partitions import PartitionTable

DEMOTED_AFTER_S: Final = 6.0
"""Longer than the probation of a link, so that a burst of lost packets demotes nobody."""

_Group = frozenset[PlainNodeId]
_Conflicts = Mapping[PlainNodeId, Set[PlainNodeId]]


def has_further_copies(logs: Logs, table: PartitionTable) -> bool:
    """Whether another node could continue the logs and partitions of a demoted node."""
    provider = logs.configuration
    has_replicas = table.replication is None or table.replication.copies > 1
    is_replicated = provider.kind is ProviderKind.REPLICATED and provider.replication.copies > 1
    return has_replicas and is_replicated


def can_serve(nodes: NodesConfiguration, group: Set[PlainNodeId]) -> bool:
    """Whether the group spans a majority of the hosts, and has each role that the cluster has."""
    everyone = nodes.all_nodes()
    roles = {role for node in everyone if node.id in group for role in node.roles}
    is_majority = 2 * _host_count(nodes, group) > len({node.host for node in everyone})
    return is_majority and all(roles.issuperset(node.roles) for node in everyone)


def nodes_to_demote(
    nodes: NodesConfiguration, living: Set[PlainNodeId], broken: Collection[BrokenLink]
) -> frozenset[PlainNodeId]:
    """The living nodes outside of the serving group. Empty if no group can serve.

    The group is built around a majority that needs no detour, if there is one.
    """
    conflicts = _by_node(living, (link for link in broken if link.through is None))
    if not any(conflicts.values()):
        return frozenset()
    core = _largest_group(nodes, _by_node(living, broken)) or _largest_group(nodes, conflicts)
    return frozenset(living) - _grown(core, conflicts) if core else frozenset()


def _by_node(living: Set[PlainNodeId], links: Iterable[BrokenLink]) -> _Conflicts:
    """The other ends of each node's links. The nodes with the fewest come first."""
    ends = {node: set[PlainNodeId]() for node in living}
    for link in links:
        if link.source in ends and link.target in ends:
            ends[link.source].add(link.target)
            ends[link.target].add(link.source)
    return {node: ends[node] for node in sorted(ends, key=lambda node: (len(ends[node]), node))}


def _largest_group(nodes: NodesConfiguration, conflicts: _Conflicts) -> _Group | None:
    """A greedy search from each node, because an exact one takes exponential time."""
    groups = dict.fromkeys(_grown(frozenset({node}), conflicts) for node in conflicts)
    able = (group for group in groups if can_serve(nodes, group))
    return max(able, key=lambda group: (_host_count(nodes, group), len(group)), default=None)


def _grown(start: _Group, conflicts: _Conflicts) -> _Group:
    """Add each node that has no conflict with the nodes before it."""
    group = set(start)
    for node, others in conflicts.items():
        if group.isdisjoint(others):
            group.add(node)
    return frozenset(group)


def _host_count(nodes: NodesConfiguration, group: Set[PlainNodeId]) -> int:
    return len({node.host for node in nodes.all_nodes() if node.id in group})
