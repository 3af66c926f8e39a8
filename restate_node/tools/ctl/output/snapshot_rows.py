"""What `restatectl snapshots` shows of snapshots."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum

from restate_node.tools.ctl.id_ranges import ranges_text
from restate_node.tools.ctl.output.columns import Column, Columns, Instant
from restate_node.tools.ctl.output.render import Cell, Report, Style
from restate_node.tools.ctl.output.times import TimeStyle
from restate_node.types.ids import PartitionId
from restate_node.types.texts.sizes import size_text
from restate_node.wire.pb.operator_pb2 import RetainedSnapshot


@dataclass(frozen=True, slots=True)
class SnapshotListing:
    """The snapshots of a partition in the repository, newest first; or the error."""

    partition: PartitionId
    snapshots: tuple[RetainedSnapshot, ...]
    error: str | None = None


class VerificationResult(Enum):
    """The result of verifying a snapshot."""

    OK = "ok"
    BAD = "bad"
    GONE = "gone"
    """The snapshot was replaced by a newer one before it was read: nothing is wrong."""
    UNKNOWN = "unknown"
    """The snapshot could not be read."""


@dataclass(frozen=True, slots=True)
class SnapshotRow:
    """A snapshot in the repository."""

    partition: PartitionId
    snapshot: RetainedSnapshot


@dataclass(frozen=True, slots=True)
class VerificationRow(SnapshotRow):
    """The result of verifying one snapshot."""

    result: VerificationResult
    error: str | None


_STYLES = {
    VerificationResult.OK: Style.GOOD,
    VerificationResult.BAD: Style.BAD,
    VerificationResult.GONE: Style.PLAIN,
    VerificationResult.UNKNOWN: Style.WARNING,
}


def _status(is_bad: bool) -> Cell:
    return Cell("BAD", Style.BAD) if is_bad else Cell("COMPLETE", Style.GOOD)


_PARTITION: Column[SnapshotRow] = Column("P-ID", "partition", "partition")
_SNAPSHOT: Column[SnapshotRow] = Column("SNAPSHOT", "snapshot_id", "snapshot.snapshot_id")
_MIN_LSN: Column[SnapshotRow] = Column("MIN-LSN", "min_applied_lsn", "snapshot.min_applied_lsn")
_SIZE: Column[SnapshotRow] = Column("SIZE", "size_bytes", "snapshot.size_bytes", size_text)
_FILES: Column[SnapshotRow] = Column("FILES", "files", "snapshot.files")

KEPT = Columns[SnapshotRow](
    _PARTITION,
    _SNAPSHOT,
    Column("LOG", "log", "snapshot.log_id"),
    _MIN_LSN,
    Column("CREATED", "created_at_ms", "snapshot.created_at_ms", Instant),
    _SIZE,
    _FILES,
    Column("NODE", "node", "snapshot.node_name"),
    Column("", "error", "snapshot.problem"),
    Column("STATUS", "", lambda row: row.snapshot.HasField("problem"), _status),
)
VERIFIED = Columns[VerificationRow](
    _PARTITION,
    _SNAPSHOT,
    _MIN_LSN,
    _SIZE,
    _FILES,
    Column("", "result", "result.value"),
    Column("RESULT", "", "result", lambda result: Cell(result.value.upper(), _STYLES[result])),
    Column("", "error", "error"),
)


def list_report(listings: Sequence[SnapshotListing], times: TimeStyle) -> Report:
    """The report of `snapshots list`, with a row for each snapshot.

    A further line names the partitions without a snapshot, and each bad snapshot is listed as a
    problem.
    """
    rows = [SnapshotRow(one.partition, snapshot) for one in listings for snapshot in one.snapshots]
    empty = [str(one.partition) for one in listings if not one.snapshots and one.error is None]
    lines = (f"No snapshot yet of partition(s) {', '.join(empty)}.",) if empty else ()
    tables = (KEPT.table(rows, times),) if rows else ()
    bad = [
        f"{row.snapshot.snapshot_id} of partition {row.partition}: {row.snapshot.problem}"
        for row in rows
        if row.snapshot.HasField("problem")
    ]
    problems = (*_unlisted(listings), *bad)
    return Report({"snapshots": KEPT.documents(rows)}, (*tables, *lines), problems)


def verify_report(
    listings: Sequence[SnapshotListing],
    verdicts: Sequence[VerificationRow],
    wanted: Collection[str],
) -> Report:
    """The report of `snapshots verify`: a row per snapshot, and a problem line per failure."""
    listed = {snapshot.snapshot_id for listing in listings for snapshot in listing.snapshots}
    problems = [
        *_unlisted(listings),
        *(f"{text} is not in the repository" for text in sorted(wanted) if text not in listed),
        *(
            f"{verdict.snapshot.snapshot_id} of partition {verdict.partition}: {verdict.error}"
            for verdict in verdicts
            if verdict.error is not None
        ),
    ]
    good = sum(verdict.result is VerificationResult.OK for verdict in verdicts)
    summary = f"{good} of {len(verdicts)} snapshots are good"
    blocks = (VERIFIED.table(verdicts), summary) if verdicts else (summary,)
    return Report({"snapshots": VERIFIED.documents(verdicts)}, blocks, tuple(problems))


def problems_by_reason(doing: str, errors: Mapping[PartitionId, str]) -> list[str]:
    """Group the errors by their text: one line for each, naming all affected partitions."""
    having: dict[str, list[PartitionId]] = {}
    for partition, error in errors.items():
        having.setdefault(error, []).append(partition)
    return [
        f"cannot {doing} partition{'s' if len(partitions) > 1 else ''} {ranges_text(partitions)}: "
        f"{error}"
        for error, partitions in having.items()
    ]


def _unlisted(listings: Sequence[SnapshotListing]) -> list[str]:
    errors = {listing.partition: listing.error for listing in listings if listing.error is not None}
    return problems_by_reason("list the snapshots of", errors)
