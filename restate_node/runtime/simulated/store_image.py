"""The content of a simulated store, as its disk keeps it.

    apply       a batch is visible, and can be undone: one entry in `pending`, with what it replaced
    harden      the oldest pending batches are durable
    crash       a prefix of `pending` survives, whole batches only; the rest is undone
    corruption  also durable batches are undone, the newest first; the next handle reports it

A prefix may survive, because the kernel may have written a part of the log already. Only whole
batches survive, because the log's records have checksums: the replay ends at the first corrupted
record. A store without a log loses everything since its last flush.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from restate_node.runtime.simulated.hosts import Incarnation
from restate_node.runtime.simulated.sorted_map import SortedMap


@dataclass(frozen=True, slots=True)
class Put:
    family: str
    key: bytes
    value: bytes


@dataclass(frozen=True, slots=True)
class Delete:
    family: str
    key: bytes


@dataclass(frozen=True, slots=True)
class DeleteRange:
    family: str
    start: bytes
    end: bytes


Change = Put | Delete | DeleteRange

DAMAGED_BATCHES_MAX: Final = 32
"""How far back corruption of a log can reach."""


class SimBatch:
    """The simulated implementation of the WriteBatch port."""

    __slots__ = ("changes", "written")

    def __init__(self) -> None:
        self.changes: list[Change] = []
        self.written = False

    def put(self, family: str, key: bytes, value: bytes) -> None:
        self.changes.append(Put(family, bytes(key), bytes(value)))

    def put_all(self, family: str, rows: Mapping[bytes, bytes]) -> None:
        for key, value in rows.items():
            self.put(family, key, value)

    def delete(self, family: str, key: bytes) -> None:
        self.changes.append(Delete(family, bytes(key)))

    def delete_range(self, family: str, start: bytes, end: bytes) -> None:
        self.changes.append(DeleteRange(family, bytes(start), bytes(end)))

    @property
    def size_bytes(self) -> int:
        """The bytes that the batch adds to the write-ahead log."""
        return sum(_size(change) for change in self.changes)


def _size(change: Change) -> int:
    match change:
        case Put(_, key, value):
            return len(key) + len(value)
        case Delete(_, key):
            return len(key)
        case DeleteRange(_, start, end):
            return len(start) + len(end)


Former = tuple[str, bytes, bytes | None]
"""Family, key and the value before a change."""


@dataclass(slots=True)
class StoreImage:
    """The content of a store on a simulated disk, with the undo records of its recent batches.

    A crash may undo the unsynced batches in `pending`, which are listed oldest first. `synced`
    holds the newest batches before them, which only corruption can undo.
    """

    write_ahead_log: bool
    families: dict[str, SortedMap] = field(default_factory=dict[str, SortedMap])
    pending: deque[list[Former]] = field(default_factory=deque[list[Former]])
    synced: deque[list[Former]] = field(
        default_factory=lambda: deque[list[Former]](maxlen=DAMAGED_BATCHES_MAX)
    )
    lost_writes: bool = False
    """Synced batches were undone, and no process has synced since then."""
    is_damaged: bool = False
    """Whether the store's own checksums fail, so that each read raises StoreCorrupted."""
    bad_blocks: set[tuple[str, bytes]] = field(default_factory=set[tuple[str, bytes]])
    """Families and keys. A read that comes to one of these rows raises StoreCorrupted."""
    owner: Incarnation | None = None
    written: int = 0
    """Batches ever written; the newest pending batch is number `written`."""
    size_bytes: int = 0

    def apply(self, changes: list[Change]) -> None:
        """Make a batch visible."""
        undo: list[Former] = []
        for change in changes:
            match change:
                case Put(family, key, value):
                    undo.append(self._set(family, key, value))
                case Delete(family, key):
                    undo.append(self._set(family, key, None))
                case DeleteRange(family, start, end):
                    for key, value in self.families[family].delete_range(start, end):
                        self._resize(key, value, None)
                        undo.append((family, key, value))
        self.pending.append(undo)
        self.written += 1

    def _set(self, family: str, key: bytes, value: bytes | None) -> Former:
        rows = self.families[family]
        former = rows.delete(key) if value is None else rows.put(key, value)
        self._resize(key, former, value)
        return family, key, former

    def _resize(self, key: bytes, former: bytes | None, value: bytes | None) -> None:
        self.size_bytes -= 0 if former is None else len(key) + len(former)
        self.size_bytes += 0 if value is None else len(key) + len(value)
        assert self.size_bytes >= 0

    def harden(self, written: int) -> int:
        """Mark the batches up to number `written` as durable. Returns how many were pending."""
        count = max(0, len(self.pending) - (self.written - written))
        for _ in range(count):
            self.synced.append(self.pending.popleft())
        return count

    def crash(self, survivors: int) -> None:
        """Simulate a crash: keep the first `survivors` unsynced batches, and undo the others."""
        while len(self.pending) > survivors:
            self._undo(self.pending.pop())
        self.synced.extend(self.pending)
        self.pending.clear()
        self.owner = None

    def damage(self, batches: int) -> None:
        """Undo the last synced batches, as if the end of the log were unreadable."""
        assert self.owner is None and not self.pending, "damage shows when a store is opened"
        for _ in range(batches):
            self._undo(self.synced.pop())
        self.lost_writes = self.lost_writes or batches > 0

    def _undo(self, batch: list[Former]) -> None:
        for family, key, former in reversed(batch):
            self._set(family, key, former)
