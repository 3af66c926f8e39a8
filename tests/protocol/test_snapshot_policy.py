"""When snapshots are due."""

from __future__ import annotations

import pytest

from restate_node.protocol.snapshot_policy import (
    DEFAULT_DELAY_MS,
    NewestSnapshot,
    SnapshotPolicy,
    allows_trim,
    is_due,
)
from restate_node.types.log.offsets import Lsn
from restate_node.types.options.snapshots import SnapshotOptions

NEVER = SnapshotPolicy(None, None)
RECORDS = SnapshotPolicy(None, 10)
AGE = SnapshotPolicy(1000, None)
BOTH = SnapshotPolicy(1000, 10)


@pytest.mark.parametrize(
    ("policy", "applied", "newest", "age_ms", "due"),
    [
        (NEVER, 1000, None, 0, False),
        (NEVER, 1000, 1, 10**9, False),
        (SnapshotPolicy(0, 10), 1000, 1, 10**9, False),
        (RECORDS, 9, None, 0, False),
        (RECORDS, 10, None, 0, True),
        (RECORDS, 29, 20, 10**9, False),
        (RECORDS, 30, 20, 0, True),
        (AGE, 1, None, 0, True),
        (AGE, 21, 20, 1050, False),
        (AGE, 21, 20, 1051, True),
        (AGE, 21, 20, -1051, True),
        (AGE, 20, 20, 10**9, False),
        (AGE, 0, None, 0, False),
        (BOTH, 10, None, 0, True),
        (BOTH, 29, 20, 10**9, False),
        (BOTH, 30, 20, 1050, False),
        (BOTH, 30, 20, 1051, True),
    ],
)
def test_all_configured_conditions_must_hold(
    policy: SnapshotPolicy, applied: int, newest: int | None, age_ms: int, due: bool
) -> None:
    """Goal: each condition, both, and none, also if the newest one is dated into the future.
    How: a table; jitter at half of its range.
    """
    known = None if newest is None else NewestSnapshot(Lsn(newest), 5000)
    assert is_due(policy, Lsn(applied), known, now_ms=5000 + age_ms, jitter=0.5) is due


@pytest.mark.parametrize(
    ("applied", "newest", "trim_point", "age_ms", "allows"),
    [
        (1, None, 0, 0, False),
        (2, None, 0, 0, True),
        (22, 20, 19, 10_001, True),
        (22, 20, 19, -10_001, True),
        (22, 20, 19, 10_000, False),
        (21, 20, 19, 10_001, False),
        (22, 20, 18, 10_001, False),
    ],
)
def test_snapshots_for_a_trim(
    applied: Lsn, newest: Lsn | None, trim_point: Lsn, age_ms: int, allows: bool
) -> None:
    """Goal: only with new records, after a trim to the newest one, and not often. How: a table."""
    snapshot = None if newest is None else NewestSnapshot(newest, 50_000)
    assert allows_trim(applied, snapshot, trim_point, now_ms=50_000 + age_ms) == allows


@pytest.mark.parametrize(("running_ms", "due"), [(0, False), (DEFAULT_DELAY_MS, True)])
def test_the_default_interval_begins_after_a_delay(running_ms: int, due: bool) -> None:
    """Goal: a new cluster writes nothing to its repository unasked, but is trimmed soon."""
    policy = SnapshotPolicy.of(SnapshotOptions(destination="s3://snapshots/shop"))
    assert is_due(policy, Lsn(9), None, now_ms=0, jitter=0, running_ms=running_ms) is due
