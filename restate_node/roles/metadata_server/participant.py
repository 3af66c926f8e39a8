"""A metadata server's membership in the Raft group: it is a voter, or a standby that may become a
voter. It owns the storage and the replica.

                      found                            (first node)
    AWAITING_PROVISIONING ------------------------> MEMBER
             |                                       |  ^
             | the node joined a cluster             |  | join: by itself while its state is
             v                   removed             v  | provisioning, or by order
          STANDBY <----------------------------------+--+

Founding is one durable batch: the mark, the first voters, and the entry that writes the first
nodes configuration. A storage that has ever taken part in a cluster founds none, and neither does
a blank one on a node that knows of a cluster.

Applied values go into this node's metadata cache at once, so that new versions spread with the next
frames. At the start, the stored state fills the cache with the addresses of the other voters: the
server needs them to elect a leader.

A storage that is an older copy of itself (`cluster.store_generations`) takes no part in the group.
The node goes on as a client of the other voters, until an operator lets it rejoin with a new one.

`reconciler` moves it between these phases, and `service` adds the answers to requests.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Container, Mapping
from functools import lru_cache
from random import Random
from typing import Final

import structlog
from msgspec.structs import replace

from restate_node.cluster.metadata.cache import KEY_OF, ClusterMismatchError, MetadataCache
from restate_node.cluster.store_generations import StoreGenerations
from restate_node.fabric.fabric import Fabric
from restate_node.fabric.router import Reply
from restate_node.protocol.metadata_kv import encode_command
from restate_node.protocol.raft.ready import RestoredState
from restate_node.protocol.raft.recovery import stored_voters
from restate_node.roles.metadata_server.metadata_store import Replica
from restate_node.roles.metadata_server.raft_transport import RaftTransport
from restate_node.roles.metadata_server.recovery import (
    RecoveryPlan,
    RecoveryRefused,
    newest_copies,
    plan_recovery,
    replayed,
)
from restate_node.roles.metadata_server.recovery_precheck import RecoveryPrecheck, standing_of
from restate_node.roles.metadata_server.registry import (
    left_behind_text,
)
from restate_node.roles.metadata_server.storage import (
    DIRECTORY,
    EMPTY_ADVICE,
    REJOIN_ADVICE,
    CorruptMetadata,
    RaftStorage,
    StorageIdentity,
)
from restate_node.runtime.cooperative import start_steps
from restate_node.runtime.full_disk import when_there_is_space
from restate_node.runtime.meters import Meters
from restate_node.runtime.ports import Clock, Disk, StoreError
from restate_node.runtime.task_center import TaskCenter, TaskKind
from restate_node.types.cluster.metadata import MetadataKind
from restate_node.types.cluster.metadata_kv import (
    NODES_CONFIGURATION_KEY,
    VALUE_BYTES_MAX,
    ClusterIdentity,
    Provision,
    Provisioned,
    Rejected,
    VersionedValue,
)
from restate_node.types.cooperative import Steps
from restate_node.types.ids import PlainNodeId, Version
from restate_node.types.messages.fabric import Peer
from restate_node.types.messages.metadata import (
    GroupRecovered,
    LeaderHint,
    MetadataServerPhase,
    MetadataServerStatus,
)
from restate_node.types.nodes import MetadataServerState, NodesConfiguration, Role
from restate_node.types.options.metadata_server import MetadataServerOptions
from restate_node.types.raft import (
    Entry,
    EntryKind,
    HardState,
    Index,
    Snapshot,
    SnapshotMeta,
    Term,
    Voters,
)
from restate_node.types.texts.timestamps import hlc
from restate_node.wire.nodes import decode_nodes_configuration
from restate_node.wire.storage_codec import CodecError

logger = structlog.get_logger(__name__)

COMPARISON_S_MAX: Final = 3.0
COMPARISON_POLL_S: Final = 0.02
_KIND_OF: Final = {key: kind for kind, key in KEY_OF.items()}


class StorageMismatchError(Exception):
    """The data directory belongs to another node. This process must not start."""


class Participant:
    """The storage and Raft replica of a metadata server.

    Call `open` first, and `hand_over` and `close` when the node stops.
    """

    def __init__(
        self,
        node_name: str,
        address: Callable[[], str],
        disk: Disk,
        fabric: Fabric,
        cache: MetadataCache,
        options: MetadataServerOptions,
        clock: Clock,
        rng: Random,
        tasks: TaskCenter,
        *,
        knows_cluster: bool = False,
        meters: Meters | None = None,
        generations: StoreGenerations | None = None,
    ) -> None:
        """Set up the server, without opening its database.

        `knows_cluster` says that the node's own records show a provisioned cluster. A lost database
        is then not mistaken for that of a new node.
        """
        self.node_name = node_name
        self.address = address
        self.fabric = fabric
        self.cache = cache
        self.options = options
        self.clock = clock
        self.rng = rng
        self._decode_nodes = lru_cache(maxsize=1)(decode_nodes_configuration)
        self.replica: Replica | None = None
        self._disk = disk
        self._tasks = tasks
        self._knows_cluster = knows_cluster
        self._meters = meters or Meters()
        self._generations = generations or StoreGenerations(disk)
        self._storage: RaftStorage | None = None
        self._mark = StorageIdentity(0)
        self._founding = asyncio.Lock()
        self._running: asyncio.Task[None] | None = None
        self._transport: RaftTransport | None = None
        self.refusal: str | None = None
        """Why this storage must not serve the group, and what to do. None if it may."""
        self._last_applied: dict[MetadataKind, bytes] = {}
        self._in_flight = asyncio.Semaphore(options.request_queue_length)
        self.changed = asyncio.Event()
        """Set when the leader or the voters may have changed."""

    # ------------------------------------------------------------ life

    async def open(self) -> None:
        """Open the database, and run its replica. Raises StoreError, CorruptMetadata,
        StorageMismatchError, ClusterMismatchError.
        """
        storage = await when_there_is_space(lambda: RaftStorage.open(self._disk))
        stored = storage.load()
        if stored.mark is None:
            self._mark = StorageIdentity(self.clock.unix_ms())
            await storage.write_mark(self._mark)
        else:
            self._mark = stored.mark
        if self._mark.identity is not None:
            self._knows_cluster = True
            self.cache.bind_fingerprint(self._mark.identity.fingerprint)
        self._storage = storage
        if self._mark.node is None:
            if self._knows_cluster:
                logger.warning("metadata store empty", advice=EMPTY_ADVICE)
        elif self._mark.left_behind_at_millis:
            self._refuse(left_behind_text("This node"))
        elif self._generations.is_behind(DIRECTORY):
            self._refuse_older_copy(self._mark.node, stored.raft)
        else:
            self._run_replica(self._mark.node, stored.raft)

    async def hand_over(
        self, timeout_s: float = 2.0, successors: Container[PlainNodeId] | None = None
    ) -> None:
        """Transfer the Raft leadership, if this voter has it, so no client waits for an election.

        The new leader is one of `successors`, or any other voter if they are not given.
        """
        if self.replica is not None:
            await self.replica.hand_over(timeout_s, successors)

    async def close(self) -> None:
        """Close the database, after the tasks of the role have ended."""
        if self._storage is not None:
            await self._storage.close()

    def _run_replica(self, me: PlainNodeId, restored: RestoredState) -> Replica:
        assert self._storage is not None and self.replica is None
        replica = Replica(
            me, self.storage_id, self._storage, restored, self.options, self.rng, self._applied
        )
        self._transport = RaftTransport(
            me,
            self.storage_id,
            self.address,
            self.fabric,
            self.cache,
            self._tasks,
            lambda: replica.voters,
            replica.receive,
            self._leave_behind,
            self.is_current,
            _undecided_generations(restored),
        )
        replica.attach(self._transport.send, self.changed.set)
        self.replica = replica
        self._running = self._tasks.spawn(
            TaskKind.METADATA_SERVER, "metadata replica", replica.run()
        )
        return replica

    async def _stop_replica(self) -> None:
        """Stop the replica. Afterwards it receives, decides and answers nothing. Not
        cancellation-safe: call it from a task of the role.
        """
        assert self._transport is not None and self._running is not None
        self._transport.close()
        self._running.cancel()
        await asyncio.wait((self._running,))
        self.replica = None

    def _applied(self, key: str, value: VersionedValue) -> None:
        if (kind := _KIND_OF.get(key)) is not None:
            start_steps(self._tasks, "install metadata", self._install(kind, value.data))

    def _install(self, kind: MetadataKind, blob: bytes) -> Steps[None]:
        """Install a stored value in the metadata cache.

        An operator may have stored an unreadable value: the store keeps it, and the cache skips it.
        A replay applies many values at once, and only the last one counts.
        """
        self._last_applied[kind] = blob
        try:
            for _ in self.cache.install_in_steps(kind, blob):
                yield
                if self._last_applied[kind] is not blob:
                    return
        except (CodecError, ClusterMismatchError) as error:
            logger.warning("stored metadata unusable", kind=kind.name, reason=str(error))

    # ------------------------------------------------------------ standing

    @property
    def phase(self) -> MetadataServerPhase:
        """The current phase of this server."""
        if self._storage is None:
            return MetadataServerPhase.STARTING_UP
        if self.replica is None:
            if self._is_in_cluster:
                return MetadataServerPhase.STANDBY
            return MetadataServerPhase.AWAITING_PROVISIONING
        if self.replica.is_voter and not self.replica.is_retired:
            return MetadataServerPhase.MEMBER
        return MetadataServerPhase.STANDBY

    @property
    def storage_id(self) -> int:
        """The id of this server's storage, which is the time of its creation."""
        return self._mark.created_at_millis

    @property
    def _is_in_cluster(self) -> bool:
        cache = self.cache
        return self._knows_cluster or cache.me is not None or cache.fingerprint != 0

    def status(self) -> MetadataServerStatus:
        """The status for operators. Every phase has one."""
        if self.replica is None or self._storage is None:
            return MetadataServerStatus(self.phase, self.storage_id)
        raft = self.replica.status
        return MetadataServerStatus(
            phase=self.phase,
            storage=self.storage_id,
            leader=raft.leader,
            voters_version=raft.voters.version,
            voters=raft.voters.created_at_millis,
            term=raft.term,
            applied=raft.applied,
            committed=raft.committed,
            first_index=raft.first_index,
            last_index=raft.last_index,
            snapshot_index=raft.snapshot_index,
            snapshot_bytes=self._storage.snapshot_bytes,
            stalled=self.replica.stalled_followers(),
            recovered_at_millis=raft.voters.recovered_at_millis,
        )

    def leader_hint(self) -> LeaderHint | None:
        """The leader. If a standby knows no leader, it returns any voter from the cache."""
        leader = None if self.replica is None else self.replica.leader
        if leader is not None:
            return self.hint(leader)
        if self.phase is MetadataServerPhase.MEMBER:
            return None
        me = None if self.replica is None else self.replica.me
        for node in self.cache.nodes.value.with_role(Role.METADATA_SERVER):
            if node.metadata_server_state is MetadataServerState.MEMBER and node.id != me:
                return self.hint(node.id)
        return None

    def hint(self, node: PlainNodeId) -> LeaderHint:
        """Build a leader hint that names this node id and its address."""
        me = None if self.replica is None else self.replica.me
        return LeaderHint(node, self.address() if node == me else self.cache.address_of(node))

    async def become_standby(self, me: PlainNodeId) -> Replica:
        """Become a standby that can be added, once the node has joined a cluster.

        Raises StoreError.
        """
        assert self._storage is not None and self.replica is None
        async with self._founding:
            if self.replica is None and self.refusal is None:
                assert self.cache.me is not None, "the node has joined"
                await self._generations.record(DIRECTORY, self.cache.me.generation)
                identity = ClusterIdentity(self.cache.cluster_name, self.cache.fingerprint)
                created = self._mark.created_at_millis
                self._mark = StorageIdentity(created, me, identity)
                await self._storage.write_mark(self._mark)
                self._run_replica(me, RestoredState())
        assert self.replica is not None
        return self.replica

    def check_owner(self, me: PlainNodeId) -> None:
        """Raises StorageMismatchError if the storage is another node's."""
        if self._mark.node not in (None, me):
            raise StorageMismatchError(
                f"the metadata server's storage belongs to N{self._mark.node}, this is N{me}: "
                "give the node its own data directory"
            )

    # ------------------------------------------------------------ storages that must not serve

    def is_current(self, generation: int) -> bool:
        """Whether this storage has recorded `generation` and all other known starts of its node.

        If not, the storage is an older copy, and the reconciler stops the replica.
        """
        self._generations.learn(generation)
        if is_behind := self._generations.is_behind(DIRECTORY):
            self.changed.set()
        return not is_behind

    async def give_up_as_older_copy(self) -> None:
        """Stop serving: the storage has missed a generation."""
        async with self._founding:
            await self._give_up(self._older_copy_text())

    async def give_up_as_reverted(self) -> None:
        """Treat all stores of this node as older copies. Raises StoreError."""
        logger.error(
            "the disk of this node was reverted to an older state",
            reason="the metadata store lacks entries that it had acknowledged",
        )
        await self._generations.outdate_all()
        await self.give_up_as_older_copy()

    async def compare_with_leader(self) -> None:
        """After the join, wait until this voter has caught up, or is found to have lost entries.

        Gives up after a timeout, because a firewall may keep the leader from reaching this voter.
        """
        me = self.cache.me
        assert me is not None, "the node has joined"
        for _ in range(round(COMPARISON_S_MAX / COMPARISON_POLL_S)):
            if self.phase is not MetadataServerPhase.MEMBER or self.stored_nodes().find(me):
                return
            await asyncio.sleep(COMPARISON_POLL_S)

    @property
    def is_older_copy(self) -> bool:
        """Whether this storage is out of service only because it has missed a node generation."""
        is_refused = self.refusal is not None and not self._mark.left_behind_at_millis
        return is_refused and self._generations.is_behind(DIRECTORY)

    async def replace_older_copy(self, me: PlainNodeId) -> None:
        """Move the storage aside, and become a standby with a new one. Runs to its end even if the
        caller leaves. If the disk fails, the node stops.
        """
        name = "replace the metadata storage"
        await asyncio.wait((self._tasks.spawn(TaskKind.METADATA_SERVER, name, self._replace(me)),))

    async def _replace(self, me: PlainNodeId) -> None:
        async with self._founding:
            if not self.is_older_copy:
                return
            await self.close()
            self._storage = None
            aside = f"{DIRECTORY}-older-{self.clock.unix_ms()}"
            await when_there_is_space(lambda: self._disk.rename(DIRECTORY, aside))
            logger.warning("metadata store replaced", old_files=aside)
            await self.open()
            self.refusal = None
        await self.become_standby(me)

    async def give_up(self) -> None:
        """Stop serving until the next start: the Raft group continues without this storage."""
        await self._give_up(left_behind_text("This node"))

    async def _give_up(self, reason: str) -> None:
        if self.replica is not None:
            self._refuse(reason)
            await self._stop_replica()

    def _refuse(self, reason: str) -> None:
        self.refusal = reason
        logger.error("metadata server does not vote", reason=reason)

    def _refuse_older_copy(self, me: PlainNodeId, restored: RestoredState) -> None:
        """Stop using an older copy of the storage. Raises CorruptMetadata for the only voter."""
        if set(stored_voters(restored).created_at_millis) == {me}:
            raise CorruptMetadata(self._older_copy_text())
        self._refuse(self._older_copy_text())
        decided = replayed(restored, restored.hard_state.commit)
        if (nodes := decided.get(NODES_CONFIGURATION_KEY)) is not None:
            self._applied(NODES_CONFIGURATION_KEY, nodes)  # for the addresses of the others

    def _older_copy_text(self) -> str:
        return f"{self._generations.behind_text(DIRECTORY)}, so it must not vote: {REJOIN_ADVICE}"

    # ------------------------------------------------------------ recovery

    async def recovery_standing(self) -> RecoveryPrecheck:
        """Check whether the Raft group may be recovered from this voter. Raises RecoveryRefused."""
        replica = self.replica
        if replica is None or not replica.is_voter:
            raise RecoveryRefused("this node is not a voter")
        return await standing_of(replica.me, replica.status, self.fabric)

    def plan_recovery(self, copies: Mapping[MetadataKind, bytes]) -> RecoveryPlan:
        """The changes that `recover` would make.

        Raises RecoveryRefused. `copies` are the metadata objects that other nodes have cached.
        """
        assert self._storage is not None
        restored = self._storage.load().raft
        now = self.clock.unix_ms()
        me, newest = self._mark.node, newest_copies(self.cache, copies)
        assert me is not None, "a voter knows who it is"
        return plan_recovery(me, self.storage_id, restored, newest, now, hlc(now))

    async def recover(self, copies: Mapping[MetadataKind, bytes]) -> RecoveryPlan:
        """Make this voter the only one. Raises RecoveryRefused, StoreError.

        Runs to its end even if the caller leaves. After a crash the group is the former one or the
        recovered one.
        """
        name = "recover the metadata group"
        task = self._tasks.spawn(TaskKind.REQUEST, name, self._recover(copies))
        await asyncio.wait((task,))
        return task.result()

    async def _recover(self, copies: Mapping[MetadataKind, bytes]) -> RecoveryPlan:
        async with self._founding:
            if self.replica is None or not self.replica.is_voter:
                raise RecoveryRefused("this node is not a voter")
            assert self._storage is not None
            await self._stop_replica()
            try:
                plan = self.plan_recovery(copies)
                await self._storage.recover(plan.recovery)
            except StoreError as error:
                # The content of the disk is unknown until the next start reads it.
                self._tasks.request_shutdown("the metadata group could not be recovered", error)
                raise
            logger.warning("metadata group recovered", members=f"N{plan.me}", was=plan.former_names)
            self._run_replica(plan.me, self._storage.load().raft)
            return plan

    def _on_group_recovered(self, _: Peer, news: GroupRecovered, reply: Reply) -> None:
        self._leave_behind(news.recovered_at_millis)
        reply(None)

    def _leave_behind(self, recovered_at_millis: int) -> None:
        """Handle the news that another voter has recovered the Raft group at this time.

        If this storage belongs to an older group, it stops serving.
        """
        name = "leave the metadata group that was given up"
        self._tasks.spawn(TaskKind.METADATA_SERVER, name, self._left_behind(recovered_at_millis))

    async def _left_behind(self, recovered_at_millis: int) -> None:
        """Stop serving, and durably record the other voter's recovery. Raises StoreError.

        If the node crashes between these steps, it gets the news of the recovery again.
        """
        async with self._founding:
            if not self._is_older(recovered_at_millis):
                return
            await self.give_up()
            assert self._storage is not None
            self._mark = replace(self._mark, left_behind_at_millis=recovered_at_millis)
            await self._storage.write_mark(self._mark)

    def _is_older(self, recovered_at_millis: int) -> bool:
        if self.replica is None or not len(self.replica.voters):
            return False
        return self.replica.voters.recovered_at_millis < recovered_at_millis

    # ------------------------------------------------------------ founding

    async def _found_locked(self, command: Provision) -> Provisioned | Rejected:
        assert self._storage is not None
        found = self._founder(command)
        if isinstance(found, Rejected):
            return found
        identity = ClusterIdentity(command.cluster_name, command.fingerprint)
        mark = StorageIdentity(self._mark.created_at_millis, found, identity)
        voters = Voters(Version(1), {found: mark.created_at_millis})
        entry = Entry(Index(1), Term(1), EntryKind.NORMAL, encode_command(command))
        hard_state = HardState(Term(1), found, Index(1))
        snapshot = Snapshot(SnapshotMeta(members=voters))
        await self._generations.record(DIRECTORY, 1)
        await self._storage.found(mark, snapshot, hard_state, entry)
        self._mark = mark
        self._knows_cluster = True
        self.cache.bind_fingerprint(command.fingerprint)
        self._run_replica(found, RestoredState(hard_state, snapshot, (entry,)))
        logger.info("cluster founded", cluster=command.cluster_name, node=f"N{found}")
        return Provisioned(newly_provisioned=True)

    def _founder(self, command: Provision) -> PlainNodeId | Rejected:
        """This node's id in the new cluster."""
        if len(command.nodes_configuration.data) > VALUE_BYTES_MAX:
            return Rejected(f"the nodes configuration has more than {VALUE_BYTES_MAX} bytes")
        if command.cluster_name != self.cache.cluster_name:
            return Rejected(f"cluster name mismatch: this is '{self.cache.cluster_name}'")
        try:
            configuration = decode_nodes_configuration(command.nodes_configuration.data)
        except CodecError as error:
            return Rejected(str(error))
        node = configuration.by_name(self.node_name)
        if node is None or not node.has_role(Role.METADATA_SERVER):
            return Rejected(
                f"the nodes configuration must name '{self.node_name}' as a metadata-server"
            )
        return node.id

    def stored_nodes(self) -> NodesConfiguration:
        """The nodes configuration in this replica's store."""
        value = None if self.replica is None else self.replica.kv.get(NODES_CONFIGURATION_KEY)
        if value is None:
            return NodesConfiguration(Version(0), self.cache.cluster_name)
        return self._decode_nodes(value.data)


def _undecided_generations(restored: RestoredState) -> dict[PlainNodeId, int]:
    """The store generation of each node, including Raft entries not known to be committed.

    Such entries remain after a power failure. They count, because a node proposes a generation only
    after its stores have it.
    """
    if not restored.entries or restored.entries[-1].index <= restored.hard_state.commit:
        return {}
    value = replayed(restored).get(NODES_CONFIGURATION_KEY)
    try:
        voters = () if value is None else decode_nodes_configuration(value.data).all_nodes()
    except CodecError:
        return {}
    return {voter.id: voter.stores_generation for voter in voters}
