"""The last report of each living worker node, as the controller's loop (`driver`) reads it.

If a living node misses a poll, its last report counts: only the failure detector declares nodes
dead. While changes are under way, the nodes are polled more often.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import msgspec
import structlog

from restate_node.protocol.controller import cluster_view
from restate_node.protocol.controller.cluster_view import ProcessorMode
from restate_node.protocol.gossip.time import PauseAwareClock
from restate_node.roles.admin.controller.cluster_state import AliveNode, ClusterStateCollector
from restate_node.roles.admin.controller.liveness import Liveness
from restate_node.runtime.ports import Clock
from restate_node.types.ids import GenerationalNodeId
from restate_node.types.messages.processors import (
    DetailedRunMode,
    ProcessorStatus,
    ReplayStatus,
    RunMode,
)
from restate_node.types.nodes import NodesConfiguration, Role

logger = structlog.get_logger("restate_node.roles.admin.controller.driver")
"""A log filter that names the driver selects all lines of the controller's loop."""

POLL_S: Final = 1.0
POLL_UNSETTLED_S: Final = 0.2
HURRY_S: Final = 10.0
"""How long after a change the worker nodes are asked more often than every heartbeat."""
HEAR_ALL_S: Final = 3.0
"""How long a new controller waits for the first report of every living worker node."""
REPORT_AGE_MAX_S: Final = 10.0
"""How long the last report of a living node counts if it does not answer. It covers a fault of five
seconds, the pauses of retransmissions after it, and the wait for the next poll.
"""

_MODES: Final = {
    DetailedRunMode.CANDIDATE: ProcessorMode.CANDIDATE,
    DetailedRunMode.BECOMING_LEADER: ProcessorMode.CANDIDATE,
    DetailedRunMode.LEADER: ProcessorMode.LEADER,
    DetailedRunMode.FOLLOWER: ProcessorMode.FOLLOWER,
}


class _Report(msgspec.Struct, frozen=True):
    """The last report of a node, and its arrival time, not counting pauses of this node."""

    entry: AliveNode
    at: float


class WorkerReports:
    """Keeps the reports that the collector has polled, until they are too old."""

    def __init__(self, liveness: Liveness, collector: ClusterStateCollector, clock: Clock) -> None:
        self._liveness = liveness
        self._collector = collector
        self._clock = clock
        self._reports: dict[GenerationalNodeId, _Report] = {}
        self._report_time = PauseAwareClock(POLL_S, clock.monotonic())
        """A controller that was paused must not blame the nodes for the age of their reports."""
        self._hear_until = 0.0
        self._hurry_until = 0.0
        self._hurried_at = 0.0

    def begin(self, now: float) -> None:
        """Reset the timeouts, because this node has just become the controller."""
        self.expect_changes(now)
        self.wait_for_all(now)
        self._report_time.step(now)  # The time before its turn was no pause.

    def forget(self) -> None:
        self._reports = {}

    def hear(self, monotonic: float) -> bool:
        """Store the reports of the latest poll, and drop old reports.

        Returns whether this node's process was paused since the last call.
        """
        was_paused = self._report_time.step(monotonic)
        now = self._report_time.at(monotonic)
        alive = self._liveness.alive.value
        for entry in self._collector.state.value.alive():
            self._reports[entry.node] = _Report(entry, now)
        self._reports = {node: report for node, report in self._reports.items() if node in alive}
        for node, report in list(self._reports.items()):
            if now - report.at >= REPORT_AGE_MAX_S:
                logger.info("living node does not answer the controller", node=str(node))
                del self._reports[node]
        return was_paused

    def entries(self) -> list[AliveNode]:
        """The last report of each node."""
        return [report.entry for report in self._reports.values()]

    def statuses(self) -> Iterator[tuple[GenerationalNodeId, ProcessorStatus]]:
        """The processor statuses of living nodes.

        Reports of dead nodes are outdated, and skipped.
        """
        alive = self._liveness.alive.value
        for node, report in self._reports.items():
            if node in alive:
                for status in report.entry.processors.values():
                    yield node, status

    def wait_for_all(self, now: float) -> None:
        """Start a period of `HEAR_ALL_S` in which `is_unheard` checks for missing reports."""
        self._hear_until = now + HEAR_ALL_S

    def is_unheard(self, nodes: NodesConfiguration) -> bool:
        """Whether the controller should still wait for the report of a living worker node.

        That node may lead partitions, and a decision without its report would depose it.
        """
        if self._clock.monotonic() >= self._hear_until:
            return False
        lives = {worker.current_generation for worker in nodes.with_role(Role.WORKER)}
        return not lives.intersection(self._liveness.alive.value).issubset(self._reports)

    def expect_changes(self, now: float) -> None:
        """Allow `hurry` to request early polls for the next `HURRY_S`."""
        self._hurry_until = now + HURRY_S

    def hurry(self) -> None:
        """Request an early poll if changes are expected, at most once per `POLL_UNSETTLED_S`."""
        now = self._clock.monotonic()
        if now < self._hurry_until and now - self._hurried_at >= POLL_UNSETTLED_S:
            self._hurried_at = now
            self._collector.hurry()


def processor_report(status: ProcessorStatus) -> cluster_view.ProcessorReport:
    """The part of a processor's status that placement uses."""
    return cluster_view.ProcessorReport(
        mode=_MODES[status.detailed_mode],
        is_wanted=status.planned_mode is RunMode.LEADER,
        replay_active=status.replay_status is ReplayStatus.ACTIVE,
    )
