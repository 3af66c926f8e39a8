"""Decides which prefix of a partition's log can be deleted.

    archived LSN, durable LSNs of the replicas ─ mode ─▶ durable point ─▶ a record in the log
                                        applied, and old enough ─▶ trimmed up to it ◀─┘

Replicas recover from the log. A record can be deleted once its effects are safe elsewhere, and the
mode defines what is safe. An unknown LSN counts as 0. So a replica that does not answer stops
trimming in the modes that include all replicas, and without a snapshot repository nothing counts as
archived.

    none                        never
    snapshot-only               archived
    replica-set-only            the lowest durable LSN of the replicas
    snapshot-and-replica-set    the lower of both
    balanced                    the lower of archived and of the highest durable LSN

Invariants: the trim point never lies above a durable point in the log, and durable points only
increase.

Driven by `roles.worker.leader.log_trimmer` on the leader.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import Final, NamedTuple, assert_never

from restate_node.types.log.offsets import Lsn
from restate_node.types.options.choices import DurabilityMode

POINTS_MAX: Final = 1024
"""Durable points that wait until they are old enough. If the queue is full, a new point replaces
the latest.
"""
ADVANCE_MIN: Final = 2
"""The least distance between two durable points. The record of a point uses an LSN itself, so with
a distance of 1 an idle partition would write points forever.
"""
NEEDS_ARCHIVE: Final = frozenset((
    DurabilityMode.BALANCED,
    DurabilityMode.SNAPSHOT_ONLY,
    DurabilityMode.SNAPSHOT_AND_REPLICA_SET,
))  # fmt: skip


def mode_of(
    configured: DurabilityMode | None,
    *,
    replicas: int,
    workers: int,
    relies_on_peers: bool = False,
    has_fewer_copies: bool = False,
) -> DurabilityMode:
    """The durability mode in effect: the configured one, or a default.

    `relies_on_peers` means that there is no snapshot repository, and a new replica can get its
    store from another replica. `has_fewer_copies` means that the partition survives fewer failures
    than its log, so its replicas alone cannot replace the log.
    """
    if configured is not None:
        return configured
    in_cluster = replicas > 1 or workers > 1
    if has_fewer_copies or (in_cluster and not relies_on_peers):
        return DurabilityMode.BALANCED
    return DurabilityMode.REPLICA_SET_ONLY


def durable_point(
    mode: DurabilityMode, archived: Lsn | None, replicas: Sequence[Lsn | None]
) -> Lsn | None:
    """The LSN up to which the log's records can be deleted, or None if none can.

    `replicas` has one entry per replica.
    """
    match mode:
        case DurabilityMode.NONE:
            return None
        case DurabilityMode.SNAPSHOT_ONLY:
            return archived or None
        case DurabilityMode.REPLICA_SET_ONLY:
            return _lowest(replicas)
        case DurabilityMode.SNAPSHOT_AND_REPLICA_SET:
            return _lowest((archived, _lowest(replicas)))
        case DurabilityMode.BALANCED:
            known = [lsn for lsn in replicas if lsn]
            return _lowest((archived, max(known, default=None)))
        case _:
            assert_never(mode)


class ArchiveState(NamedTuple):
    """The snapshots of one partition in the repository."""

    oldest: Lsn | None
    newest: Lsn | None
    fails: bool
    """The last attempt to read or to publish a snapshot has failed."""


def trim_limit(
    mode: DurabilityMode,
    mode_without_repository: DurabilityMode,
    archive: ArchiveState,
    replicas: Sequence[Lsn | None],
    *,
    lacks_space: bool,
) -> Lsn | None:
    """The LSN up to which a log may be trimmed.

    Normally it is the durable point. If the log is about to fill a disk, the newest snapshot counts
    as archived instead of the oldest. If the repository fails as well, the log may be trimmed as
    far as in a cluster without a repository.
    """
    if not lacks_space:
        return durable_point(mode, archive.oldest, replicas)
    modes = (mode, mode_without_repository) if archive.fails else (mode,)
    points = (durable_point(one, archive.newest, replicas) for one in modes)
    return max(filter(None, points), default=None)


def is_worth_proposing(point: Lsn | None, recorded: Lsn | None) -> bool:
    """Whether a durable point is far enough above the `recorded` one to be appended to the log."""
    return point is not None and point >= (recorded or 0) + ADVANCE_MIN


class SlowReader(NamedTuple):
    """A reader that delays trims above its position, by at most `wait_ms_max`."""

    position: Lsn
    wait_ms_max: int


class TrimQueue:
    """Delays trims: queues the durable points of one partition until they are old enough."""

    def __init__(self) -> None:
        self._points: deque[tuple[Lsn, int]] = deque()

    def note(self, point: Lsn, unix_ms: int) -> None:
        """Add a durable point that the log recorded at this time."""
        if self._points and self._points[-1][0] >= point:
            return
        while self._points and self._points[-1][1] > unix_ms:
            self._points.pop()  # A clock that was ahead has dated it into the future.
        if len(self._points) >= POINTS_MAX:
            self._points.pop()
        self._points.append((point, unix_ms))

    def due(
        self,
        now_ms: int,
        delay_ms: int,
        at_most: Lsn | None = None,
        readers: Sequence[SlowReader] = (),
    ) -> Lsn | None:
        """Return the highest durable point that is due for a trim, or None.

        A point is due once it is older than the delay, plus the wait for any of the `readers` that
        is behind it. It is dropped from the queue with all lower points. Points above `at_most`
        stay.
        """
        found: Lsn | None = None
        while self._points:
            point, at_ms = self._points[0]
            wait_ms = max((one.wait_ms_max for one in readers if one.position < point), default=0)
            if now_ms < at_ms + delay_ms + wait_ms or (at_most is not None and point > at_most):
                break
            found = self._points.popleft()[0]
        return found


def _lowest(lsns: Sequence[Lsn | None]) -> Lsn | None:
    known = [lsn for lsn in lsns if lsn]
    # A replica that has not reported may still need every record.
    return min(known) if known and len(known) == len(lsns) else None
