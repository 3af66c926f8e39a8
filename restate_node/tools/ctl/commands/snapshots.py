"""`restatectl snapshots`: copies of partitions in the snapshot repository.

The leader of a partition writes its snapshot. If there is one already that is new enough, the
leader returns that, so a repeated request is harmless. For `list` and `verify`, nodes with the
worker role read the
repository: so operators need no access to it, and no credentials.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Annotated

import typer

from restate_node.tools.ctl.arguments import LSN_MAX, RangesOrAll
from restate_node.tools.ctl.bounds import bounds
from restate_node.tools.ctl.client.failures import CallsFailed
from restate_node.tools.ctl.command import Session, command, noun
from restate_node.tools.ctl.edits.epochs import chosen_partitions
from restate_node.tools.ctl.errors import CtlError
from restate_node.tools.ctl.output.progress import Progress
from restate_node.tools.ctl.output.render import Json, Report
from restate_node.tools.ctl.output.snapshot_rows import (
    KEPT,
    VERIFIED,
    SnapshotListing,
    VerificationResult,
    VerificationRow,
    list_report,
    problems_by_reason,
    verify_report,
)
from restate_node.types.ids import PartitionId
from restate_node.types.nodes import Role
from restate_node.wire.pb.cluster_ctrl_pb2 import (
    CreatePartitionSnapshotRequest,
    CreatePartitionSnapshotResponse,
)
from restate_node.wire.pb.methods import ClusterCtrlSvc, OperatorSvc
from restate_node.wire.pb.operator_pb2 import (
    ListSnapshotsRequest,
    ListSnapshotsResponse,
    RetainedSnapshot,
    VerifySnapshotRequest,
    VerifySnapshotResponse,
)

EVERYTHING = "all"
SNAPSHOT_PREFIX = "snap_"
Answer = CreatePartitionSnapshotResponse | CtlError

app = noun("Snapshots of partitions.")


@command(app, "create-snapshot")
async def create_snapshot(
    session: Session,
    ranges: RangesOrAll = None,
    partition_id: Annotated[
        list[str] | None, typer.Option(metavar="RANGES", help="The same as RANGES.")
    ] = None,
    min_lsn: Annotated[
        int | None,
        typer.Option(
            "--min-lsn", "-m", **bounds(1, LSN_MAX), help="The snapshot must include this LSN."
        ),
    ] = None,
    trim_log: Annotated[
        bool, typer.Option("--trim-log", "-t", help="Then trim the log up to the snapshot.")
    ] = False,
) -> Report:
    """Publish a snapshot of partitions to the repository that their leaders are configured with.

    Waits up to ten minutes, or --request-timeout. After a timeout, the leaders continue.

    Examples:
      restatectl snapshots create-snapshot 0-3
      restatectl snapshots create --trim-log

    JSON:
      {"snapshots": [{"partition", "snapshot_id", "log", "min_applied_lsn", "error"}]}
    """
    partitions = await _chosen(session, [*(ranges or ()), *(partition_id or ())])

    async def one(partition: PartitionId) -> CreatePartitionSnapshotResponse:
        request = CreatePartitionSnapshotRequest(
            partition_id=partition, min_target_lsn=min_lsn, trim_log=trim_log
        )
        timeout_ms = session.settings.long_request_timeout_ms
        try:
            return await session.cluster.try_each(
                ClusterCtrlSvc.CreatePartitionSnapshot,
                request,
                Role.ADMIN,
                timeout_ms,
                ends_at_timeout=True,
            )
        except CallsFailed as failed:
            raise (
                CtlError(overdue_text(failed, partition, trim_log)) if failed.timed_out else failed
            ) from None

    return snapshots_report(partitions, await session.cluster.each(partitions, one))


@command(app, "list", KEPT)
async def list_snapshots(session: Session, ranges: RangesOrAll = None) -> Report:
    """List the snapshots in the repository, newest first.

    Example:
      restatectl snapshots list 0-3

    JSON:
      {"snapshots": [{{columns}}]}
    """
    listings = await _listings(session, await _chosen(session, ranges or ()))
    return list_report(listings, session.times)


@command(app, "verify", VERIFIED)
async def verify(
    session: Session,
    subjects: Annotated[
        list[str] | None,
        typer.Argument(metavar="[SNAPSHOTS]", help="snap_1…, partitions such as 0-3, or all."),
    ] = None,
) -> Report:
    """Read every byte of snapshots, and compare lengths and SHA-256 with their manifests.

    A node with the worker role reads the files without storing them. Progress goes to stderr;
    Ctrl-C ends the check. The exit code is 1 if a snapshot is bad.

    Examples:
      restatectl snapshots verify
      restatectl snapshots verify snap_1aZ0kRXjJTr0A1PZvNbIDPd

    JSON:
      {"snapshots": [{{columns}}]}; result is ok, bad, gone or unknown
    """
    ids = {text for text in subjects or () if text.startswith(SNAPSHOT_PREFIX)}
    ranges = [text for text in subjects or () if text not in ids]
    listings = await _listings(session, await _chosen(session, ranges))
    return verify_report(listings, await _verify_all(session, listings, ids), ids)


async def _chosen(session: Session, ranges: Sequence[str]) -> list[PartitionId]:
    everything = any(text.strip() == EVERYTHING for text in ranges)
    return await chosen_partitions(session, () if everything else ranges)


async def _listings(session: Session, partitions: Sequence[PartitionId]) -> list[SnapshotListing]:
    """Ask a node with the worker role for the snapshots of each partition."""

    async def one(partition: PartitionId) -> ListSnapshotsResponse:
        return await session.cluster.try_each(
            OperatorSvc.ListSnapshots, ListSnapshotsRequest(partition_id=partition), Role.WORKER
        )

    answers = await session.cluster.each(partitions, one)
    return [
        SnapshotListing(partition, (), str(answer))
        if isinstance(answer, CtlError)
        else SnapshotListing(partition, tuple(answer.snapshots))
        for partition, answer in zip(partitions, answers, strict=True)
    ]


async def _verify_all(
    session: Session, listings: Sequence[SnapshotListing], only: Collection[str]
) -> list[VerificationRow]:
    """Verify the snapshots one at a time: a node already reads several files of each at once."""
    chosen = [
        (listing.partition, snapshot)
        for listing in listings
        for snapshot in listing.snapshots
        if not only or snapshot.snapshot_id in only
    ]
    verdicts: list[VerificationRow] = []
    for number, (partition, snapshot) in enumerate(chosen, start=1):
        label = f"[{number}/{len(chosen)}] partition {partition}, {snapshot.snapshot_id}"
        progress = Progress(label)
        verdict = await _verify(session, partition, snapshot, progress)
        progress.end(verdict.result.value)
        verdicts.append(verdict)
    return verdicts


async def _verify(
    session: Session, partition: PartitionId, listed: RetainedSnapshot, progress: Progress
) -> VerificationRow:
    found: list[RetainedSnapshot] = []
    total = listed.size_bytes if listed.HasField("size_bytes") else None

    def take(response: VerifySnapshotResponse) -> None:
        if response.HasField("verdict"):
            found.append(response.verdict)
        else:
            progress.show(response.read_bytes, total)

    request = VerifySnapshotRequest(partition_id=partition, snapshot_id=listed.snapshot_id)
    try:
        await session.cluster.follow_any(OperatorSvc.VerifySnapshot, request, Role.WORKER, take)
    except CallsFailed as failed:
        gone = failed.last_is("NOT_FOUND")
        result = VerificationResult.GONE if gone else VerificationResult.UNKNOWN
        return VerificationRow(partition, listed, result, None if gone else str(failed))
    except CtlError as error:
        return VerificationRow(partition, listed, VerificationResult.UNKNOWN, str(error))
    if not found:
        return VerificationRow(
            partition, listed, VerificationResult.UNKNOWN, "the node sent no result"
        )
    if found[-1].HasField("problem"):
        return VerificationRow(partition, found[-1], VerificationResult.BAD, found[-1].problem)
    return VerificationRow(partition, found[-1], VerificationResult.OK, None)


def overdue_text(failed: CallsFailed, partition: PartitionId, trim_log: bool) -> str:
    """The error after a timeout: the leader continues the snapshot."""
    trimming = ", the log is not trimmed then" if trim_log else ""
    return (
        f"{failed.failures[-1]}; the leader goes on with it{trimming}: see `restatectl snapshots "
        f"list {partition}`, or ask again with a longer --request-timeout"
    )


def snapshots_report(partitions: Sequence[PartitionId], answers: Sequence[Answer]) -> Report:
    """Report the created snapshots, one per line, with one problem line per failure reason."""
    lines: list[str] = []
    documents: list[Json] = []
    errors: dict[PartitionId, str] = {}
    for partition, answer in zip(partitions, answers, strict=True):
        if isinstance(answer, CtlError):
            errors[partition] = str(answer)
            documents.append({"partition": partition, "snapshot_id": None, "error": str(answer)})
            continue
        lines.append(
            f"Snapshot created for partition {partition}: {answer.snapshot_id} "
            f"(log {answer.log_id} @ LSN >= {answer.min_applied_lsn})"
        )
        documents.append(
            {
                "partition": partition,
                "snapshot_id": answer.snapshot_id,
                "log": answer.log_id,
                "min_applied_lsn": answer.min_applied_lsn,
                "error": None,
            }
        )
    problems = problems_by_reason("create a snapshot of", errors)
    return Report({"snapshots": documents}, tuple(lines), tuple(problems))
