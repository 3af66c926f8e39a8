"""The metadata server role: answers the requests for a `Participant`.

KvRequest ------------+            +--> Replica (core, state machine, storage)
Join, Remove, Status -+--> here ---+
control plane --------+            +--> Registry: voters <-> nodes configuration
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import cached_property
from typing import assert_never

from restate_node.protocol.raft.ready import AddVoter, RemoveVoter
from restate_node.roles.metadata_server.metadata_store import (
    ChangeRefused,
    NotLeaderError,
    Replica,
    ReplicaUnavailable,
)
from restate_node.roles.metadata_server.operation_metrics import measured
from restate_node.roles.metadata_server.participant import Participant
from restate_node.roles.metadata_server.reconciler import VoterReconciler
from restate_node.roles.metadata_server.registry import (
    objection_to_join,
    objection_to_removal,
)
from restate_node.runtime.task_center import TaskKind
from restate_node.types.cluster.metadata_kv import (
    Delete,
    Provision,
    Provisioned,
    Put,
)
from restate_node.types.messages import metadata as messages
from restate_node.types.messages.fabric import Peer
from restate_node.types.messages.metadata import (
    Answer,
    ChangeReply,
    Executed,
    GroupRecovered,
    JoinMetadataCluster,
    KvReply,
    KvRequest,
    MetadataServerPhase,
    MetadataServerStatusRequest,
    NotProvisionedReply,
    NotVoter,
    Operation,
    ReadValue,
    ReadVersion,
    RemoveFromMetadataCluster,
    TryAgain,
    ValueFound,
    VersionFound,
    VoterChangeStatus,
)
from restate_node.types.nodes import MetadataServerState


class MetadataServer(Participant):
    """The metadata server of one node.

    Call `start`, then `hand_over` and `close` when the node stops.
    """

    async def start(self) -> None:
        """Open the database and serve. Raises the errors of `open`."""
        await self.open()
        self._serve()
        self._tasks.spawn(TaskKind.METADATA_SERVER, "voter reconciler", self._reconciler.run())

    @cached_property
    def _reconciler(self) -> VoterReconciler:
        return VoterReconciler(self)

    def _serve(self) -> None:
        router = self.fabric.router
        router.serve(KvRequest, self._on_kv)
        router.serve(JoinMetadataCluster, lambda _, join: self.add(join))
        router.serve(RemoveFromMetadataCluster, lambda _, order: self.remove(order))
        router.on(MetadataServerStatusRequest, lambda _, __, reply: reply(self.status()))
        router.on(GroupRecovered, self._on_group_recovered)

    # ------------------------------------------------------------ the store

    async def _on_kv(self, _: Peer, request: KvRequest) -> KvReply:
        return KvReply(await self.answer(request.operation))

    async def answer(self, operation: Operation) -> Answer:
        """Execute the operation, or answer with a hint to the server that can."""
        match self.phase:
            case MetadataServerPhase.STARTING_UP:
                return TryAgain("the metadata server is starting up", maybe_executed=False)
            case MetadataServerPhase.AWAITING_PROVISIONING:
                if isinstance(operation, Provision):
                    return await self._found(operation)
                return NotProvisionedReply()
            case MetadataServerPhase.STANDBY:
                if isinstance(operation, Provision):
                    return Executed(Provisioned(newly_provisioned=False))
                return NotVoter(self.leader_hint())
            case MetadataServerPhase.MEMBER:
                return await self._answer_as_voter(operation)

    async def _answer_as_voter(self, operation: Operation) -> Answer:
        replica = self.replica
        assert replica is not None
        try:
            async with self._in_flight:
                with measured(operation, self._meters, self.clock):
                    return await self._operate(replica, operation)
        except NotLeaderError as error:
            if isinstance(operation, Provision) and replica.kv.is_provisioned:
                return Executed(Provisioned(newly_provisioned=False))
            leader = replica.leader if error.leader is None else error.leader
            return messages.NotLeaderReply(None if leader is None else self.hint(leader))
        except ReplicaUnavailable as error:
            return TryAgain(error.reason, error.maybe_executed)

    async def _operate(self, replica: Replica, operation: Operation) -> Answer:
        match operation:
            case ReadValue(key):
                await replica.read_barrier()
                return ValueFound(replica.kv.get(key))
            case ReadVersion(key):
                await replica.read_barrier()
                return VersionFound(replica.kv.version(key))
            case Put() | Delete() | Provision():
                return Executed(await replica.execute(operation))
            case _:
                assert_never(operation)

    async def _found(self, command: Provision) -> Answer:
        """Provision the cluster once. The store answers all later requests."""
        async with self._founding:
            if self.phase is MetadataServerPhase.AWAITING_PROVISIONING:
                return Executed(await self._found_locked(command))
        return await self.answer(command)

    # ------------------------------------------------------------ membership

    async def join_now(self) -> ChangeReply:
        """Make this node a voter, for an operator."""
        return await self._reconciler.rejoin()

    @property
    def has_lost_vote(self) -> bool:
        """Whether the cluster counts this node as a voter, although it does not serve as one."""
        me = self.cache.nodes.value.by_name(self.node_name)
        is_counted = me is not None and me.metadata_server_state is MetadataServerState.MEMBER
        return is_counted and self.phase is not MetadataServerPhase.MEMBER

    async def restore_vote(self) -> str | None:
        """Make this node a voter again, for its repair. Returns the error, if any."""
        reply = await self.join_now()
        if reply.verdict in (VoterChangeStatus.DONE, VoterChangeStatus.ALREADY_VOTER):
            return None
        return (
            f"its metadata vote was not restored ({reply.reason}): use `restatectl metadata-server "
            "add-node`"
        )

    async def add(self, join: JoinMetadataCluster) -> ChangeReply:
        """Add the requesting node as a voter, if this server is the leader."""

        async def change(replica: Replica) -> ChangeReply | None:
            objection = objection_to_join(
                join, replica.kv.identity, self.stored_nodes(), replica.voters
            )
            if objection is None:
                await replica.change_voters(AddVoter(join.node, join.created_at_millis))
            return objection

        return await self._change(change)

    async def remove(self, order: RemoveFromMetadataCluster) -> ChangeReply:
        """Remove the named voter, if this server is the leader."""

        async def change(replica: Replica) -> ChangeReply | None:
            objection = objection_to_removal(
                order.node, order.created_at_millis, replica.voters, order.voters
            )
            if objection is None:
                await replica.change_voters(RemoveVoter(order.node, order.created_at_millis))
            return objection

        return await self._change(change)

    async def _change(
        self, change: Callable[[Replica], Awaitable[ChangeReply | None]]
    ) -> ChangeReply:
        replica = self.replica
        if replica is None or self.phase is not MetadataServerPhase.MEMBER:
            hint = self.leader_hint()
            return ChangeReply(VoterChangeStatus.NOT_LEADER, messages.NOT_VOTER_TEXT, hint)
        try:
            await replica.read_barrier()
            objection = await change(replica)
        except NotLeaderError:
            text = "command needs to be processed by the metadata cluster leader"
            return ChangeReply(VoterChangeStatus.NOT_LEADER, text, self.leader_hint())
        except ReplicaUnavailable as error:
            text = f"pending reconfiguration, try at a later point: {error.reason}"
            return ChangeReply(VoterChangeStatus.TRY_LATER, text)
        except ChangeRefused as error:
            return ChangeReply(VoterChangeStatus.REFUSED, str(error))
        finally:
            self.changed.set()
        return objection or ChangeReply(VoterChangeStatus.DONE)
