"""Deliberate bugs in the execution of invocations."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from random import Random
from typing import Any, Final

import msgspec

from restate_node.bifrost.errors import AppendFailed
from restate_node.cluster.destination import Destination
from restate_node.protocol.invocation import session
from restate_node.protocol.invocation.run_queue import RunQueue
from restate_node.protocol.partition.apply_context import ApplyContext
from restate_node.protocol.partition.commands import patch_state, progress
from restate_node.protocol.partition.effects import Effect
from restate_node.protocol.partition.invocations import lifecycle
from restate_node.protocol.partition.invocations.stages import Stage
from restate_node.protocol.partition.rows.invocation_table import InvocationRecord
from restate_node.protocol.partition.rows.tables import Mutation
from restate_node.roles.http_ingress.submission import InvocationClient
from restate_node.roles.worker.invoker.context import RunContext
from restate_node.roles.worker.leader import duties, outbox
from restate_node.roles.worker.leader.outbox import Outbox
from restate_node.roles.worker.leader.requests.context import LeaderRequests
from restate_node.roles.worker.leader.term import Term
from restate_node.roles.worker.leader.timers import TimerService
from restate_node.roles.worker.replica import applier
from restate_node.roles.worker.replica.partition_store import PartitionStore
from restate_node.runtime.ports import Clock
from restate_node.runtime.services import ServiceError, fetch
from restate_node.runtime.simulated.patching import Original
from restate_node.runtime.task_center import TaskKind
from restate_node.sim.mutant import mutant
from restate_node.types import wal
from restate_node.types.execution.attempts import SessionStart
from restate_node.types.execution.invocations import Invocation, RawInvocationId
from restate_node.types.execution.journal import Entry, MessageType
from restate_node.types.execution.large_values import MARK
from restate_node.types.log.offsets import Lsn
from restate_node.types.log.records import RecordBatch
from restate_node.types.wal import AttemptProgress
from restate_node.wire import service_commands

EARLY_MS: Final = 900


@mutant(applier, "apply")
def effect_applied_twice(inner: Original, *arguments: Any) -> list[Effect]:
    """Reports of attempts count as new, however often and from whichever leader they come: the
    journal has their commands twice (P4, P10).
    """
    *leading, envelope, transaction = arguments
    if isinstance(envelope.command, AttemptProgress):
        envelope = msgspec.structs.replace(envelope, dedup=None)
    return inner(*leading, envelope, transaction)


class FastClock:
    """A wall clock that is ahead."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock

    def unix_ms(self) -> int:
        return self._clock.unix_ms() + EARLY_MS

    def monotonic(self) -> float:
        return self._clock.monotonic()


@mutant(duties, "TimerService")
def timer_early(
    inner: Original, store: PartitionStore, term: Term, clock: Clock, *others: object
) -> TimerService:
    """Timers fire almost a second before their time (P7)."""
    return inner(store, term, FastClock(clock), *others)


class EarlyAckAppender:
    """An appender that reports a message as committed as soon as it was sent."""

    def __init__(self, appender: Any) -> None:
        self._appender = appender

    def submit(self, batch: RecordBatch, on_committed: Callable[[Any], None]) -> None:
        self._appender.submit(batch, _ignore)
        asyncio.get_running_loop().call_soon(on_committed, Lsn(1))

    def __getattr__(self, name: str) -> Any:
        return getattr(self._appender, name)


def _ignore(_: Lsn | AppendFailed) -> None:
    """Drops the result of the append."""


@mutant(InvocationClient, "__init__")
def successor_repeats_ids(inner: Original, *arguments: object) -> None:
    """Each start of an ingress draws the same random numbers. So leaders take its new calls for
    repetitions of old ones, and do not run them (P10).
    """
    inner(*arguments[:3], Random(1), *arguments[4:])


@mutant(Outbox, "_appender")
async def lost_outbox_message(
    inner: Original, outbox: Outbox, group: asyncio.TaskGroup, partition_key: int
) -> Any:
    """Messages leave the outbox when they were sent, before they are in the log that they are
    for: a leader that dies takes them along (V3, P7).
    """
    return EarlyAckAppender(await inner(outbox, group, partition_key))


@mutant(progress, "stop")
def lock_released_early(
    inner: Original,
    context: ApplyContext,
    invocation: RawInvocationId,
    record: InvocationRecord,
    stage: Stage,
) -> InvocationRecord:
    """An object's key is free while its holder is suspended: another call works with the same
    state (P5, P10).
    """
    stopped = inner(context, invocation, record, stage)
    if record.target.kind.is_exclusive:
        vars(lifecycle)["_pass_on"](
            context, invocation, stopped, lifecycle.owner_of(invocation, record)
        )
    return stopped


@mutant(patch_state, "read_lock")
def patch_under_handler(*_: object) -> None:
    """A state patch takes effect while a handler holds the object's key (P5)."""


@mutant(session, "open_step")
def suspended_for_itself(*_: object) -> None:
    """An invocation is suspended until a step of its own has a result, which only its next
    attempt can bring (V3).
    """


@mutant(RunQueue, "add")
def queued_run_forgotten(*_: object) -> None:
    """A leader forgets a run for which its node has no slot (V3)."""


@mutant(lifecycle, "write_entry")
def journal_entry_overwritten(
    inner: Original, invocation: RawInvocationId, index: int, entry: Entry, at_ms: int
) -> Mutation:
    """The end of a sleep takes the place of the entry before it (P4)."""
    position = index - 1 if entry.kind == MessageType.SLEEP_COMPLETION else index
    return inner(invocation, position, entry, at_ms)


@mutant(outbox, "pieces_of")
def reference_without_value(*_: object) -> list[bytes]:
    """A message to another partition refers to a large value, but its pieces stay behind."""
    return []


@mutant(LeaderRequests, "append")
def start_before_durable(
    inner: Original, requests: Any, key: int, command: wal.Command, committed: object
) -> None:
    """The leader sends the start of a call to its service while the call is being logged (P14)."""
    inner(requests, key, command, committed)
    if not isinstance(command, wal.Invoke):
        return
    call, context = command.invocation, requests.invoker._context
    if not (call.target.kind.is_keyed or call.target.scope or MARK in call.argument):
        context.tasks.spawn(TaskKind.PARTITION_PROCESSOR, "early start", _start(call, context))


async def _start(call: Invocation, context: RunContext) -> None:
    destination, services = context.destinations.find(call.target, None), context.services
    if not isinstance(destination, Destination):
        return
    journal = [service_commands.input(call.argument, call.headers)]
    begin = SessionStart(
        call.id, destination.protocol_version, journal, random_seed=call.random_seed
    )
    head, body = (
        destination.head(call.id),
        b"".join(session.Session(begin, services.frames).opening()),
    )
    with suppress(ServiceError):
        await fetch(services.transport, destination.address, head, body, body_bytes_max=1 << 20)
