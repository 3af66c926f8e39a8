"""The reports of `restatectl backup` and `restatectl restore`, and their progress.

Times are always printed in ISO 8601, so that they can be passed to `--to-time`.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, Generic, TypeVar

import msgspec

from restate_node.tools.ctl.errors import CtlError
from restate_node.tools.ctl.output.columns import Column, Columns
from restate_node.tools.ctl.output.progress import Progress
from restate_node.tools.ctl.output.render import Block, Json, Report
from restate_node.tools.ctl.output.times import compact, spoken
from restate_node.types.archives.backups import TimeRange
from restate_node.types.messages.backups import (
    BackupListing,
    DrillResult,
    ExpiryResult,
    FullBackupInfo,
    ReclaimResult,
    RestoreSummary,
    VerificationReport,
)
from restate_node.types.texts.decoding import UNDECODABLE
from restate_node.types.texts.plurals import counted
from restate_node.types.texts.sizes import size_text
from restate_node.types.texts.time_parsing import moment_text
from restate_node.wire.pb import backup_pb2

Result = TypeVar("Result", bound=msgspec.Struct)

SERVICES_SHOWN_MAX: Final = 10


def _yes_or_no(value: bool) -> str:
    return "yes" if value else "no"


FULL: Final = Columns[FullBackupInfo](
    Column("FULL-BACKUP", "name", "name"),
    Column("TIME", "time", lambda full: moment_text(full.at_ms)),
    Column("PARTITIONS", "partitions", "partitions"),
    Column("SIZE", "size_bytes", "size_bytes", size_text),
    Column("HISTORY", "history", "history"),
    Column("EXTRA", "extra", "is_extra", _yes_or_no),
    Column("ROWS-READ", "rows_read", "is_read", _yes_or_no),
)
AFTER_RESTORE: Final = (
    "Steps that ran after that time will run again. Make sure that the former cluster is stopped.",
    "If you use restate-ingest, stop it, and rewind each Kafka group; the cluster "
    "drops the records that it has:",
    "  kafka-consumer-groups.sh --bootstrap-server BROKER --group GROUP --all-topics "
    "--reset-offsets --to-earliest --execute",
)


class StepProgress:
    """Shows the progress of an operation, with one line for each of its steps."""

    def __init__(self) -> None:
        self._current: tuple[str, Progress] | None = None

    def show(self, step: str, done: int, total: int) -> None:
        if self._current is None or self._current[0] != step:
            self.end("done")
            self._current = step, Progress(step)
        self._current[1].show(done, total)

    def end(self, outcome: str) -> None:
        if self._current is not None:
            self._current[1].end(outcome)
        self._current = None


class ProgressReceiver(Generic[Result]):
    """Takes the messages of one call to `BackupSvc`. Use it in a `with` block."""

    def __init__(self, kind: type[Result]) -> None:
        self._kind = kind
        self._steps = StepProgress()
        self._result: str | None = None

    def __enter__(self) -> ProgressReceiver[Result]:
        return self

    def __exit__(self, failure: object, *_: object) -> None:
        self._steps.end("done" if failure is None else "stopped")

    def take(self, report: backup_pb2.Report) -> None:
        if report.HasField("result"):
            self._result = report.result
        else:
            self._steps.show(report.step, report.done, report.total)

    def result(self) -> Result:
        """The decoded result. Raises CtlError."""
        try:
            return msgspec.json.decode(self._result or "", type=self._kind)
        except UNDECODABLE as error:
            raise CtlError(f"the result of the node cannot be read: {error}") from None


def listing_report(listing: BackupListing, now_ms: int) -> Report:
    """Report a backup's restorable ranges and gaps in time order, then its full backups."""
    newest_ms = listing.newest_ms or (listing.ranges[-1].to_ms if listing.ranges else None)
    time, last = listing.restore_time, listing.verified
    document: Json = {
        "destination": listing.destination,
        "cluster": listing.cluster_name,
        "newest": None if newest_ms is None else moment_text(newest_ms),
        "ranges": [_range_document(times) for times in listing.ranges],
        "gaps": [_range_document(times) for times in listing.gaps],
        "full_backups": FULL.documents(listing.full_backups),
        "problems": listing.problems,
        "restore_estimate_ms": time and time.total_ms,
        "verified": last
        and {"time": moment_text(last.at_ms), "ok": not last.problem, "problem": last.problem},
    }
    stretches = [(times, "Restorable") for times in listing.ranges]
    stretches += [(times, "Gap") for times in listing.gaps]
    blocks: list[Block] = [f"Backup of cluster {listing.cluster_name} at {listing.destination}"]
    blocks += [
        f"{kind:<10}  {moment_text(times.from_ms)} to {moment_text(times.to_ms)}"
        for times, kind in sorted(stretches, key=lambda one: (one[0].from_ms, one[0].to_ms))
    ]
    if newest_ms is None:
        blocks.append("Nothing can be restored: no full backup was completed yet.")
    else:
        age = compact(max(0, now_ms - newest_ms) // 1000)
        blocks += [f"The newest time is {age} old.", *_proof_lines(listing)]
        blocks += ["", FULL.table(listing.full_backups)]
    blocks += [f"Warning: {problem}" for problem in listing.problems]
    return Report(document, tuple(blocks))


def _proof_lines(listing: BackupListing) -> Iterator[str]:
    if (time := listing.restore_time) is not None:
        yield (
            f"Its restore would take about {spoken(max(1000, time.total_ms))}, and replay "
            f"{time.records} records."
        )
    if (last := listing.verified) is not None:
        result = "passed" if last.problem is None else f"failed: {last.problem}"
        yield f"The last verification, at {moment_text(last.at_ms)}, {result}."
    elif listing.is_from_cluster:
        yield "It was not verified yet."


def created_report(full: FullBackupInfo) -> Report:
    """The report of a new full backup, in one line."""
    line = (
        f"Full backup {full.name} taken: {full.partitions} partitions, "
        f"{size_text(full.size_bytes)}, restorable from {moment_text(full.at_ms)}"
    )
    return Report(FULL.documents([full])[0], (line,))


def verification_report(found: VerificationReport) -> Report:
    """The result of a verification. Each problem makes the command fail."""
    replayed_to = None if found.replayed_to_ms is None else moment_text(found.replayed_to_ms)
    document: Json = {
        "ok": not found.problems,
        "files": found.files,
        "size_bytes": found.size_bytes,
        "rows": found.rows,
        "replayed_records": found.replayed_records,
        "replayed_to": replayed_to,
        "problems": found.problems,
    }
    line = (
        f"The backup is intact: read {found.files} files ({size_text(found.size_bytes)}), and "
        f"replayed {found.replayed_records} records to {replayed_to}."
    )
    return Report(document, () if found.problems else (line,), tuple(found.problems))


def drill_report(drill: DrillResult) -> Report:
    """The result of a drill. Each problem makes the command fail."""
    found = drill.found
    restored_to = None if found.replayed_to_ms is None else moment_text(found.replayed_to_ms)
    document: Json = {
        "ok": not found.problems,
        "history": drill.history,
        "full_backup": found.full_backup,
        "restored_to": restored_to,
        "rows": found.rows,
        "replayed_records": found.replayed_records,
        "partitions": drill.partitions,
        "compared_partitions": drill.compared,
        "took_ms": drill.took_ms,
        "warnings": drill.warnings,
        "problems": found.problems,
    }
    lines = (
        f"The drill has restored the backup as of {restored_to} in {drill.took_ms / 1000:.1f} s.",
        f"  read {found.rows} rows of full backup {found.full_backup}, and replayed "
        f"{found.replayed_records} records",
        f"  {drill.compared} of {drill.partitions} partitions were compared with the cluster"
        + (", and are equal" if drill.compared else ""),
        *(f"Warning: {warning}" for warning in drill.warnings),
    )
    return Report(document, () if found.problems else lines, tuple(found.problems))


def reclaimed_report(done: ReclaimResult) -> Report:
    """Report a reclaim of the backup destination, and whether another cluster had owned it."""
    document: Json = {
        "destination": done.destination,
        "changed": done.former_history is not None,
        "former_history": done.former_history,
    }
    line = f"This cluster already writes to {done.destination}."
    if done.former_history is not None:
        line = (
            f"This cluster writes to {done.destination} again. The history {done.former_history} "
            "of the other cluster stays there until it expires."
        )
    return Report(document, (line,))


def expiry_report(expiry: ExpiryResult, *, is_dry_run: bool) -> Report:
    """Report the full backups and files that an expiry has deleted, or would delete."""
    document: Json = {
        "dry_run": is_dry_run,
        "full_backups": FULL.documents(expiry.full_backups),
        "files": expiry.files,
        "size_bytes": expiry.size_bytes,
    }
    line = (
        f"{'Would delete' if is_dry_run else 'Deleted'} {len(expiry.full_backups)} full backups: "
        f"{expiry.files} files, {size_text(expiry.size_bytes)}."
    )
    return Report(document, (line if expiry.files else "Nothing is old enough to be deleted.",))


def restore_report(summary: RestoreSummary) -> Report:
    """What was restored, what will run, and what to do next."""
    outlook, is_dry_run = summary.outlook, summary.order.is_dry_run
    document: Json = {
        "outcome": "dry-run" if is_dry_run else "restored",
        "cluster": summary.cluster_name,
        "restored_to": moment_text(summary.restored_ms),
        "history": summary.history,
        "full_backup": summary.full_backup,
        "replayed_records": summary.records,
        "partitions": summary.partitions,
        "replication": summary.replication,
        "deployments": outlook.deployments,
        "invocations_to_continue": outlook.running,
        "overdue_timers": outlook.overdue_timers,
        "messages_under_way": outlook.messages,
        "warnings": summary.warnings,
    }
    was = f" (before: {summary.former_partitions})" * (
        summary.former_partitions != summary.partitions
    )
    age = spoken(max(0, summary.held_since_ms - summary.restored_ms))
    busiest = sorted(outlook.running.items(), key=lambda item: (-item[1], item[0]))
    lines = (
        f"{'Would restore' if is_dry_run else 'Restored'} cluster {summary.cluster_name} as of "
        f"{moment_text(summary.restored_ms)}",
        f"  that is {age} before this restore: it has nothing that happened later",
        f"  from full backup {summary.full_backup} and {counted(summary.records, 'record')}"
        + (f" of history {summary.history}" if summary.history else ""),
        f"  {counted(summary.partitions, 'partition')}{was}, replication {summary.replication}, "
        f"{counted(outlook.deployments, 'deployment')}",
        "After the release:",
        f"  {sum(outlook.running.values())} invocations continue from their journals",
        *(f"    {count} of {service}" for service, count in busiest[:SERVICES_SHOWN_MAX]),
        f"  {outlook.overdue_timers} overdue timers fire",
        f"  {outlook.messages} calls and results between partitions arrive",
        *AFTER_RESTORE,
        *(f"Warning: {warning}" for warning in summary.warnings),
        "Dry run: nothing was changed."
        if is_dry_run
        else "The cluster is on hold. Look at it, and then run `restatectl release`.",
    )
    return Report(document, lines)


def _range_document(times: TimeRange) -> Json:
    return {"from": moment_text(times.from_ms), "to": moment_text(times.to_ms)}
