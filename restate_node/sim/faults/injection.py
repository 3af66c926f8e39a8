"""Injects the faults of a schedule. One task of the world per fault starts it, waits, and ends it.

The owner of each part implements its faults: the loop kills and freezes processes, the network cuts
connections, the volume fails writes. `World` starts hosts again.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import replace
from typing import Final, assert_never

from restate_node.node.health.disk_space_monitor import RESERVED_FILE
from restate_node.roles.worker.replica.partition_store import store_path
from restate_node.runtime.simulated.hosts import CrashKind
from restate_node.runtime.simulated.network import SimNetwork
from restate_node.runtime.simulated.objects import ObjectFaults, SimBucket
from restate_node.runtime.simulated.volume import DiskFaults, SimVolume
from restate_node.sim.faults.disks import HungDisk, SlowDisk, hang, slow_down
from restate_node.sim.faults.links import CutLink, cut_link
from restate_node.sim.faults.nemesis import (
    BusyDisk,
    ConnectionResets,
    Crash,
    Direction,
    DiskError,
    DiskOperation,
    Fault,
    Isolation,
    LossyLink,
    Pause,
    PowerOutage,
    Restart,
    Stall,
)
from restate_node.sim.faults.rollback import roll_back
from restate_node.sim.faults.storage import (
    BitRot,
    FullDisk,
    HostLoss,
    ObjectFault,
    ObjectStoreFailure,
    ReplicaCorruption,
    Rollback,
    StoreLoss,
)
from restate_node.sim.faults.timing import ClockSkew, SlowCpu
from restate_node.sim.history.disks import DiskFilled, RepositoryFailed
from restate_node.sim.history.events import CopyCorrupted, FaultEnded, FaultStarted
from restate_node.sim.history.recorder import Recorder
from restate_node.sim.operators.cluster_observer import working_replicas
from restate_node.sim.world import World
from restate_node.types.ids import PartitionId

DISK_FAULTS: Final = {
    DiskOperation.SYNC: DiskFaults(sync_error_probability=1.0),
    DiskOperation.WRITE: DiskFaults(write_error_probability=1.0),
    DiskOperation.FILE: DiskFaults(file_error_probability=1.0),
}


async def carry_out(schedule: Sequence[Fault], world: World, recorder: Recorder) -> None:
    """Inject the scheduled faults, timed from now. Returns when the last fault is over."""
    async with asyncio.TaskGroup() as group:
        for fault in schedule:
            group.create_task(_one(fault, world, recorder))


async def _one(fault: Fault, world: World, recorder: Recorder) -> None:
    await asyncio.sleep(fault.at)
    recorder.add(FaultStarted(recorder.now(), str(fault)))
    await _strike(fault, world)
    recorder.add(FaultEnded(recorder.now(), str(fault)))


async def _strike(fault: Fault, world: World) -> None:
    match fault:
        case Crash():
            world.crash(fault.host, fault.death)
            await asyncio.sleep(fault.seconds)
            world.start(fault.host)
        case Restart():
            await _restart(fault, world)
        case PowerOutage():
            await _black_out(fault, world)
        case Pause():
            world.pause(fault.host)
            await asyncio.sleep(fault.seconds)
            world.resume(fault.host)
        case Isolation():
            await _isolate(fault, world)
        case CutLink():
            await cut_link(fault, world.network)
        case LossyLink():
            await _degrade(fault, world.network)
        case ConnectionResets():
            one, other = fault.hosts
            world.network.reset(one, other)
            world.network.reset(other, one)
        case Stall():
            world.volume(fault.host).stall(fault.seconds)
            await asyncio.sleep(fault.seconds)
        case HungDisk():
            await hang(fault, world.volume(fault.host))
        case SlowDisk():
            await slow_down(fault, world.volume(fault.host))
        case DiskError():
            await _break_disk(fault, world)
        case BusyDisk():
            volume = world.volume(fault.host)
            volume.faults = DiskFaults(busy_probability=fault.probability)
            await asyncio.sleep(fault.seconds)
            volume.faults = DiskFaults()
        case ClockSkew():
            world.turn_clock(fault.host, fault.ahead_ms)
            await asyncio.sleep(fault.seconds)
            world.turn_clock(fault.host, -fault.ahead_ms)
        case SlowCpu():
            world.slow_down(fault.host, fault.step_seconds)
            await asyncio.sleep(fault.seconds)
            world.slow_down(fault.host, 0.0)
        case ObjectStoreFailure():
            world.recorder.add(RepositoryFailed(world.recorder.now(), fault.seconds))
            await _fail_objects(fault, world.bucket)
        case FullDisk():
            world.recorder.add(DiskFilled(world.recorder.now(), fault.host, fault.seconds))
            await _fill_disk(fault, world.volume(fault.host))
        case BitRot():
            world.rot(fault.host)
        case ReplicaCorruption():
            _damage_replica(fault, world)
        case Rollback():
            await roll_back(fault, world)
        case HostLoss():
            world.lose_store(fault.host)
        case StoreLoss():
            world.lose_store(fault.host)
            await asyncio.sleep(fault.seconds)
            world.start(fault.host)
        case _:
            assert_never(fault)


def _damage_replica(fault: ReplicaCorruption, world: World) -> None:
    """Corrupt the store of a replica, but only if another replica works."""
    store = world.volume(fault.host).stores.get(path := store_path(PartitionId(fault.partition)))
    working = working_replicas(world, fault.partition).values()
    if store is not None and any(other is not store for other in working):
        store.is_damaged = True
        world.recorder.add(CopyCorrupted(world.recorder.now(), fault.host, path))


async def _fail_objects(fault: ObjectStoreFailure, bucket: SimBucket) -> None:
    p = fault.probability
    if fault.kind is ObjectFault.OUTAGE:
        bucket.outage = True
    else:
        bucket.faults = {
            ObjectFault.REFUSED: ObjectFaults(refused_probability=p),
            ObjectFault.LOST_ANSWERS: ObjectFaults(answer_lost_probability=p),
            ObjectFault.CUT: ObjectFaults(cut_probability=p),
            ObjectFault.SHORT: ObjectFaults(short_probability=p),
            ObjectFault.SLOW: ObjectFaults(slow_factor=100 * p),
        }[fault.kind]
    await asyncio.sleep(fault.seconds)
    bucket.faults, bucket.outage = ObjectFaults(), False


async def _fill_disk(fault: FullDisk, volume: SimVolume) -> None:
    """Fill the disk for a while. The node must neither end nor log an error, and must continue
    without an operator."""
    reserved_bytes = len(volume.files.get(RESERVED_FILE, b""))
    volume.capacity_bytes = volume.used_bytes - reserved_bytes + fault.free_bytes
    await asyncio.sleep(fault.seconds)
    volume.capacity_bytes = None


async def _restart(fault: Restart, world: World) -> None:
    world.stop(fault.host)
    await asyncio.sleep(fault.seconds)
    world.crash(fault.host, CrashKind.KILLED)
    world.start(fault.host)


async def _black_out(fault: PowerOutage, world: World) -> None:
    for host in fault.hosts:
        world.crash(host, CrashKind.POWER_LOST)
    passed = 0.0
    returns = sorted(zip(fault.down_seconds, fault.hosts, strict=True))
    for seconds, host in returns:
        await asyncio.sleep(seconds - passed)
        passed = seconds
        world.start(host)


async def _isolate(fault: Isolation, world: World) -> None:
    pairs: list[tuple[str, str]] = []
    for other in world.hosts:
        if other == fault.host:
            continue
        if fault.direction is not Direction.IN:
            pairs.append((fault.host, other))
        if fault.direction is not Direction.OUT:
            pairs.append((other, fault.host))
    for source, target in pairs:
        world.network.cut(source, target, fault.lane, both_ways=False)
    await asyncio.sleep(fault.seconds)
    for source, target in pairs:
        world.network.uncut(source, target, fault.lane, both_ways=False)


async def _degrade(fault: LossyLink, network: SimNetwork) -> None:
    link = replace(
        network.links.default,
        delay_seconds_mean=fault.delay_seconds_mean,
        loss_probability=fault.loss_probability,
        reset_probability=fault.reset_probability,
    )
    network.shape(*fault.hosts, link)
    await asyncio.sleep(fault.seconds)
    network.shape(*fault.hosts, None)


async def _break_disk(fault: DiskError, world: World) -> None:
    volume = world.volume(fault.host)
    world.excuse(fault.host, True)
    volume.faults = DISK_FAULTS[fault.operation]
    await asyncio.sleep(fault.seconds)
    world.crash(fault.host, CrashKind.KILLED)
    volume.faults = DiskFaults()
    world.excuse(fault.host, False)
    world.start(fault.host)
