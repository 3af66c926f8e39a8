"""Decides when a leader takes an automatic snapshot.

    records since the newest ≥ records ─┐
    its age > interval + jitter ────────┴─ every condition that is configured ─▶ due

Without conditions, snapshots are taken only on request of an operator. If there is no snapshot yet,
the interval does not matter. A snapshot is never due if it would contain nothing new.

While the logs are about to fill a disk, the conditions do not count: see `allows_trim`.

Driven by `roles.worker.snapshots.snapshotter`, once a second on leaders that have caught up.
"""

from __future__ import annotations

from dataclasses import dataclass
from math import inf
from typing import Final

import msgspec

from restate_node.protocol.log.durability import is_worth_proposing
from restate_node.types.log.offsets import INVALID_LSN, Lsn
from restate_node.types.options.snapshots import SnapshotOptions

JITTER_RATIO_MAX: Final = 0.1
"""The largest jitter of the interval, so that partitions that were created together are not always
exported together."""
URGENT_INTERVAL_MS: Final = 10_000
DEFAULT_INTERVAL_MS: Final = 3_600_000
DEFAULT_DELAY_MS: Final = 300_000
"""How long a replica runs before it takes a snapshot by the default interval. Until then, a
repository has only what operators have asked for, as with Restate."""


@dataclass(frozen=True, slots=True)
class SnapshotPolicy:
    """The conditions for a snapshot. None disables a condition."""

    interval_ms: int | None
    records: int | None
    delay_ms: int = 0

    @staticmethod
    def of(options: SnapshotOptions) -> SnapshotPolicy:
        """The configured policy. Without any condition, the logs would never be trimmed."""
        interval_ms, records = options.snapshot_interval_ms, options.snapshot_interval_num_records
        if options.destination and interval_ms is None and records is None:
            return SnapshotPolicy(DEFAULT_INTERVAL_MS, None, DEFAULT_DELAY_MS)
        return SnapshotPolicy(interval_ms, records)

    @property
    def is_manual(self) -> bool:
        """Whether no snapshot is ever due. As in Restate, an interval of 0 says so."""
        return self.interval_ms == 0 or (self.interval_ms is None and self.records is None)


class NewestSnapshot(msgspec.Struct, frozen=True):
    """The newest snapshot of the partition in the repository."""

    min_applied_lsn: Lsn
    created_at_ms: int


def is_due(
    policy: SnapshotPolicy,
    applied: Lsn,
    newest: NewestSnapshot | None,
    *,
    now_ms: int,
    jitter: float,
    running_ms: float = inf,
) -> bool:
    """Whether a snapshot is due. `jitter` is in 0…1 and constant between two snapshots."""
    assert 0.0 <= jitter <= 1.0, jitter
    if policy.is_manual or running_ms < policy.delay_ms:
        return False
    since = INVALID_LSN if newest is None else newest.min_applied_lsn
    if applied <= since:
        return False
    if policy.records is not None and applied < since + policy.records:
        return False
    if policy.interval_ms is None or newest is None:
        return True
    wanted_ms = policy.interval_ms * (1 + JITTER_RATIO_MAX * jitter)
    # A clock that was wrong may have dated the newest one into the future.
    return abs(now_ms - newest.created_at_ms) > wanted_ms


def allows_trim(
    applied: Lsn, newest: NewestSnapshot | None, trim_point: Lsn, *, now_ms: int
) -> bool:
    """Whether a new snapshot would let the leader trim the log further.

    False if the log is not even trimmed up to the newest snapshot, because something else is then
    holding back the trim.
    """
    if newest is None:
        return is_worth_proposing(applied, None)
    return (
        is_worth_proposing(applied, newest.min_applied_lsn)
        and not is_worth_proposing(newest.min_applied_lsn, trim_point)
        and abs(now_ms - newest.created_at_ms) > URGENT_INTERVAL_MS
    )
