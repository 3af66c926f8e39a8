"""The rules of the simulated network: delays, losses and cuts between hosts.

Every rule has a direction, because one-way failures are rarely tested elsewhere. It may be limited
to one swimlane, because a firewall or a full queue can block gossip and let data through, or the
other way round.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import Enum
from itertools import permutations, product
from math import inf

from restate_node.runtime.ports import Swimlane


@dataclass(frozen=True, slots=True)
class LinkOptions:
    """Delay, bandwidth and loss in one direction between two hosts. By default, a quiet LAN."""

    delay_seconds_min: float = 0.0001
    delay_seconds_mean: float = 0.0004
    """The mean of the exponentially distributed delay that is added to the minimum."""
    delay_seconds_max: float = 0.1
    bytes_per_second: float = 1e9
    loss_probability: float = 0.0
    """The probability that a segment is lost. TCP repairs a loss, so it costs time and never a
    frame."""
    reset_probability: float = 0.0
    """The probability that a segment breaks the connection, so that what is in flight may be
    lost."""
    packet_bytes_max: float = inf
    """Simulates a wrong MTU: a larger segment never arrives, and blocks those behind it."""

    def __post_init__(self) -> None:
        assert 0 <= self.delay_seconds_min <= self.delay_seconds_max
        assert self.delay_seconds_mean >= 0
        assert self.bytes_per_second > 0
        assert 0 <= self.loss_probability <= 1
        assert 0 <= self.reset_probability <= 1

    def delay(self, randomness: random.Random) -> float:
        """Seconds that one segment travels."""
        extra = 0.0
        if self.delay_seconds_mean:
            extra = randomness.expovariate(1 / self.delay_seconds_mean)
        return min(self.delay_seconds_min + extra, self.delay_seconds_max)


@dataclass(frozen=True, slots=True)
class NetworkOptions:
    """Options for all hosts."""

    link: LinkOptions = field(default_factory=LinkOptions)
    connect_seconds_max: float = 5.0
    """A connection attempt fails if the peer has not answered after this."""
    retransmit_seconds_min: float = 0.2
    retransmit_seconds_max: float = 1.0
    keepalive_seconds: float = 15.0
    """A connection whose peer is silent (cut off, power lost) breaks after this."""
    late_seconds_max: float = 1.0
    """The two sides of a broken connection notice it up to this far apart. Until then, frames in
    flight still arrive late, perhaps after newer ones on the next connection."""
    unsent_bytes_low: int = 64 * 1024
    """`drained` waits until the backlog is not above this."""


class FirewallRule(Enum):
    """How a firewall treats the connections that one host opens to another.

    Connections that the other host opens still work in both directions.
    """

    DROP = "drop"
    REJECT = "reject"
    DROP_NEW = "drop new"
    """New connections are dropped, and established ones stay."""


Path = tuple[str, str, Swimlane | None]


class LinkTable:
    """The present rules. Source and target are host names; lane None means every lane."""

    def __init__(self, default: LinkOptions) -> None:
        self.default = default
        self._special: dict[tuple[str, str], LinkOptions] = {}
        self._cuts: dict[Path, int] = {}
        self._cut_count = 0
        self.firewall: dict[tuple[str, str], FirewallRule] = {}

    def link(self, source: str, target: str) -> LinkOptions:
        return self._special.get((source, target), self.default)

    def shape(self, source: str, target: str, options: LinkOptions | None) -> None:
        """Set the delay, bandwidth and loss of one direction. None restores the default."""
        if options is None:
            self._special.pop((source, target), None)
        else:
            self._special[source, target] = options

    def cut(self, source: str, target: str, lane: Swimlane | None = None) -> None:
        """Let nothing through from source to target."""
        self._cut_count += 1
        self._cuts.setdefault((source, target, lane), self._cut_count)

    def uncut(self, source: str, target: str, lane: Swimlane | None = None) -> None:
        self._cuts.pop((source, target, lane), None)

    def heal(self) -> None:
        """Undo all cuts, firewall rules and special qualities."""
        self._cuts.clear()
        self.firewall.clear()
        self._special.clear()

    def is_cut(self, source: str, target: str, lane: Swimlane) -> bool:
        return (source, target, None) in self._cuts or (source, target, lane) in self._cuts

    def cuts(self) -> dict[Path, int]:
        """The paths that are cut now, each with a number.

        A path that is cut again gets a new one.
        """
        return dict(self._cuts)

    def partition(self, groups: Sequence[Sequence[str]]) -> None:
        """Cut every pair of hosts that are not in the same group, both ways."""
        for group, other in permutations(groups, 2):
            for source, target in product(group, other):
                self.cut(source, target)
