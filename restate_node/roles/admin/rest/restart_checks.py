"""Asks about what a former run has left behind, before a restart. Changes nothing.

Drives `protocol.invocation.restart_questions`. Used by `rest.invocations` and `rest.batches`.
"""

from __future__ import annotations

from msgspec.structs import replace

from restate_node.cluster.partition_client import LeaderTimeout
from restate_node.protocol.invocation import restart_questions as questions
from restate_node.protocol.invocation.retry_questions import restart_of
from restate_node.roles.admin.call_chains import leftovers, read_row
from restate_node.roles.admin.invocation_control import InvocationControl
from restate_node.roles.admin.rest.json_bodies import ApiError, Unanswered
from restate_node.types.data_format import Feature
from restate_node.types.execution.batches import BatchRequest, Question
from restate_node.types.execution.invocations import parse_id_text
from restate_node.types.execution.retries import RetryTerms


async def check_calls(controls: InvocationControl, restart: BatchRequest) -> None:
    """Check the calls of the one invocation to restart. Raises Unanswered and LeaderTimeout."""
    [id] = restart.selection.ids
    _ask(questions.about_calls(restart, await leftovers(controls, id, with_joined=True)))


async def check_replaceable(
    controls: InvocationControl, id: str, terms: RetryTerms
) -> tuple[str, ...]:
    """Check the restart of an ended workflow under its own key. Raises ApiError.

    Returns the promises that the new run gets.
    """
    restart = replace(restart_of([id]), retry=terms)
    try:
        row = await read_row(controls, id)
        if row is None or not row.is_workflow_run:  # The leader refuses these.
            return ()
        _ask(questions.about_key(restart, row, may_replace=controls.may_write(Feature.OWN_RUNS)))
        await check_calls(controls, restart)
        unread = (await controls.preview(parse_id_text(id))).unread_promises
    except LeaderTimeout as unanswered:
        raise ApiError(503, f"cannot check the invocations: {unanswered}; try again") from None
    _ask(questions.about_promises(restart, unread))
    return tuple(name for name in unread if name in terms.keep)


def _ask(question: Question | None) -> None:
    if question is not None:
        raise Unanswered(question)
