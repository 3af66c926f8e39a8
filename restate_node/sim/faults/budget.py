"""Limits the faults of a run, so that each violation is a bug of the product.

With replication 2, three nodes tolerate the loss of one. While one node at a time is down, the
cluster must soon continue. While all of them are down for a moment, it may stop, but nothing may be
*wrong* afterwards, because disks keep synced data. The budget never allows the loss of more synced
copies than the replication tolerates: the cluster would then follow other rules (refuse requests,
or report lost data), which need other checkers.
"""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class FaultBudget:
    """Limits of one schedule. Times are seconds of the simulation."""

    seconds: float = 14.0
    """All faults begin within this time, and end before it is over."""
    faults_min: int = 3
    faults_max: int = 9
    impaired_hosts_max: int = 1
    """The most hosts that are dead, frozen, cut off or without a disk at one time, blackouts
    aside."""
    blackouts_max: int = 1
    """How often all hosts may lose power together."""
    down_seconds_max: float = 5.0
    """A host that is impaired is back after this."""

    def __post_init__(self) -> None:
        assert 0 <= self.faults_min <= self.faults_max
        assert self.impaired_hosts_max >= 0 and self.blackouts_max >= 0
        assert 0 < self.down_seconds_max <= self.seconds


QUIET = FaultBudget(faults_min=0, faults_max=0)
"""No faults at all: every failure is a bug in normal operation."""
