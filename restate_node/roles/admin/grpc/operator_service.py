"""Requests of our own `restatectl` beyond Restate's interface: `restate_node.operator.OperatorSvc`.

Every node serves it. Plans read the metadata from the store; events are this node's own. Only
SetConfiguration writes: it exists because Restate's interface has no `--force` and no precondition.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass, replace

from restate_node.cluster.metadata.cache import MetadataCache
from restate_node.cluster.metadata.client import MetadataClient
from restate_node.cluster.metadata.errors import MetadataError
from restate_node.roles.admin.controller.configuration_change import (
    NodeStates,
    change_configuration,
    read_for_check,
    refusal_of,
)
from restate_node.roles.admin.controller.decision_log import event_message
from restate_node.roles.admin.controller.epochs import read_epochs
from restate_node.roles.admin.controller.liveness import dead_in
from restate_node.roles.admin.controller.plans import PlannedPlacement, plan_logs, plan_partitions
from restate_node.roles.admin.controller.storage_states import plan_storage_states
from restate_node.roles.admin.controller.worker_states import plan_worker_states
from restate_node.roles.admin.grpc.configuration_message import read_choice, read_configuration
from restate_node.types.cluster.cluster_configuration import ClusterConfiguration
from restate_node.types.cluster.decision_events import DecisionEvent
from restate_node.types.ids import GenerationalNodeId, LogId, PartitionId, PlainNodeId, plain_text
from restate_node.types.messages.grpc_status import StatusCode, as_status, invalid_argument
from restate_node.types.nodes import StorageState, WorkerState
from restate_node.types.partitions import EpochMetadata
from restate_node.wire.pb import operator_pb2 as messages
from restate_node.wire.storage_codec import CodecError


@dataclass(frozen=True, slots=True)
class OperatorContext:
    """Callbacks through which `OperatorHandlers` reads the current state of this node."""

    alive: Callable[[], frozenset[GenerationalNodeId]]
    log_events: Callable[[LogId], Iterable[DecisionEvent]]
    partition_events: Callable[[PartitionId], Iterable[DecisionEvent]]
    states: Callable[[], NodeStates | None] = lambda: None
    expected_back: Callable[[], Collection[PlainNodeId]] = tuple


class OperatorHandlers:
    """Implements `OperatorSvc`, with one method for each call. Errors are GrpcErrors."""

    def __init__(
        self, metadata: MetadataCache, store: MetadataClient, sources: OperatorContext
    ) -> None:
        self._metadata = metadata
        self._store = store
        self._sources = sources

    # ------------------------------------------------------------ configuration

    async def plan_configuration(
        self, request: messages.PlanConfigurationRequest
    ) -> messages.PlanConfigurationResponse:
        wanted = _configuration(request)
        await read_for_check(self._metadata, self._store)
        refusal = await refusal_of(self._metadata, wanted, self._sources.states())
        logs = replace(self._metadata.logs.value, configuration=wanted.provider)
        table = replace(
            self._metadata.partition_table.value, replication=wanted.partition_replication
        )
        nodes = self._metadata.nodes.value
        epochs = await self._epochs()
        alive, expected_back = self._sources.alive(), self._sources.expected_back()
        return messages.PlanConfigurationResponse(
            refusal=None if refusal is None else refusal.reason,
            forcible=refusal is not None and refusal.forcible,
            logs=_log_plans(plan_logs(logs, nodes)),
            partitions=_partition_plans(
                plan_partitions(table, nodes, epochs, alive, expected_back)
            ),
        )

    async def set_configuration(
        self, request: messages.SetConfigurationRequest
    ) -> messages.SetConfigurationResponse:
        wanted = _configuration(request)
        force, states = request.force, self._sources.states()
        expected = read_configuration(request.expected) if request.HasField("expected") else None
        await change_configuration(
            self._metadata, self._store, wanted, force=force, states=states, expected=expected
        )
        return messages.SetConfigurationResponse()

    # ------------------------------------------------------------ states

    async def plan_storage_states(
        self, request: messages.PlanStorageStatesRequest
    ) -> messages.PlanStorageStatesResponse:
        state = read_choice(StorageState, "state", request.storage_state)
        await read_for_check(self._metadata, self._store)
        nodes, logs = self._metadata.nodes.value, self._metadata.logs.value
        states = self._sources.states()
        dead = () if states is None else dead_in(states.value)
        plan = plan_storage_states(nodes, logs, self._known(request.nodes), state, dead)
        return messages.PlanStorageStatesResponse(
            refusal=plan.refusal, warnings=plan.warnings, logs=_log_plans(plan.logs)
        )

    async def plan_worker_states(
        self, request: messages.PlanWorkerStatesRequest
    ) -> messages.PlanWorkerStatesResponse:
        state = read_choice(WorkerState, "state", request.worker_state)
        await read_for_check(self._metadata, self._store)
        plan = plan_worker_states(
            self._metadata.nodes.value,
            self._metadata.partition_table.value,
            await self._epochs(),
            self._sources.alive(),
            self._known(request.nodes),
            state,
            self._sources.expected_back(),
        )
        return messages.PlanWorkerStatesResponse(
            refusal=plan.refusal, partitions=_partition_plans(plan.partitions)
        )

    # ------------------------------------------------------------ events

    async def get_events(self, request: messages.GetEventsRequest) -> messages.GetEventsResponse:
        match request.WhichOneof("subject"):
            case "log_id":
                events = self._sources.log_events(LogId(request.log_id))
            case "partition_id":
                events = self._sources.partition_events(PartitionId(request.partition_id))
            case _:
                raise invalid_argument("log_id or partition_id is required")
        me = "" if self._metadata.me is None else str(self._metadata.me)
        return messages.GetEventsResponse(events=[event_message(event, me) for event in events])

    # ------------------------------------------------------------ inside

    def _known(self, numbers: Iterable[int]) -> frozenset[PlainNodeId]:
        asked = frozenset(PlainNodeId(number) for number in numbers)
        for node in sorted(asked):
            if self._metadata.nodes.value.node(node) is None:
                raise invalid_argument(f"{plain_text(node)} is not in the cluster")
        return asked

    async def _epochs(self) -> dict[PartitionId, EpochMetadata]:
        """The epoch metadata of every partition that has been placed."""
        partitions = self._metadata.partition_table.value.partitions
        what = "the placement of the partitions cannot be read"
        with as_status(StatusCode.UNAVAILABLE, MetadataError, CodecError, what=what):
            return await read_epochs(self._store, partitions)


def _configuration(
    request: messages.PlanConfigurationRequest | messages.SetConfigurationRequest,
) -> ClusterConfiguration:
    if not request.HasField("configuration"):
        raise invalid_argument("configuration is a required field")
    return read_configuration(request.configuration)


def _log_plans(plans: dict[LogId, PlannedPlacement]) -> list[messages.LogPlan]:
    return [
        messages.LogPlan(log_id=log, present=plan.present, next=plan.next, reason=plan.reason)
        for log, plan in plans.items()
    ]


def _partition_plans(plans: dict[PartitionId, PlannedPlacement]) -> list[messages.PartitionPlan]:
    return [
        messages.PartitionPlan(
            partition_id=partition, present=plan.present, next=plan.next, reason=plan.reason
        )
        for partition, plan in plans.items()
    ]
