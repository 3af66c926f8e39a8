"""Answers operators' requests about the snapshot repository: a part of
`restate_node.operator.OperatorSvc`.

Any worker node can answer for any partition: the repository is the same for all, and the bytes that
are verified here are those that a new replica would get.

A verification takes as long as a download. A task of the node reads the files, and the call reports
every second how many bytes it has read. So the operator sees progress, and notices if the node
dies. If the operator cancels the call, the verification ends.

Statuses: FAILED_PRECONDITION if the request would fail on every node. INTERNAL if another node may
succeed, as when this one lacks credentials or cannot reach the store; `restatectl` then asks the
next node.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Generator
from contextlib import contextmanager
from typing import Final

from restate_node.roles.worker.progress_reporting import with_progress
from restate_node.roles.worker.snapshots.errors import SnapshotError
from restate_node.roles.worker.snapshots.repository import SnapshotRepository
from restate_node.roles.worker.snapshots.results import ListedSnapshot
from restate_node.roles.worker.snapshots.transfer import NullTarget
from restate_node.runtime.ports import ObjectStoreError
from restate_node.runtime.task_center import TaskCenter
from restate_node.types.archives.snapshots import SnapshotId
from restate_node.types.ids import PartitionId
from restate_node.types.messages.grpc_status import GrpcError, StatusCode, as_status
from restate_node.wire.pb import operator_pb2 as messages

NO_REPOSITORY: Final = "no snapshot repository is configured: set worker.snapshots.destination"


class SnapshotsSvc:
    """Serves the calls about snapshots, with one method for each. Errors are GrpcErrors."""

    def __init__(self, repository: SnapshotRepository | None, tasks: TaskCenter) -> None:
        self._repository = repository
        self._tasks = tasks

    async def list_snapshots(
        self, request: messages.ListSnapshotsRequest
    ) -> messages.ListSnapshotsResponse:
        repository = self._present()
        with _repository_errors():
            listed = await repository.list_snapshots(PartitionId(request.partition_id))
        return messages.ListSnapshotsResponse(snapshots=[_message(row) for row in listed])

    def verify_snapshot(
        self, request: messages.VerifySnapshotRequest
    ) -> AsyncIterator[messages.VerifySnapshotResponse]:
        """Reports the bytes read so far every second, and the verdict at the end."""
        repository, partition = self._present(), PartitionId(request.partition_id)
        with as_status(StatusCode.INVALID_ARGUMENT, ValueError):
            snapshot = SnapshotId.parse(request.snapshot_id)
        target = NullTarget()

        async def verify() -> messages.VerifySnapshotResponse:
            with _repository_errors():
                found = await repository.verify(partition, snapshot, target)
            if found is None:
                text = f"partition {partition} has no snapshot {snapshot}, or has it no longer"
                raise GrpcError(StatusCode.NOT_FOUND, text)
            return messages.VerifySnapshotResponse(verdict=_message(found))

        def progress() -> messages.VerifySnapshotResponse:
            return messages.VerifySnapshotResponse(read_bytes=target.read_bytes)

        return with_progress(self._tasks, f"verify {snapshot}", verify, progress, at_once=True)

    def _present(self) -> SnapshotRepository:
        if self._repository is None:
            raise GrpcError(StatusCode.FAILED_PRECONDITION, NO_REPOSITORY)
        return self._repository


@contextmanager
def _repository_errors() -> Generator[None]:
    try:
        yield
    except SnapshotError as error:
        raise GrpcError(StatusCode.FAILED_PRECONDITION, str(error)) from None
    except ObjectStoreError as error:
        raise GrpcError(StatusCode.INTERNAL, str(error)) from None


def _message(row: ListedSnapshot) -> messages.RetainedSnapshot:
    metadata = row.metadata
    return messages.RetainedSnapshot(
        snapshot_id=str(row.snapshot.snapshot_id),
        min_applied_lsn=row.snapshot.min_applied_lsn,
        created_at_ms=row.snapshot.created_at_ms,
        log_id=None if metadata is None else metadata.owner.log_id,
        node_name=None if metadata is None else metadata.node_name,
        files=None if metadata is None else len(metadata.files),
        size_bytes=None if metadata is None else metadata.size_bytes,
        problem=row.problem,
    )
