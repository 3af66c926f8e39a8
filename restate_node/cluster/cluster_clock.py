"""The clock for times that other nodes read: `protocol.clock_skew` says what time it is in the
cluster.
"""

from __future__ import annotations

from restate_node.protocol.clock_skew import ClockSkews
from restate_node.runtime.ports import Clock


class ClusterClock:
    """A `Clock` with the cluster's wall time, even if the clock of this node is wrong."""

    def __init__(self, own: Clock, skews: ClockSkews) -> None:
        self._own = own
        self._skews = skews
        self.monotonic = own.monotonic

    def unix_ms(self) -> int:
        return self._skews.cluster_ms(self._own.unix_ms(), self.monotonic())
