"""The faults of a run, as a function of its seed. The timing of the processes is not repeatable."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from enum import StrEnum
from random import Random
from typing import Final

NODES: Final = 3
LASTS_S: Final = (0.5, 3.0, 10.0)
"""Too short to be noticed; long enough for new leaders; long enough for new replicas."""


class Kind(StrEnum):
    """What happens to a node. `faults` has the details."""

    KILL = "kill"
    PAUSE = "pause"
    HUNG_DISK = "hung-disk"
    SLOW_DISK = "slow-disk"
    CUT_LINK = "cut-link"
    CUT_OFF = "cut-off"
    DAMAGE_PARTITIONS = "damage-partitions"
    WIPE_PARTITIONS = "wipe-partitions"
    DAMAGE_LOG = "damage-log"
    WIPE_NODE = "wipe-node"
    GROW_AND_RETIRE = "grow-and-retire"
    REPLACE_DEAD = "replace-dead"


DISK_KINDS: Final = (Kind.HUNG_DISK, Kind.SLOW_DISK)
"""These need a C compiler."""


@dataclass(frozen=True, slots=True)
class Fault:
    """`victim` and `other` are positions among the nodes; `seed` chooses the details."""

    kind: Kind
    victim: int
    other: int
    lasts_s: float
    seed: int


def plan(seed: int, kinds: Sequence[Kind] = tuple(Kind)) -> Iterator[Fault]:
    """Endless. Each kind comes once before any comes again, so short runs have many kinds."""
    rng = Random(seed)
    while True:
        for kind in rng.sample(kinds, len(kinds)):
            victim, other = rng.sample(range(NODES), 2)
            yield Fault(kind, victim, other, rng.choice(LASTS_S), rng.getrandbits(32))
