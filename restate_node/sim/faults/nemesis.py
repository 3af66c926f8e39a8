"""Plans the faults of a run: a schedule that depends only on the seed, made before the run.

So the schedule can be printed before the run and together with its failure, and shortened by hand.
And a changed product meets the same faults.

    seed, hosts, FaultBudget ─▶ plan ─▶ (Fault, Fault, …) by time ─▶ `injection`, one task each

    crash      kill -9, or the power goes; the host is started again later
    restart    SIGTERM, for one host after the other; a process that is too slow is killed
    blackout   the power of all hosts goes at once; they return one by one
    pause      SIGSTOP; the world goes on without the process
    isolation  a host is cut off: both ways, only what it sends, only what it is sent; all of it
               or one swimlane
    bad link   slow, lossy, connections that break: late frames, after newer ones
    resets     all connections between two hosts break at once
    stall      no sync of a disk ends before its time
    disk error a sync or write fails; the host is restarted by its operator
    busy disk  compaction is behind: writes are refused now and then
    full disk  writes do not fit; the host is restarted when they do

`storage` plans faults of stored copies and of the object store, `timing` wrong
clocks and slow CPUs, `links` a long cut of one link,
`disks` a disk that hangs or is slow for long.

Invariants: equal arguments give equal schedules; the budget holds at every instant.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import Enum
from random import Random
from typing import Final, TypeAlias

from restate_node.runtime.simulated.hosts import CrashKind
from restate_node.runtime.simulated.random_streams import RandomStreams
from restate_node.sim.faults.budget import FaultBudget
from restate_node.sim.faults.disks import FailingDisk, HungDisk, SlowDisk, draw_failing_disk
from restate_node.sim.faults.links import CutLink, plan_cut
from restate_node.sim.faults.storage import FullDisk, StorageFault, StoreLoss, plan_storage
from restate_node.sim.faults.timing import TimingFault, plan_timing_faults
from restate_node.sim.scenario import DataLossKind, Scenario
from restate_node.types.messages.fabric import Swimlane


class Direction(Enum):
    """Which frames of an isolated host are lost."""

    BOTH = "both ways"
    OUT = "what it sends"
    IN = "what it is sent"


class DiskOperation(Enum):
    """What fails on a broken disk."""

    SYNC = "sync"
    WRITE = "write"
    FILE = "write files"


@dataclass(frozen=True, slots=True)
class Crash:
    at: float
    host: str
    death: CrashKind
    seconds: float

    def __str__(self) -> str:
        return f"{self.host} {self.death.value}, back after {self.seconds:.3f}s"


@dataclass(frozen=True, slots=True)
class Restart:
    at: float
    host: str
    seconds: float

    def __str__(self) -> str:
        return f"{self.host} stops in order, back after {self.seconds:.3f}s"


@dataclass(frozen=True, slots=True)
class PowerOutage:
    """All hosts lose power. `seconds` is how long each stays away, in the order of `hosts`."""

    at: float
    hosts: tuple[str, ...]
    down_seconds: tuple[float, ...]

    @property
    def seconds(self) -> float:
        return max(self.down_seconds)

    def __str__(self) -> str:
        back = ", ".join(
            f"{host} back after {seconds:.3f}s"
            for host, seconds in zip(self.hosts, self.down_seconds, strict=True)
        )
        return f"blackout: {back}"


@dataclass(frozen=True, slots=True)
class Pause:
    at: float
    host: str
    seconds: float

    def __str__(self) -> str:
        return f"{self.host} frozen for {self.seconds:.3f}s"


@dataclass(frozen=True, slots=True)
class Isolation:
    at: float
    host: str
    direction: Direction
    lane: Swimlane | None
    seconds: float

    def __str__(self) -> str:
        lane = "all lanes" if self.lane is None else f"lane {self.lane.name.lower()}"
        return f"{self.host} cut off, {self.direction.value}, {lane}, for {self.seconds:.3f}s"


@dataclass(frozen=True, slots=True)
class LossyLink:
    at: float
    hosts: tuple[str, str]
    delay_seconds_mean: float
    loss_probability: float
    reset_probability: float
    seconds: float

    def __str__(self) -> str:
        one, other = self.hosts
        return (
            f"bad link {one} <-> {other}: delay {self.delay_seconds_mean:.3f}s, "
            f"loss {self.loss_probability:.3f}, resets {self.reset_probability:.4f}, "
            f"for {self.seconds:.3f}s"
        )


@dataclass(frozen=True, slots=True)
class ConnectionResets:
    at: float
    hosts: tuple[str, str]
    seconds: float = 0.0

    def __str__(self) -> str:
        return f"connections {self.hosts[0]} <-> {self.hosts[1]} break"


@dataclass(frozen=True, slots=True)
class Stall:
    at: float
    host: str
    seconds: float

    def __str__(self) -> str:
        return f"disk of {self.host} stalls for {self.seconds:.3f}s"


@dataclass(frozen=True, slots=True)
class DiskError:
    at: float
    host: str
    operation: DiskOperation
    seconds: float

    def __str__(self) -> str:
        what = self.operation.value
        return f"disk of {self.host} fails to {what}, restart after {self.seconds:.3f}s"


@dataclass(frozen=True, slots=True)
class BusyDisk:
    at: float
    host: str
    probability: float
    seconds: float

    def __str__(self) -> str:
        return f"disk of {self.host} is busy, p={self.probability:.1f}, for {self.seconds:.3f}s"


Fault: TypeAlias = (
    Crash
    | Restart
    | PowerOutage
    | Pause
    | Isolation
    | LossyLink
    | ConnectionResets
    | Stall
    | DiskError
    | BusyDisk
    | FailingDisk
    | StorageFault
    | TimingFault
    | CutLink
)

IMPAIRING: Final = (
    Crash,
    Restart,
    Pause,
    Isolation,
    Stall,
    DiskError,
    FullDisk,
    HungDisk,
    SlowDisk,
)
"""The faults that take a host away, which the budget counts."""
COMPANION_PROBABILITY: Final = 0.6
LONG_CUT_PROBABILITY: Final = 0.1
FAILING_DISK_PROBABILITY: Final = 0.1
LONG_SECONDS: Final = (8.5, 12.0)
RESTART_SECONDS: Final = (0.1, 0.6, 1.5, 1.5)
DRAWS_MAX: Final = 20
"""How often a fault is drawn before it is left out of a full schedule."""
RECOVERY_SECONDS_MAX: Final = 1.0
"""Between two faults that take a host away, up to this much time passes."""


def end(fault: Fault) -> float:
    """When the fault is over."""
    return fault.at + fault.seconds


def plan(
    randomness: Random, hosts: Sequence[str], budget: FaultBudget, given: Sequence[Fault] = ()
) -> tuple[Fault, ...]:
    """Draw a fault schedule within the budget, which includes the `given` faults.

    It is sorted by time, counted from the start of the fault phase.
    """
    faults: list[Fault] = list(given)
    makers, weights = zip(*_kinds(randomness, hosts, budget), strict=True)
    for _ in range(randomness.randint(budget.faults_min, budget.faults_max)):
        make = randomness.choices(makers, weights)[0]
        for _ in range(DRAWS_MAX):
            fault = make()
            if _fits(fault, faults, budget, randomness.uniform(0, RECOVERY_SECONDS_MAX)):
                faults.append(fault)
                break
    return tuple(sorted(faults, key=lambda fault: fault.at))


def plan_all(
    streams: RandomStreams, hosts: Sequence[str], budget: FaultBudget, scenario: Scenario
) -> tuple[Fault, ...]:
    """The schedule of a run. Each kind has its own random stream, so it does not affect others."""
    given = _long_fault(streams.stream("nemesis/long cut"), hosts, budget, scenario)
    faults: list[Fault] = list(plan(streams.stream("nemesis"), hosts, budget, given))
    objects, losses = streams.stream("nemesis/objects"), streams.stream("nemesis/losses")
    storage = plan_storage(objects, losses, hosts, budget, scenario)
    faults += storage
    faults += plan_timing_faults(streams.stream("nemesis/strain"), hosts, budget)
    faults += plan_cut(streams.stream("nemesis/cut link"), hosts, budget)
    for loss in storage:
        if type(loss) is StoreLoss and losses.random() < COMPANION_PROBABILITY:
            faults.append(_companion(losses, loss, hosts, budget))
    if scenario.has_maintenance and budget.faults_max > 0:
        faults += _rolling_restart(streams.stream("nemesis/restarts"), hosts, budget, faults)
    return tuple(sorted(faults, key=lambda fault: fault.at))


def _rolling_restart(
    rng: Random, hosts: Sequence[str], budget: FaultBudget, others: Sequence[Fault]
) -> list[Fault]:
    """Restart one host after the other, each as soon as the budget allows."""
    restarts: list[Fault] = []
    at = rng.uniform(0, budget.seconds / 3)
    for host in rng.sample(hosts, len(hosts)):
        seconds = rng.choice(RESTART_SECONDS)
        while at < budget.seconds:
            restart = Restart(round(at, 3), host, seconds)
            at += rng.uniform(0, RECOVERY_SECONDS_MAX)
            if _fits(restart, [*others, *restarts], budget, 0.0):
                restarts.append(restart)
                break
    return restarts


def _long_fault(
    rng: Random, hosts: Sequence[str], budget: FaultBudget, scenario: Scenario
) -> tuple[Fault, ...]:
    """Plan at most one long fault: an isolated host, or a failing disk.

    The isolation lasts longer than a status may be outdated (H1). The disk fails for so long that
    leaders move away. Runs that also lose a store get neither, because the cluster might then need
    two hosts that are both missing.
    """
    seconds = round(rng.uniform(*LONG_SECONDS), 3)
    host, draw = rng.choice(list(hosts)), rng.random()
    chosen = draw < LONG_CUT_PROBABILITY + FAILING_DISK_PROBABILITY
    has_room = budget.impaired_hosts_max > 0 and budget.faults_max > 0
    is_tolerated = scenario.losses in (DataLossKind.NONE, DataLossKind.ROT, DataLossKind.REPLICA)
    if not (chosen and has_room and is_tolerated and seconds < budget.seconds):
        return ()
    at = round(rng.uniform(0, budget.seconds - seconds), 3)
    if draw >= LONG_CUT_PROBABILITY:
        return (draw_failing_disk(rng, hosts, at, seconds),)
    return (Isolation(at, host, Direction.BOTH, None, seconds),)


def _companion(rng: Random, loss: StoreLoss, hosts: Sequence[str], budget: FaultBudget) -> Fault:
    """Plan a crash of a second host that overlaps the loss of a store.

    It lasts from just before the loss until after the loss is detected. It tests that the one
    remaining log server does not decide alone which records were lost.
    """
    other = rng.choice([host for host in hosts if host != loss.host])
    at = max(0.0, loss.at - rng.uniform(0.01, 0.2))
    seconds = min(loss.seconds + rng.uniform(1.0, 3.0), budget.seconds - at)
    return Crash(round(at, 3), other, CrashKind.POWER_LOST, round(seconds, 3))


def _fits(fault: Fault, others: list[Fault], budget: FaultBudget, recovery: float) -> bool:
    if end(fault) > budget.seconds:
        return False
    away = [other for other in others if isinstance(other, (*IMPAIRING, PowerOutage))]
    near = [o for o in away if o.at < end(fault) + recovery and fault.at < end(o) + recovery]
    if isinstance(fault, PowerOutage):
        former = [other for other in others if isinstance(other, PowerOutage)]
        return len(former) < budget.blackouts_max and not near
    if not isinstance(fault, IMPAIRING):
        return True
    if any(isinstance(other, PowerOutage) for other in near):
        return False
    return len(near) < budget.impaired_hosts_max and fault.host not in map(_host, near)


def _host(fault: Fault) -> str:
    return fault.host if isinstance(fault, IMPAIRING) else ""


def _kinds(
    rng: Random, hosts: Sequence[str], budget: FaultBudget
) -> list[tuple[Callable[[], Fault], int]]:
    """For each kind of fault, a function that draws one, and its weight."""

    def at() -> float:
        return round(rng.uniform(0, budget.seconds), 3)

    def down() -> float:
        """Draw the length of an absence.

        Short and long ones are equally frequent, because they cause different problems.
        """
        shortest = 0.05
        return round(shortest * (budget.down_seconds_max / shortest) ** rng.random(), 3)

    def pair() -> tuple[str, str]:
        one, other = rng.sample(hosts, 2)
        return one, other

    def on_host(kind: Callable[..., Fault], *choices: Sequence[object]) -> Fault:
        details = [rng.choice(values) for values in choices]
        return kind(at(), rng.choice(hosts), *details, down())

    def blackout() -> Fault:
        seconds = tuple(down() for _ in hosts)
        return PowerOutage(at(), tuple(hosts), seconds)

    def bad_link() -> Fault:
        delay, loss, reset = (0.0005, 0.005, 0.03), (0.0, 0.01, 0.1), (0.0, 0.0, 0.002, 0.01)
        return LossyLink(
            at(), pair(), rng.choice(delay), rng.choice(loss), rng.choice(reset), down()
        )

    return [
        (lambda: on_host(Crash, list(CrashKind)), 6),
        (blackout, 2),
        (lambda: on_host(Pause), 3),
        (lambda: on_host(Isolation, [Direction.BOTH, *Direction], [None, None, *Swimlane]), 4),
        (bad_link, 2),
        (lambda: ConnectionResets(at(), pair()), 2),
        (lambda: on_host(Stall), 1),
        (lambda: on_host(DiskError, list(DiskOperation)), 1),
        (lambda: on_host(BusyDisk, [0.1, 0.5]), 1),
        (lambda: on_host(FullDisk, [0, 1_000, 10_000]), 1),
    ]
