"""A selection means the same as SQL and as a test of rows."""

from __future__ import annotations

from itertools import product
from typing import get_args

import pyarrow
from datafusion import SessionContext
from msgspec.structs import asdict

from restate_node.client.api import invocations
from restate_node.protocol.partition.invocations.stages import STAGES
from restate_node.roles.admin.rest.batch_selection import narrowed
from restate_node.roles.admin.rest.batches import _HANDLED_CALLEES, _RULES
from restate_node.types.execution.batches import BatchAction, BatchRequest
from restate_node.types.execution.invocation_filters import (
    SelectedRow,
    Selection,
    Status,
)
from restate_node.types.execution.invocations import STOP_TEXTS

OPEN = sorted({one for stage in STAGES.values() for one in stage.statuses} - {"completed"})
FAILURES = ["[500] it's full", "[409] taken", *(f"[409] {text}" for text in STOP_TEXTS)]
STANDINGS = [
    *({"status": one, "last_failure": last} for one in OPEN for last in (None, FAILURES[0])),
    *({"status": one, "next_retry_at": 1} for one in ("ready", "backing-off")),
    {"status": "completed", "completion_result": "success"},
    *(
        {"status": "completed", "completion_result": "failure", "completion_failure": failure}
        for failure in FAILURES
    ),
]
PASTS = [
    {"target_service_name": "A", "target_handler_name": "a", "target_service_key": "k"},
    {"stop_reason": "cancelled", "pinned_deployment_id": "dp_1"},
    {"restarted_as": "1", "invoked_by_id": "2"},
    {"stop_reason": "killed", "invoked_by_id": "2"},
    {"invoked_by_id": "2"},
]
ROWS = [
    SelectedRow(id=str(number), created_at=number, **standing, **past)
    for number, (standing, past) in enumerate(product(STANDINGS, PASTS))
]
SELECTIONS = [
    Selection(),
    Selection(ids=("1", "7")),
    Selection(service="A", handler="a"),
    Selection(key="k"),
    Selection(deployment="dp_1"),
    Selection(failure="it's"),
    Selection(created_before_ms=9),
    *(Selection(status=status) for status in Status),
]


def test_both_forms_select_the_same() -> None:
    """Goal: a node without SQL acts on the same invocations. How: DataFusion judges each filter,
    and what each action needs, on rows of all kinds.
    """
    names = SelectedRow.__struct_fields__
    times = dict.fromkeys(("created_at", "next_retry_at"), pyarrow.timestamp("ms", "UTC"))
    types = dict.fromkeys(names, pyarrow.string()) | times
    engine = SessionContext()
    table = pyarrow.Table.from_pylist([*map(asdict, ROWS)], pyarrow.schema(types))
    engine.from_arrow(table, "invocations")
    conditions = [
        *(selection.condition() for selection in SELECTIONS),
        *(narrowed(BatchRequest(one, Selection()), _RULES[one].needed) for one in BatchAction),
        _HANDLED_CALLEES,
    ]
    for condition in conditions:
        selected = engine.sql(f"select id from invocations where {condition.sql}").to_pydict()["id"]
        held = [row.id for row in ROWS if condition.holds(row)]
        assert sorted(selected, key=int) == held != [], condition.sql
    assert all(row.state().condition().holds(row) for row in ROWS)


def test_clients_have_the_same_statuses() -> None:
    """Goal: the Python client, which cannot import the filter, agrees with it. How: compare."""
    assert set(get_args(invocations.Status)) == set(Status)
