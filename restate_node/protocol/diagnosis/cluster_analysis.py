"""Derives the input of all diagnosis rules: which nodes take part, and what has stopped.

    nodes ─┬─ silent
             └─ answer ─┬─ starting or stopping
                        └─ ready ─┬─ cut off
                                  └─ present: only their votes, copies and leaders count

The logs are judged by the quorums of the log layer itself, so an idle cluster gets the same verdict
as a busy one. One more failure means one more host, with all its members.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from typing import Final

import msgspec

from restate_node.protocol.diagnosis.formatting import by_number, listed, nodes_listed, some
from restate_node.protocol.log.quorum import NodesetChecker
from restate_node.types.cluster.hosts import host_of
from restate_node.types.diagnosis.facts import (
    ClusterFacts,
    NodeFacts,
    ReplicaFacts,
    ReplicationGroup,
    Topology,
    UnresponsiveNode,
    VoteFacts,
)
from restate_node.types.diagnosis.findings import Severity
from restate_node.types.ids import PlainNodeId, Version
from restate_node.types.log.replication import ReplicationProperty
from restate_node.types.nodes import TOMBSTONE, NodesConfiguration, StorageState, by_host
from restate_node.types.texts.plurals import counted

SYNC_MS_MAX: Final = 3_000
"""A disk that needs longer for one fsync counts as failed."""
_NO_NODES: Final = frozenset[PlainNodeId]()


class Outage(msgspec.Struct, frozen=True):
    """The parts of a cluster that have stopped: its metadata store, logs and partitions.

    A log has the same number as its partition.
    """

    metadata: bool
    logs: frozenset[int]
    partitions: frozenset[int]

    def __bool__(self) -> bool:
        return self.metadata or bool(self.logs or self.partitions)

    def __str__(self) -> str:
        kinds = (("log", self.logs), ("partition", self.partitions))
        parts = [counted(len(numbers), noun) for noun, numbers in kinds if numbers]
        return listed(parts + ["the metadata store"] * self.metadata)


def worst(outages: Iterable[Outage]) -> Outage | None:
    """The outage that stops the most. An outage of the metadata is worse than any other."""
    return max(outages, key=lambda o: (o.metadata, len(o.logs) + len(o.partitions)), default=None)


class ClusterAnalysis:
    """The state of a cluster, derived from its nodes' reports and its layout, for diagnosis."""

    def __init__(self, facts: ClusterFacts, layout: Topology) -> None:
        self.layout = layout
        self.now_ms = facts.taken_at_ms
        self.nodes = {entry.id: entry for entry in layout.members}
        self.hosts = {
            host: frozenset(node.id for node in nodes)
            for host, nodes in by_host(layout.members).items()
        }
        ids = {entry.name: entry.id for entry in layout.members}
        self.answers = {ids[node.name]: node for node in facts.nodes if node.name in ids}
        silences = {silence.name: silence for silence in facts.silences}
        self.silent = {
            entry.id: silences.get(entry.name, UnresponsiveNode(entry.name, "it was not asked"))
            for entry in layout.members
            if entry.id not in self.answers
        }
        ready = {n: a for n, a in sorted(self.answers.items()) if a.is_ready and not a.is_stopping}
        demoted = {node for answer in ready.values() for node in answer.peers.demoted}
        self.present = _largest_side({n: a for n, a in ready.items() if n not in demoted} or ready)
        links = (link for answer in ready.values() for link in answer.peers.broken_links)
        running = demoted.union(link.to for link in links if link.through is None)
        unreached = running.intersection(self.silent)
        self.cut_off = frozenset(unreached.union(ready) - self.present.keys())
        """The nodes that run, but are out of reach. They include silent nodes whose gossip still
        arrives: a restart would not help those.
        """
        self.absent = frozenset(self.nodes.keys() - self.present.keys())
        self.lost = frozenset(
            entry.id for entry in layout.members if entry.storage_state is StorageState.DATA_LOSS
        )
        self.full = frozenset(node for node, answer in self.present.items() if answer.disk.is_full)
        self.failed = frozenset(n for n, answer in self.present.items() if _has_failed(answer))
        self.storing = frozenset(self.present.keys() - self.lost - self.full - self.failed)
        self.replicas = defaultdict[int, dict[PlainNodeId, ReplicaFacts]](dict)
        for node, replica in self.all_replicas():
            self.replicas[replica.partition][node] = replica
        votes = (answer.vote for answer in self.answers.values() if answer.vote is not None)
        self.voters = max(votes, key=lambda vote: vote.members_version, default=VoteFacts()).members
        own_votes = {node: answer.vote for node, answer in self.present.items() if answer.vote}
        self.stalled_voters = frozenset(n for vote in own_votes.values() for n in vote.stalled)
        self.voting = frozenset(n for n, v in own_votes.items() if v.votes) - self.stalled_voters
        current = [replica for _, replica in self.all_replicas() if not self._is_deposed(replica)]
        leaders = [replica for replica in current if replica.is_leader]
        self.stalled = frozenset(one.partition for one in leaders) - {
            one.partition for one in leaders if not self.is_stalled(one)
        }
        """The partitions whose leader applies nothing."""
        self.unwritten = frozenset(one.partition for one in current if _waits_for_log(one))
        """The partitions whose leader gets no record committed."""
        self.outage = Outage(
            not any(answer.vote and answer.vote.leads for answer in self.present.values())
            or self._lacks_majority(),
            self._logs_without(),
            frozenset(number for number in range(layout.partitions) if not self._is_led(number)),
        )

    @property
    def has_impaired_nodes(self) -> bool:
        """Whether any node is missing or cannot store, which explains what has stopped."""
        return self.storing != self.nodes.keys()

    def all_replicas(self) -> Iterator[tuple[PlainNodeId, ReplicaFacts]]:
        """The replicas on present nodes."""
        return ((node, one) for node, answer in self.present.items() for one in answer.replicas)

    def active(self, partition: int) -> set[PlainNodeId]:
        """The present nodes whose replica is up to date."""
        return {node for node, replica in self.replicas[partition].items() if replica.is_active}

    def is_blocked(self, partition: int) -> bool:
        """Whether the partition has no active replica, and a replica reports an obstacle."""
        replicas = self.replicas[partition].values()
        return not self.active(partition) and any(replica.obstacle for replica in replicas)

    def is_stalled(self, replica: ReplicaFacts) -> bool:
        """Whether the replica was behind its log at an earlier sample, and is still there."""
        if replica.obstacle or replica.transfer or replica.earlier is None:
            return False
        siblings = self.replicas[replica.partition].values()
        last_lsn = max(sibling.earlier.last_lsn for sibling in siblings if sibling.earlier)
        return replica.earlier.applied_lsn == replica.progress.applied_lsn < last_lsn

    def host_count(self, nodes: Collection[PlainNodeId]) -> int:
        """The number of distinct hosts of these nodes, which is how many copies they can hold."""
        return len({self.nodes[node].host for node in nodes})

    def quorum(self, nodeset: Collection[PlainNodeId], replication: str) -> NodesetChecker:
        """Build the quorum checker for a nodeset. Unknown nodes count as removed."""
        nodes = {node: self.nodes.get(node, TOMBSTONE) for node in nodeset}
        configuration = NodesConfiguration(Version(1), self.layout.cluster_name, nodes)
        return NodesetChecker(nodeset, configuration, ReplicationProperty.parse(replication))

    # ------------------------------------------------------------ one more failure

    def outage_without(self, node: PlainNodeId) -> Outage:
        """The outage that the cluster would have if this node's host failed, too."""
        host, numbers = self.hosts[self.nodes[node].host], range(self.layout.partitions)
        alone = (n for n in numbers if (active := self.active(n)) and active <= host)
        return Outage(self._lacks_majority(host), self._logs_without(host), frozenset(alone))

    def weak_points(self) -> dict[PlainNodeId, Outage]:
        """The hosts that the cluster cannot do without, each by its first present node."""
        hosts = by_host(self.nodes[node] for node in self.present).values()
        firsts = (nodes[0].id for nodes in hosts)
        return {node: outage for node in firsts if (outage := self.outage_without(node))}

    # ------------------------------------------------------------ the effect of impaired nodes

    @property
    def severity(self) -> Severity:
        """The severity of a finding about impaired nodes."""
        return Severity.ERROR if self.outage.metadata or self._waiting() else Severity.WARNING

    @property
    def effect(self) -> str:
        """A phrase that says whether calls continue or wait while nodes are impaired."""
        if waiting := self._waiting():
            return self.effect_of(waiting)
        if self.outage.metadata:
            return "calls continue, but leaders cannot change and registrations fail"
        stopped = worst(self.weak_points().values())
        return "calls continue" + (
            f", but one more failure would stop {stopped}" if stopped else ""
        )

    @property
    def calls_wait(self) -> bool:
        """Whether some partition has stopped, for whatever reason."""
        return bool(self._waiting() or self.outage.partitions)

    def despite_calls(self, effect: str) -> str:
        """Prefix the effect with "calls continue, but", unless something else has stopped calls."""
        return effect if self.calls_wait else f"calls continue, but {effect}"

    def effect_of(self, partitions: Collection[int]) -> str:
        """A phrase that says which calls wait because these partitions have stopped."""
        if len(partitions) >= self.layout.partitions:
            return "no call succeeds"
        return f"the calls of {some('partition', partitions)} of {self.layout.partitions} wait"

    def symptoms(self) -> Iterator[str]:
        """Yield a line of evidence for each part that has stopped.

        Without an outage, yield the risks.
        """
        if self.outage.metadata:
            voting = self.voting.intersection(self.voters)
            count = f"{len(voting)} of {len(self.voters)}" if self.voters else "none"
            yield f"the metadata store has no leader or no majority: {count} of its servers vote"
        if logs := self.outage.logs:
            yield f"{some('log', logs)} {by_number(logs, 'has', 'have')} too few log servers"
        if partitions := self.outage.partitions:
            yield f"no working node leads {some('partition', partitions)}"
        if not self.outage:
            yield from self.risks()

    def risks(self) -> Iterator[str]:
        """What one more failure would stop, as evidence."""
        alike = defaultdict[str, list[PlainNodeId]](list)
        for node, outage in self.weak_points().items():
            alike[str(outage)].append(node)
        for outage, nodes in alike.items():
            which = by_number(nodes, "", "one of ") + nodes_listed(nodes)
            is_shared = any(len(self.hosts[self.nodes[node].host]) > 1 for node in nodes)
            yield f"without {'the host of ' * is_shared}{which}, {outage} would stop"

    def named(self, nodes: Collection[PlainNodeId]) -> str:
        """Name nodes as `N3 (node-3)` or `N3 and N6 (all members of node-3)`, or many only by
        id.
        """
        whole = [host for host, known in self.hosts.items() if known.issubset(nodes)]
        if len(whole) == self.host_count(nodes) < len(nodes):
            return f"{nodes_listed(nodes)} (all members of {listed(whole)})"
        if len(nodes) > 2:
            return f"{counted(len(nodes), 'node')} ({nodes_listed(nodes)})"
        return listed(f"N{node} ({self.nodes[node].name})" for node in sorted(nodes))

    # ------------------------------------------------------------ inside

    def _waiting(self) -> set[int]:
        """The partitions that are stopped by a cause outside their replicas, like an outage."""
        stopped = self.outage.logs | self.outage.partitions | self.stalled | self.unwritten
        return {n for n in stopped if not self.is_blocked(n)}

    def _is_deposed(self, replica: ReplicaFacts) -> bool:
        """Whether another replica leads in a later epoch than this one knows."""
        leaders = (one for one in self.replicas[replica.partition].values() if one.is_leader)
        return replica.epoch is not None and any(
            (one.epoch or 0) > replica.epoch for one in leaders
        )

    def _is_led(self, partition: int) -> bool:
        replicas = self.replicas[partition].items()
        return any(replica.is_leader and node not in self.full for node, replica in replicas)

    def _lacks_majority(self, without: frozenset[PlainNodeId] = _NO_NODES) -> bool:
        return 2 * len(self.voting.intersection(self.voters) - without) <= len(self.voters)

    def _logs_without(self, host: frozenset[PlainNodeId] = _NO_NODES) -> frozenset[int]:
        segments = (one for one in self.layout.open_segments if not self._takes_records(one, host))
        return frozenset(log for segment in segments for log in segment.logs)

    def _takes_records(self, segment: ReplicationGroup, without: frozenset[PlainNodeId]) -> bool:
        """Whether the segment's log can still accept records if the nodes `without` fail.

        If its sequencer is missing, the remaining nodes must also be able to seal the segment.
        """
        quorum, others = self.quorum(segment.nodeset, segment.replication), self.storing - without
        has_sequencer = segment.sequencer in self.present and segment.sequencer not in without
        can_go_on = has_sequencer or quorum.f_majority(others).passed
        return can_go_on and quorum.write_quorum(others & quorum.writable)


def _largest_side(ready: dict[PlainNodeId, NodeFacts]) -> dict[PlainNodeId, NodeFacts]:
    """The largest side of a network partition, measured by its number of hosts.

    A side consists of one node, and the nodes that it can reach in both directions.
    """

    def side(node: PlainNodeId) -> dict[PlainNodeId, NodeFacts]:
        missing = ready[node].peers.out_of_reach
        return {
            other: answer
            for other, answer in ready.items()
            if other not in missing and node not in answer.peers.out_of_reach
        }

    def size(nodes: dict[PlainNodeId, NodeFacts]) -> tuple[int, int]:
        return len({host_of(answer.name) for answer in nodes.values()}), len(nodes)

    return max(map(side, ready), key=size, default=ready)


def _waits_for_log(replica: ReplicaFacts) -> bool:
    return replica.progress.is_writing and replica.progress == replica.earlier


def _has_failed(answer: NodeFacts) -> bool:
    store = answer.log_store
    return store is not None and (
        store.has_failed or store.is_paused or store.syncing_ms > SYNC_MS_MAX
    )
