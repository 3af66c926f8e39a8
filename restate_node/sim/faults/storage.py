"""Faults of stored data: in the object store that all nodes share, and in copies on disks.

    object trouble      the repository refuses, answers late or never, or ends reads early
    full disk           writes do not fit any more, until there is space again
    rot                 bits of stored records flip, on one host of the run
    replica corruption  the checksums of a partition store fail, on one host of the run
    store loss          a log server's database is gone, or the newest of what was synced in it, on
                        one
                        host of the run
    host loss           the same, and the host does not return
    rollback            in place of such a loss: the host returns with an older copy of its data,
                        beside
                        a host that was away meanwhile

Corruption and loss stay within the replication: they affect one host of a run, corruption only hits
what others have, too, and the others keep their synced data. Two stores are lost only in a scenario
beyond the tolerated losses. The scenario of a run selects the faults.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum
from random import Random
from typing import Final, TypeAlias

from restate_node.sim.faults.budget import FaultBudget
from restate_node.sim.scenario import DataLossKind, Scenario

ROTTEN_RECORDS_MAX: Final = 4
DAMAGED_STORES_MAX: Final = 6
ROLLBACK_PROBABILITY: Final = 0.4
OBJECT_FAILURES_MAX: Final = 3
OBJECT_WEIGHTS: Final = (2, 2, 2, 2, 5, 2)
"""The weights of the faults, in the order of `ObjectFault`. Reads that end early without an error
are hard to detect."""


class ObjectFault(Enum):
    """The ways in which the simulated object store can fail."""

    OUTAGE = "is out"
    REFUSED = "refuses"
    LOST_ANSWERS = "loses answers"
    CUT = "breaks reads off"
    SHORT = "ends reads early"
    SLOW = "is slow"


@dataclass(frozen=True, slots=True)
class ObjectStoreFailure:
    at: float
    kind: ObjectFault
    probability: float
    seconds: float

    def __str__(self) -> str:
        return f"object store {self.kind.value}, p={self.probability:.1f}, for {self.seconds:.3f}s"


@dataclass(frozen=True, slots=True)
class FullDisk:
    at: float
    host: str
    free_bytes: int
    """The free space that is left, without the node's reserved file, whose space is taken, too."""
    seconds: float

    def __str__(self) -> str:
        return f"disk of {self.host} has {self.free_bytes} bytes left for {self.seconds:.3f}s"


@dataclass(frozen=True, slots=True)
class BitRot:
    at: float
    host: str
    seconds: float = 0.0

    def __str__(self) -> str:
        return f"a bit of a record stored on {self.host} flips"


@dataclass(frozen=True, slots=True)
class ReplicaCorruption:
    at: float
    host: str
    partition: int
    seconds: float = 0.0

    def __str__(self) -> str:
        return f"the store of partition {self.partition} on {self.host} is damaged"


@dataclass(frozen=True, slots=True)
class StoreLoss:
    at: float
    host: str
    seconds: float

    def __str__(self) -> str:
        return f"the log store of {self.host} is gone, host back after {self.seconds:.3f}s"


@dataclass(frozen=True, slots=True)
class HostLoss(StoreLoss):
    def __str__(self) -> str:
        return f"{self.host} is gone with its log store"


@dataclass(frozen=True, slots=True)
class Rollback(StoreLoss):
    """A host returns with an older copy of its data. `faults.rollback` has the steps."""

    is_whole: bool
    """The copy replaces the whole data directory, or else only the log store."""

    def __str__(self) -> str:
        what = "data directory" if self.is_whole else "log store"
        return f"{self.host} restarts, and later returns with its former {what}"


StorageFault: TypeAlias = ObjectStoreFailure | FullDisk | BitRot | ReplicaCorruption | StoreLoss


def plan_storage(
    objects: Random, losses: Random, hosts: Sequence[str], budget: FaultBudget, scenario: Scenario
) -> list[StorageFault]:
    """Plan the storage faults that the scenario allows, in addition to all other faults."""
    faults: list[StorageFault] = []
    if budget.faults_max == 0:
        return faults
    if scenario.snapshots is not None:
        faults += _object_failures(objects, budget)
    match scenario.losses:
        case DataLossKind.NONE:
            pass
        case DataLossKind.ROT:
            host = losses.choice(list(hosts))
            for _ in range(losses.randint(1, ROTTEN_RECORDS_MAX)):
                faults.append(BitRot(round(losses.uniform(1, budget.seconds), 3), host))
        case DataLossKind.REPLICA:
            host = losses.choice(list(hosts))
            for _ in range(losses.randint(2, DAMAGED_STORES_MAX)):
                at = round(losses.uniform(0, budget.seconds), 3)
                faults.append(ReplicaCorruption(at, host, losses.randrange(scenario.partitions)))
        case DataLossKind.HOST:
            at = losses.uniform(0.2, 0.8) * budget.seconds
            faults.append(HostLoss(round(at, 3), losses.choice(list(hosts)), 0.0))
        case DataLossKind.BEYOND:
            for host in losses.sample(list(hosts), 2):
                at = losses.uniform(0.2, 0.8) * budget.seconds
                faults.append(StoreLoss(round(at, 3), host, round(losses.uniform(0.1, 2.0), 3)))
        case DataLossKind.STORE:
            at = losses.uniform(0.2, 0.8) * budget.seconds
            away = losses.uniform(0.1, 0.2) * budget.seconds
            loss = round(at, 3), losses.choice(list(hosts)), round(away, 3)
            is_rollback = losses.random() < ROLLBACK_PROBABILITY
            faults.append(
                Rollback(*loss, losses.random() < 0.7) if is_rollback else StoreLoss(*loss)
            )
    return faults


def _object_failures(rng: Random, budget: FaultBudget) -> list[StorageFault]:
    """Plan object store faults that do not overlap, because it can have only one at a time."""
    count = rng.randint(0, OBJECT_FAILURES_MAX)
    span = budget.seconds / max(1, count)
    return [
        ObjectStoreFailure(
            round(span * number + rng.uniform(0, span / 3), 3),
            rng.choices(list(ObjectFault), OBJECT_WEIGHTS)[0],
            rng.choice((0.1, 0.3, 0.7)),
            round(rng.uniform(0.1, span * 2 / 3), 3),
        )
        for number in range(count)
    ]
