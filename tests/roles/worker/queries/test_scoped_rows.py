"""The rows of objects in scopes: separate for the state machine, and all found by queries."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest
from msgspec.structs import replace

from restate_node.protocol.partition.commands.calls import resolve
from restate_node.protocol.partition.invocation_index import InvocationIndex
from restate_node.protocol.partition.invocations.stages import Stage
from restate_node.protocol.partition.rows.scoped_keys import SCOPED_KEY
from restate_node.roles.http_ingress.submission import known_id
from restate_node.roles.worker.queries.introspection import read_rows
from restate_node.types import wal
from restate_node.types.execution.invocations import RawInvocationId, raw_id
from restate_node.types.execution.journal_commands import IdempotentTarget, WorkflowTarget
from restate_node.types.log.offsets import Lsn
from restate_node.types.messages.invocations import Reading, ReadRows
from restate_node.types.partition_keys import partition_key_of_key
from tests.protocol.partition.ledger import (
    DAY_MS,
    Ledger,
    Rows,
    exclusive,
    service,
    set_state,
    workflow,
)
from tests.roles.worker.queries.listed_rows import P, view_of

SCOPES = (None, "k", "s")
"""One has the name of the key, and so the same partition key as the unscoped object."""


def call(ledger: Ledger, scope: str | None, key: str = "k") -> RawInvocationId:
    invocation = raw_id(partition_key_of_key(key, scope), ledger.made)
    return ledger.call(replace(exclusive(key), scope=scope), invocation=invocation)


def column(ledger: Ledger, table: str, name: str, **filters: Any) -> list[Any]:
    """Read with one row for each page, and sort."""
    store: Any = Rows(dict(ledger.rows.rows))
    index = InvocationIndex(store, Lsn(1))
    while not index.is_built:
        change = index.build(store, 64, Lsn(1))
        store.write(change.mutations)
        index.written(change)
    view, found = view_of(store, index, Random(0)), list[Any]()
    after: bytes | None = b""
    while after is not None:
        page = read_rows(view, ReadRows(P, table, after, rows_max=1, columns=(name,), **filters))
        found += [value for [value] in page.rows]
        after = page.after
    return sorted(found, key=str)


def test_locks_and_patches_belong_to_a_scope() -> None:
    """Goal: only calls and patches of the same object wait. How: hold the key in each scope."""
    ledger = Ledger()
    holders = {scope: call(ledger, scope) for scope in SCOPES}
    assert {ledger.stage(holder) for holder in holders.values()} == {Stage.INVOKED}
    patch = wal.EnqueueStatePatch("Counter", "k", {"x": b"1"}, scope="k")
    ledger.write(partition_key_of_key("k", "k"), patch)
    ledger.finish(holders[None])
    assert column(ledger, "sys_inbox", "scope", key="k") == ["k"]
    ledger.finish(holders["k"])
    assert column(ledger, "state", "scope") == ["k"]


def test_a_key_is_found_in_all_scopes() -> None:
    """Goal: each row comes once, and none outlives its invocation. How: two keys in each scope;
    read by key, by scope and by both, before and after the retention.
    """
    ledger = Ledger()
    for invocation in [call(ledger, scope, key) for scope in SCOPES for key in "kl"]:
        ledger.report(invocation, set_state("x", b"1"))
        ledger.finish(invocation)
    status = "sys_invocation_status"
    for table in ("state", status):
        assert column(ledger, table, "scope", key="k") == list(SCOPES)
        assert column(ledger, table, "scope", service="Counter", key="k") == list(SCOPES)
        assert "s" in column(ledger, table, "scope", service="Counter", key="k", scope="s")
    assert column(ledger, status, "target_service_key", scope="s") == ["k", "l"]
    assert len(column(ledger, status, "id", reading=Reading.ONE_OF_EACH_KEY)) == 6
    ledger.now_ms += 2 * DAY_MS
    ledger.fire_due()
    assert not any(key.startswith(SCOPED_KEY) for key in ledger.rows.rows)


@pytest.mark.parametrize("scope", SCOPES)
def test_handlers_attach_to_what_clients_call(scope: str | None) -> None:
    """Goal: both compute the same id. How: each kind of target."""
    for target, other in [
        (workflow(), WorkflowTarget("Flow", "k", scope)),
        (service(), IdempotentTarget("Greeter", None, "greet", "once", scope)),
        (exclusive(), IdempotentTarget("Counter", "k", "add", "once", scope)),
    ]:
        assert resolve(other) == known_id(replace(target, scope=scope), "once")
