"""Changes the operators' settings of partitions: policies and replica sets in the epoch metadata.

    for each partition: read, change, write      (compare-and-swap)
    then once: SyncEpochMetadata                 the controller looks at once, not within seconds

If the controller cannot be notified, it reads the change later by itself, so the command succeeds.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import TypeVar

from restate_node.tools.ctl.command import Session
from restate_node.tools.ctl.edits.compare_and_swap import edit, epoch_metadata, read
from restate_node.tools.ctl.errors import CtlError
from restate_node.tools.ctl.id_ranges import checked_ids, known_ids
from restate_node.tools.ctl.output.columns import Columns, ResultRow
from restate_node.tools.ctl.output.render import Json, Report
from restate_node.types.ids import PartitionId, Version
from restate_node.types.partitions import EpochMetadata
from restate_node.wire.pb.cluster_ctrl_pb2 import SyncEpochMetadataRequest
from restate_node.wire.pb.methods import ClusterCtrlSvc

NOT_NOTIFIED = "The controller could not be notified; it looks by itself within seconds."

UNPLACED = "MISSING"

Epoch = ResultRow[PartitionId, EpochMetadata | None]
EpochRow = TypeVar("EpochRow", bound=Epoch)
EpochChange = Callable[[EpochMetadata], EpochMetadata]


async def chosen_partitions(session: Session, ranges: Sequence[str] | None) -> list[PartitionId]:
    """The partitions that the command line names, or all partitions if it names none.

    Raises CtlError for partitions that do not exist.
    """
    wanted = checked_ids(ranges)
    return known_ids("partition", wanted, (await session.cluster.partition_table()).partitions)


async def read_epochs(session: Session, ranges: Sequence[str] | None) -> list[Epoch]:
    """The metadata of the chosen partitions, or of all; None where a partition has none yet."""
    cluster = session.cluster
    partitions = await chosen_partitions(session, ranges)
    known = await cluster.each(partitions, lambda p: read(cluster, epoch_metadata(p)))
    return [ResultRow(partition, one) for partition, one in zip(partitions, known, strict=True)]


def epochs_report(epochs: Sequence[EpochRow], columns: Columns[EpochRow]) -> Report:
    """A table with a row for each partition.

    A partition that cannot be read is listed as a problem.
    """
    rows = [epoch for epoch in epochs if epoch.error is None]
    problems = tuple(f"partition {epoch.subject}: {epoch.error}" for epoch in epochs if epoch.error)
    return Report({"partitions": columns.documents(rows)}, (columns.table(rows),), problems)


async def change_epochs(
    session: Session, ranges: Sequence[str], change: EpochChange, done: str
) -> Report:
    """Apply `change` to the epoch metadata of the chosen partitions, and report the results.

    A version increases only if the change had an effect. `done` is the format string of a
    partition's line.
    """

    async def one(partition: PartitionId) -> bool:
        def checked(present: EpochMetadata | None) -> EpochMetadata | None:
            if present is None:
                raise CtlError(
                    f"partition {partition} has not been created yet: "
                    "start a node with the worker role"
                )
            return next_version(present, change(present))

        return await edit(session.cluster, epoch_metadata(partition), checked)

    partitions = await chosen_partitions(session, ranges)
    answers = await session.cluster.each(partitions, one)
    lines: list[str] = []
    documents: list[Json] = []
    problems: list[str] = []
    for partition, answer in zip(partitions, answers, strict=True):
        error = str(answer) if isinstance(answer, CtlError) else None
        documents.append({"partition": partition, "changed": answer is True, "error": error})
        if error is not None:
            problems.append(f"partition {partition}: {error}")
        else:
            unchanged = "" if answer else " It was so already."
            lines.append(f"{done.format(partition)}.{unchanged}")
    lines += await tell_controller(session, partitions)
    return Report({"partitions": documents}, tuple(lines), tuple(problems))


def next_version(before: EpochMetadata, after: EpochMetadata) -> EpochMetadata | None:
    """`after` as the version that follows `before`. None if their contents are the same."""
    if replace(after, version=before.version) == before:
        return None
    return replace(after, version=Version(before.version + 1))


async def tell_controller(session: Session, partitions: Sequence[PartitionId]) -> list[str]:
    """Ask the controller to read the changes. Returns a line for the operator if that fails."""
    request = SyncEpochMetadataRequest(partition_ids=partitions)
    try:
        await session.cluster.ask_admin(ClusterCtrlSvc.SyncEpochMetadata, request)
    except CtlError:
        return [NOT_NOTIFIED]
    return []
