"""Checks that a workflow may be restarted under its own key. Used by `rest.invocations`.

The new run has the former one's id, so it builds the same keys for its calls. A call of the former
run that still has such a key would answer with its former result, although its work may be undone.
"""

from __future__ import annotations

from restate_node.cluster.partition_client import LeaderTimeout
from restate_node.protocol.invocation.call_chains import ChainRow
from restate_node.protocol.invocation.retry_questions import choice_of, purge_of, restart_of
from restate_node.roles.admin.call_chains import leftovers, read_row
from restate_node.roles.admin.invocation_control import InvocationControl
from restate_node.roles.admin.rest.json_bodies import ApiError, Unanswered
from restate_node.types.data_format import Feature
from restate_node.types.execution.batches import Question


async def check_replaceable(controls: InvocationControl, id: str) -> None:
    """Raise ApiError unless the ended workflow has failed, and has left nothing in the way."""
    try:
        row = await read_row(controls, id)
        if row is None or not row.is_workflow_run:  # The leader refuses these.
            return
        _check_key(controls, row)
        left = await leftovers(controls, id)
    except LeaderTimeout as unanswered:
        raise ApiError(503, f"cannot check the invocations: {unanswered}; try again") from None
    if running := next((one for one in left if one.status != "completed"), None):
        raise ApiError(409, f"{id} is not restarted: wait for its call {running.id}, or kill it")
    if left:
        text = (
            f"{id} is not restarted: its calls with keys, such as {left[0].id}, would give their "
            "former answers. Shall they run again?"
        )
        again = choice_of("Yes, purge them first", *purge_of(left), restart_of([id]))
        raise Unanswered(Question((id,), text, (again,)))


def _check_key(controls: InvocationControl, row: ChainRow) -> None:
    if row.completion_failure is None:
        reason = "it has succeeded, so it keeps its key"
    elif not controls.may_write(Feature.OWN_RUNS):
        reason = "a workflow keeps its key only when all nodes are upgraded"
    else:
        return
    text = f"{row.id} is not restarted: {reason}. Shall it run under another key?"
    other = choice_of("Yes, append -2 to its key", restart_of([row.id], "{key}-2"))
    raise Unanswered(Question((row.id,), text, (other,)))
