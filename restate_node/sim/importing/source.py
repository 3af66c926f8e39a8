"""Reads a simulated cluster on hold as if it were Restate's server, and translates its rows."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

import msgspec

from restate_node.protocol.importing.outboxes import Traffic, traffic_of
from restate_node.protocol.importing.registry import (
    DeploymentView,
    HandlerView,
    ServiceView,
    SourceRegistry,
)
from restate_node.protocol.importing.source_rows import SourceInvocation
from restate_node.protocol.importing.translation import Awaiter, Surroundings, Translator
from restate_node.protocol.partition.invocations.lifecycle import owner_of
from restate_node.protocol.partition.invocations.stages import STAGES
from restate_node.protocol.partition.rows import tables
from restate_node.protocol.partition.rows.invocation_table import (
    INVOCATION,
    InvocationRecord,
    decode_invocation,
)
from restate_node.protocol.partition.rows.journal_table import journal_of
from restate_node.protocol.partition.rows.queue_table import read_lock
from restate_node.protocol.partition.rows.tables import TableReader
from restate_node.types.execution.invocations import (
    Caller,
    RawInvocationId,
    id_text,
    partition_key_of_id,
)
from restate_node.types.wal import ImportInvocation, ImportState
from restate_node.wire import journal_codec

_SERVICES: Final = [
    ServiceView("Bank", "Service", [HandlerView("transfer")]),
    ServiceView("Account", "VirtualObject", [HandlerView("book", "Exclusive")]),
]
_TRANSLATOR: Final = Translator(
    journal_codec, SourceRegistry([DeploymentView("dp_bank", _SERVICES)], _SERVICES), ()
)


def commands_of(
    stores: Sequence[TableReader],
) -> Iterator[tuple[int, ImportState | ImportInvocation]]:
    """The commands that import the bank, in their order. No message may be on its way."""
    found = [
        (invocation, record, store)
        for store in stores
        for key, raw in tables.rows_of(store, INVOCATION)
        for invocation in [RawInvocationId(key[tables.KIND_BYTES :])]
        if not (record := decode_invocation(invocation, raw)).is_hidden
    ]
    found.sort(key=lambda one: -1 if one[1].inbox_number is None else one[1].inbox_number)
    traffic: dict[RawInvocationId, Traffic] = {}
    awaiters: dict[RawInvocationId, tuple[Awaiter, ...]] = {}
    for invocation, record, store in found:
        traffic[invocation] = traffic_of(journal_codec, list(journal_of(store, invocation)))
        seed = _TRANSLATOR.seed(invocation, _row(invocation, record), record.entries)
        for callee, completion, is_call in traffic[invocation].waits:
            awaiter = Awaiter(Caller(invocation, record.target, completion, seed), is_call)
            awaiters[callee] = (*awaiters.get(callee, ()), awaiter)
    for invocation, record, store in found:
        around = Surroundings(
            holds_key=read_lock(store, owner_of(invocation, record)) == invocation,
            awaiters=awaiters.get(invocation, ()),
            saved_result=record.outcome,
        )
        row, journal = _row(invocation, record), list(journal_of(store, invocation))
        command = _TRANSLATOR.command(invocation, row, journal, traffic[invocation], around)
        yield partition_key_of_id(invocation), command
    for entry in (entry for store in stores for entry in tables.all_state(store)):
        owner, state = entry.owner, {entry.name: entry.value}
        yield owner.partition_key, ImportState(owner.service, owner.key, owner.scope, state, {})


def _row(invocation: RawInvocationId, record: InvocationRecord) -> SourceInvocation:
    target, pinned, awaiting = record.target, record.pinned, record.awaiting
    points, leaves = [awaiting] if awaiting else [], list[object]()
    for point in points:
        points += point.nested
        leaves += ({"Single": {"CompletionId": number}} for number in point.completions)
    return SourceInvocation(
        id_text(invocation),
        STAGES[record.stage].text,
        target.kind.service_type.value,
        target.service,
        target.handler,
        record.created_at_ms,
        record.modified_at_ms,
        target_service_key=target.key,
        scope=target.scope,
        idempotency_key=record.idempotency_key,
        invoked_by_id=record.caller and id_text(record.caller.invocation),
        invoked_by_target=record.caller and str(record.caller.target),
        pinned_deployment_id=pinned and pinned.deployment,
        pinned_service_protocol_version=pinned and pinned.protocol_version,
        running_at=record.running_at_ms,
        completed_at=record.completed_at_ms,
        completion_retention=record.retention.outcome_ms,
        journal_retention=record.retention.journal_ms,
        suspended_waiting_future_json=msgspec.json.encode({"Unknown": leaves}).decode(),
    )
