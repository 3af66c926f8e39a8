"""Measures how fast the disk of this node writes. `protocol.disk_health` decides if it is failing.

    probes, waits of stores ─┐                        ┌─▶ gossip: controllers move the leaders
    reports of other nodes ──┴─▶ DiskFailureDetector ─┴─▶ `failure`: the ingress's health page

A probe measures an idle disk, too, and so finds that a failing one has recovered. A node that has
no peer on another host makes no regular probes, because no other node could take its work.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from math import inf
from typing import Final

import structlog

from restate_node.cluster.membership import Membership
from restate_node.node.core import NodeCore
from restate_node.protocol.disk_health import STALLED_S, DiskFailureDetector, delay_ms
from restate_node.runtime.ports import StoreError, StoreFull
from restate_node.runtime.task_center import TaskKind
from restate_node.runtime.watch import first_change, revisions
from restate_node.types.cluster.hosts import host_of
from restate_node.types.ids import PartitionId, PlainNodeId
from restate_node.types.messages.gossip import DiskReport

logger = structlog.get_logger(__name__)

PROBE_INTERVAL_S: Final = 1.0
STEP_S: Final = 0.1
"""The step in which a probe is timed. A step that ends late counts the same, so a node that is
paused or overloaded does not blame its disk."""


class DiskMonitor:
    """Probes the disk of this node, and reports its state to the others."""

    def __init__(self, node: NodeCore, membership: Membership) -> None:
        self._node = node
        self._membership = membership
        self._judge = DiskFailureDetector()
        self._probe_s = 0.0
        self._store_wait_s: Callable[[], float] = lambda: 0.0
        self.report = DiskReport()

    def start(self, store_wait_s: Callable[[], float]) -> None:
        """Start probing the disk.

        `store_wait_s` returns how long the slowest pending operation of a store has waited.
        """
        self._store_wait_s = store_wait_s
        self._node.tasks.spawn(TaskKind.MEMBERSHIP, "disk monitor", self._run())

    def failure(self) -> str | None:
        """The message for clients if this node's disk hangs or is slow, otherwise None."""
        if not self.report.is_failing and self._store_wait_s() < STALLED_S:
            return None
        return "the disk of this node hangs or is slow: ask another node"

    async def before_opening(self, partition: PartitionId) -> None:
        """Wait until the store of a partition may be opened.

        Opening blocks the process for several fsyncs. So the disk must answer a probe first, and on
        a failing disk the store stays closed while another node leads.
        """
        membership = self._membership
        while self.report.is_failing and self._is_led_elsewhere(partition):
            await first_change(*revisions(membership.disks, membership.leaders, membership.alive))
        with suppress(StoreError):  # the opening reports it
            await self._node.ports.disk.probe()

    def _is_led_elsewhere(self, partition: PartitionId) -> bool:
        leader = self._membership.leaders.value.get(partition)
        if leader is None or leader.has_ended or leader.node == self._node.cache.me:
            return False
        return leader.node in self._membership.alive.value

    async def _run(self) -> None:
        """Probe the disk in rounds. Cancellation abandons the probe."""
        while True:
            if not self._peers():
                self._publish(0.0, 0.0)
                await self._node.cache.nodes.until(lambda _: bool(self._peers()))
            probe, waited_s = asyncio.ensure_future(self._node.ports.disk.probe()), 0.0
            try:
                while not (await asyncio.wait((probe,), timeout=STEP_S))[0]:
                    waited_s += STEP_S
                    self._publish(max(self._probe_s, waited_s), self._store_wait_s())
            finally:
                probe.cancel()
            self._probe_s = inf if _has_failed(probe) else waited_s
            self._publish(self._probe_s, self._store_wait_s())
            await asyncio.sleep(PROBE_INTERVAL_S - waited_s)

    def _peers(self) -> list[PlainNodeId]:
        """The nodes on other hosts. Nodes on this host are left out: they share the same disk."""
        host = host_of(str(self._node.options.node_name))
        return [node.id for node in self._node.cache.nodes.value.all_nodes() if node.host != host]

    def _publish(self, probe_s: float, store_wait_s: float) -> None:
        reports, before = self._membership.disk_reports(), self.report
        peers = [reports[node] for node in self._peers() if node in reports]
        now_s = self._node.ports.clock.monotonic()
        self.report = self._judge.judge(delay_ms(probe_s, store_wait_s), peers, now_s)
        self._membership.report_disk(self.report)
        if self.report.is_failing and not before.is_failing:
            logger.warning("the disk of this node hangs or is slow", delay_ms=self.report.delay_ms)
        elif before.is_failing and not self.report.is_failing:
            logger.info("disk works again")


def _has_failed(probe: asyncio.Future[None]) -> bool:
    """Whether the probe has failed. A full disk does not count: `disk_space_monitor` handles it."""
    try:
        probe.result()
    except StoreError as error:
        return not isinstance(error, StoreFull)
    return False
