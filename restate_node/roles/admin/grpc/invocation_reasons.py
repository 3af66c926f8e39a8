"""The method behind `restatectl why invocation`. It reads one row, and needs no SQL engine."""

from __future__ import annotations

from typing import Final

from restate_node.cluster.partition_calls import PartitionCalls, Unanswered
from restate_node.types.execution.invocations import parse_id_text, partition_key_of_id
from restate_node.types.introspection import SYS_VQUEUES
from restate_node.types.messages.grpc_status import StatusCode, as_status
from restate_node.types.messages.invocations import ReadRows, Rows
from restate_node.wire.pb.operator_pb2 import ExplainInvocationRequest, ExplainInvocationResponse

_COLUMNS: Final = ("id", "stage", "status", "waits_for")


async def explain_invocation(
    calls: PartitionCalls, request: ExplainInvocationRequest
) -> ExplainInvocationResponse:
    """Ask the leader of the invocation's partition. Raises GrpcError."""
    with as_status(StatusCode.INVALID_ARGUMENT, ValueError):
        invocation = parse_id_text(request.id)
    with as_status(StatusCode.UNAVAILABLE, Unanswered):
        page = await calls.call(
            partition_key_of_id(invocation),
            lambda at: ReadRows(at, SYS_VQUEUES.name, invocation=invocation, columns=_COLUMNS),
            Rows,
        )
    if not page.rows:
        return ExplainInvocationResponse()
    queue, stage, status, waits_for = page.rows[0]
    return ExplainInvocationResponse(queue=queue, stage=stage, status=status, waits_for=waits_for)
