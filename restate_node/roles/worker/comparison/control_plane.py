"""Compares and rebuilds replicas for operators: `restate_node.integrity.IntegritySvc`.

Both may take long, so each call sends a message every second. A comparison ends when the operator
cancels the call. A rebuild goes on.

Statuses: UNAVAILABLE if another node may succeed, as when this one does not lead the partition.
Otherwise FAILED_PRECONDITION.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable

from restate_node.protocol.comparison.key_formatting import key_text
from restate_node.protocol.comparison.verdict import ComparisonResult
from restate_node.roles.worker.progress_reporting import REPORT_INTERVAL_S, with_progress
from restate_node.roles.worker.replica.processor import PartitionProcessor
from restate_node.runtime.task_center import TaskCenter
from restate_node.types.ids import PartitionId, PlainNodeId
from restate_node.types.messages.fabric import RpcCode, RpcFailure
from restate_node.types.messages.grpc_status import GrpcError, StatusCode
from restate_node.types.messages.processors import ReplayStatus
from restate_node.wire.pb import integrity_pb2 as messages


class IntegritySvc:
    """Implements `IntegritySvc`, with one method for each call. Errors are GrpcErrors."""

    def __init__(
        self, processor: Callable[[PartitionId], PartitionProcessor], tasks: TaskCenter
    ) -> None:
        """Create the service.

        `processor` looks up a partition's processor, and raises RpcFailure if the partition does
        not run on this node.
        """
        self._processor = processor
        self._tasks = tasks

    def verify_partition(
        self, request: messages.VerifyPartitionRequest
    ) -> AsyncIterator[messages.VerifyPartitionResponse]:
        """Compare the replicas. Sends empty messages meanwhile, and then the verdict."""

        async def compare() -> messages.VerifyPartitionResponse:
            try:
                verdict = await self._processor(PartitionId(request.partition_id)).compare()
            except RpcFailure as failure:
                raise _status(failure) from None
            return messages.VerifyPartitionResponse(verdict=_message(verdict))

        empty = messages.VerifyPartitionResponse
        return with_progress(self._tasks, "compare replicas", compare, empty)

    async def rebuild_replica(
        self, request: messages.RebuildReplicaRequest
    ) -> AsyncIterator[messages.RebuildReplicaResponse]:
        """Rebuild the replica's store, and send the progress until the new store has caught up."""
        partition = PartitionId(request.partition_id)
        source = PlainNodeId(request.source) if request.HasField("source") else None
        try:
            order = await self._processor(partition).rebuild(source)
            while True:
                status = self._processor(partition).status()
                if problem := order.failure or (order.is_done and status.problem):
                    raise GrpcError(StatusCode.FAILED_PRECONDITION, problem)
                if order.is_done and status.replay_status is ReplayStatus.ACTIVE:
                    yield messages.RebuildReplicaResponse(is_done=True, kept_in=order.kept_in)
                    return
                transfer = status.transfer
                yield messages.RebuildReplicaResponse(
                    received_bytes=transfer.received_bytes if transfer else 0,
                    size_bytes=transfer.size_bytes if transfer else 0,
                )
                await asyncio.sleep(REPORT_INTERVAL_S)
        except RpcFailure as failure:
            raise _status(failure) from None


def _status(failure: RpcFailure) -> GrpcError:
    is_elsewhere = failure.code is RpcCode.NOT_READY
    code = StatusCode.UNAVAILABLE if is_elsewhere else StatusCode.FAILED_PRECONDITION
    return GrpcError(code, failure.message)


def _message(verdict: ComparisonResult) -> messages.Verdict:
    keys = [
        messages.DifferingKey(
            key=key_text(one.key),
            groups=[messages.Group(nodes=group) for group in one.groups],
            missing=one.missing,
        )
        for one in verdict.keys
    ]
    return messages.Verdict(
        result=verdict.result.value,
        lsn=verdict.lsn,
        rows=verdict.rows,
        compared=verdict.compared,
        silent={int(node): reason for node, reason in verdict.silent.items()},
        keys=keys,
    )
