"""`RecoverMetadata` of `restate_node.operator.OperatorSvc`: an operator continues the metadata
cluster from this voter.

It is available as soon as the node has started, long before the node has joined the cluster:
joining needs a metadata cluster. Without `accept_loss` it only returns the plan.
"""

from __future__ import annotations

from collections.abc import Mapping

from restate_node.roles.metadata_server.recovery import RecoveredKey, RecoveryPlan, RecoveryRefused
from restate_node.roles.metadata_server.recovery_precheck import RecoveryPrecheck
from restate_node.roles.metadata_server.service import MetadataServer
from restate_node.runtime.ports import StoreError
from restate_node.types.cluster.metadata import MetadataKind
from restate_node.types.messages.grpc_status import GrpcError, StatusCode, invalid_argument
from restate_node.wire.pb import operator_pb2 as messages


class RecoveryHandlers:
    """Serves `RecoverMetadata` on one metadata server. Its errors are GrpcErrors."""

    def __init__(self, server: MetadataServer) -> None:
        self._server = server

    async def recover(
        self, request: messages.RecoverMetadataRequest
    ) -> messages.RecoverMetadataResponse:
        """Return what would be lost. If the request accepts the loss, make this voter the only
        one. After an unknown outcome, check the status before you repeat it: each call is a new
        recovery.
        """
        copies = _copies(request)
        try:
            standing = await self._server.recovery_standing()
            allowed = standing.objection is None or request.force
            done = request.accept_loss and allowed
            plan = (
                await self._server.recover(copies) if done else self._server.plan_recovery(copies)
            )
        except RecoveryRefused as error:
            raise GrpcError(StatusCode.FAILED_PRECONDITION, str(error)) from None
        except StoreError as error:
            raise GrpcError(StatusCode.INTERNAL, str(error)) from None
        return _response(standing, plan, done)


def _copies(request: messages.RecoverMetadataRequest) -> Mapping[MetadataKind, bytes]:
    try:
        return {MetadataKind(copy.kind): copy.encoded for copy in request.copies}
    except ValueError:
        raise invalid_argument("unknown metadata kind") from None


def _response(
    standing: RecoveryPrecheck, plan: RecoveryPlan, done: bool
) -> messages.RecoverMetadataResponse:
    hard_state = plan.restored.hard_state
    return messages.RecoverMetadataResponse(
        node_id=plan.me,
        term=hard_state.term,
        last_index=plan.last_index,
        committed=max(hard_state.commit, standing.status.committed),
        members=sorted(plan.former.created_at_millis),
        answering=standing.answering,
        refusal=standing.objection,
        keys=[_key(row) for row in plan.keys],
        done=done,
    )


def _key(row: RecoveredKey) -> messages.RecoveredKey:
    return messages.RecoveredKey(
        key=row.key,
        stored_version=row.stored,
        copied_version=row.cached,
        new_version=row.after,
    )
