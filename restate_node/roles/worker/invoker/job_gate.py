"""Keeps a job from code that cannot run it, or that it may not call. `run` asks before and after
each attempt.

Drives `protocol.invocation.jobs`.
"""

from __future__ import annotations

from typing import NamedTuple

from restate_node.cluster.destination import Destination
from restate_node.protocol.invocation import jobs
from restate_node.protocol.partition.invocations.termination import stop_of
from restate_node.protocol.partition.rows.invocation_table import InvocationRecord
from restate_node.protocol.partition.rows.journal_table import peek_entry
from restate_node.protocol.partition.rows.tables import TableReader
from restate_node.roles.worker.invoker.context import Run, RunContext
from restate_node.roles.worker.invoker.spans import HEADERS_SEARCHED_BYTES
from restate_node.types.backoff import jittered
from restate_node.types.execution.attempts import AttemptFailure
from restate_node.types.execution.invocations import CANCELLED, Failure, RawInvocationId
from restate_node.types.execution.jobs import EARLY_HEADER, NAME_HEADER, POSITIONS_HEADER, scope_of
from restate_node.wire.service_commands import input_headers


class ReleaseWait(NamedTuple):
    """A pause of a job that no worker can run yet."""

    reason: AttemptFailure
    pause_ms: int
    frees_slots: bool
    """Whether the job gives up its slots, because other jobs of its scope may fit the code."""


def is_paced(run: Run, record: InvocationRecord, context: RunContext) -> bool:
    """Whether the run is of a job for workers, in its task's own scope, that is not cancelled."""
    target = record.target
    if target.scope != scope_of(target.service, target.handler):
        return False
    if run.is_inherited and record.commands > 1:  # Its step may still run.
        return False
    if stop_of(context.store, run.invocation, record) is not None:
        return False
    if isinstance(to := context.destinations.find(target, record.pinned), Destination):
        return to.handler.is_task and to.has_workers
    return _lacks_task(run.invocation, record, context)


def refusal(
    invocation: RawInvocationId, record: InvocationRecord, to: Destination, store: TableReader
) -> Failure | None:
    """The outcome of a job that must end without this attempt, if it has not begun."""
    if record.commands > 1:
        return None
    if to.handler.is_task and stop_of(store, invocation, record) is not None:
        return CANCELLED
    if jobs.is_callable(to.handler, record.target):
        return None
    return jobs.NOT_PUBLIC if EARLY_HEADER in headers_of(store, invocation) else None


def release_wait(
    invocation: RawInvocationId,
    record: InvocationRecord,
    failure: AttemptFailure,
    earlier_waits: int,
    context: RunContext,
) -> ReleaseWait | Failure | None:
    """What follows a failed attempt of a job that needs other code: a wait, or its cancellation.
    None for any other failure.
    """
    is_declined = jobs.is_declined(failure)
    if not (is_declined or _lacks_task(invocation, record, context)):
        return None
    if stop_of(context.store, invocation, record) is not None:
        return CANCELLED
    frees_slots = is_declined and record.target.scope is not None
    pause_s = jobs.SCOPED_PAUSE_S if frees_slots else jobs.BACKOFF.exact_pause_s(earlier_waits)
    reason = failure if is_declined else jobs.unregistered(record.target)
    return ReleaseWait(reason, round(1000 * jittered(pause_s, context.rng)), frees_slots)


def headers_of(store: TableReader, invocation: RawInvocationId) -> dict[str, str]:
    """The first headers of an invocation's input. Its argument is not read."""
    beginning = peek_entry(store, invocation, 0, HEADERS_SEARCHED_BYTES)
    return {header.name: header.value for header in input_headers(beginning)}


def _lacks_task(invocation: RawInvocationId, record: InvocationRecord, context: RunContext) -> bool:
    """Whether the invocation is a job that has not begun, and whose task is not registered. After a
    rollback has removed the whole service, only the headers show that it is a job.
    """
    schema, target = context.services.schema.value, record.target
    defaults = context.services.defaults.value
    if record.pinned or schema.accepted_handler(target.service, target.handler, defaults):
        return False
    if (service := schema.service(target.service)) is not None and service.has_only_tasks:
        return True
    marks = EARLY_HEADER, POSITIONS_HEADER, NAME_HEADER
    return not headers_of(context.store, invocation).keys().isdisjoint(marks)
