"""The lasting faults that test the diagnosis, each with the finding that it must report first."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from random import Random
from typing import Final, NamedTuple

from restate_node.protocol.diagnosis.catalog import FindingCode
from restate_node.roles.metadata_server.storage import DIRECTORY as METADATA_STORE
from restate_node.roles.worker.replica.partition_store import store_path
from restate_node.runtime.simulated.hosts import CrashKind
from restate_node.sim.faults.injection import carry_out
from restate_node.sim.faults.links import CutLink
from restate_node.sim.faults.nemesis import Crash, Direction, Fault, Isolation, Pause, Stall
from restate_node.sim.faults.storage import FullDisk, ObjectFault, ObjectStoreFailure, StoreLoss
from restate_node.sim.faults.timing import ClockSkew
from restate_node.sim.operators.commands import read_configuration, write_configuration
from restate_node.sim.operators.console import Console
from restate_node.sim.workloads.registration import OBJECTS
from restate_node.types.ids import PartitionId

ALWAYS_SECONDS: Final = 3600.0


@dataclass(frozen=True, slots=True)
class FaultContext:
    """The cluster that a fault acts on. The first of the shuffled `hosts` are the victims."""

    console: Console
    hosts: Sequence[str]
    rng: Random


class RootCause(NamedTuple):
    """A fault, and the finding that the diagnosis must report for it.

    `strike` injects the fault, and may run until it is cancelled.
    """

    name: str
    code: FindingCode
    victims: int
    """How many hosts the finding must name."""
    strike: Callable[[FaultContext], Awaitable[None]]


def _faults(
    make: Callable[[FaultContext], Sequence[Fault]],
) -> Callable[[FaultContext], Awaitable[None]]:
    return lambda scene: carry_out(make(scene), scene.console.world, scene.console.world.recorder)


def _crashes(count: int) -> Callable[[FaultContext], Awaitable[None]]:
    return _faults(
        lambda s: [Crash(0, h, CrashKind.KILLED, ALWAYS_SECONDS) for h in s.hosts[:count]]
    )


def _isolation(scene: FaultContext) -> list[Fault]:
    return [Isolation(0, scene.hosts[0], scene.rng.choice(list(Direction)), None, ALWAYS_SECONDS)]


def _cut(scene: FaultContext) -> list[Fault]:
    return [CutLink(0, (scene.hosts[0], scene.hosts[1]), scene.rng.random() < 0.5, ALWAYS_SECONDS)]


def _wrong_clock(scene: FaultContext) -> list[Fault]:
    ahead_ms = scene.rng.choice((-3_600_000, -5_000, 5_000, 3_600_000))
    return [ClockSkew(at=0, host=scene.hosts[0], ahead_ms=ahead_ms, seconds=ALWAYS_SECONDS)]


def _repository(scene: FaultContext) -> list[Fault]:
    kind = scene.rng.choice((ObjectFault.OUTAGE, ObjectFault.REFUSED))
    return [ObjectStoreFailure(0, kind, 1.0, ALWAYS_SECONDS)]


async def _lose_vote(scene: FaultContext) -> None:
    world, host = scene.console.world, scene.hosts[0]
    world.crash(host, CrashKind.KILLED)
    world.volume(host).lose(METADATA_STORE)
    world.start(host)


async def _raise_replication(scene: FaultContext) -> None:
    world = scene.console.world
    wanted = await read_configuration(scene.console)
    wanted.bifrost_provider.replication_property.replication_property = str(len(world.hosts))
    await write_configuration(scene.console, wanted, force=False)
    await asyncio.sleep(3)
    world.crash(scene.hosts[0], CrashKind.KILLED)


async def _damage_all_replicas(scene: FaultContext) -> None:
    world = scene.console.world
    for host in world.hosts:
        if store := world.volume(host).stores.get(store_path(PartitionId(0))):
            store.is_damaged = True


async def _stop_service(scene: FaultContext) -> None:
    scene.console.world.services.stop(OBJECTS)


CAUSES: Final = (
    RootCause("a node is killed", FindingCode.NODE_DOWN, 1, _crashes(1)),
    RootCause("two nodes are killed", FindingCode.NODE_DOWN, 2, _crashes(2)),
    RootCause(
        "a node is paused",
        FindingCode.NODE_UNRESPONSIVE,
        1,
        _faults(lambda scene: [Pause(0, scene.hosts[0], ALWAYS_SECONDS)]),
    ),
    RootCause("a node is cut off", FindingCode.NODE_CUT_OFF, 1, _faults(_isolation)),
    RootCause("a link is cut", FindingCode.LINK_BROKEN, 2, _faults(_cut)),
    RootCause(
        "a disk is full",
        FindingCode.DISK_FULL,
        1,
        _faults(lambda scene: [FullDisk(0, scene.hosts[0], 0, ALWAYS_SECONDS)]),
    ),
    RootCause(
        "a disk hangs",
        FindingCode.LOG_STORE_FAILED,
        1,
        _faults(lambda scene: [Stall(0, scene.hosts[0], ALWAYS_SECONDS)]),
    ),
    RootCause(
        "a log store is lost",
        FindingCode.LOG_DATA_LOST,
        1,
        _faults(lambda scene: [StoreLoss(0, scene.hosts[0], 0.5)]),
    ),
    RootCause("a metadata store is lost", FindingCode.MEMBER_DOES_NOT_VOTE, 1, _lose_vote),
    RootCause(
        "logs need all nodes, and one dies", FindingCode.REPLICATION_TOO_HIGH, 1, _raise_replication
    ),
    RootCause("all replicas are damaged", FindingCode.REPLICA_DAMAGED, 0, _damage_all_replicas),
    RootCause("a clock is wrong", FindingCode.CLOCK_WRONG, 1, _faults(_wrong_clock)),
    RootCause("the repository fails", FindingCode.REPOSITORY_FAILS, 0, _faults(_repository)),
    RootCause("a service is down", FindingCode.DEPLOYMENT_FAILS, 0, _stop_service),
)
