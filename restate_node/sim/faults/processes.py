"""Faults of single processes of a node; see `nemesis`. They take no host away."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from random import Random
from typing import Final

from restate_node.sim.faults.budget import Budget

KILLS_MAX: Final = 4


@dataclass(frozen=True, slots=True)
class ProcessKill:
    at: float
    host: str
    number: int
    seconds: float = 0.0

    def __str__(self) -> str:
        return f"ingress process {self.number} of {self.host} killed"


def plan_kills(
    rng: Random, hosts: Sequence[str], budget: Budget, processes: int
) -> list[ProcessKill]:
    """`processes` is their number on each host, with the main one."""
    count = rng.randint(1, KILLS_MAX) if processes > 1 and budget.faults_max > 0 else 0
    times = [round(rng.uniform(0, budget.seconds), 3) for _ in range(count)]
    return [ProcessKill(at, rng.choice(hosts), rng.randrange(1, processes)) for at in times]
