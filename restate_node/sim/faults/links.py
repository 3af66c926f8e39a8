"""A link between two hosts is cut for a long time, while both still reach all others; see
`nemesis`. It takes no host away.

Calls must find a detour (V5). So the fault comes twice: in a schedule with all other faults, where
nothing may go wrong, and alone at the end of some runs, where the calls must also succeed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass
from random import Random
from typing import Final

from restate_node.runtime.simulated.network import SimNetwork
from restate_node.sim.faults.budget import FaultBudget

PROBABILITY: Final = 0.25
BOTH_WAYS_PROBABILITY: Final = 0.7
HOSTS_MIN: Final = 3


@dataclass(frozen=True, slots=True)
class CutLink:
    at: float
    hosts: tuple[str, str]
    both_ways: bool
    """Whether both directions are cut. Otherwise only the frames of the first host are lost."""
    seconds: float

    def __str__(self) -> str:
        arrow = "<->" if self.both_ways else "->"
        return f"link {self.hosts[0]} {arrow} {self.hosts[1]} cut, for {self.seconds:.3f}s"


def plan_cut(rng: Random, hosts: Sequence[str], budget: FaultBudget) -> tuple[CutLink, ...]:
    """Plan, in some runs, a cut that lasts for a third of the time or more."""
    seconds = round(rng.uniform(budget.seconds / 3, budget.seconds), 3)
    at = round(rng.uniform(0, budget.seconds - seconds), 3)
    return _sometimes(rng, hosts, at, seconds) if budget.faults_max > 0 else ()


def plan_cut_alone(rng: Random, hosts: Sequence[str], seconds: float) -> tuple[CutLink, ...]:
    """Plan a cut of the link between two random hosts, for a phase without other faults.

    The cut lasts for all `seconds` of that phase. Most runs get no cut: the result is then empty.
    """
    return _sometimes(rng, hosts, 0.0, seconds)


def _sometimes(rng: Random, hosts: Sequence[str], at: float, seconds: float) -> tuple[CutLink, ...]:
    if len(hosts) < HOSTS_MIN or rng.random() >= PROBABILITY:
        return ()
    one, other = rng.sample(hosts, 2)
    return (CutLink(at, (one, other), rng.random() < BOTH_WAYS_PROBABILITY, seconds),)


async def cut_link(fault: CutLink, network: SimNetwork) -> None:
    network.cut(*fault.hosts, both_ways=fault.both_ways)
    await asyncio.sleep(fault.seconds)
    network.uncut(*fault.hosts, both_ways=fault.both_ways)
