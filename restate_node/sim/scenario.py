"""The scenario of a run, chosen by the seed: everything besides faults of processes and networks.

    snapshots   a repository on the simulated object store, with its policy and its retention
    durability  the mode that says what may be trimmed, and how soon
    pace        what the product does every half minute, often enough for a run of half a minute
    losses      copies that rot, lost or corrupted stores, a lost host: within the replication
    growth      a single node without a repository, which gets two others after it has trimmed

One run has all of one kind and little of another, so that each combination comes up within a few
dozen seeds and none hides the other.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from enum import Enum
from random import Random
from typing import Final

from restate_node.roles.worker.leader import log_trimmer
from restate_node.roles.worker.replica import applier, buffered_rows, store_cleanup
from restate_node.roles.worker.snapshots import exports
from restate_node.roles.worker.snapshots import snapshotter as snapshots
from restate_node.runtime.simulated.patching import Patch, replaced
from restate_node.sim.load import WorkloadSpec
from restate_node.types.options.choices import DurabilityMode

DESTINATION: Final = "s3://simulated/backup"
"""The URL of the snapshot repository. Any bucket name means the simulated bucket; only the prefix
counts."""
COPY_IDLE_SECONDS: Final = 5.0


class DataLossKind(Enum):
    """Corruption of records that were stored durably."""

    NONE = "none"
    ROT = "rot"
    """Bits flip, on one host of the run."""
    STORE = "store"
    """One log server loses its database."""
    HOST = "host"
    """One host is gone with its log store, and so no node reports the loss."""
    REPLICA = "replica"
    """Partition stores are corrupted, on one host of the run."""
    BEYOND = "beyond what is tolerated"
    """Two log servers lose theirs, and records have two copies: some are lost permanently. The
    cluster may then refuse any request, but its answers must be true."""


@dataclass(frozen=True, slots=True)
class SnapshotPolicy:
    """When leaders publish snapshots, and how many snapshots are kept."""

    every_records: int | None = None
    every_ms: int | None = None
    retained: int = 1


@dataclass(frozen=True, slots=True)
class PollIntervals:
    """Polling intervals in seconds, for constants of the product that are longer than a run."""

    flush: float = 2.0
    snapshot_check: float = 0.4
    repository_poll: float = 3.0
    durability: float = 0.8

    def patches(self) -> list[Patch]:
        """The patches that shorten the product's polling intervals for a run.

        They also shrink buffers and work per turn, because a run's partitions have few records.
        """
        return [
            replaced(applier, "FLUSH_INTERVAL_S", self.flush),
            replaced(applier, "FULL_SLICES_PER_TURN_MAX", 1),
            replaced(buffered_rows, "UNWRITTEN_ROWS_MAX", 192),
            replaced(buffered_rows, "UNWRITTEN_BYTES_MAX", 128 * 1024),
            replaced(snapshots, "CHECK_INTERVAL_S", self.snapshot_check),
            replaced(snapshots, "REFRESH_INTERVAL_S", self.repository_poll),
            replaced(exports, "IDLE_S_MAX", COPY_IDLE_SECONDS),
            replaced(log_trimmer, "PROPOSE_INTERVAL_S", self.durability),
            replaced(store_cleanup, "INTERVAL_S", self.flush / 4),
            replaced(log_trimmer, "ROUNDS_PER_TRIM", 1),
        ]


@dataclass(frozen=True, slots=True)
class Scenario:
    """The scenario of one run. By default there are no operators and no snapshots."""

    snapshots: SnapshotPolicy | None = None
    durability: DurabilityMode | None = None
    trim_delay_ms: int = 0
    pace: PollIntervals = PollIntervals()
    losses: DataLossKind = DataLossKind.NONE
    has_operator: bool = False
    partitions: int = 2
    hosts: int = 3
    load: WorkloadSpec | None = None
    """The invocations of the run. None: the cluster is used for its logs and state only."""
    has_schedules: bool = False
    has_ingestion: bool = False
    """Whether producers ingest records. Like schedules, they need a run with invocations."""
    quiet_seconds: float = 0.0
    """The length of the final phase without activity, in which the cluster must change nothing."""
    grows: bool = False
    """The first host is alone until it has trimmed its logs. Faults begin as the others join."""
    replacement_delay_ms: int | None = 5_000
    """Short, so that faults move replicas. None: the default, and the run ends with a reboot."""

    @property
    def has_maintenance(self) -> bool:
        return self.load is not None and self.load.has_maintenance


PLAIN: Final = Scenario()

_MODES: Final = (
    None,
    None,
    DurabilityMode.BALANCED,
    DurabilityMode.SNAPSHOT_ONLY,
    DurabilityMode.SNAPSHOT_AND_REPLICA_SET,
    DurabilityMode.NONE,
)
BEYOND_PROBABILITY: Final = 0.05
GROWTH_PROBABILITY: Final = 0.12
DAMAGE_PROBABILITY: Final = 0.25
HOST_LOSS_PROBABILITY: Final = 0.35
REBOOT_PROBABILITY: Final = 0.35
QUIET_SECONDS: Final = 42.0
MANY_PARTITIONS: Final = 24
"""The default of a real cluster. This many partitions double the time of a run."""
MANY_PARTITIONS_PROBABILITY: Final = 0.06


def choose(rng: Random) -> Scenario:
    """Draw the scenario of a run: its settings, its data losses, and whether the cluster grows."""
    scenario = _tolerable(rng)
    if rng.random() < BEYOND_PROBABILITY:
        return replace(
            scenario, losses=DataLossKind.BEYOND, hosts=5, has_operator=False, quiet_seconds=0
        )
    if rng.random() < GROWTH_PROBABILITY:
        scenario = replace(
            scenario, grows=True, snapshots=None, durability=None, losses=DataLossKind.NONE
        )
    if scenario.losses is DataLossKind.NONE and rng.random() < DAMAGE_PROBABILITY:
        scenario = replace(scenario, losses=DataLossKind.REPLICA)
    if scenario.losses is DataLossKind.STORE and rng.random() < HOST_LOSS_PROBABILITY:
        scenario = replace(scenario, losses=DataLossKind.HOST, has_operator=True)
    return scenario


def with_replacement_delay(scenario: Scenario, rng: Random) -> Scenario:
    """Choose the replacement delay.

    A run that loses a host gets a short delay, since the run would end before the default one has
    passed.
    """
    may_reboot = scenario.losses is DataLossKind.NONE and not scenario.quiet_seconds
    if may_reboot and rng.random() < REBOOT_PROBABILITY:
        return replace(scenario, replacement_delay_ms=None)
    return replace(scenario, replacement_delay_ms=rng.choice((1_000, 5_000)))


def _tolerable(rng: Random) -> Scenario:
    has_snapshots = rng.random() < 0.8
    return Scenario(
        snapshots=_policy(rng) if has_snapshots else None,
        durability=rng.choice(_MODES),
        trim_delay_ms=rng.choice((0, 0, 300, 2_000)),
        pace=PollIntervals(
            rng.uniform(0.5, 4), rng.uniform(0.2, 1), rng.uniform(1, 4), rng.uniform(0.4, 2)
        ),
        losses=rng.choices((DataLossKind.NONE, DataLossKind.ROT, DataLossKind.STORE), (6, 2, 2))[0],
        has_operator=rng.random() < 0.5,
        partitions=rng.choice((2, 2, 2, 5)),
        quiet_seconds=QUIET_SECONDS if rng.random() < 0.15 else 0.0,
    )


def _policy(rng: Random) -> SnapshotPolicy:
    """Choose a policy that takes snapshots by record count, by age, or by both."""
    kind = rng.randrange(3)
    return SnapshotPolicy(
        every_records=rng.choice((3, 10, 30)) if kind != 1 else None,
        every_ms=rng.choice((500, 2_000)) if kind != 0 else None,
        retained=rng.choice((1, 1, 2, 4)),
    )
