"""The task that keeps the role of a metadata server up to date: voter, standby, or retired.

    blank, but the node has joined a cluster  -> become a standby that can be added
    standby that should be a voter            -> ask the leader, with growing pauses
    leader                                    -> write the voters to the nodes configuration
    voter that was removed unnoticed          -> retire: campaign no more
    leader of a group that was replaced       -> stop serving
    older copy of the storage                 -> stop serving

A voter that has lost its storage never joins by itself: it may have been given the wrong disk. An
operator lets it `rejoin`.

It checks after each change, and a few times per second anyway: a check is only a comparison.
"""

from __future__ import annotations

import asyncio
from typing import Final

import structlog

from restate_node.roles.metadata_server.metadata_store import Replica, ReplicaUnavailable
from restate_node.roles.metadata_server.participant import Participant
from restate_node.roles.metadata_server.registry import reconciled, wants_to_join
from restate_node.runtime.waiters import wait_at_most
from restate_node.types.backoff import Backoff
from restate_node.types.cluster.metadata_kv import (
    NODES_CONFIGURATION_KEY,
    MatchesVersion,
    Put,
    VersionedValue,
    request_ids,
)
from restate_node.types.ids import PlainNodeId
from restate_node.types.messages.fabric import RpcFailure
from restate_node.types.messages.metadata import (
    ChangeReply,
    JoinMetadataCluster,
    LeaderHint,
    MetadataServerPhase,
    RemoveFromMetadataCluster,
    VoterChangeStatus,
)
from restate_node.types.nodes import MetadataServerState, Node, Role
from restate_node.types.texts.timestamps import hlc
from restate_node.wire.nodes import encode_nodes_configuration
from restate_node.wire.storage_codec import CodecError

logger = structlog.get_logger(__name__)

POLL_INTERVAL_S: Final = 0.25
JOIN_TIMEOUT_S: Final = 5.0
JOIN_BACKOFF: Final = Backoff(first_s=0.1, longest_s=5.0)
SERVERS_ASKED_MAX: Final = 16
REJOIN_ATTEMPTS_MAX: Final = 6

Target = PlainNodeId | str


class VoterReconciler:
    """Moves one `Participant` between its phases."""

    def __init__(self, server: Participant) -> None:
        self._server = server
        self._request_ids = request_ids(server.rng.getrandbits(63))
        self._join_failures = 0
        self._next_join = 0.0
        self._last_refusal = ""
        self._rejoining = asyncio.Lock()

    async def run(self) -> None:
        """Run until cancelled. Raises StoreError, StorageMismatchError. Cancellation is safe,
        because the next check repeats each step.
        """
        while True:
            self._server.changed.clear()
            await self._poll()
            await wait_at_most(POLL_INTERVAL_S, self._server.changed.wait())

    async def _poll(self) -> None:
        server = self._server
        me = server.cache.nodes.value.by_name(server.node_name)
        if me is not None:
            server.check_owner(me.id)
        if server.replica and server.replica.is_reverted:
            await server.give_up_as_reverted()
        if server.replica and not server.is_current(0 if me is None else me.stores_generation):
            await server.give_up_as_older_copy()
        if me is None or server.refusal is not None:
            return
        replica = server.replica
        if replica is None:
            if server.cache.me is None or server.cache.fingerprint == 0:
                return
            replica = await server.become_standby(me.id)
        replica.retire(me.metadata_server_state is MetadataServerState.STANDBY)
        if replica.leads:
            if not await self._leads_in_vain(replica):
                await self._reconcile(replica)
        elif server.phase is MetadataServerPhase.STANDBY:
            await self._join_when_due(me)

    # ------------------------------------------------------------ leader

    async def _leads_in_vain(self, replica: Replica) -> bool:
        """Stop serving and return True if this replica leads a group that a recovery replaced.

        That happens if the former voters start again, and have not met the recovered group yet.
        Once a leader has confirmed its leadership, it has all writes of its group. So if this node
        saw a newer nodes configuration before, another group has written it.
        """
        server = self._server
        seen = server.cache.nodes.value.version
        if seen <= (replica.kv.version(NODES_CONFIGURATION_KEY) or 0):
            return False
        try:
            await replica.read_barrier()
        except ReplicaUnavailable:
            return False
        if seen <= (replica.kv.version(NODES_CONFIGURATION_KEY) or 0):
            return False
        await server.give_up()
        return True

    async def _reconcile(self, replica: Replica) -> None:
        """Write the voters to the nodes configuration. After a concurrent write, the next check
        repeats it."""
        server = self._server
        try:
            configuration = server.stored_nodes()
        except CodecError as error:
            logger.warning("stored nodes configuration unreadable", reason=str(error))
            return
        if configuration.version == 0:
            return
        wanted = reconciled(configuration, replica.voters, hlc(server.clock.unix_ms()))
        if wanted is None:
            return
        command = Put(
            next(self._request_ids),
            NODES_CONFIGURATION_KEY,
            VersionedValue(wanted.version, encode_nodes_configuration(wanted)),
            MatchesVersion(configuration.version),
        )
        try:
            await replica.execute(command)
        except ReplicaUnavailable as error:
            logger.info("metadata members not registered yet", reason=error.reason)

    # ------------------------------------------------------------ standby

    async def _join_when_due(self, me: Node) -> None:
        now = self._server.clock.monotonic()
        if not wants_to_join(me, self._server.options.auto_join) or now < self._next_join:
            return
        reply = await self.join(automatic=True)
        if reply.verdict in (VoterChangeStatus.DONE, VoterChangeStatus.ALREADY_VOTER):
            self._join_failures = 0
        else:
            self._join_failures += 1
            self._report(reply)
        pause_s = JOIN_BACKOFF.pause_s(self._join_failures, self._server.rng)
        self._next_join = self._server.clock.monotonic() + pause_s

    def _report(self, reply: ChangeReply) -> None:
        """Log why a request to join was refused, unless the reason is the same as last time."""
        if reply.reason != self._last_refusal:
            self._last_refusal = reply.reason
            logger.warning("metadata server not a member yet", reason=reply.reason)

    async def join(self, *, automatic: bool) -> ChangeReply:
        """Ask servers until the leader has answered, or none is left."""
        server, replica = self._server, self._server.replica
        if server.refusal is not None:
            return ChangeReply(VoterChangeStatus.FORBIDDEN, server.refusal)
        if replica is None:
            text = "the node has not joined the cluster yet: provision it or wait"
            return ChangeReply(VoterChangeStatus.REFUSED, text)
        if server.phase is MetadataServerPhase.MEMBER:
            text = "cannot add node because it is still a member of the metadata cluster"
            return ChangeReply(VoterChangeStatus.ALREADY_VOTER, text)
        identity = server.cache.identity()
        request = JoinMetadataCluster(
            replica.me,
            server.storage_id,
            identity.cluster_name,
            identity.fingerprint,
            automatic,
            replica.voters.recovered_at_millis if len(replica.voters) else None,
        )
        return await self._ask_leader(request, self._servers(replica.me))

    async def rejoin(self) -> ChangeReply:
        """Join the voters at an operator's request, even if this node has lost a voting storage.

        The group first removes the lost storage, and with it the promises that it has forgotten.
        This needs a majority of the other voters, so an older copy is never replaced while it may
        be the only data left.
        """
        async with self._rejoining:
            server, reply = self._server, await self.join(automatic=False)
            me = server.cache.me
            is_unfit = server.refusal is not None and not server.is_older_copy
            if reply.verdict is not VoterChangeStatus.FORBIDDEN or me is None or is_unfit:
                return reply
            order = RemoveFromMetadataCluster(me.id)
            removal = await self._ask_leader(order, self._servers(me.id))
            if removal.verdict not in (VoterChangeStatus.DONE, VoterChangeStatus.NOT_A_VOTER):
                return removal
            await server.replace_older_copy(me.id)
            for attempt in range(REJOIN_ATTEMPTS_MAX):
                reply = await self.join(automatic=False)
                if reply.verdict is not VoterChangeStatus.TRY_LATER:
                    break
                await asyncio.sleep(JOIN_BACKOFF.pause_s(attempt, server.rng))
            return reply

    async def _ask_leader(
        self, request: JoinMetadataCluster | RemoveFromMetadataCluster, servers: list[Target]
    ) -> ChangeReply:
        asked: set[Target] = set()
        reasons: list[str] = []
        while servers and len(asked) < SERVERS_ASKED_MAX:
            target = servers.pop(0)
            if target in asked:
                continue
            asked.add(target)
            try:
                reply = await self._server.fabric.call(
                    target, request, ChangeReply, timeout_s=JOIN_TIMEOUT_S
                )
            except RpcFailure as failure:
                reasons.append(f"[{target}] {failure}")
                continue
            if reply.verdict is not VoterChangeStatus.NOT_LEADER:
                return reply
            reasons.append(f"[{target}] {reply.reason}")
            servers[:0] = self._followed(reply.leader)
        text = "; ".join(reasons) or "no other metadata server is known"
        return ChangeReply(VoterChangeStatus.TRY_LATER, f"no leader was found: {text}")

    def _followed(self, hint: LeaderHint | None) -> list[Target]:
        if hint is None:
            return []
        if self._server.cache.address_of(hint.node) is not None:
            return [hint.node]
        return [] if hint.address is None else [hint.address]

    def _servers(self, me: PlainNodeId) -> list[Target]:
        """The servers to ask: the known leader, the voters, then all others with the role."""
        nodes = self._server.cache.nodes.value.with_role(Role.METADATA_SERVER)
        voters = [
            node.id for node in nodes if node.metadata_server_state is MetadataServerState.MEMBER
        ]
        others = [node.id for node in nodes if node.id not in voters]
        found: list[Target] = [*self._followed(self._server.leader_hint()), *voters, *others]
        return [target for target in found if target != me]
