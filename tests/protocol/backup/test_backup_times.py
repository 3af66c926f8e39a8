"""Wrong clocks, due work and the time to restore, as tables. Times are in seconds."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace as replace_options

import pytest
from msgspec.structs import replace

from restate_node.protocol.backup.clock_steps import STEPS_MAX, stamp, steps_to_keep
from restate_node.protocol.backup.cut_bounds import CutBounds
from restate_node.protocol.backup.recovery_windows import BaseBackup, Catalog
from restate_node.protocol.backup.restore_time import restore_time
from restate_node.protocol.backup.scheduling import (
    BackupReason,
    full_backup_reason,
    has_lost_history,
    is_verification_due,
)
from restate_node.types.archives.backups import (
    BackupError,
    ClockStep,
    FullBackup,
    Increment,
    LogPosition,
    MetadataVersion,
    OwnershipClaim,
    StoreCheckpoint,
    history_name,
)
from restate_node.types.archives.snapshots import SnapshotFile
from restate_node.types.messages.backups import (
    BackupCorruption,
    VerificationRecord,
    VerificationResult,
)
from restate_node.types.options.backup import BackupOptions
from restate_node.types.partitions import KeyRange

DAY = 86_400
YEAR = 365 * DAY
AHEAD = (100, 105, 110, 3715, 3720, 125, 130, 135)
BEHIND = (4000, 4005, 4010, 415, 420, 4025, 4030)
SET_BACK = (100, 105, 110, 115, 120, 112, 117, 122, 127)
OPTIONS = BackupOptions()


def history(times: Iterable[int], *, is_watched: bool = True) -> list[Increment]:
    """An increment every five seconds, while the clock shows these times."""
    made: list[Increment] = []
    for number, at in enumerate(times, 1):
        former, elapsed_ms = made[-1] if made else None, 5000 if is_watched else None
        found = stamp(former, number, at * 1000, at * 1000, elapsed_ms=elapsed_ms, interval_ms=5000)
        made.append(
            Increment(
                fingerprint=7,
                number=number,
                series=1,
                is_whole=True,
                complete_ms=found.complete_ms,
                written_ms=found.written_ms,
                positions={0: LogPosition(10 * number)},
                steps=(*(former.steps if former else ()), *filter(None, [found.step])),
            )
        )
    return made


def catalog_of(increments: list[Increment], *lasts: int, **changes: object) -> Catalog:
    bases = []
    for last in lasts or (1,):
        full = FullBackup(
            fingerprint=7,
            name=str(last),
            series=1,
            first=last,
            last=last,
            at_ms=increments[last - 1].written_ms,
            copies=1,
            stores=(StoreCheckpoint(0, KeyRange(0, 9), "0", 1, (), rows=5),),
        )
        bases.append(BaseBackup(replace(full, **changes), increments[-1], increments[last - 1]))
    return Catalog(OwnershipClaim("shop", 7), tuple(bases), {7: increments[-1]})


def window_for(increments: list[Increment], at: int, now: int = 10_000) -> CutBounds:
    catalog = catalog_of(increments)
    window = CutBounds(catalog, catalog.bases_for(at * 1000)[0], at * 1000, now * 1000)
    for increment in increments:
        if not window.has_reached_time:
            window.add(increment)
    window.check_time()
    return window


@pytest.mark.parametrize("is_watched", [True, False])
@pytest.mark.parametrize(
    ("times", "at", "last"),
    [
        (AHEAD, 107, 3),
        (AHEAD, 127, 7),
        (AHEAD, 135, 8),
        (AHEAD, 115, None),
        (BEHIND, 4007, 3),
        (BEHIND, 4027, 7),
        (BEHIND, 4015, None),
        (SET_BACK, 107, 3),
        (SET_BACK, 116, None),
        (SET_BACK, 124, 9),
        ((100, 105, 9000, 9005), 5000, 3),
    ],
)
def test_a_time_is_exact_or_refused(
    times: tuple[int, ...], at: int, last: int | None, is_watched: bool
) -> None:
    """Goal: the restore ends with the increment that has the time, or names the range in doubt. It
    makes no difference whether one uploader saw the step. The last row is a cluster that was off.
    """
    increments = history(times, is_watched=is_watched)
    if last is None:
        with pytest.raises(BackupError, match=r"a clock was wrong, and the times from .* in doubt"):
            window_for(increments, at)
    else:
        assert window_for(increments, at).last.number == last


def test_times_that_have_not_come_are_not_listed() -> None:
    """Goal: the newest time and the ranges are those of the corrected clock."""
    catalog = catalog_of(history(AHEAD))
    ranges = [(times.from_ms // 1000, times.to_ms // 1000) for times in catalog.ranges(140_000)]
    assert (ranges, catalog.newest_ms) == ([(100, 110), (125, 135)], 135_000)


def test_a_leap_into_the_future_is_refused_without_its_step() -> None:
    """Goal: release 0.3.0 kept the highest time, and recorded no step. How: the machine that
    restores sees the future, or a later uploader has.
    """
    stuck = [replace(one, steps=()) for one in history((100, 105, 3710, 3710, 3710))]
    with pytest.raises(BackupError, match=r"in doubt; --to-time 1970-01-01T00:01:45.000Z"):
        window_for(stuck, 115, now=130)
    assert window_for(stuck, 105, now=130).last.number == 2
    step = ClockStep(6, 3710_000, 125_000)
    continued = [*stuck, replace(history((1,) * 5 + (125,))[-1], steps=(step,))]
    with pytest.raises(BackupError, match="in doubt"):
        window_for(continued, 115)


def test_a_record_from_the_future_ends_no_log() -> None:
    """Goal: a clock that was ahead between two increments does not cut off later records."""
    increments = history((100, 105, 110))
    with pytest.raises(BackupError, match="in doubt"):
        window_for(increments, 108).is_too_late(0, 21, 3707_000)
    assert window_for(increments, 108).is_too_late(0, 21, 109_000)


def test_a_version_from_the_future_counts_from_its_upload() -> None:
    """Goal: a deployment that was registered while the clock was ahead is restored."""
    version = MetadataVersion(2, 3716_000, SnapshotFile("schema", 1, None))
    increments = [replace(one, schemas=(version,) * (one.number > 4)) for one in history(AHEAD)]
    assert window_for(increments, 127).schemas[2].since_ms <= 127_000


def test_steps_are_bounded() -> None:
    """Goal: restarts leave no long list, and no step back is dropped."""
    back, leaps = ClockStep(1, 9, 5), [ClockStep(n, n, n + 1) for n in range(2, STEPS_MAX + 2)]
    assert steps_to_keep([back, *leaps], None) == (back, *leaps[1:])


@pytest.mark.parametrize(
    ("times", "lasts", "now", "gone"),
    [
        ((100, 105, YEAR, YEAR + 5), (1, 2, 4), YEAR + 5, []),
        ((100, 105, YEAR, YEAR + 5, 120, 125), (1, 2, 4, 6), 125, []),
        ((100, 105, YEAR, YEAR + 5, 120, 125), (1, 2, 4, 6), 8 * DAY, [1, 2, 4]),
    ],
)
def test_a_wrong_clock_neither_hastens_nor_stops_the_expiry(
    times: tuple[int, ...], lasts: tuple[int, ...], now: int, gone: list[int]
) -> None:
    """Goal: a year ahead deletes nothing, and what was taken then expires in its turn."""
    expired = catalog_of(history(times), *lasts).expired(now * 1000, 7 * DAY * 1000)
    assert [base.full.last for base in expired] == gone


def busy(records: int, partitions: int = 1) -> list[Increment]:
    first, last = history((100, 105))
    positions = [{p: LogPosition(lsn) for p in range(partitions)} for lsn in (0, records)]
    return [replace(first, positions=positions[0]), replace(last, positions=positions[1])]


@pytest.mark.parametrize(
    ("catalog", "proof", "now", "reason"),
    [
        (Catalog(OwnershipClaim("shop", 7)), VerificationRecord(), 105, BackupReason.BEGINNING),
        (catalog_of(busy(10)), VerificationRecord(), 105, None),
        (catalog_of(busy(10)), VerificationRecord(), DAY + 100, BackupReason.AGE),
        (catalog_of(history(AHEAD), 5), VerificationRecord(), 135, BackupReason.AGE),
        (catalog_of(history((100, YEAR))), VerificationRecord(), YEAR, None),
        (
            catalog_of(busy(10)),
            VerificationRecord(damage=BackupCorruption("1", "lost")),
            105,
            BackupReason.DAMAGE,
        ),
        (
            catalog_of(busy(10), 1, 2),
            VerificationRecord(damage=BackupCorruption("1", "lost")),
            105,
            None,
        ),
        (catalog_of(busy(2_900_000)), VerificationRecord(), 105, None),
        (catalog_of(busy(3_000_000)), VerificationRecord(), 105, BackupReason.LOAD),
        (
            catalog_of(busy(10), stores=(StoreCheckpoint(0, KeyRange(0, 9), "0", 1, ()),)),
            VerificationRecord(),
            105,
            BackupReason.UNREAD,
        ),
    ],
)
def test_when_a_full_backup_is_due(
    catalog: Catalog, proof: VerificationRecord, now: int, reason: BackupReason | None
) -> None:
    """Goal: each occasion, and none because of a wrong clock but to replace its full backup."""
    assert full_backup_reason(catalog, proof, OPTIONS, now * 1000) is reason


def test_the_bound_can_be_switched_off() -> None:
    """Goal: with 0, the load takes no full backup."""
    options = replace_options(OPTIONS, replay_ms_max=0)
    assert not full_backup_reason(catalog_of(busy(10**9)), VerificationRecord(), options, 105_000)


@pytest.mark.parametrize(("partitions", "seconds"), [(1, 100), (2, 100), (8, 400)])
def test_one_core_replays_a_partition(partitions: int, seconds: int) -> None:
    """Goal: the estimate is that of the busiest partition, or of all on two cores."""
    time = restore_time(catalog_of(busy(1_000_000, partitions)).current)
    assert (time.replay_ms // 1000, time.records) == (seconds, partitions * 1_000_000)


@pytest.mark.parametrize(
    ("verified", "interval", "uploading", "is_due"),
    [
        (None, DAY, 599, False),
        (None, DAY, 600, True),
        (None, 0, DAY, False),
        (None, 1001, 0, False),
        (None, 1000, 0, True),
        (VerificationResult(YEAR * 1000 - 1), DAY, DAY, False),
        (VerificationResult((YEAR - DAY) * 1000), DAY, 0, True),
        (VerificationResult(2 * YEAR * 1000), DAY, 0, True),
        (VerificationResult(YEAR * 1000, "lost", is_restorable=False), DAY, 0, True),
        (VerificationResult(YEAR * 1000, "an old file is lost"), DAY, 0, False),
    ],
)
def test_when_a_verification_is_due(
    verified: VerificationResult | None, interval: int, uploading: int, is_due: bool
) -> None:
    """Goal: soon after the start, at the interval, after a repair, and after a wrong clock. How:
    the first full backup is 1,000 s old.
    """
    arguments = (
        VerificationRecord(verified=verified),
        interval * 1000,
        YEAR * 1000,
        uploading * 1000,
    )
    assert is_verification_due(catalog_of(history((YEAR - 1000, YEAR))), *arguments) is is_due


EMPTY = Catalog(OwnershipClaim("shop", 7))
FIRST, SECOND, BOTH = (catalog_of(busy(10), *lasts) for lasts in ((1,), (2,), (1, 2)))


@pytest.mark.parametrize(
    ("catalog", "damage"), [(EMPTY, None), (FIRST, BackupCorruption("1", "lost"))]
)
def test_a_verification_waits_for_a_sound_full_backup(
    catalog: Catalog, damage: BackupCorruption | None
) -> None:
    """Goal: one that must fail is not repeated without end. How: it is overdue."""
    assert not is_verification_due(catalog, VerificationRecord(damage=damage), 1, YEAR, YEAR)


@pytest.mark.parametrize(("is_extra", "reason"), [(True, BackupReason.AGE), (False, None)])
def test_an_extra_full_backup_postpones_no_regular_one(
    is_extra: bool, reason: BackupReason | None
) -> None:
    """Goal: the interval holds, because extra ones expire early. How: a day after the first."""
    second = catalog_of(busy(10), 2, is_extra=is_extra)
    catalog, now_ms = replace_options(BOTH, bases=FIRST.bases + second.bases), (DAY + 100) * 1000
    found = full_backup_reason(catalog, VerificationRecord(), OPTIONS, now_ms)
    assert found is reason


@pytest.mark.parametrize(
    ("former", "catalog", "verified", "is_lost"),
    [
        pytest.param(FIRST, EMPTY, None, True, id="emptied"),
        pytest.param(FIRST, SECOND, None, True, id="emptied and begun again"),
        pytest.param(BOTH, SECOND, None, False, id="expired"),
        pytest.param(EMPTY, FIRST, None, False, id="the first full backup"),
        pytest.param(None, EMPTY, None, False, id="a new destination"),
        pytest.param(None, EMPTY, VerificationResult(1), True, id="emptied during a restart"),
        pytest.param(None, EMPTY, VerificationResult(1, "lost"), False, id="reported before"),
        pytest.param(None, FIRST, VerificationResult(1), False, id="a restart"),
    ],
)
def test_when_the_history_is_lost(
    former: Catalog | None, catalog: Catalog, verified: VerificationResult | None, is_lost: bool
) -> None:
    """Goal: deleted backups are noticed, and nothing else looks like that. How: a table."""
    assert has_lost_history(former, catalog, VerificationRecord(verified=verified)) is is_lost


@pytest.mark.parametrize(
    ("times", "last", "at", "newest"),
    [
        pytest.param((100, 105), 2, 107, 107, id="the full backup is newer"),
        pytest.param(AHEAD, 5, 3720, 135, id="the clock was set back since"),
        pytest.param(AHEAD[:6], 6, 127, 127, id="the clock was set back before"),
    ],
)
def test_the_newest_time(times: tuple[int, ...], last: int, at: int, newest: int) -> None:
    """Goal: a full backup's time counts, unless a wrong clock gave it. How: a table."""
    assert catalog_of(history(times), last, at_ms=at * 1000).newest_ms == newest * 1000


@pytest.mark.parametrize(("start_bytes", "expected"), [(300, 700), (None, 0), (2000, 0)])
def test_the_bytes_to_replay(start_bytes: int | None, expected: int) -> None:
    """Goal: only records since the full backup count for the time of a restore. How: a table."""
    base = FIRST.current
    start = start_bytes and replace(base.start, record_bytes=start_bytes)
    end = replace(base.end, record_bytes=1000)
    assert BaseBackup(base.full, end, start).record_bytes == expected


@pytest.mark.parametrize(("at", "later"), [(100, {history_name(8): 200_000}), (200, {})])
def test_a_restore_names_later_histories(at: int, later: dict[str, int]) -> None:
    """Goal: an operator hears of another cluster's newer data. How: it has written until 200."""
    catalog = replace_options(FIRST, heads={**FIRST.heads, 8: history([200])[0]})
    assert catalog.later_histories(FIRST.current, at * 1000) == later
