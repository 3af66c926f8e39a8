"""Deliberate bugs in the execution of invocations."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Final

import msgspec

from restate_node.bifrost.errors import AppendFailed
from restate_node.protocol.invocation import session
from restate_node.protocol.partition import lifecycle
from restate_node.protocol.partition.commands import patch_state, progress
from restate_node.protocol.partition.effects import Effect
from restate_node.protocol.partition.invocation_table import InvocationRecord, Stage
from restate_node.protocol.partition.machine import JournalCodec, Machine
from restate_node.protocol.partition.tables import Mutation, StateOwner, TableReader
from restate_node.protocol.partition.transaction import Transaction
from restate_node.roles.worker import leader_work, outbox, replay
from restate_node.roles.worker.outbox import Outbox
from restate_node.roles.worker.partition_store import PartitionStore
from restate_node.roles.worker.term import Term
from restate_node.roles.worker.timers import Timers
from restate_node.runtime.ports import Clock
from restate_node.runtime.simulated.substitution import Substitution
from restate_node.sim.mutant import Mutant
from restate_node.sim.probes import Apply
from restate_node.types.invocations import RawInvocationId
from restate_node.types.journal import Entry, MessageType
from restate_node.types.offsets import Lsn
from restate_node.types.partitions import Partition
from restate_node.types.records import RecordBatch
from restate_node.types.wal import AttemptProgress, Envelope

EARLY_MS: Final = 900


def _reports_without_dedup(inner: Apply) -> Apply:
    def apply(
        partition: Partition,
        codec: JournalCodec,
        lsn: Lsn,
        envelope: Envelope,
        transaction: Transaction,
    ) -> list[Effect]:
        if isinstance(envelope.command, AttemptProgress):
            envelope = msgspec.structs.replace(envelope, dedup=None)
        return inner(partition, codec, lsn, envelope, transaction)

    return apply


class FastClock:
    """A wall clock that is ahead."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock

    def unix_ms(self) -> int:
        return self._clock.unix_ms() + EARLY_MS

    def monotonic(self) -> float:
        return self._clock.monotonic()


def _hasty_timers(inner: type[Timers]) -> Callable[..., Timers]:
    def make(store: PartitionStore, term: Term, clock: Clock) -> Timers:
        return inner(store, term, FastClock(clock))

    return make


class CarelessAppender:
    """Reports a message as committed as soon as it was sent."""

    def __init__(self, appender: Any) -> None:
        self._appender = appender

    def submit(self, batch: RecordBatch, on_committed: Callable[[Any], None]) -> None:
        self._appender.submit(batch, _ignore)
        asyncio.get_running_loop().call_soon(on_committed, Lsn(1))

    def __getattr__(self, name: str) -> Any:
        return getattr(self._appender, name)


def _ignore(_: Lsn | AppendFailed) -> None:
    """Drops the result of the append."""


FindAppender = Callable[[Outbox, asyncio.TaskGroup, int], Awaitable[Any]]


def _careless_outbox(inner: FindAppender) -> FindAppender:
    async def appender(outbox: Outbox, group: asyncio.TaskGroup, partition_key: int) -> Any:
        return CarelessAppender(await inner(outbox, group, partition_key))

    return appender


Stop = Callable[[Machine, RawInvocationId, InvocationRecord, Stage], InvocationRecord]


def _suspending_frees_the_key(inner: Stop) -> Stop:
    pass_on: Any = vars(lifecycle)["_pass_on"]

    def stop(
        machine: Machine, invocation: RawInvocationId, record: InvocationRecord, stage: Stage
    ) -> InvocationRecord:
        stopped = inner(machine, invocation, record, stage)
        if record.target.kind.is_exclusive:
            pass_on(machine, invocation, stopped, lifecycle.owner_of(invocation, record))
        return stopped

    return stop


def _every_key_is_free(_: TableReader, owner: StateOwner) -> RawInvocationId | None:
    del owner
    return None


def _no_step_is_open(*_: object) -> None:
    """No step counts as open."""


WriteEntry = Callable[[RawInvocationId, int, Entry, int], Mutation]


def _sleeps_end_in_place(inner: WriteEntry) -> WriteEntry:
    """The end of a sleep is written over what stands before it."""

    def write_entry(invocation: RawInvocationId, index: int, entry: Entry, at_ms: int) -> Mutation:
        place = index - 1 if entry.kind == MessageType.SLEEP_COMPLETION else index
        return inner(invocation, place, entry, at_ms)

    return write_entry


def _no_pieces(*_: object) -> list[bytes]:
    return []


INVOCATION_MUTANTS: Final = (
    Mutant(
        "effect-applied-twice",
        "reports of attempts count as new, however often and from whichever leader they come: the "
        "journal has their commands twice (P4, P10)",
        (Substitution(replay, "apply", _reports_without_dedup),),
    ),
    Mutant(
        "timer-early",
        f"timers fire {EARLY_MS} ms before their time (P7)",
        (Substitution(leader_work, "Timers", _hasty_timers),),
    ),
    Mutant(
        "lost-outbox-message",
        "messages leave the outbox when they were sent, before they are in the log that they are "
        "for: a leader that dies takes them along (V3, P7)",
        (Substitution(Outbox, "_appender", _careless_outbox),),
    ),
    Mutant(
        "reference-without-value",
        "a message to another partition refers to a large value, but its pieces stay behind",
        (Substitution(outbox, "pieces_of", lambda _: _no_pieces),),
    ),
    Mutant(
        "lock-released-early",
        "an object's key is free while its holder is suspended: another call works with the same "
        "state (P5, P10)",
        (Substitution(progress, "stop", _suspending_frees_the_key),),
    ),
    Mutant(
        "suspended-for-itself",
        "an invocation is suspended until a step of its own has a result, which only its next "
        "attempt can bring (V3)",
        (Substitution(session, "open_step", lambda inner: _no_step_is_open),),
    ),
    Mutant(
        "patch-under-handler",
        "a state patch takes effect while a handler holds the object's key (P5)",
        (Substitution(patch_state, "read_lock", lambda inner: _every_key_is_free),),
    ),
    Mutant(
        "journal-entry-overwritten",
        "the end of a sleep takes the place of the entry before it (P4)",
        (Substitution(lifecycle, "write_entry", _sleeps_end_in_place),),
    ),
)
