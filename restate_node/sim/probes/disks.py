"""Records what the disks of the living nodes hold. It reads the volumes, and asks no node."""

from __future__ import annotations

from collections import Counter
from posixpath import dirname

from restate_node.runtime.simulated.volume import SimVolume
from restate_node.sim.history.cluster import DiskObserved, DisksObserved
from restate_node.sim.world import LOG_STORE, RECORDS, World


def survey_disks(world: World) -> None:
    """Record the content of the disks of all living nodes at one moment."""
    disks = tuple(_disk(world.volume(life.host)) for life in world.lives)
    world.recorder.add(DisksObserved(world.recorder.now(), disks))


def _disk(volume: SimVolume) -> DiskObserved:
    rows = volume.stores[LOG_STORE].families[RECORDS]
    logs = Counter(int.from_bytes(rows.key_at(index)[:4]) for index in range(len(rows)))
    directories = {*map(dirname, volume.files), *volume.stores}
    return DiskObserved(volume.host, tuple(sorted(logs.items())), tuple(sorted(directories)))
