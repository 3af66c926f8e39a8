"""Finds the place in a journal for the result of a step that has ended after its attempt."""

from __future__ import annotations

from itertools import islice
from typing import Final

from restate_node.protocol.partition.rows.invocation_table import read_invocation
from restate_node.protocol.partition.rows.journal_table import read_entry
from restate_node.protocol.partition.rows.tables import TableReader
from restate_node.protocol.schema_registration import deployment_at
from restate_node.roles.worker.invoker.context import InvokerServices
from restate_node.types.execution.attempts import MalformedMessage
from restate_node.types.execution.invocations import Failure, Success
from restate_node.types.execution.journal import Entry, MessageType
from restate_node.types.execution.large_values import MARK
from restate_node.types.messages.workers import StoreStepResult

FAILURE_CODES: Final = range(1 << 16)
ENTRIES_SEARCHED_MAX: Final = 2048
"""The most journal entries that are searched, all in one turn of the loop. A later step leaves its
result to the next attempt."""


def completion_for(
    request: StoreStepResult, store: TableReader, services: InvokerServices
) -> Entry | None:
    """Build the journal entry for a step's result. None unless the journal has this step."""
    invocation, step = request.invocation, request.step
    record = read_invocation(store, invocation)
    if record is None or record.random_seed != step.seed:
        return None
    deployment = deployment_at(services.schema.value, request.uri)
    if deployment is None or record.target.service not in deployment.services:
        return None
    if (MARK in request.value and not request.pieces) or not 0 <= step.position < record.entries:
        return None
    indexes = range(min(record.entries, ENTRIES_SEARCHED_MAX))
    entries = (read_entry(store, invocation, index) for index in indexes)
    commands = (entry for entry in entries if entry and entry.kind == MessageType.RUN_COMMAND)
    command = next(islice(commands, step.position, None), None)
    try:
        if command is None or (found := services.frames.step_of(command)).name != step.name:
            return None
    except MalformedMessage:  # Data up to format 9 has unchecked steps.
        return None
    outcome = Success(request.value)
    if step.failure_code is not None:
        if step.failure_code not in FAILURE_CODES:
            return None
        outcome = Failure(step.failure_code, request.value.decode(errors="replace"))
    return services.journal.completion(MessageType.RUN_COMPLETION, found.completion, outcome)
