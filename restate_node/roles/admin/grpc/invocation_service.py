"""SQL for `restatectl invocations`, and the method by which its release 0.4.0 acts on them. Later
releases use `roles.admin.rest.batches`.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable
from typing import TYPE_CHECKING

from restate_node.roles.admin.sql.engine import QueryEngine
from restate_node.roles.admin.sql.query_service import QueryService
from restate_node.roles.admin.sql.result_types import ResultFormat
from restate_node.types.execution.invocations import ACTED_ON_AT_ONCE_MAX
from restate_node.types.messages.grpc_status import GrpcError, StatusCode, as_status
from restate_node.wire.pb.cluster_ctrl_pb2 import QueryRequest, QueryResponse
from restate_node.wire.pb.invocations_pb2 import ActRequest, ActResponse, ActResult, Subject

if TYPE_CHECKING:  # A node loads the admin API after its start.
    from restate_node.roles.admin.rest.invocations import InvocationRoutes


class InvocationService:
    """Serves queries and actions on invocations.

    Errors are GrpcErrors. `operator` names the sender of the current request.
    """

    def __init__(
        self, engine: QueryEngine, invocations: InvocationRoutes, operator: Callable[[], str]
    ) -> None:
        self._queries = QueryService(engine, ResultFormat.JSON)
        self._invocations = invocations
        self._operator = operator

    def query(self, request: QueryRequest) -> AsyncGenerator[QueryResponse]:
        return self._queries.query(request)

    async def act(self, request: ActRequest) -> ActResponse:
        if len(request.invocations) > ACTED_ON_AT_ONCE_MAX:
            text = f"send at most {ACTED_ON_AT_ONCE_MAX} invocations at once"
            raise GrpcError(StatusCode.INVALID_ARGUMENT, text)
        wanted = [(one.id, _parameters(request, one)) for one in request.invocations]
        with as_status(StatusCode.INVALID_ARGUMENT, ValueError):
            results = await self._invocations.act_on_each(
                request.action, wanted, self._operator(), once=True
            )
        return ActResponse(results=[ActResult(**result._asdict()) for result in results])


def _parameters(request: ActRequest, subject: Subject) -> dict[str, str]:
    """The query parameters of the same action in the admin API."""
    parameters = {"deployment": request.deployment} if request.deployment else {}
    if subject.HasField("last_entry"):
        parameters["from"] = str(subject.last_entry)
    if subject.HasField("key"):
        parameters["key"] = subject.key
    return parameters
