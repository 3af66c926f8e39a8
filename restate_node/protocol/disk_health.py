"""Decides whether the disk of a node is failing, so that other nodes should lead.

The *delay* of a disk is the time that it needs for one small write. Nodes exchange their delays by
gossip, and each node judges only its own disk. So all nodes know the same verdict. A disk *lags*
while its delay is long, and several times that of most disks on other hosts. So if all disks are
slow, none lags: a move would gain nothing.

A disk that lags for `FAILING_AFTER_S` without a break is *failing*. One fast write ends a lag. So a
compaction, which delays some writes, moves no leader. A failing disk returns after a probation
(`protocol.flap_damping`), which is skipped while the cluster is short of sound disks.

Invariant: a disk without living peers is never failing.

A log server whose write has *failed* needs a restart. Its node exits, unless `can_do_without` says
that the others keep all logs going: it then stays, for its vote and its records.

A disk whose reads hang can block the whole process. systemd's watchdog then ends it, and the next
start waits for the disk.

Driven by `node.health.disk_monitor` and `node.health.step_down`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import Final

from restate_node.protocol.flap_damping import FlapDamper
from restate_node.protocol.log.quorum import NodesetChecker
from restate_node.types.ids import PlainNodeId
from restate_node.types.log.chains import ReplicatedSegment, Segment
from restate_node.types.messages.gossip import DiskReport
from restate_node.types.nodes import NodesConfiguration

DELAY_MS_MAX: Final = 60_000
"""The longest delay that a node reports. A disk whose writes fail has this delay, too."""
HUNG_MS: Final = 3_000
SLOW_MS: Final = 300
SLOW_FACTOR: Final = 4
FAILING_AFTER_S: Final = 5.0
STORE_WAIT_S: Final = 3.0
"""Shorter waits for a store say nothing about its disk: the write may be large, or a compaction
behind."""
STALLED_S: Final = 30.0
"""After such a wait for a store, a node takes no clients, however the other disks are."""

assert SLOW_MS < HUNG_MS <= DELAY_MS_MAX, "a disk whose writes fail counts as hung and slow"


def hung_disks(reports: Mapping[PlainNodeId, DiskReport]) -> set[PlainNodeId]:
    """The nodes whose log servers would not confirm a write in time."""
    return {node for node, report in reports.items() if report.delay_ms >= HUNG_MS}


def can_do_without(
    host: str,
    reports: Mapping[PlainNodeId, DiskReport],
    nodes: NodesConfiguration,
    tails: Iterable[Segment],
) -> bool:
    """Whether the living nodes of other hosts can write and seal the last segment of each log."""
    peers = {node.id for node in nodes.all_nodes() if node.host != host and node.id in reports}
    writing = {peer for peer in peers if reports[peer].delay_ms < DELAY_MS_MAX}
    loglets = (tail.params for tail in tails if isinstance(tail, ReplicatedSegment))
    checkers = (NodesetChecker(one.nodeset, nodes, one.replication) for one in loglets)
    return bool(writing) and all(
        checker.write_quorum(writing) and checker.f_majority(writing).passed for checker in checkers
    )


def delay_ms(probe_s: float, store_wait_s: float) -> int:
    """The latency of a disk, from a probe's duration and the longest wait of a pending write."""
    delay_s = max(probe_s, store_wait_s if store_wait_s >= STORE_WAIT_S else 0.0)
    return round(min(delay_s * 1000, DELAY_MS_MAX))


class DiskFailureDetector:
    """Decides whether a node's disk is failing, by comparing its latency with that of peers.

    Times are monotonic seconds.
    """

    def __init__(self) -> None:
        self._verdict = FlapDamper(FAILING_AFTER_S)

    def judge(self, own_ms: int, peers: Collection[DiskReport], now_s: float) -> DiskReport:
        """Update the disk's health from its latency `own_ms`, and return the report to gossip.

        `peers` are the reports of the living nodes on other hosts.
        """
        faster = sum(peer.delay_ms * SLOW_FACTOR <= own_ms for peer in peers)
        lags = own_ms >= SLOW_MS and 2 * faster > len(peers)
        self._verdict.observe(now_s, has_symptom=lags, is_needed=_is_needed(peers))
        return DiskReport(own_ms, self._verdict.is_failing)


def _is_needed(peers: Collection[DiskReport]) -> bool:
    return 2 * sum(peer.is_failing for peer in peers) >= len(peers)
