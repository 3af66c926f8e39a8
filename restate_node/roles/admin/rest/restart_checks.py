"""Asks about what a former run has left behind, before a restart. Changes nothing.

Drives `protocol.invocation.restart_questions`. Used by `rest.invocations` and `rest.batches`.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from restate_node.cluster.partition_client import LeaderTimeout
from restate_node.protocol.invocation import restart_questions as questions
from restate_node.protocol.invocation.call_chains import ChainRow
from restate_node.protocol.invocation.retry_questions import restart_of
from restate_node.roles.admin.call_chains import leftovers, read_row, unread_promises
from restate_node.roles.admin.invocation_control import InvocationControl
from restate_node.roles.admin.rest.json_bodies import ApiError, Unanswered
from restate_node.types.data_format import Feature
from restate_node.types.execution.batches import BatchRequest, Question
from restate_node.types.execution.invocations import parse_id_text
from restate_node.types.execution.retries import RetryTerms


async def check_calls(controls: InvocationControl, restart: BatchRequest) -> None:
    """Check the calls of the one invocation to restart. Raises Unanswered and LeaderTimeout."""
    [id] = restart.selection.ids
    left = await leftovers(controls, id, with_joined=True)
    _ask(questions.about_calls(restart, left, await unread_promises(controls, left)))


def check_events(restart: BatchRequest, events: Sequence[ChainRow]) -> None:
    """Check the open hook events of the invocation to restart, which no journal shows."""
    _ask(questions.about_calls(restart, events))


async def kept_by_purge(controls: InvocationControl, id: str, terms: RetryTerms) -> tuple[str, ...]:
    """The promises that a purge leaves to the next run. Raises ApiError and LeaderTimeout."""
    if not terms.keep:
        return ()
    if not controls.may_write(Feature.OWN_RUNS):
        raise ApiError(
            409, f"{id} is not purged: promises are kept only when all nodes are upgraded"
        )
    row = await read_row(controls, id)
    unread = await unread_promises(controls, [row] if row else [])
    return tuple(name for name in unread if name in terms.keep)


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
