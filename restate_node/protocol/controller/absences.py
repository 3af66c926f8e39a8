"""Decides how long a worker node that is down keeps its replicas.

    down ──── grace period ────┬──── worker.replica-replacement-delay ────┬────▶
         all replicas stay     │ only urgent replacements happen          │ all are replaced

A new replica needs a copy of the whole store. A node that returns needs only the records that it
has missed, and most nodes return. A replacement is urgent if the partition has no living replica,
or if another of its replicas has to move (`replica_sets`).

Each admin node keeps these times, so a change of the controller does not restart them. An admin
node that has just started counts from its start.

Driven by the controller of the admin role, with monotonic time in seconds.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from restate_node.types.ids import PlainNodeId
from restate_node.types.options.worker import WorkerOptions

GRACE_S: Final = 10.0
"""How long all replicas stay on a node that is down: enough for the restart of a process, and for
the nodes of a cluster that start together."""
STABLE_S: Final = 60.0
"""Absences add up unless the node lives this long between them: a crash loop is one absence."""


class Absences:
    """The worker nodes that are down, and since when."""

    def __init__(self) -> None:
        self._since: dict[PlainNodeId, float] = {}
        self._returned: dict[PlainNodeId, tuple[float, float]] = {}
        """When each node has come back, and after how many seconds."""

    def note(self, down: Iterable[PlainNodeId], now: float) -> None:
        """Record all worker nodes that are down now."""
        recent = {
            n: now - away_s for n, (at, away_s) in self._returned.items() if now - at < STABLE_S
        }
        before, known = self._since, recent | self._since
        self._since = {node: known.get(node, now) for node in down}
        for node in before.keys() - self._since.keys():
            self._returned[node] = now, now - before[node]

    def expected_back(self, options: WorkerOptions, now: float) -> dict[PlainNodeId, float]:
        """The down nodes whose replicas are not replaced yet, each with its remaining seconds."""
        return self.shorter_than(options.replica_replacement_delay_ms / 1000, now)

    def shorter_than(self, limit_s: float, now: float) -> dict[PlainNodeId, float]:
        """The nodes that are down for less than `limit_s`, each with its remaining seconds."""
        left = {node: since + limit_s - now for node, since in self._since.items()}
        return {node: left_s for node, left_s in left.items() if left_s > 0}
