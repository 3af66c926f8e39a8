"""Deliberate bugs in the replication of records and metadata."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from typing import Any, Final

from restate_node.bifrost.replicated import local_sequencer
from restate_node.protocol.dedup import Number
from restate_node.protocol.log.quorum import FMajority, NodesetChecker
from restate_node.protocol.log.sequencer import (
    InDoubtAppends,
    OffsetAssigned,
    Sequencer,
    SequencerOptions,
    SequencerPhase,
    StoreGroup,
    TailAdvance,
)
from restate_node.protocol.partition import apply as partition_apply
from restate_node.protocol.raft import leader as raft_leader
from restate_node.protocol.raft.read_index import ReadQueue
from restate_node.roles.log_server import service as log_server_service
from restate_node.roles.log_server.writer import Writer
from restate_node.runtime.ports import KeyValueStore, StoreError
from restate_node.runtime.simulated.patching import Original, replaced
from restate_node.sim.mutant import Mutant, mutant
from restate_node.types.ids import PlainNodeId
from restate_node.types.log.offsets import OLDEST_OFFSET, LogletOffset
from restate_node.types.raft import Index, Voters

LATE_SYNC_SECONDS: Final = 0.3


class DelayedSyncStore:
    """A store whose `sync` returns at once; the disk has it a third of a second later."""

    def __init__(self, store: KeyValueStore) -> None:
        self._store = store
        self._syncing: asyncio.Task[None] | None = None

    async def sync(self) -> None:
        if self._syncing is None or self._syncing.done():
            self._syncing = asyncio.ensure_future(self._sync_later())

    async def _sync_later(self) -> None:
        await asyncio.sleep(LATE_SYNC_SECONDS)
        try:
            await self._store.sync()
        except StoreError:
            return

    def __getattr__(self, name: str) -> Any:
        return getattr(self._store, name)


@mutant(log_server_service, "Writer")
def ack_before_fsync(inner: Original, store: KeyValueStore, *others: object) -> Writer:
    """A log server acknowledges records before the disk has them; power loss of two of them
    takes acknowledged records away (L2, L4).
    """
    return inner(DelayedSyncStore(store), *others)


class EarlyAckSequencer(Sequencer[Any]):
    """A sequencer that acknowledges all appends in flight when the first group is committed."""

    def __init__(self, options: SequencerOptions, tail: LogletOffset = OLDEST_OFFSET) -> None:
        super().__init__(options, tail)
        self._under_way: list[StoreGroup[Any]] = []
        self._answered: list[OffsetAssigned[Any]] = []
        self._tail = tail

    def next_group(self) -> StoreGroup[Any] | None:
        group = super().next_group()
        if group is not None:
            self._under_way.append(group)
        return group

    def committed(self, group: StoreGroup[Any]) -> TailAdvance[Any]:
        super().committed(group)
        if self.phase is SequencerPhase.SEALED:
            return TailAdvance((), self._tail)
        groups, self._under_way = self._under_way, []
        appends = [placed for answered in groups for placed in answered.appends]
        self._answered.extend(appends)
        self._tail = max([self._tail, *(answered.tail for answered in groups)])
        return TailAdvance(tuple(appends), self._tail)

    def seal(self) -> InDoubtAppends[Any]:
        unresolved = super().seal()
        answered = [placed.token for placed in self._answered]
        return InDoubtAppends(
            tuple(token for token in unresolved.sent if token not in answered), unresolved.unsent
        )


release_out_of_order = Mutant(
    "release-out-of-order",
    "With one group committed, the sequencer releases all that are under way, before "
    "their turn: what was acknowledged may never be stored (L2, L4).",
    (replaced(local_sequencer, "Sequencer", EarlyAckSequencer),),
)


@mutant(partition_apply, "is_new")
def skip_epoch_check(inner: Original, highest: Number | None, number: Number) -> bool:
    """A leader's announcement counts although a later epoch has begun (P2)."""
    is_of_leader = number[0] > 0
    return is_of_leader or inner(highest, number)


@mutant(partition_apply, "is_new")
def apply_without_dedup(inner: Original, highest: Number | None, number: Number) -> bool:
    """A command that is in the log twice takes effect twice (P3)."""
    is_of_client = number[0] == 0
    return is_of_client or inner(highest, number)


@mutant(NodesetChecker, "f_majority")
def seal_without_f_majority(
    inner: Original, checker: NodesetChecker, nodes: frozenset[PlainNodeId]
) -> FMajority:
    """The answer of one log server counts as that of an f-majority: the sequencer's appends
    continue above the tail that was found (L2, L3, L4).
    """
    answered = checker.effective.intersection(nodes)
    return FMajority.SUCCESS if answered else inner(checker, nodes)


@mutant(NodesetChecker, "write_quorum")
def release_below_quorum(_: Original, checker: NodesetChecker, nodes: Iterable[int]) -> bool:
    """One copy counts as a write quorum: the record is acknowledged, and a seal without that log
    server never sees it (L1, L2, L3).
    """
    return bool(checker.effective.intersection(nodes))


@mutant(raft_leader, "majority_value")
def raft_commits_alone(_: Original, voters: Voters, reached: Callable[[int], int]) -> int:
    """A metadata leader commits what it has on its own disk (M3, M4, M5)."""
    return max(map(reached, voters.created_at_millis), default=0)


@mutant(ReadQueue, "ask")
def read_without_round(inner: Original, queue: ReadQueue, commit: Index) -> None:
    """A metadata leader answers reads without asking whether it still leads (M5)."""
    # Every round has number 0, which all voters have answered before.
    queue.number = -1
    inner(queue, commit)
