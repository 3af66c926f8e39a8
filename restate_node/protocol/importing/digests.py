"""The proof of an import: both sides list the same facts.

A digest is the number of facts of one kind and the sum of their hashes. So it depends neither on
their order nor on the partitions. `restatectl` takes the facts from what it has read at the old
server, and each leader takes them from its rows (`roles.worker.leader.requests.imports`).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import msgspec
from xxhash import xxh3_64_intdigest

from restate_node.protocol.partition.invocations.stages import Stage
from restate_node.protocol.partition.rows import tables
from restate_node.protocol.partition.rows.invocation_table import (
    INVOCATION,
    InvocationRecord,
    decode_invocation,
)
from restate_node.protocol.partition.rows.journal_table import ENTRY, decode_entry
from restate_node.protocol.partition.rows.promise_table import PROMISE, decode_promise
from restate_node.protocol.partition.rows.queue_table import (
    INBOX,
    LOCK,
    decode_waiting,
    first_waiting,
)
from restate_node.protocol.partition.rows.timer_table import TIMER, read_timer
from restate_node.protocol.partition.rows.value_table import whole
from restate_node.types.execution.imports import ImportedStage
from restate_node.types.execution.invocations import (
    Invocation,
    Outcome,
    RawInvocationId,
    Success,
)
from restate_node.types.execution.large_values import has_mark
from restate_node.types.execution.timers import TimerKind
from restate_node.types.messages.imports import DigestPage, Digests
from restate_node.types.wal import ImportInvocation, ImportState

STATE: Final = "state entries"
PROMISES: Final = "completed promises"
INVOCATIONS: Final = "invocations"
ENTRIES: Final = "journal entries"
TIMERS: Final = "timers"
WAITS: Final = "waits"
PLACES: Final = "places in queues"
KINDS: Final = (STATE, PROMISES, INVOCATIONS, ENTRIES, TIMERS, WAITS, PLACES)

PAGE_ROWS_MAX: Final = 512
PAGE_BYTES_MAX: Final = 2 * 1024 * 1024
_TABLES: Final = sorted((INBOX, INVOCATION, ENTRY, LOCK, PROMISE, tables.STATE, TIMER))
_AT_REST: Final = {
    Stage.SCHEDULED: ImportedStage.SCHEDULED,
    Stage.SUSPENDED: ImportedStage.SUSPENDED,
    Stage.PAUSED: ImportedStage.PAUSED,
    Stage.COMPLETED: ImportedStage.COMPLETED,
}
"""The other stages count as one, because free keys and slots decide between them."""
_encode = msgspec.msgpack.Encoder().encode


class Tally:
    """The digests of the facts so far."""

    def __init__(self) -> None:
        self.digests: Digests = dict.fromkeys(KINDS, (0, 0))
        self.size_bytes = 0

    def merge(self, others: Digests) -> None:
        for kind, (count, total) in others.items():
            self._add(kind, count, total)

    def add_command(self, command: ImportState | ImportInvocation) -> None:
        """Add the facts of a command that has its whole journal, and its large values inline."""
        if isinstance(command, ImportState):
            owner = command.service, command.key, command.scope
            for name, value in command.state.items():
                self.add(STATE, *owner, name, value)
            for name, outcome in command.promises.items():
                self.add(PROMISES, *owner, name, outcome)
            return
        call, status = command.invocation, command.status
        assert status is not None, "the journal is whole"
        stage = status.stage if status.stage in _AT_REST.values() else None
        self.add_invocation(call.id, call, stage, status.completed_at_ms, status.outcome)
        for index, entry in enumerate(command.entries):
            self.add(ENTRIES, call.id, index, entry.kind, entry.payload)
        if stage is ImportedStage.SCHEDULED:
            self.add(TIMERS, call.id, TimerKind.START, 0, call.start_at_ms)
        for completion, at_ms in status.sleeps:
            self.add(TIMERS, call.id, TimerKind.SLEEP, completion, at_ms)
        for completion, name in status.promises:
            self.add(WAITS, call.id, completion, name)
        for waiter in status.waiters:
            self.add(WAITS, waiter.invocation, waiter.completion, call.id)

    def add_invocation(
        self,
        invocation: RawInvocationId,
        call: Invocation | InvocationRecord,
        stage: ImportedStage | None,
        completed_at_ms: int | None,
        outcome: Outcome | None,
    ) -> None:
        keys = call.idempotency_key, call.limit_key, call.random_seed
        times = call.created_at_ms, completed_at_ms, call.retention
        self.add(INVOCATIONS, invocation, call.target, keys, times, stage, outcome)
        if completed_at_ms is None and call.caller and call.caller.completion is not None:
            self.add(WAITS, call.caller.invocation, call.caller.completion, invocation)

    def add_place(self, invocation: bytes | None, following: bytes | None) -> None:
        """Add a call that holds its object's key or waits for it, with the call behind it."""
        self.add(PLACES, invocation, following)

    def add(self, kind: str, *fact: object) -> None:
        encoded = _encode(fact)
        self.size_bytes += len(encoded)
        self._add(kind, 1, xxh3_64_intdigest(encoded))

    def _add(self, kind: str, count: int, total: int) -> None:
        before = self.digests.get(kind, (0, 0))
        self.digests[kind] = before[0] + count, (before[1] + total) % (1 << 64)


def digest_page(
    rows: tables.TableReader, start: bytes, whole_entry: Callable[[bytes], bytes]
) -> DigestPage:
    """Hash the rows from `start` on. `whole_entry` puts the large value back into an entry."""
    tally, count = Tally(), 0
    for table in _TABLES:
        if start >= (end := tables.successor(table)):
            continue
        for key, value in tables.rows_between(rows, max(start, table), end):
            if count == PAGE_ROWS_MAX or tally.size_bytes > PAGE_BYTES_MAX:
                return DigestPage(tally.digests, key)
            count += 1
            if table == ENTRY:
                invocation, row = decode_entry(key, value)
                payload = row.entry.payload
                payload = whole_entry(payload) if has_mark(payload) else payload
                tally.add(ENTRIES, invocation, row.index, row.entry.kind, payload)
            else:
                _add_row(tally, rows, key, value)
    return DigestPage(tally.digests, None)


def _add_row(tally: Tally, rows: tables.TableReader, key: bytes, value: bytes) -> None:
    table, rest = key[: tables.KIND_BYTES], key[tables.KIND_BYTES :]
    if table == INVOCATION:
        record = decode_invocation(invocation := RawInvocationId(rest), value)
        stage, outcome = _AT_REST.get(record.stage), _whole(rows, record.outcome)
        tally.add_invocation(invocation, record, stage, record.completed_at_ms, outcome)
        for waiter in record.waiters:
            tally.add(WAITS, waiter.invocation, waiter.completion, invocation)
    elif table == TIMER:
        timer = read_timer(rows, rest)
        if timer is not None and timer.kind in (TimerKind.START, TimerKind.SLEEP):
            tally.add(TIMERS, timer.invocation, timer.kind, timer.number, timer.at_ms)
    elif table == INBOX:
        waiting = decode_waiting(key, value)
        following = first_waiting(rows, waiting.owner, waiting.number)
        tally.add_place(waiting.invocation, following and following.invocation)
    elif table == LOCK:
        following = first_waiting(rows, tables.owner_in(key)[0])
        tally.add_place(value, following and following.invocation)
    else:
        owner, position = tables.owner_in(key)
        name = key[position:].decode()
        if table == tables.STATE:
            tally.add(STATE, owner.service, owner.key, owner.scope, name, whole(rows, value))
            return
        promise = decode_promise(value)
        if (outcome := _whole(rows, promise.outcome)) is not None:
            tally.add(PROMISES, owner.service, owner.key, owner.scope, name, outcome)
        for awaiting in promise.waiters:
            tally.add(WAITS, awaiting.invocation, awaiting.completion, name)


def _whole(rows: tables.TableReader, outcome: Outcome | None) -> Outcome | None:
    return Success(whole(rows, outcome.value)) if isinstance(outcome, Success) else outcome
