"""Faults that leave all nodes alive and connected, but slow them down; see `nemesis`.

    wrong clock     the wall clock of a host jumps, by seconds or hours, and back
    slow CPU        each callback of a host takes time, so that its loop is late for everything
    slow disks      all of them at once, so that none is better than another

No leader may move because of them (C6). So they come twice: in a schedule with all other faults,
and alone, in the last part of some runs.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from random import Random
from typing import Final, TypeAlias

from restate_node.sim.faults.budget import FaultBudget
from restate_node.sim.faults.disks import SLOW_SECONDS, SlowDisk
from restate_node.types.options.gossip import GossipOptions

HOUR_MS: Final = 3_600_000
CLOCK_ERRORS_MS: Final = tuple(
    sign * error for sign in (-1, 1) for error in (1_200, 2_500, 60_000, HOUR_MS, 5 * HOUR_MS)
)
CLOCKS_APART_SECONDS: Final = 0.2 + GossipOptions().time_skew_threshold_ms / 1000
"""By how much more a timer may ring early. A node follows the other clocks if its own differs by
more than the threshold.
"""
STEP_SECONDS: Final = (0.000_3, 0.001, 0.003, 0.01)
"""The time that a callback takes on a slow CPU. A node runs about 1,000 a second, so the slowest
CPUs are overloaded."""
PROBABILITY: Final = 0.3


@dataclass(frozen=True, slots=True)
class ClockSkew:
    at: float
    host: str
    ahead_ms: int
    seconds: float

    def __str__(self) -> str:
        return f"clock of {self.host} jumps by {self.ahead_ms / 1000:.1f}s, for {self.seconds:.3f}s"


@dataclass(frozen=True, slots=True)
class SlowCpu:
    at: float
    host: str
    step_seconds: float
    seconds: float

    def __str__(self) -> str:
        step_ms = self.step_seconds * 1000
        return f"{self.host} needs {step_ms:.1f} ms for each callback, for {self.seconds:.3f}s"


TimingFault: TypeAlias = ClockSkew | SlowCpu | SlowDisk


def plan_timing_faults(
    rng: Random, hosts: Sequence[str], budget: FaultBudget
) -> tuple[TimingFault, ...]:
    """In some runs, a wrong clock, a slow CPU, or both."""
    clock = _wrong_clock(rng, hosts, budget.seconds)
    processor = _slow_processor(rng, rng.choice(list(hosts)), budget.seconds)
    chosen = tuple(strain for strain in (clock, processor) if rng.random() < PROBABILITY)
    return chosen if budget.faults_max > 0 else ()


def plan_only_timing_faults(
    rng: Random, hosts: Sequence[str], seconds: float
) -> tuple[TimingFault, ...]:
    """Plan slow CPUs on all hosts, as in a flood of requests, and one wrong clock.

    All disks are slow in only some runs, because slow disks delay a wrong move of leaders until the
    run is over, and so hide it.
    """
    clock = _wrong_clock(rng, hosts, seconds)
    processors = [_slow_processor(rng, host, seconds) for host in hosts]
    disks = [SlowDisk(0.0, host, rng.choice(SLOW_SECONDS), seconds) for host in hosts]
    return (clock, *processors, *(disks if rng.random() < PROBABILITY else ()))


def _wrong_clock(rng: Random, hosts: Sequence[str], seconds: float) -> ClockSkew:
    at, lasting = _span(rng, seconds)
    return ClockSkew(at, rng.choice(list(hosts)), rng.choice(CLOCK_ERRORS_MS), lasting)


def _slow_processor(rng: Random, host: str, seconds: float) -> SlowCpu:
    at, lasting = _span(rng, seconds)
    return SlowCpu(at, host, rng.choice(STEP_SECONDS), lasting)


def _span(rng: Random, seconds: float) -> tuple[float, float]:
    """Draw a fault's start and length, which is at least a third of the time."""
    at = round(rng.uniform(0, seconds / 3), 3)
    return at, round(rng.uniform(seconds / 3, seconds - at), 3)
