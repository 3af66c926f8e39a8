"""Probes inside the product, for states that clients cannot see: Raft logs and applied commands.

Each probe wraps a public function, and only reads its arguments and results. The context of the
callback identifies the process.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from copy import copy
from dataclasses import dataclass
from hashlib import blake2b
from itertools import count
from typing import Any, Final
from weakref import WeakKeyDictionary

from restate_node.bifrost.log import Bifrost
from restate_node.protocol.partition.effects import (
    Effect,
    LeaderAnnounced,
    PatchRejected,
    StatePatched,
)
from restate_node.protocol.partition.rows import tables
from restate_node.protocol.partition.rows.tables import Mutation
from restate_node.protocol.partition.rows.transaction import Transaction
from restate_node.protocol.partition.rows.value_table import VALUE, read_value
from restate_node.protocol.raft.core import RaftCore
from restate_node.protocol.raft.ready import Ready
from restate_node.roles.worker.replica import applier
from restate_node.roles.worker.replica.bootstrap import Bootstrap
from restate_node.roles.worker.replica.partition_store import PartitionStore
from restate_node.roles.worker.replica.store_cleanup import StoreCleanup
from restate_node.roles.worker.snapshots.snapshotter import Snapshotter
from restate_node.runtime.ports import StoreError
from restate_node.runtime.simulated.hosts import current_incarnation
from restate_node.runtime.simulated.patching import Original, Patch, around
from restate_node.sim.history.cluster import StoreDeleted, StoreRequested
from restate_node.sim.history.disks import RepositoryFailed
from restate_node.sim.history.events import (
    CommandApplied,
    EpochStarted,
    RaftApplied,
    RaftEntry,
    RaftLeader,
    RecordApplied,
    StateDumped,
    StateObserved,
    StoreFlushed,
    TrimStarted,
)
from restate_node.sim.history.recorder import Recorder
from restate_node.sim.probes.state_hash import StateHash, state_hash
from restate_node.sim.workloads.state_writes import ID, SERVICE
from restate_node.types.execution.large_values import Reference, reference_in
from restate_node.types.ids import LogId, PartitionId
from restate_node.types.log.offsets import Lsn
from restate_node.types.producers import IngressProducer, SelfProposal
from restate_node.types.raft import Entry, RaftRole
from restate_node.types.wal import Envelope, PatchState

COMMITS_PER_COMPARISON: Final = 100
"""The number of commits after which an incremental state hash is compared with the actual rows."""

Where = tuple[float, str, PartitionId, Lsn]
"""Time, process, partition, LSN: the first fields of a `PartitionEvent`."""


@dataclass(frozen=True, slots=True)
class AppliedRecord:
    """A record that a replica has applied, with all its writes in their order."""

    where: Where
    envelope: Envelope
    transaction: Transaction
    written: Sequence[Mutation]


RecordProbe = Callable[[AppliedRecord], None]


class Probes:
    """Wraps functions of the nodes, to record Raft logs and applied records for the checkers.

    It also passes each applied record to the probes in `others`.
    """

    def __init__(self, recorder: Recorder, others: Sequence[RecordProbe]) -> None:
        self._recorder = recorder
        self._others = others
        self._written: list[Mutation] = []
        self._hashes = WeakKeyDictionary[PartitionStore, StateHash]()
        self._commits = count(1)

    def patches(self) -> list[Patch]:
        return [
            around(RaftCore, "take_ready", self._take_ready),
            around(applier, "apply", self._apply),
            around(Transaction, "put", self._put),
            around(Transaction, "clear", self._clear),
            around(PartitionStore, "commit", self._commit),
            around(Bootstrap, "_begin", self._request_store),
            around(Bootstrap, "_bridge", self._request_store),
            around(StoreCleanup, "delete", self._delete),
            *self.trim_patches(),
        ]

    def trim_patches(self) -> list[Patch]:
        """Only the probes that the checker of trims needs."""
        return [
            around(PartitionStore, "flush", self._flush),
            around(Bootstrap, "opened", self._opened),
            around(Snapshotter, "_publish", self._publish),
            around(Bifrost, "trim", self._trim),
        ]

    def _here(self) -> tuple[float, str]:
        return self._recorder.now(), repr(current_incarnation.get())

    def _take_ready(self, inner: Original, core: RaftCore) -> Ready | None:
        ready: Ready | None = inner(core)
        if ready is None:
            return None
        for entry in ready.entries:
            self._recorder.add(RaftEntry(*self._here(), entry.index, entry.term, _digest(entry)))
        if ready.soft_state is not None and ready.soft_state.role is RaftRole.LEADER:
            status = core.status()
            self._recorder.add(RaftLeader(*self._here(), status.term, status.last_index))
        for entry in ready.committed:
            self._recorder.add(RaftApplied(*self._here(), entry.index, entry.term, _digest(entry)))
        return ready

    def _apply(self, inner: Original, *arguments: Any) -> list[Effect]:
        partition, _, lsn, envelope, transaction = arguments
        self._written = []
        effects = inner(*arguments)
        where = (*self._here(), partition.id, lsn)
        for probe in self._others:
            probe(AppliedRecord(where, envelope, transaction, self._written))
        self._recorder.add(_content(where, envelope))
        for effect in effects:
            self._record_effect(where, envelope, effect)
        return effects

    def _record_effect(self, where: Where, envelope: Envelope, effect: Effect) -> None:
        if isinstance(effect, LeaderAnnounced):
            self._recorder.add(EpochStarted(*where, effect.epoch, str(effect.node)))
        elif isinstance(effect, StatePatched | PatchRejected) and effect.service == SERVICE:
            command = envelope.command
            assert isinstance(command, PatchState), "no handler holds these keys"
            name = command.new_state.get(ID, b"?").decode()
            self._recorder.add(CommandApplied(*where, f"{command.key} {name}"))

    def _put(self, inner: Original, transaction: Transaction, rows: Iterable[Mutation]) -> None:
        rows = list(rows)
        inner(transaction, rows)
        self._written += rows

    def _clear(self, inner: Original, transaction: Transaction, start: bytes, end: bytes) -> None:
        rows = tables.rows_between(transaction, start, end)
        self._written += [Mutation(key, None) for key, _ in rows]
        inner(transaction, start, end)

    def _commit(self, inner: Original, store: PartitionStore, transaction: Transaction) -> None:
        after = copy(self._hashes.get(store) or StateHash(store))
        after.change(store, transaction.mutations())
        inner(store, transaction)
        self._hashes[store] = after
        if next(self._commits) % COMMITS_PER_COMPARISON == 0:
            assert str(after) == state_hash(store), "the store has other rows than were written"
            _check_holders(store)
        digest = str(after)[:12]
        self._recorder.add(StateObserved(*self._here(), store.partition, store.applied, digest))

    async def _flush(self, inner: Original, store: PartitionStore) -> None:
        applied = store.applied
        await inner(store)
        self._recorder.add(StoreFlushed(*self._here(), store.partition, applied))

    def _opened(self, inner: Original, bootstrap: Bootstrap, store: PartitionStore) -> None:
        now, process = self._here()
        self._recorder.add(StoreFlushed(now, process, store.partition, store.applied))
        dump_state(self._recorder, process, store)
        inner(bootstrap, store)

    async def _request_store(self, inner: Original, bootstrap: Any, *arguments: Any) -> None:
        self._recorder.add(StoreRequested(*self._here(), bootstrap._partition.id))
        await inner(bootstrap, *arguments)

    async def _delete(self, inner: Original, cleanup: StoreCleanup, partition: PartitionId) -> None:
        self._recorder.add(StoreDeleted(*self._here(), partition))
        await inner(cleanup, partition)

    async def _publish(self, inner: Original, snapshotter: Snapshotter) -> object:
        try:
            return await inner(snapshotter)
        except StoreError:  # The leader's disk cannot export, so the repository gets no snapshot.
            self._recorder.add(RepositoryFailed(self._recorder.now(), seconds=0.0))
            raise

    async def _trim(self, inner: Original, bifrost: Bifrost, log: LogId, trim_point: Lsn) -> Lsn:
        self._recorder.add(TrimStarted(*self._here(), log, trim_point))
        return await inner(bifrost, log, trim_point)


def _content(where: Where, envelope: Envelope) -> RecordApplied:
    """The content of a record, even if the processor has dropped it as a duplicate."""
    match envelope.dedup:
        case SelfProposal(epoch, sequence):
            writer, number = "leader", (epoch, sequence)
        case IngressProducer(producer, sequence):
            writer, number = producer.hex(), (0, sequence)
        case _:
            writer, number = "", (0, 0)
    command, key, value = envelope.command, "", ""
    if isinstance(command, PatchState) and command.service == SERVICE:
        key, value = command.key, command.new_state.get(ID, b"?").decode()
    return RecordApplied(*where, writer, number, key, value)


def _digest(entry: Entry) -> str:
    return blake2b(entry.data, digest_size=6, person=entry.kind.name.encode()[:16]).hexdigest()


def dump_state(recorder: Recorder, who: str, store: PartitionStore) -> None:
    """Record the state that clients have patched in a store."""
    rows = tuple(
        (entry.owner.key, entry.value.decode(errors="backslashreplace"))
        for entry in tables.all_state(store)
        if entry.owner.service == SERVICE
    )
    now = recorder.now()
    recorder.add(StateDumped(now, who, store.partition, store.applied, rows))


def _check_holders(store: PartitionStore) -> None:
    """Assert that each large value's reference count equals the number of rows that refer to it."""
    found = Counter(reference_in(row) for _, row in tables.all_rows(store))
    del found[None]
    values = [Reference(key[tables.KIND_BYTES :]) for key, _ in tables.rows_of(store, VALUE)]
    counted = {value: record.holders for value in values if (record := read_value(store, value))}
    assert found == Counter(counted), "large values have other holders than they count"
