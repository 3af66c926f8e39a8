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

A node is demoted when it has been outside for `DEMOTED_AFTER_S` of the last minute, so a link that
keeps breaking for moments counts, too.

Invariants: a node is demoted only at a moment at which it is outside. Nobody is demoted unless the
nodes that remain could do the work: they span a majority of the hosts and of the voters, have all
roles, and reach enough log servers to continue each log, in enough zones.

Driven by `cluster.demotion_monitor`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Iterable, Mapping, Set
from typing import Final

from restate_node.protocol.flap_damping import FlapDamper
from restate_node.protocol.log.nodesets import Nodeset, select_nodeset
from restate_node.protocol.log.quorum import NodesetChecker
from restate_node.types.ids import LogId, PlainNodeId
from restate_node.types.log.chains import Logs, ProviderKind, ReplicatedSegment
from restate_node.types.messages.gossip import BrokenLink
from restate_node.types.nodes import MetadataServerState, NodesConfiguration
from restate_node.types.partitions import PartitionTable

DEMOTED_AFTER_S: Final = 6.0
"""How long a node may be outside of the serving group before it is demoted. A fault of five seconds
stays below this, also with the pauses of TCP's retransmissions."""
WINDOW_S: Final = 60.0

_Group = frozenset[PlainNodeId]
_Conflicts = Mapping[PlainNodeId, Set[PlainNodeId]]


class DemotionTimer:
    """Decides when this node is demoted, and when it returns. Times are monotonic seconds."""

    def __init__(self) -> None:
        self._verdict = FlapDamper(failing_after_s=0.0)
        self._outside_at_s: float | None = None
        self._spans = deque[tuple[float, float]]()
        """The end and the length of each time between two observations outside of the group."""

    @property
    def is_demoted(self) -> bool:
        return self._verdict.is_failing

    def observe(self, now_s: float, *, is_outside: bool, is_needed: bool) -> None:
        """Record whether this node is outside the serving group now, and update `is_demoted`.

        With `is_needed`, the node returns without a probation.
        """
        if is_outside and self._outside_at_s is not None:
            self._spans.append((now_s, now_s - self._outside_at_s))
        self._outside_at_s = now_s if is_outside else None
        while self._spans and self._spans[0][0] < now_s - WINDOW_S:
            self._spans.popleft()
        is_due = self.is_demoted or sum(length for _, length in self._spans) >= DEMOTED_AFTER_S
        self._verdict.observe(now_s, has_symptom=is_outside and is_due, is_needed=is_needed)


def has_further_copies(logs: Logs, table: PartitionTable) -> bool:
    """Whether another node could continue the logs and partitions of a demoted node."""
    provider = logs.configuration
    has_replicas = table.replication is None or table.replication.copies > 1
    is_replicated = provider.kind is ProviderKind.REPLICATED and provider.replication.copies > 1
    return has_replicas and is_replicated


def can_serve(nodes: NodesConfiguration, group: Set[PlainNodeId]) -> bool:
    """Whether the group spans a majority of the hosts and of the voters, and has each role that the
    cluster has.
    """
    everyone = nodes.all_nodes()
    roles = {role for node in everyone if node.id in group for role in node.roles}
    voters = {n.id for n in everyone if n.metadata_server_state is MetadataServerState.MEMBER}
    is_majority = 2 * _host_count(nodes, group) > len({node.host for node in everyone})
    can_vote = not voters or 2 * len(voters & group) > len(voters)
    return is_majority and can_vote and all(roles.issuperset(node.roles) for node in everyone)


def can_continue_logs(nodes: NodesConfiguration, logs: Logs, servers: Set[PlainNodeId]) -> bool:
    """Whether these log servers suffice to seal each log's last segment, and to form a new
    nodeset.
    """
    others = [node.id for node in nodes.log_servers() if node.id not in servers]
    choice = select_nodeset(LogId(0), logs.configuration.replication, nodes, dead=others)
    tails = (chain.tail for chain in logs.chains.values())
    loglets = (tail.params for tail in tails if isinstance(tail, ReplicatedSegment))
    nodesets = {(frozenset(one.nodeset), one.replication) for one in loglets}
    return isinstance(choice, Nodeset) and all(
        NodesetChecker(nodeset, nodes, replication).f_majority(servers).passed
        for nodeset, replication in nodesets
        if not nodeset <= servers
    )


def nodes_to_demote(
    nodes: NodesConfiguration,
    living: Set[PlainNodeId],
    broken: Collection[BrokenLink],
    logs: Logs | None = None,
) -> frozenset[PlainNodeId]:
    """The living nodes to demote: those outside the group that keeps serving.

    Empty if no group can serve, or can continue the `logs`. If a majority is connected without
    detours, the group is built around that majority.
    """
    cut = [link for link in broken if link.through is None]
    conflicts = _by_node(living, cut)
    if not any(conflicts.values()):
        return frozenset()

    def can_work(core: _Group) -> bool:
        group = _grown(core, conflicts)
        reached = living - {link.target for link in cut if link.source in group}
        return can_serve(nodes, core) and (logs is None or can_continue_logs(nodes, logs, reached))

    core = _largest_group(nodes, _by_node(living, broken), can_work)
    core = core or _largest_group(nodes, conflicts, can_work)
    return frozenset(living) - _grown(core, conflicts) if core else frozenset()


def _by_node(living: Set[PlainNodeId], links: Iterable[BrokenLink]) -> _Conflicts:
    """Map each node to the peers at the other end of its broken links, fewest peers first."""
    ends = {node: set[PlainNodeId]() for node in living}
    for link in links:
        if link.source in ends and link.target in ends:
            ends[link.source].add(link.target)
            ends[link.target].add(link.source)
    return {node: ends[node] for node in sorted(ends, key=lambda node: (len(ends[node]), node))}


def _largest_group(
    nodes: NodesConfiguration, conflicts: _Conflicts, can_work: Callable[[_Group], bool]
) -> _Group | None:
    """The largest group of nodes that has no conflicts and passes `can_work`, or None.

    It searches greedily from each node, because an exact search takes exponential time.
    """
    groups = dict.fromkeys(_grown(frozenset({node}), conflicts) for node in conflicts)
    by_size = sorted(groups, key=lambda group: (-_host_count(nodes, group), -len(group)))
    return next(filter(can_work, by_size), None)


def _grown(start: _Group, conflicts: _Conflicts) -> _Group:
    """Extend the group `start` greedily with each node that conflicts with no node in it."""
    group = set(start)
    for node, others in conflicts.items():
        if group.isdisjoint(others):
            group.add(node)
    return frozenset(group)


def _host_count(nodes: NodesConfiguration, group: Set[PlainNodeId]) -> int:
    return len({node.host for node in nodes.all_nodes() if node.id in group})
