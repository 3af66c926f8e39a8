"""Retires nodes for operators: `RetireNode`. `protocol.controller.retirement` decides.

Each call reads the metadata from its store, takes the first remaining step, and returns. For the
steps that the controller and the writers of the logs carry out, it only reports what is left. So
the service keeps no state, and the caller may repeat its call at any admin node.

A step is written only if the nodes and voters are still those that its checks have counted on.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import Final, assert_never

import structlog

from restate_node.bifrost.errors import LogError
from restate_node.bifrost.log import Bifrost, SegmentRequest
from restate_node.cluster.metadata.cache import KEY_OF, MetadataCache
from restate_node.cluster.metadata.client import MetadataClient
from restate_node.cluster.metadata.errors import MetadataError
from restate_node.fabric.fabric import Fabric
from restate_node.fabric.fanout import ask_each
from restate_node.protocol.controller.retirement import Retirement, RetirementStep, joint_steps
from restate_node.protocol.invocation.handover import ANSWER_TIMEOUT_S
from restate_node.roles.admin.controller.epochs import read_epochs
from restate_node.roles.admin.controller.liveness import Liveness, dead_in
from restate_node.roles.admin.controller.stored_metadata import refresh_cache
from restate_node.types.cluster.metadata import MetadataKind
from restate_node.types.ids import PartitionId, PlainNodeId
from restate_node.types.messages.grpc_status import (
    GrpcError,
    StatusCode,
    as_status,
    invalid_argument,
)
from restate_node.types.messages.metadata import (
    ChangeReply,
    RemoveFromMetadataCluster,
    VoterChangeStatus,
)
from restate_node.types.messages.processors import GetNodeState, NodeState
from restate_node.types.nodes import Node, NodesConfiguration, Role, StorageState
from restate_node.wire.nodes import decode_nodes_configuration, encode_nodes_configuration
from restate_node.wire.pb import operator_pb2 as messages
from restate_node.wire.storage_codec import CodecError

logger = structlog.get_logger(__name__)

REMOVE_TIMEOUT_S: Final = 3.0
LOGS_PER_CALL_MAX: Final = 8
_NODES: Final = MetadataKind.NODES_CONFIGURATION


class RetirementService:
    """Takes the next step of a retirement.

    Errors are GrpcErrors. After INTERNAL, the caller repeats the call.
    """

    def __init__(
        self,
        metadata: MetadataCache,
        store: MetadataClient,
        bifrost: Bifrost,
        fabric: Fabric,
        liveness: Liveness,
    ) -> None:
        self._metadata = metadata
        self._store = store
        self._bifrost = bifrost
        self._fabric = fabric
        self._liveness = liveness

    async def retire_node(self, request: messages.RetireNodeRequest) -> messages.RetireNodeResponse:
        with as_status(StatusCode.INTERNAL, MetadataError, CodecError, LogError):
            retirement = await self._read(
                [PlainNodeId(n) for n in (request.node, *request.together)]
            )
            if retirement is None:
                return messages.RetireNodeResponse()
            if request.waits_for_steps:
                retirement = replace(retirement, kept=await self._count_kept(retirement))
            leaving = retirement.with_members()
            steps = joint_steps(leaving)
            refusal = next(filter(None, (one.refusal() for one in reversed(leaving))), None)
            if refusal is None and not request.dry_run:
                step, (taker, _) = next(iter(steps.items()))
                await self._take(step, taker)
        return messages.RetireNodeResponse(
            steps=[messages.RetirementStep(name=s.value, count=n) for s, (_, n) in steps.items()],
            refusal=refusal,
            warnings=()
            if refusal
            else dict.fromkeys(text for one in leaving for text in one.warnings()),
        )

    async def _read(self, numbers: Sequence[PlainNodeId]) -> Retirement | None:
        """Read the state of a retirement. None if all these nodes have been removed."""
        await refresh_cache(self._metadata, self._store)
        nodes, table = self._metadata.nodes.value, self._metadata.partition_table.value
        known = {node.id: node for node in nodes.all_nodes()}
        left = [number for number in numbers if not nodes.is_tombstone(number)]
        if not left:
            return None
        if unknown := [number for number in left if number not in known]:
            raise invalid_argument(f"N{unknown[0]} is not in the cluster")
        epochs = await read_epochs(self._store, table.partitions)
        logs = self._metadata.logs.value
        dead = dead_in(self._liveness.states.value)
        return Retirement(known[left[0]], nodes, logs, table, epochs, dead, frozenset(left[1:]))

    async def _count_kept(self, retirement: Retirement) -> dict[PlainNodeId, int]:
        """Ask the leaving nodes. One that does not answer cannot hand over its steps either."""
        leaving = [one.node.id for one in retirement.with_members()]
        living = [node for node in leaving if node not in retirement.dead]
        answers = ask_each(
            self._fabric, living, GetNodeState(), NodeState, timeout_s=ANSWER_TIMEOUT_S
        )
        return {
            state.node.id: state.kept_invocations
            async for _, state in answers
            if isinstance(state, NodeState)
        }

    async def _take(self, step: RetirementStep, retirement: Retirement) -> None:
        node = retirement.node
        match step:
            case RetirementStep.DRAIN:
                await self._replace(retirement, retirement.all_drained())
            case RetirementStep.OPEN_SEGMENTS:
                await self._extend_logs(retirement)
            case RetirementStep.RELEASE:
                gone = replace(node, storage_state=StorageState.GONE)
                await self._replace(retirement, {node.id: gone})
            case RetirementStep.VOTE:
                await self._remove_vote(retirement)
            case RetirementStep.REMOVAL:
                await self._edit(retirement, lambda now: now.removed(node.id, now.modified_at))
            case (
                RetirementStep.LEADERS
                | RetirementStep.REPLICAS
                | RetirementStep.OLD_SEGMENTS
                | RetirementStep.RUNNING_STEPS
            ):
                return
            case _:
                assert_never(step)
        logger.info("retirement step taken", retiring=f"N{node.id}", step=step.value)

    async def _extend_logs(self, retirement: Retirement) -> None:
        """Move the logs off the node.

        Their writers usually do that, but not for a log that an operator sealed.
        """
        for log in retirement.open_logs()[:LOGS_PER_CALL_MAX]:
            epoch = retirement.epochs.get(PartitionId(log))
            leader = None if epoch is None else epoch.leader
            sequencer = leader if leader in self._liveness.alive.value else None
            index = retirement.logs.chains[log].tail.index
            await self._bifrost.reconfigure(log, index, SegmentRequest(sequencer=sequencer))

    async def _remove_vote(self, retirement: Retirement) -> None:
        """Ask the metadata leader to remove the voter.

        It then writes that to the nodes configuration.
        """
        order = RemoveFromMetadataCluster(retirement.node.id, voters=retirement.voters())
        servers = [node.id for node in retirement.nodes.with_role(Role.METADATA_SERVER)]
        reason = "no metadata server leads"
        async for _, reply in ask_each(
            self._fabric, servers, order, ChangeReply, timeout_s=REMOVE_TIMEOUT_S
        ):
            if not isinstance(reply, ChangeReply):
                continue
            if reply.verdict in (VoterChangeStatus.DONE, VoterChangeStatus.NOT_A_VOTER):
                return
            if reply.verdict is not VoterChangeStatus.NOT_LEADER:
                reason = reply.reason
        raise GrpcError(StatusCode.INTERNAL, f"N{order.node} is still a voter: {reason}")

    async def _replace(self, retirement: Retirement, changed: Mapping[PlainNodeId, Node]) -> None:
        def change(nodes: NodesConfiguration) -> NodesConfiguration:
            edited = nodes.edited(changed, lambda node: changed[node.id])
            return edited.updated(changed[retirement.node.id], nodes.modified_at)

        await self._edit(retirement, change)

    async def _edit(
        self, retirement: Retirement, change: Callable[[NodesConfiguration], NodesConfiguration]
    ) -> None:
        """Write a change to the nodes configuration, unless that has changed since the decision.

        Any change counts, because the checks also relied on the nodes that stay. The next call then
        decides again.
        """

        def edit(blob: bytes | None) -> bytes | None:
            assert blob is not None, "a node that has joined has the nodes configuration"
            nodes = decode_nodes_configuration(blob)
            is_same = nodes.version == retirement.nodes.version
            return encode_nodes_configuration(change(nodes)) if is_same else None

        if (blob := await self._store.update(KEY_OF[_NODES], edit)) is not None:
            self._metadata.install_blob(_NODES, blob)
