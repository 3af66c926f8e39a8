"""Which calls of a batch's part are skipped, by their rows at the time of the action."""

from __future__ import annotations

import msgspec
import pytest
from msgspec.structs import replace

from restate_node.protocol.invocation.call_chains import ChainRow
from restate_node.roles.admin.rest.batch_recheck import recheck_of, still_matches
from restate_node.types.execution.batches import BatchAction, BatchRequest
from restate_node.types.execution.invocation_filters import Selection, Status
from restate_node.types.execution.invocations import id_text, raw_id

ID = id_text(raw_id(1, 1))
PAUSED = ChainRow(ID, "paused", modified_at=5)
REQUEST = BatchRequest(BatchAction.KILL, Selection(service="Shop"))


class Leader:
    """It has one row, or none."""

    def __init__(self, row: ChainRow | None) -> None:
        self.row = row

    async def columns_of(self, _invocation, _columns):
        return self.row and msgspec.structs.asdict(self.row)


@pytest.mark.parametrize(
    ("row", "matches", "outcome"),
    [
        (PAUSED, False, "acts"),
        (replace(PAUSED, status="running"), False, "unmatched"),
        (replace(PAUSED, status="running"), True, "acts"),
        (replace(PAUSED, modified_at=6), False, "unmatched"),
        (replace(PAUSED, restarted_as="inv_2"), False, "unmatched"),
        (replace(PAUSED, pinned_deployment_id="dp_2"), False, "unmatched"),
        (None, True, "unmatched"),
    ],
)
async def test_only_a_changed_call_must_match_again(row, matches: bool, outcome: str) -> None:
    """Goal: an untouched call gets the action, whatever the filter says now. How: a table."""

    async def select(_: Selection) -> list[ChainRow]:
        return [row] if matches else []

    acts = await still_matches(ID, recheck_of(REQUEST, [PAUSED]), Leader(row), select)
    assert acts == (outcome == "acts")


def test_a_plan_records_only_what_cannot_move_on() -> None:
    """Goal: running calls, and calls named only by id, get the action as before. How: plan."""
    assert recheck_of(REQUEST, [replace(PAUSED, status="running")]) is None
    assert recheck_of(BatchRequest(BatchAction.KILL, Selection((ID,))), [PAUSED]) is None
    resume = recheck_of(replace(REQUEST, action=BatchAction.RESUME), [PAUSED])
    assert resume.selection == Selection(service="Shop", status=Status.PAUSED)
