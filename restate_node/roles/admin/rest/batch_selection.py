"""Which of the matching invocations a batch takes. Used by `rest.batches`."""

from __future__ import annotations

from collections.abc import Awaitable
from typing import Final, Protocol

from restate_node.protocol.invocation import call_chains
from restate_node.protocol.invocation.call_chains import ChainRow
from restate_node.types.execution.batches import (
    BatchAction,
    BatchRequest,
)
from restate_node.types.execution.invocation_filters import (
    FAILED,
    SELECTED_MAX,
    UNFINISHED,
    Condition,
    Selection,
    Status,
    has,
    in_status,
)

_BEGUN: Final = sorted(UNFINISHED.statuses - {*call_chains.WAITING})


class Select(Protocol):
    """Reads the oldest or the newest invocations with a condition. Raises ApiError."""

    def __call__(
        self, condition: Condition, rows_max: int, /, *, is_newest_first: bool = False
    ) -> Awaitable[list[ChainRow]]: ...


def narrowed(request: BatchRequest, needed: Condition) -> Condition:
    """Narrow `needed`, the condition for invocations which the action can change.

    If the request gives no ids and no status, a resume selects only paused invocations, and a
    restart or a retry only failed ones. A cancelled invocation does not count as failed, whatever
    its error.
    """
    action, status = request.action, request.selection.status
    if request.selection.ids:
        return needed
    if action is BatchAction.RESUME and status is None:
        needed &= in_status("paused")
    if action in (BatchAction.RESTART, BatchAction.RETRY) and not takes_stopped(request.selection):
        needed &= FAILED & has("stop_reason", None)
    return needed


def takes_stopped(selection: Selection) -> bool:
    return bool(selection.ids) or selection.status not in (None, Status.FAILED)


async def first_to_stop(
    action: BatchAction, condition: Condition, select: Select
) -> list[ChainRow]:
    """Choose the invocations to cancel or kill if one batch cannot take all. Oldest first.

    The others are taken only with the last of those that wait, which would otherwise begin. Callers
    of waiting invocations are the exception, since the action reaches those through them.
    """
    waits = condition & in_status(*call_chains.WAITING)
    waiting = await select(waits, SELECTED_MAX, is_newest_first=True)
    begun = await select(condition & in_status(*_BEGUN), SELECTED_MAX)
    if room := SELECTED_MAX - len(waiting):
        begun = begun[:room]
    else:
        begun = call_chains.callers_among(begun, waiting, action)
    return list({row.id: row for row in (*begun, *reversed(waiting))}.values())
