"""Finds wrong wall clocks, and the time of the cluster.

Timers, delays and retention end at a wall time. One node computes this time, and another one may
compare it with its own clock. So all nodes use the time on which most clocks agree. The nodes
report a wrong clock, and it has no other effect.

Each gossip message contains the time at which it was sent. Its transport takes an unknown time, but
a message never arrives before it was sent. So the measurement with the highest difference is the
most precise one. Messages that have waited for a busy node arrive together, so a measurement takes
many ticks.

    50 ticks of gossip ─▶ the highest (sent - received) ─▶ changed by more than the threshold?
                                                            └─▶ a new report

Clocks are compared by their *origin*: the wall time at which the monotonic clock of this node was
0. The origin changes only if the wall clock is set. So this node notices at once that its own clock
was set, and the clock of a node that is down still counts.

A starting node waits up to ten seconds for a majority of clocks that agree. Timers that are late
fire within ten seconds after the clock was set.

Driven by `cluster.membership`; `restatectl status` shows `wrong_clocks`.
"""

from __future__ import annotations

from collections.abc import Iterable
from statistics import median_low
from typing import Final

from restate_node.types.ids import PlainNodeId
from restate_node.types.nodes import NodesConfiguration
from restate_node.types.options.gossip import GossipOptions

TICKS: Final = 50
"""The length of a measurement, in ticks."""


class ClockSkews:
    """Tracks how far the clocks of other nodes differ from this node's clock.

    A reported skew is updated only when it changes by more than the threshold, so that a clock near
    the threshold does not cause many reports.
    """

    def __init__(self, options: GossipOptions) -> None:
        self._threshold_ms = options.time_skew_threshold_ms
        self._lasting_s = TICKS * options.tick_interval_ms / 1000
        self._highest: dict[PlainNodeId, tuple[float, int]] = {}
        """For each node: the start of the measurement, and its highest origin."""
        self._origins: dict[PlainNodeId, int] = {}
        self._agreed: int | None = None
        self._reported: dict[PlainNodeId, int] = {}

    def ahead_ms(self, node: PlainNodeId) -> int:
        """The last reported skew of a node's clock: positive if ahead, negative if behind.

        A skew below the threshold is reported as 0.
        """
        return self._reported.get(node, 0)

    def heard(self, node: PlainNodeId, sent_at_ms: int, unix_ms: int, now: float) -> bool:
        """Measure a node's clock skew from the timestamp of its gossip message.

        Returns True if the reported skew changes.
        """
        origin, own = _origin(sent_at_ms, now), _origin(unix_ms, now)
        since, highest = self._highest.get(node, (now, origin))
        measured = max(highest, origin)
        self._highest[node] = since, measured
        is_complete = now - since >= self._lasting_s
        if is_complete:
            del self._highest[node]
        else:
            measured = max(measured, self._origins.get(node, measured))
        self._origins[node] = measured
        self._agreed = self._agreed_with(own)
        ahead_ms = measured - own
        if not is_complete or abs(ahead_ms - self.ahead_ms(node)) <= self._threshold_ms:
            return False
        self._reported[node] = ahead_ms if abs(ahead_ms) > self._threshold_ms else 0
        return True

    def keep_only(self, nodes: Iterable[PlainNodeId]) -> None:
        """Forget the clocks of all nodes except these."""
        for node in self._origins.keys() - set(nodes):
            for known in (self._highest, self._origins, self._reported):
                known.pop(node, None)

    def is_settled(self, others: Iterable[PlainNodeId]) -> bool:
        """Whether the cluster time is settled: most compared clocks agree, or all were compared."""
        return self._agreed is not None or self._origins.keys() >= set(others)

    def cluster_ms(self, unix_ms: int, now: float) -> int:
        """The wall time of the cluster.

        This is the local time, unless more than half of all clocks agree on a different time.
        """
        if self._agreed is None:
            return unix_ms
        agreed_ms = self._agreed + round(now * 1000)
        return unix_ms if abs(unix_ms - agreed_ms) <= self._threshold_ms else agreed_ms

    def _agreed_with(self, own: int) -> int | None:
        """The median origin of all clocks, if more than half of them are near it; otherwise
        None.
        """
        origins = (own, *self._origins.values())
        middle = median_low(origins)
        near = sum(abs(origin - middle) <= self._threshold_ms for origin in origins)
        return middle if 2 * near > len(origins) else None

    def wrong_clocks(
        self, me: PlainNodeId, others: Iterable[PlainNodeId]
    ) -> dict[PlainNodeId, int]:
        """The nodes whose clocks differ from the median, each with its skew in milliseconds.

        This node's own clock may be among them.
        """
        ahead_ms = {me: 0, **{node: self.ahead_ms(node) for node in others}}
        middle = median_low(ahead_ms.values())
        return {
            node: ms - middle
            for node, ms in sorted(ahead_ms.items())
            if abs(ms - middle) > self._threshold_ms
        }


def shared_clocks(nodes: NodesConfiguration, me: PlainNodeId) -> frozenset[PlainNodeId]:
    """The nodes whose clocks are ignored, so that each host has one vote on the time.

    These are the other members of this host, and all but the first member of each other host.
    """
    own = nodes.node(me)
    return frozenset(
        node.id
        for node in nodes.all_nodes()
        if node.id != me and (node.host != node.name or (own and node.host == own.host))
    )


def _origin(unix_ms: int, now: float) -> int:
    return unix_ms - round(now * 1000)
