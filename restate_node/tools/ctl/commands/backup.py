"""`restatectl backup`: the continuous backup of the cluster.

Nodes with the worker role read and write the destination, so operators need no credentials. With
`--from`, this process reads it instead, and needs no cluster.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Generator
from contextlib import contextmanager
from typing import Annotated, Any, Final

import typer

from restate_node.tools.ctl.arguments import DryRun
from restate_node.tools.ctl.client.failures import CallsFailed
from restate_node.tools.ctl.command import Session, command, noun
from restate_node.tools.ctl.errors import CtlError, parsing
from restate_node.tools.ctl.output.backup_rows import (
    FULL,
    ProgressReceiver,
    Result,
    StepProgress,
    created_report,
    drill_report,
    expiry_report,
    listing_report,
    reclaimed_report,
    verification_report,
)
from restate_node.tools.ctl.output.render import Report
from restate_node.types.archives.backups import BackupError, Progress
from restate_node.types.archives.snapshots import parse_destination
from restate_node.types.messages.backups import (
    BackupListing,
    DrillResult,
    ExpiryResult,
    FullBackupInfo,
    ReclaimResult,
    VerificationReport,
)
from restate_node.types.messages.grpc_methods import Request, StreamMethod
from restate_node.types.nodes import Role
from restate_node.types.texts.durations import parse_duration_ms
from restate_node.wire.pb.backup_pb2 import BackupRequest, ExpireRequest
from restate_node.wire.pb.methods import BackupSvc

REPORT_INTERVAL_S: Final = 1.0

Source = Annotated[
    str | None,
    typer.Option("--from", metavar="URL", help="Read this backup here, without a cluster."),
]

app = noun("The continuous backup of the cluster.")


@command(app, "create", FULL)
async def create(session: Session) -> Report:
    """Take a full backup now, besides the regular ones.

    When the command ends, everything that was acknowledged before it can be restored.

    Example:
      restatectl backup create

    JSON:
      {{columns}}
    """
    return created_report(
        await _ask(session, BackupSvc.CreateBackup, BackupRequest(), FullBackupInfo)
    )


@command(app, "list", FULL)
async def list_backup(session: Session, source: Source = None) -> Report:
    """Show the times that can be restored, their gaps, and the full backups.

    Examples:
      restatectl backup list
      restatectl backup list --from s3://bucket/prefix

    JSON:
      {"destination", "cluster", "newest", "ranges": [{"from", "to"}], "gaps": [{"from", "to"}],
      "full_backups": [{{columns}}], "problems", "restore_estimate_ms",
      "verified": {"time", "ok", "problem"}}
    """
    if source is None:
        listing = await _ask(session, BackupSvc.ListBackup, BackupRequest(), BackupListing)
    else:
        from restate_node.node import offline_backup  # slow to import

        with _reading(source):
            listing = await offline_backup.list_backup(source)
    return listing_report(listing, session.times.now_ms)


@command(app, "verify")
async def verify(session: Session, source: Source = None) -> Report:
    """Read every byte of the backup, and replay it to its newest time.

    The replay needs disk space for four partitions and twice the records since the newest full
    backup: at a node with the worker role, or with --from in TMPDIR. The exit code is 1 if anything
    is wrong.

    Examples:
      restatectl backup verify
      restatectl backup verify --from file:///mnt/backup

    JSON:
      {"ok", "files", "size_bytes", "rows", "replayed_records", "replayed_to", "problems"}
    """
    if source is None:
        found = await _ask(session, BackupSvc.VerifyBackup, BackupRequest(), VerificationReport)
    else:
        from restate_node.node import offline_backup  # slow to import

        found = await _run_here(offline_backup.verify_backup, source)
    return verification_report(found)


@command(app, "drill")
async def drill(session: Session, source: Source = None) -> Report:
    """Restore the newest time into a scratch directory, and show how long that took.

    It reads all rows, compares them with the running cluster, and removes the directory. It calls
    no service, and writes nothing to the backup. It needs the cores and the disk space of a
    restore: at a node with the worker role, or with --from in TMPDIR. The exit code is 1 if
    anything is wrong.

    Examples:
      restatectl backup drill
      restatectl backup drill --from s3://bucket/prefix

    JSON:
      {"ok", "history", "full_backup", "restored_to", "rows", "replayed_records", "partitions",
      "compared_partitions", "took_ms", "warnings", "problems"}
    """
    if source is None:
        return drill_report(
            await _ask(session, BackupSvc.DrillBackup, BackupRequest(), DrillResult)
        )
    from restate_node.node import offline_backup  # slow to import

    return drill_report(await _run_here(offline_backup.drill_backup, source))


@command(app, "reclaim")
async def reclaim(session: Session) -> Report:
    """Take the destination back from a cluster that was restored from it.

    That cluster then has no backup, and a restore returns the data of this one again.

    Example:
      restatectl backup reclaim

    JSON:
      {"destination", "changed", "former_history"}
    """
    session.require("End the backup of any other cluster that writes to this destination?")
    return reclaimed_report(
        await _ask(session, BackupSvc.ReclaimBackup, BackupRequest(), ReclaimResult)
    )


@command(app, "expire", FULL)
async def expire(
    session: Session,
    keep: Annotated[
        str | None,
        typer.Option(metavar="DURATION", help="Such as 2d. Default: backup.retention."),
    ] = None,
    dry_run: DryRun = False,
) -> Report:
    """Delete the files that no restore of the recent past needs.

    The cluster does this by itself. The newest full backup always stays.

    Examples:
      restatectl backup expire --dry-run
      restatectl backup expire --keep 2d

    JSON:
      {"dry_run", "full_backups": [{{columns}}], "files", "size_bytes"}
    """
    with parsing("invalid value for --keep"):
        kept_ms = None if keep is None else parse_duration_ms(keep)
    if keep is not None and not dry_run:
        session.require(f"Give up restoring times that are more than {keep} ago?")
    request = ExpireRequest(kept_ms=kept_ms, dry_run=dry_run)
    expiry = await _ask(session, BackupSvc.ExpireBackup, request, ExpiryResult)
    return expiry_report(expiry, is_dry_run=dry_run)


async def _ask(
    session: Session, method: StreamMethod[Request, Any], request: Request, kind: type[Result]
) -> Result:
    with ProgressReceiver(kind) as reports:
        try:
            await session.cluster.follow_any(method, request, Role.WORKER, reports.take)
        except CallsFailed as failed:
            if failed.last_is("FAILED_PRECONDITION"):
                raise CtlError(failed.failures[-1].details) from None
            raise
    return reports.result()


@contextmanager
def _reading(source: str) -> Generator[None]:
    with parsing():
        parse_destination(source, "--from")
    try:
        yield
    except BackupError as error:
        raise CtlError(str(error)) from None


async def _run_here(work: Callable[[str, Progress], Awaitable[Result]], source: str) -> Result:
    progress, steps, loop = Progress(), StepProgress(), asyncio.get_running_loop()

    def show() -> None:
        nonlocal timer
        steps.show(progress.step, progress.done, progress.total)
        timer = loop.call_later(REPORT_INTERVAL_S, show)

    timer, outcome = loop.call_later(REPORT_INTERVAL_S, show), "stopped"
    try:
        with _reading(source):
            found = await work(source, progress)
        outcome = "done"
        return found
    finally:
        timer.cancel()
        steps.end(outcome)
