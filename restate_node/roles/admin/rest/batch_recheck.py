"""Keeps a batch from acting on a call that somebody has changed since the plan.

A paused or completed call changes only if somebody acts on it. So the plan records its version.
Just before the action, a call with another version must match the filter again.

The filter is not evaluated for an unchanged call. SQL can depend on the time or on other rows, so
it would drop calls that the operator has confirmed, and it would run once for each part.

Used by `rest.batches`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Final

from msgspec.structs import replace

from restate_node.cluster.partition_client import LeaderTimeout
from restate_node.protocol.invocation.call_chains import ChainRow
from restate_node.roles.admin.call_chains import for_each, read_row
from restate_node.roles.admin.invocation_control import InvocationControl
from restate_node.roles.admin.rest.invocations import parse_invocation
from restate_node.types.execution.batches import BatchAction, BatchRequest, Recheck
from restate_node.types.execution.invocation_filters import Selection, Status

_IMPLIED_STATUSES: Final = {BatchAction.RESUME: Status.PAUSED, BatchAction.RESTART: Status.FAILED}
"""What a filter without a status selects."""


@dataclass(slots=True)
class Skipped:
    """The ids that the action must leave alone."""

    unmatched: set[str] = field(default_factory=set[str])
    unanswered: dict[str, LeaderTimeout] = field(default_factory=dict[str, LeaderTimeout])


def recheck_of(request: BatchRequest, rows: list[ChainRow]) -> Recheck | None:
    """What the plan for these rows records. None if the request has only ids, and so no filter."""
    selection = request.selection
    versions = {r.id: r.version for r in rows if r.status in (Status.PAUSED, Status.COMPLETED)}
    if not versions or selection == Selection(selection.ids):
        return None
    implied = None if selection.ids else _IMPLIED_STATUSES.get(request.action)
    return Recheck(replace(selection, ids=(), status=selection.status or implied), versions)


async def find_skipped(
    recheck: Recheck,
    controls: InvocationControl,
    select: Callable[[Selection], Awaitable[list[ChainRow]]],
) -> Skipped:
    """Check the calls of one part. Raises ApiError."""
    skipped, changed = Skipped(), list[str]()

    async def compare(id: str) -> None:
        parse_invocation(id)
        try:
            row = await read_row(controls, id)
        except LeaderTimeout as error:  # The calls of the other partitions go on.
            skipped.unanswered[id] = error
            return
        if row is None:
            skipped.unmatched.add(id)
        elif row.version != recheck.versions[id]:
            changed.append(id)

    await for_each(list(recheck.versions), compare)
    if changed:
        matching = await select(replace(recheck.selection, ids=tuple(changed)))
        skipped.unmatched |= set(changed) - {row.id for row in matching}
    return skipped
