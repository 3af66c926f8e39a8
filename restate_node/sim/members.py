"""Runs in which hosts have several members. Each member is a machine of the world.

    n1  n1b  n1c      n2  n2b      n3

Faults hit each member by itself. As in the product, the further members end with the first, and it
starts them when it is ready. `sim.hosts` has the runs in which members retire and hosts are lost.
"""

from __future__ import annotations

from dataclasses import replace
from random import Random
from typing import Final

from restate_node.sim.scenario import DataLossKind
from restate_node.sim.world import WorldOptions

PROBABILITY: Final = 0.5
"""The probability of further members, in runs without operators, growth and lost stores."""
FURTHER_MEMBERS: Final = (1, 2, 2, 3)
LETTERS: Final = "bcd"


def with_members(options: WorldOptions, rng: Random) -> WorldOptions:
    """Add further members to some hosts, in some runs."""
    scenario = options.scenario
    keeps_stores = scenario.losses in (DataLossKind.NONE, DataLossKind.ROT, DataLossKind.REPLICA)
    if scenario.has_operator or scenario.grows or not keeps_stores or rng.random() >= PROBABILITY:
        return options
    hosts = rng.choices(options.hosts, k=rng.choice(FURTHER_MEMBERS))
    members = {
        host + LETTERS[index]: (host, index + 2)
        for host in options.hosts
        for index in range(hosts.count(host))
    }
    return replace(options, hosts=(*options.hosts, *members), members=members)
