"""A data directory in memory, and the faults that the simulator may inject.

`SimVolume` is the disk of one host and outlives its processes. Each process uses it through a port
of its own (`disk`).

Legal faults, and why:

    unsynced lost    any crash; a prefix of what was unsynced may survive, since the kernel writes
                     on
                     its own. Power loss and kill are alike: the log is buffered in the process, so
                     even kill -9 loses
    no log           a store without one keeps only what was flushed
    slow, stalled    other tenants, a full queue, a cloud volume out of credits
    EIO              of a write or sync: whether the data is there is unknown, and the handle is
                     unusable afterwards
    full             a write that would not fit changes nothing
    busy             compaction is behind; nothing was written
    corrupted log    the end of what was synced is unreadable, too: the store is at an earlier state
                     and says so. Only by `damage_log`, for a copy that the replication can spare
    corrupted store  the store's own checksums fail, and it says so at each read
    older copy       an operator restores a backup of the disk, or of one store
    bit flip         silent corruption below the store's own checksums, or a bug above them; layers
                     that keep copies must notice and repair

Not legal, hence impossible here: half a batch (the log has checksums per batch), a later batch
without an earlier one of the same store, a synced batch lost without an error, a `write_file` half
done (written beside, synced, renamed). A nemesis that needs more losses than the replication
tolerates must use `wipe` on more disks.

There is no order between writes to different stores: after a crash, one store may have kept more
than another.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable
from copy import deepcopy
from dataclasses import dataclass, replace
from typing import TypeVar

from restate_node.runtime.ports import DiskSpace, StoreBusy, StoreError, StoreFull, StoreOptions
from restate_node.runtime.simulated.checkpoints import CHECKPOINT_FILE, decode_rows, encode_rows
from restate_node.runtime.simulated.hosts import CrashKind, Incarnation
from restate_node.runtime.simulated.sorted_map import SortedMap
from restate_node.runtime.simulated.store_image import StoreImage
from restate_node.runtime.simulated.trace import Tracer


@dataclass(frozen=True, slots=True)
class DiskOptions:
    """How fast a disk is."""

    sync_seconds_min: float = 0.0005
    sync_seconds_mean: float = 0.001
    """The mean of the exponentially distributed time that a sync takes beyond the minimum."""
    sync_seconds_max: float = 0.05
    size_bytes: int = 400_000
    """The size that the disk reports. Only `SimVolume.capacity_bytes` limits what fits."""


@dataclass(frozen=True, slots=True)
class DiskFaults:
    """How probable a fault is, per operation. 1.0 makes the next operation fail."""

    sync_error_probability: float = 0.0
    write_error_probability: float = 0.0
    file_error_probability: float = 0.0
    busy_probability: float = 0.0


@dataclass(frozen=True, slots=True)
class FlippedBit:
    """The row that `flip_bit` has changed."""

    path: str
    family: str
    key: bytes


@dataclass(frozen=True, slots=True)
class VolumeSnapshot:
    """The content of a disk at one time, as in a backup."""

    stores: dict[str, StoreImage]
    files: dict[str, bytes]


_Content = TypeVar("_Content")


def normal(path: str) -> str:
    """Normalize a relative path: `a//b/` becomes `a/b`.

    Raises ValueError for a path that leaves the data directory, or is that directory itself.
    """
    parts = [part for part in path.split("/") if part not in ("", ".")]
    if not parts or ".." in parts or path.startswith("/"):
        raise ValueError(f"{path!r} is not inside the data directory: use a relative path")
    return "/".join(parts)


class SimVolume:
    """The disk of one host: what is on it, and its faults."""

    def __init__(
        self,
        host: str,
        randomness: random.Random,
        options: DiskOptions | None = None,
        tracer: Tracer | None = None,
    ) -> None:
        self.host = host
        self.options = options or DiskOptions()
        self.faults = DiskFaults()
        self.capacity_bytes: int | None = None
        self.stalled_until = 0.0
        self.slow_seconds = 0.0
        """Extra seconds that each sync takes."""
        self.are_buffers_full = False
        """Stores without a write-ahead log refuse writes, because their flushes do not end."""
        self.stores: dict[str, StoreImage] = {}
        self.files: dict[str, bytes] = {}
        self.owner: Incarnation | None = None
        self._randomness = randomness
        self._tracer = tracer

    def attach(self, incarnation: Incarnation) -> None:
        """Attach the disk to a process. When the process dies, its unsynced writes may be lost."""
        incarnation.at_death(lambda death: self._died(incarnation, death))

    def _died(self, incarnation: Incarnation, death: CrashKind) -> None:
        del death
        if self.owner is incarnation:
            self.owner = None
        for path, image in self.stores.items():
            if image.owner is incarnation:
                self.released(path, image)

    def released(self, path: str, image: StoreImage) -> None:
        """Release a store after a crash or `close`.

        A random prefix of its unsynced batches survives.
        """
        pending = len(image.pending)
        survivors = self._randomness.randint(0, pending) if image.write_ahead_log else 0
        if pending:
            self.trace(f"{path} keeps {survivors} of {pending} unsynced batches")
        image.crash(survivors)

    # ------------------------------------------------------------ faults

    def stall(self, seconds: float) -> None:
        """No sync or flush finishes before this time has passed."""
        self.stalled_until = asyncio.get_running_loop().time() + seconds
        self.trace(f"stalls for {seconds:.3f}s")

    def flip_bit(
        self,
        prefix: str = "",
        only: str | None = None,
        may: Callable[[bytes, bytes], bool] = lambda _key, _value: True,
    ) -> FlippedBit | None:
        """Flip one bit of a value in a store below `prefix`. Returns None if no row qualifies.

        `only` names the family to choose from, and `may` filters the rows.
        """
        filled = [
            (path, family, rows)
            for path, image in self.stores.items()
            for family, rows in image.families.items()
            if path.startswith(prefix) and len(rows) and only in (None, family)
        ]
        if not filled:
            return None
        path, family, rows = self._randomness.choice(filled)
        first = self._randomness.randrange(len(rows))
        keys = (rows.key_at((first + step) % len(rows)) for step in range(len(rows)))
        key = next((key for key in keys if may(key, rows.get(key) or b"")), None)
        if key is None:
            return None
        self.trace(f"flips a bit of {path} {family} {key.hex()}")
        return FlippedBit(path, family, key) if self._flip(rows, key) else None

    def _flip(self, rows: SortedMap, key: bytes) -> bool:
        value = bytearray(rows.get(key) or b"")
        if not value:
            return False
        bit = self._randomness.randrange(len(value) * 8)
        value[bit // 8] ^= 1 << bit % 8
        rows.put(key, bytes(value))
        return True

    def wipe(self) -> None:
        """Replace the disk with an empty one. Only while no process uses it."""
        assert self.owner is None and all(image.owner is None for image in self.stores.values())
        self.stores.clear()
        self.files.clear()
        self.trace("is wiped")

    def lose(self, path: str) -> None:
        """Delete a store permanently. Only while no process uses it."""
        assert self.stores[path].owner is None, f"{path} is in use"
        del self.stores[path]
        self.trace(f"has lost {path}")

    def copy(self) -> VolumeSnapshot:
        """Take a snapshot of the whole disk. Open stores are copied as a crash would leave them."""
        stores = {path: deepcopy(replace(one, owner=None)) for path, one in self.stores.items()}
        for path, image in stores.items():
            if self.stores[path].owner is not None:
                self.released(path, image)
        return VolumeSnapshot(stores, dict(self.files))

    def restore(self, copy: VolumeSnapshot, path: str | None = None) -> None:
        """Restore the directory `path`, or the whole disk, from a snapshot.

        The disk must be unused.
        """
        assert self.owner is None, "the disk is in use"

        def merged(now: dict[str, _Content], then: dict[str, _Content]) -> dict[str, _Content]:
            kept = {name: now[name] for name in now if path and not is_below(name, path)}
            return kept | {name: then[name] for name in then if not path or is_below(name, path)}

        self.stores = merged(self.stores, deepcopy(copy.stores))
        self.files = merged(self.files, copy.files)
        self.trace(f"has an older copy of {path or 'everything'}")

    def damage_log(self, path: str) -> bool:
        """Make a store's log unreadable from some synced batch on.

        False if it has no log. Only while no process uses it.
        """
        image = self.stores[path]
        if not image.synced:
            return False
        batches = self._randomness.randint(1, len(image.synced))
        image.damage(batches)
        self.trace(f"has damaged the log of {path}: {batches} synced batches are gone")
        return True

    @property
    def used_bytes(self) -> int:
        stores = sum(image.size_bytes for image in self.stores.values())
        return stores + sum(map(len, self.files.values()))

    @property
    def space(self) -> DiskSpace:
        """The free space: the whole size, or the rest of `capacity_bytes` if that is set."""
        size_bytes = self.options.size_bytes
        if self.capacity_bytes is None:
            return DiskSpace(size_bytes, size_bytes)
        return DiskSpace(max(0, self.capacity_bytes - self.used_bytes), size_bytes)

    # ------------------------------------------------------------ checkpoints

    def add_checkpoint(self, path: str, image: StoreImage) -> None:
        """Write a store's rows as one file in the directory `path`."""
        path = normal(path)
        if any(is_below(name, path) for name in (*self.files, *self.stores)):
            raise StoreError(f"checkpoint: something is at {path}; remove it first")
        content = encode_rows(image)
        self.check_space(path, len(content))
        self.files[f"{path}/{CHECKPOINT_FILE}"] = content
        self.trace(f"checkpoint {path}: {len(content)} bytes")

    def image_at(self, path: str, options: StoreOptions) -> StoreImage:
        """The store at a path: an existing one, one from a checkpoint moved there, or a new one."""
        image = self.stores.get(path)
        if image is None:
            image = StoreImage(options.write_ahead_log)
            content = self.files.get(f"{path}/{CHECKPOINT_FILE}")
            if content is not None:
                decode_rows(path, content, image)
                # Only what could be read becomes a store: a bad file stays, and stays bad.
                del self.files[f"{path}/{CHECKPOINT_FILE}"]
            self.stores[path] = image
        return image

    # ------------------------------------------------------------ for stores

    def sync_seconds(self) -> float:
        options = self.options
        extra = 0.0
        if options.sync_seconds_mean:
            extra = self._randomness.expovariate(1 / options.sync_seconds_mean)
        return min(options.sync_seconds_min + extra, options.sync_seconds_max) + self.slow_seconds

    async def probe(self) -> None:
        """Simulate a sync of minimum latency, plus any slowdown or stall. Raises StoreError."""
        await asyncio.sleep(self.options.sync_seconds_min + self.slow_seconds)
        await asyncio.sleep(self.stalled_until - asyncio.get_running_loop().time())
        if self.sync_breaks():
            raise StoreError(f"the disk of {self.host} has failed to sync")

    def coin(self) -> bool:
        return self._randomness.random() < 0.5

    def sync_breaks(self) -> bool:
        return self._chance(self.faults.sync_error_probability)

    def write_breaks(self) -> bool:
        return self._chance(self.faults.write_error_probability)

    def file_breaks(self) -> bool:
        return self._chance(self.faults.file_error_probability)

    def check_busy(self, path: str, *, is_logged: bool) -> None:
        if self.are_buffers_full and not is_logged:
            raise StoreBusy(f"{path}: flushes are behind; retry after a while")
        if self._chance(self.faults.busy_probability):
            raise StoreBusy(f"{path}: compaction is behind; retry after a while")

    def check_space(self, path: str, size_bytes: int) -> None:
        """Raises StoreFull when `size_bytes` more do not fit."""
        if self.capacity_bytes is not None and self.used_bytes + size_bytes > self.capacity_bytes:
            self.trace(f"is full: {path} wants {size_bytes} bytes")
            raise StoreFull(f"{path}: no space for {size_bytes} bytes; free some and restart")

    def _chance(self, probability: float) -> bool:
        return probability > 0 and self._randomness.random() < probability

    def trace(self, text: str) -> None:
        if self._tracer is not None:
            self._tracer(f"disk {self.host} {text}")


def is_below(name: str, path: str) -> bool:
    return name == path or name.startswith(f"{path}/")
