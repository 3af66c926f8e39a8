"""Ranges, expiry, claims, series and the window, as tables."""

from __future__ import annotations

from collections.abc import Sequence

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from msgspec.structs import replace

from restate_node.protocol.backup.cut_bounds import CutBounds
from restate_node.protocol.backup.initial_metadata import replication_for
from restate_node.protocol.backup.log_continuity import LogDiverged, new_records, position_after
from restate_node.protocol.backup.ownership import decide_claim
from restate_node.protocol.backup.recovery_windows import BaseBackup, Catalog
from restate_node.protocol.log.read_cursor import RecordRun, TrimGap
from restate_node.types.archives.backups import (
    BackupError,
    CorruptBackup,
    FullBackup,
    Increment,
    LogPosition,
    OwnershipClaim,
    TimeRange,
)
from restate_node.types.log.records import pack
from restate_node.types.log.replication import ReplicationProperty
from restate_node.types.texts.time_parsing import moment_text, parse_moment_ms
from restate_node.wire.backups import decode_manifest, encode_manifest

OWN = OwnershipClaim("shop", 7)


def increment(number: int, series: int = 1, *, is_whole: bool = True) -> Increment:
    """Round n begins at 10 n, ends one later, and reaches LSN 100 n."""
    return Increment(
        fingerprint=7,
        number=number,
        series=series,
        is_whole=is_whole,
        complete_ms=10 * (number if is_whole else number - 1),
        written_ms=10 * number + 1,
        positions={0: LogPosition(100 * number)},
    )


def base(last: int, end: int, series: int = 1) -> BaseBackup:
    full = FullBackup(
        fingerprint=7,
        name=str(last),
        series=series,
        first=last - 1,
        last=last,
        at_ms=10 * last + 1,
        copies=2,
        stores=(),
    )
    return BaseBackup(full, increment(end, series))


BASES = (base(2, 9), base(5, 9), base(14, 20, series=12), base(17, 20, series=12))
CATALOG = Catalog(OWN, BASES, {7: increment(20, 12)})
NOW_MS = 1000


def expired(bases: Sequence[BaseBackup], horizon_ms: int) -> list[BaseBackup]:
    return Catalog(OWN, tuple(bases)).expired(NOW_MS, NOW_MS - horizon_ms)


def test_ranges_and_gaps() -> None:
    """Goal: a series is one range, and a series without a full backup is an open gap."""
    assert CATALOG.ranges() == [TimeRange(21, 90), TimeRange(141, 200)]
    assert CATALOG.gaps() == [TimeRange(90, 141)]
    assert CATALOG.with_increment(increment(21, 12)).ranges()[-1] == TimeRange(141, 210)
    assert CATALOG.with_increment(increment(25, 25)).gaps()[-1] == TimeRange(200, 251)


@pytest.mark.parametrize(
    ("at_ms", "names"),
    [(21, ["2"]), (51, ["5", "2"]), (90, ["5", "2"]), (150, ["14"]), (None, ["17", "14"])],
)
def test_a_time_uses_the_newest_full_backup_before_it(at_ms: int | None, names: list[str]) -> None:
    """Goal: earlier ones of the same series are fallbacks, and those before a gap are none."""
    assert [one.full.name for one in CATALOG.bases_for(at_ms)] == names


@pytest.mark.parametrize("at_ms", [20, 91, 140, 201])
def test_a_time_outside_the_ranges_is_refused(at_ms: int) -> None:
    """Goal: the error names the ranges."""
    with pytest.raises(BackupError, match=f"the backup has {moment_text(21)} to {moment_text(90)}"):
        CATALOG.bases_for(at_ms)


@given(st.integers(0, 250))
@example(51)
@example(90)
def test_expiry_keeps_every_time_from_the_horizon_on(horizon_ms: int) -> None:
    """Goal: it also keeps the newest full backup, and none that is needless."""

    def restorable(bases: list[BaseBackup]) -> set[int]:
        spans = (range(one.full.at_ms, one.newest_ms + 1) for one in bases)
        return {at_ms for span in spans for at_ms in span if at_ms >= horizon_ms}

    kept = [one for one in BASES if one not in expired(BASES, horizon_ms)]
    assert restorable(kept) == restorable(list(BASES))
    assert kept[-1] == BASES[-1]
    assert len(kept) == 1 or restorable(kept[1:]) != restorable(kept)


def test_a_former_history_outlives_its_restore_by_the_retention() -> None:
    """Goal: after a restore of an old backup to the wrong time, the right one is still there."""
    new = base(50, 60)
    bases = [*BASES, BaseBackup(replace(new.full, fingerprint=9), new.end)]
    assert expired(bases, new.full.at_ms - 1) == []
    assert expired(bases, new.full.at_ms) == list(BASES)


@pytest.mark.parametrize(
    ("found", "restored_from", "is_silent", "decision"),
    [
        (None, None, False, OWN),
        (OwnershipClaim("shop", 7, (3,)), 3, False, OwnershipClaim("shop", 7, (3,))),
        (OwnershipClaim("shop", 3), None, True, "another cluster"),
        (OwnershipClaim("shop", 3), 5, True, "another cluster"),
        (OwnershipClaim("shop", 3), 3, False, "may still write there"),
        (OwnershipClaim("shop", 3), 3, True, OwnershipClaim("shop", 7, (3,))),
        (OwnershipClaim("shop", 5, (3,)), 3, True, OwnershipClaim("shop", 7, (3, 5))),
        (OwnershipClaim("shop", 9, (3, 7)), 3, True, "has taken it over"),
    ],
)
def test_who_may_write(
    found: OwnershipClaim | None,
    restored_from: int | None,
    is_silent: bool,
    decision: OwnershipClaim | str,
) -> None:
    """Goal: only the first cluster, and one that was restored from it once it has stopped."""
    decided = decide_claim(found, OWN, restored_from, is_owner_silent=is_silent)
    assert decision in decided if isinstance(decision, str) else decided == decision


@pytest.mark.parametrize(
    ("found", "is_held", "is_ordered", "decision"),
    [
        (None, True, False, "on hold"),
        (OwnershipClaim("shop", 3), True, False, "on hold"),
        (OwnershipClaim("shop", 3), True, True, "on hold"),
        (OwnershipClaim("shop", 7, (3,)), True, False, OwnershipClaim("shop", 7, (3,))),
        (OwnershipClaim("shop", 9, (3, 7)), False, True, OwnershipClaim("shop", 7, (3, 9))),
        (OwnershipClaim("shop", 5), False, True, "another cluster"),
    ],
)
def test_hold_and_orders(
    found: OwnershipClaim | None, is_held: bool, is_ordered: bool, decision: OwnershipClaim | str
) -> None:
    """Goal: a cluster on hold claims nothing, and an order takes back only what was its own."""
    decided = decide_claim(
        found, OWN, 3, is_owner_silent=True, is_held=is_held, is_ordered=is_ordered
    )
    assert decision in decided if isinstance(decision, str) else decided == decision


def test_an_increment_is_never_written_twice() -> None:
    """Goal: the next number overwrites no increment, and leaves no gap."""
    assert CATALOG.with_increment(increment(21, 12)).next_number == 22


def test_a_damaged_end_is_never_left_out_silently() -> None:
    """Goal: a restore of the newest time fails, and one of a named time works."""
    catalog = Catalog(OWN, BASES, damaged_end="increment 21 is corrupt")
    assert catalog.bases_for(200)[0] == BASES[-1]
    with pytest.raises(BackupError, match="increment 21 is corrupt"):
        catalog.bases_for(None)


def test_extra_full_backups_expire_early() -> None:
    """Goal: only the newest two stay, and one with which its series begins."""
    bases = [base(last, 60) for last in (2, 10, 20, 30, 40, 50)]
    bases = [BaseBackup(replace(one.full, is_extra=one.full.last != 20), one.end) for one in bases]
    assert [one.full.last for one in expired(bases, 0)] == [10, 30]


def test_a_series_takes_only_records_that_continue_it() -> None:
    """Goal: no series mixes two versions of a log. A trim of what was uploaded ends none."""
    position = position_after(RecordRun(9, pack([b"nine", b"ten"])))
    following = RecordRun(11, pack([b"eleven"]))
    assert new_records(position, RecordRun(10, pack([b"ten", b"eleven"]))) == following
    assert new_records(position, following) == following
    assert new_records(position, RecordRun(10, pack([b"ten"]))) is None
    assert new_records(position, TrimGap(10, 10)) is None
    for delivery in (TrimGap(10, 11), RecordRun(10, pack([b"other", b"eleven"]))):
        with pytest.raises(LogDiverged):
            new_records(position, delivery)


@pytest.mark.parametrize(
    ("at_ms", "partial", "missing", "bounds"),
    [
        (31, (), (), (200, 300, 400)),
        (55, (), (), (400, 500, 600)),
        (55, (5, 6), (), (300, 400, 700)),
        (35, (), (3,), (200, 400, 400)),
        (None, (8,), (), (600, 700, 800)),
    ],
)
def test_the_window_of_a_time(
    at_ms: int | None, partial: tuple[int, ...], missing: tuple[int, ...], bounds: tuple[int, ...]
) -> None:
    """Goal: floor, anchor and ceiling. The anchor is whole, and not before the full backup ends."""
    window = CutBounds(Catalog(OWN, (base(3, 8),)), base(3, 8), at_ms, NOW_MS)
    for number in range(2, 9):
        if number not in missing and not window.has_reached_time:
            window.add(increment(number, is_whole=number not in partial))
    floor, anchor, ceiling = bounds
    assert (window.floor(0), window.ceiling(0)) == (floor, ceiling)
    assert not window.is_too_late(0, anchor, 1000)
    assert window.is_too_late(0, anchor + 1, 1000) == (at_ms is not None)


@pytest.mark.parametrize(
    ("configured", "former", "nodes", "copies"), [(1, 2, 3, 2), (1, 3, 1, 1), (3, 2, 3, 3)]
)
def test_the_default_replication(configured: int, former: int, nodes: int, copies: int) -> None:
    """Goal: a restore keeps the copies of the former cluster, as far as it has nodes."""
    assert replication_for(ReplicationProperty.of_nodes(configured), former, nodes).copies == copies


def test_no_changed_manifest_is_read() -> None:
    """Goal: each changed byte and each cut is found. How: all positions."""
    data = encode_manifest(increment(3))
    assert decode_manifest(data, Increment, "m") == increment(3)
    for at in range(len(data)):
        with pytest.raises(CorruptBackup, match="m is damaged"):
            decode_manifest(data[:at], Increment, "m")
        with pytest.raises(BackupError):
            decode_manifest(data[:at] + bytes([data[at] ^ 4]) + data[at + 1 :], Increment, "m")


@pytest.mark.parametrize(
    "text",
    ["2026-12-24T18:00:00Z", "2026-12-24 19:00+01:00", " 2026-12-24 18:00:00 utc", "1h 30m ago"],
)
def test_times_as_people_write_them(text: str) -> None:
    """Goal: all mean the same moment."""
    assert moment_text(parse_moment_ms(text, 1_798_140_600_000)) == "2026-12-24T18:00:00.000Z"


@pytest.mark.parametrize("text", ["", "yesterday", "18:00", "1969-01-01T00:00Z", "99999w ago"])
def test_other_texts_are_no_times(text: str) -> None:
    """Goal: the error shows the notation."""
    with pytest.raises(ValueError, match="write a time such as"):
        parse_moment_ms(text, 1_798_140_600_000)
