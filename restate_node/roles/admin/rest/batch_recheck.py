"""Keeps a batch from acting on a call that somebody has changed since the plan.

A paused or completed call changes only if somebody acts on it. So the plan records its version.
Just before the action, a call with another version must match the filter again.

The filter is not evaluated for an unchanged call. SQL can depend on the time or on other rows, so
it would drop calls that the operator has confirmed, and it would slow each part down.

Used by `rest.batches`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

from msgspec.structs import replace

from restate_node.protocol.invocation.call_chains import ChainRow
from restate_node.roles.admin.call_chains import read_row
from restate_node.roles.admin.invocation_control import InvocationControl
from restate_node.types.execution.batches import BatchAction, BatchRequest, Recheck
from restate_node.types.execution.invocation_filters import Selection, Status

_IMPLIED_STATUSES: Final = {
    BatchAction.RESUME: Status.PAUSED,
    BatchAction.RESTART: Status.FAILED,
    BatchAction.RETRY: Status.FAILED,
}
"""What a filter without a status selects."""


def recheck_of(request: BatchRequest, rows: list[ChainRow]) -> Recheck | None:
    """What the plan for these rows records. None if the request has only ids, and so no filter."""
    selection = request.selection
    versions = {r.id: r.version for r in rows if r.status in (Status.PAUSED, Status.COMPLETED)}
    if not versions or selection == Selection(selection.ids):
        return None
    implied = None if selection.ids else _IMPLIED_STATUSES.get(request.action)
    return Recheck(replace(selection, ids=(), status=selection.status or implied), versions)


async def still_matches(
    id: str,
    recheck: Recheck,
    controls: InvocationControl,
    select: Callable[[Selection], Awaitable[list[ChainRow]]],
) -> bool:
    """Whether the action may still be applied to this call. Raises ApiError, LeaderTimeout."""
    if (planned := recheck.versions.get(id)) is None:
        return True
    if (row := await read_row(controls, id)) is None:
        return False
    return row.version == planned or bool(await select(replace(recheck.selection, ids=(id,))))
