"""Collects the facts of the whole cluster on one node, and diagnoses them regularly for the metrics
and the log.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from typing import Final

import structlog

from restate_node.cluster.fact_collection import ask_nodes
from restate_node.node.context import NodeContext
from restate_node.node.diagnostics.local_facts import LocalFactCollector, ProcessProbes
from restate_node.protocol.diagnosis.changes import OpenFindings
from restate_node.protocol.diagnosis.documents import layout_of
from restate_node.runtime.meters import Readings
from restate_node.types.diagnosis.facts import ClusterFacts, GetFacts, NodeFacts, UnresponsiveNode
from restate_node.types.diagnosis.findings import Severity
from restate_node.types.monitoring import metrics

logger = structlog.get_logger(__name__)

ROUND_S: Final = 5.0
FRESH_S: Final = 0.5
"""How long collected facts are reused, so that open pages share one collection."""
FACTS_ONLY: Final = GetFacts()


class Doctor:
    """Collects diagnostic facts from all nodes. Each node has one; admins also run `watch`."""

    def __init__(self, node: NodeContext) -> None:
        self.own = LocalFactCollector(node)
        self._node = node
        self._collecting = asyncio.Lock()
        self._recent: tuple[float, ClusterFacts] | None = None
        self._counts = Counter[tuple[str, Severity]]()
        node.fabric.router.serve(GetFacts, lambda _, request: self.own.read(request))

    def attach(self, probes: ProcessProbes) -> None:
        """Include the facts of this node's process from now on."""
        self.own.probes = probes

    async def collect(
        self, request: GetFacts = FACTS_ONLY, *, only_own: bool = False
    ) -> ClusterFacts:
        """Collect diagnostic facts from this node and from all other nodes. Cancellation-safe."""
        node, cache, running = self._node, self._node.cache, self._node.running
        others = [
            one for one in cache.nodes.value.all_nodes() if one.name != node.options.node_name
        ]
        asked = () if only_own or running is None else others
        own, answers = await asyncio.gather(
            self.own.read(request), ask_nodes(node.fabric, asked, request)
        )
        nodes, logs, table = cache.nodes.value, cache.logs.value, cache.partition_table.value
        return ClusterFacts(
            (node.ports.clock if running is None else running.membership.clock).unix_ms(),
            layout_of(nodes, logs, table) if nodes.version else None,
            (own, *(answer for answer in answers if isinstance(answer, NodeFacts))),
            tuple(answer for answer in answers if isinstance(answer, UnresponsiveNode)),
        )

    async def recent(self) -> ClusterFacts:
        """The cluster's diagnostic facts, cached for `FRESH_S` and shared by all callers."""
        clock = self._node.ports.clock
        async with self._collecting:
            if self._recent is None or clock.monotonic() - self._recent[0] > FRESH_S:
                facts = await self.collect()
                self._recent = clock.monotonic(), facts
            return self._recent[1]

    async def watch(self) -> None:
        """Diagnose the cluster in rounds until cancelled.

        Each round also gives the nodes values to compare with later.
        """
        await self._node.ready.until(bool)
        self._node.ports.meters.readers.append(self._read)
        findings = OpenFindings()
        while True:
            await asyncio.sleep(ROUND_S)
            from restate_node.protocol.diagnosis.evaluation import judge

            diagnosis = judge(await self.recent())
            self._counts = Counter(dict.fromkeys(self._counts, 0))
            self._counts.update((one.code, one.severity) for one in diagnosis.findings)
            begun, ended = findings.update(diagnosis.findings)
            for one in ended:
                logger.info("finding ended", code=one.code, severity=one.severity.value)
            for one in begun:
                about = logger.bind(code=one.code, severity=one.severity.value, summary=one.summary)
                if one.severity is Severity.NOTE:
                    about.info("finding began")
                else:
                    about.warning("finding began")

    def _read(self) -> Readings:
        for (code, severity), count in self._counts.items():
            yield (metrics.FINDINGS, code, severity.value), count
