"""Limits the names and keys in a handler's commands.

A key is part of many rows and records, and never travels in pieces as a value does. So a few keys
of some megabytes would use up the memory of a node.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from restate_node.protocol.cluster_format import ClusterFormat
from restate_node.protocol.log.record_limit import RecordTooLarge
from restate_node.protocol.partition.apply_context import JournalCodec
from restate_node.protocol.partition.rows.promise_table import EarlyPromise, read_promise
from restate_node.protocol.partition.rows.tables import StateOwner, TableReader, read_state
from restate_node.roles.worker.invoker.commands import CommandRefused
from restate_node.types.data_format import Feature
from restate_node.types.execution import journal_commands as commands
from restate_node.types.execution.attempts import ErrorCode
from restate_node.types.execution.invocations import RawInvocationId, partition_key_of_id, split_tag
from restate_node.types.execution.journal import (
    FIRST_COMMAND,
    FIRST_NOTIFICATION,
    Entry,
    MessageType,
    SignalName,
)
from restate_node.types.execution.targets import Target

NAME_BYTES_MAX: Final = 64 * 1024
"""No path of the ingress is longer."""


def check_names(entry: Entry, codec: JournalCodec, is_stored: Callable[[str], bool]) -> None:
    """Raise RecordTooLarge if a command has a name or key that is too long, and not yet stored."""
    if not FIRST_COMMAND <= entry.kind < FIRST_NOTIFICATION:  # Custom commands are opaque.
        return
    for what, name in _names(entry, codec):
        if name and (size_bytes := len(name.encode())) > NAME_BYTES_MAX and not is_stored(name):
            limit = f"shorten it to {NAME_BYTES_MAX}"
            raise RecordTooLarge(f"the handler has sent {what} of {size_bytes} bytes: {limit}")


def check_tag(meaning: commands.Meaning, cluster_format: ClusterFormat) -> None:
    """Raise CommandRefused for the id of an awakeable that a replica of 0.15.0 cannot parse."""
    has_tag = isinstance(meaning, commands.SendSignal) and split_tag(meaning.invocation)[1]
    if has_tag and not cluster_format.may_write(Feature.OWN_RUNS):
        text = "the handler completes an awakeable whose id this cluster has not given out"
        raise CommandRefused(text, ErrorCode.UNSUPPORTED_COMMAND)


def has_name(tables: TableReader, invocation: RawInvocationId, target: Target, name: str) -> bool:
    """Whether the name is the key of the invocation's object, or of its state or promises."""
    owner = StateOwner(partition_key_of_id(invocation), target.service, target.key, target.scope)
    return (
        name == target.key
        or read_state(tables, owner, name) is not None
        or read_promise(tables, owner, name) != EarlyPromise()
    )


def _names(entry: Entry, codec: JournalCodec) -> Iterator[tuple[str, str | None]]:
    if entry.kind == MessageType.GET_EAGER_STATE_COMMAND:
        yield "a state key", codec.state_name(entry)
    yield "the name of a step or command", codec.command_name(entry)
    match meaning := codec.meaning(entry):
        case commands.GetState() | commands.SetState() | commands.ClearState():
            yield "a state key", meaning.name
        case commands.GetPromise() | commands.PeekPromise() | commands.CompletePromise():
            yield "the name of a promise", meaning.name
        case commands.SendSignal(signal=SignalName(name)):
            yield "the name of a signal", name
        case commands.Attach(other=commands.WorkflowTarget(service, key)):
            yield from (("the name of a service", service), ("a key", key))
        case (commands.Call() as call) | commands.Attach(commands.IdempotentTarget() as call):
            yield "the name of a service", call.service
            yield "the name of a handler", call.handler
            yield from (("a key", call.key), ("an idempotency key", call.idempotency_key))
        case _:
            pass
